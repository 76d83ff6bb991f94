"""Why a call got no response from a server, and the texts that programs have to recognize.

Code decides by a `Cause`. Texts are compared only if they may also arrive over the wire, or to choose advice.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

TEXT_NOT_SENT: Final = "there is no connection available"
"""The start of the error of a call that no server has executed. Released clients of raftkv retry even a put after it,
and a member that forwards a call passes it on."""
TEXT_RESET: Final = "stream terminated by RST_STREAM with error code"
"""The start of the error of a call whose stream was reset. gRPC for Go has the same, so etcd's proxy passes it on."""

TEXT_STARTING: Final = "the member is still starting"
"""Follows TEXT_NOT_SENT in the error that raftkv's own clients get from a member that does not serve yet."""

TEXT_UNCONFIRMED: Final = (
    "no quorum has confirmed that this member has every acknowledged write. Save the snapshot from another member. If "
    "the majority is lost, save what this one has: raftkv snapshot save FILE --allow-stale"
)
ALLOW_STALE_KEY: Final = "raftkv-allow-stale"
"""The error of a Snapshot call, and the metadata with which a client accepts such a snapshot."""

TEXT_NO_RESPONSE: Final = "did not respond in time"
TEXT_NOT_REACHED: Final = "could not be reached in time"
TEXT_CONNECT_TIMEOUT: Final = "timed out"
TEXT_NOT_GRPC: Final = "the server did not respond as a gRPC server"
TEXT_CLOSED_AFTER_TLS: Final = "the server closed the connection after the TLS handshake"
TEXT_TLS_EOF: Final = "unexpected eof"
"""Parts of errors that the command line has advice for."""


class Cause(Enum):
    """Why no connection could be made."""

    NONE = auto()
    """There was a connection, or no attempt has failed."""
    REFUSED = auto()
    """Nothing listens at the address."""
    STARTING = auto()
    """A member listens there, but does not serve yet."""
    TIMED_OUT = auto()
    DROPPED = auto()
    """The connection was accepted, and closed before HTTP/2 began."""
    TLS_DROPPED = auto()
    """The same during the TLS handshake, as by a proxy that has no server behind it."""
    CERTIFICATE = auto()
    """One side has rejected the certificate of the other."""
    TLS = auto()
    """The TLS handshake has failed for another reason."""
    OTHER = auto()

    @property
    def is_tls_failure(self) -> bool:
        """Whether a server is there, but TLS with it fails."""
        return self in (Cause.CERTIFICATE, Cause.TLS)


def cause_of(error: BaseException) -> Cause:
    """Classifies the error of a connection attempt."""
    import ssl  # only failed connections need it here

    if isinstance(error, ssl.SSLError):
        reason = getattr(error, "reason", None) or ""  # the name of OpenSSL's error code
        if (
            isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError)
            or "UNEXPECTED_EOF" in reason
        ):
            return Cause.TLS_DROPPED
        if isinstance(error, ssl.SSLCertVerificationError) or "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
            return Cause.CERTIFICATE
        return Cause.TLS
    if isinstance(error, ConnectionRefusedError):
        return Cause.REFUSED
    return Cause.TIMED_OUT if isinstance(error, TimeoutError) else Cause.OTHER


def not_sent(why: str) -> str:
    """The error text for a call that no server has executed."""
    return f"{TEXT_NOT_SENT}: {why}"


def is_not_sent(text: str) -> bool:
    """Whether the error of a call, local or from the wire, says that it was not executed."""
    return text.startswith(TEXT_NOT_SENT)


def is_starting(text: str) -> bool:
    """Whether the error of a call comes from a member that does not serve yet."""
    return text.startswith(not_sent(TEXT_STARTING))


def without_prefix(text: str) -> str:
    """An error text without the prefix that only programs need."""
    return text.removeprefix(not_sent(""))
