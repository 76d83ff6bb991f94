"""What a verb reports when it fails: the exit codes of etcdctl, and what to do about each error."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftkv.cli.command import error_text
from raftkv.errors import StartError

EXIT_FAILED: Final = 1
EXIT_BAD_CONNECTION: Final = 2
EXIT_BAD_INPUT: Final = 3
"""What was typed into `txn` or `watch -i`."""
EXIT_BAD_VALUE: Final = 4
"""A flag has a value that does not exist."""
EXIT_ENDED: Final = 5
"""The server has ended a watch."""
EXIT_BAD_ARGUMENTS: Final = 128


class VerbError(StartError):
    def __init__(self, text: str, hint: str = "", code: int = EXIT_FAILED) -> None:
        super().__init__(text, hint)
        self.exit_code = code


_NO_SERVER: Final = (
    "No server listens there. Start one with `raftkv serve`, or name others with --endpoints. A member of a cluster "
    "listens as soon as a majority runs"
)
_NEEDS_TLS: Final = "If it uses TLS, write https:// before its address, and name its CA with --cacert"
_NO_TLS: Final = "It seems to use no TLS: write http:// before its address, and leave out --cacert, --cert and --key"
_TOO_LARGE: Final = "Store less in one request, or start the members with a greater --max-request-bytes"
_TOO_SLOW: Final = "Try `raftkv endpoint health --cluster`, or wait longer: --command-timeout 30s"
_FOR_MEMBERS: Final = "That is the address for other members. Clients have another one, usually with port 2379"
_CLIENT_CERTIFICATE: Final = "It asks for a client certificate: add --cert and --key"
_SERVER_EXPIRED: Final = (
    "No data is lost: replace the certificate of that member (docs/operations/security.md, "
    "'When certificates have expired'). If it is still valid, correct the clock of this machine"
)
_OWN_EXPIRED: Final = "The certificate that you show has expired. Give a new one with --cert and --key"
_DOWNGRADE: Final = (
    "etcd goes back by one minor version, raftkv in another way: docs/operations/upgrading.md, 'Going back'"
)
_LOG_IN: Final = "Authentication is on: add --user NAME"

_REMEDIES: Final = (
    ("connection refused", _NO_SERVER),
    ("no such file or directory", _NO_SERVER),
    ("name or service not known", "Correct the name of the machine in --endpoints"),
    ("does not answer as a grpc server", _NEEDS_TLS),
    ("connection reset", _NEEDS_TLS),
    ("wrong version number", _NO_TLS),
    ("record layer failure", _NO_TLS),
    ("unexpected eof", _NO_TLS),
    ("unknown service etcdserverpb", _FOR_MEMBERS),
    ("certificate has expired", _SERVER_EXPIRED),
    ("certificate expired", _OWN_EXPIRED),
    ("certificate is not yet valid", "Correct the clocks of this machine and of the one that made the certificate"),
    ("certificate required", _CLIENT_CERTIFICATE),
    ("bad certificate", _CLIENT_CERTIFICATE),
    ("handshake failure", _CLIENT_CERTIFICATE),
    ("self-signed certificate", "Name the CA that signed the certificate of the server: --cacert FILE"),
    ("unable to get local issuer", "Name the CA that signed the certificate of the server: --cacert FILE"),
    ("hostname mismatch", "Use an address that the certificate of the server names"),
    ("ip address mismatch", "Use an address that the certificate of the server names"),
    ("user name is empty", _LOG_IN),
    ("invalid auth token", _LOG_IN),
    ("authentication failed", "Check the name and the password: --user NAME:PASSWORD"),
    ("permission denied", "Log in as another user. As root, `raftkv user get NAME --detail` shows what a user may do"),
    ("database space exceeded", "`raftkv status` says how to make room"),
    ("has been compacted", "That history is gone: choose a later revision"),
    ("a time that early", "It knows times since its first write, or since all members were upgraded"),
    ("invalid downgrade target", _DOWNGRADE),
    ("future revision", "`raftkv endpoint status -o json` shows the newest revision"),
    ("lease not found", "It has expired or was revoked. `raftkv lease list` shows those that exist"),
    ("request is too large", _TOO_LARGE),
    ("received message larger than max", _TOO_LARGE),
    ("no leader", "A majority of the members must run and reach each other: `raftkv endpoint health --cluster`"),
    ("deadline exceeded", _TOO_SLOW),
    ("timed out", _TOO_SLOW),
    ("did not answer in time", _TOO_SLOW),
    ("could not be reached in time", _TOO_SLOW),
)
"""Part of a text in small letters -> what to do."""
_UNKNOWN_OUTCOME: Final = "It is not known whether this was done. Look before you repeat it"


def complain(text: str, hint: str = "") -> None:
    """For a failure after which the command goes on, also when stderr has no reader."""
    with suppress(BrokenPipeError):
        sys.stderr.write(error_text(text, hint))


def remedy(text: str) -> str:
    lowered = text.lower()
    return next((what_to_do for part, what_to_do in _REMEDIES if part in lowered), "")


def described(error: Exception) -> str:
    """The text of an error of the client, without what only programs need."""
    return str(error).removeprefix("there is no connection available: ")


def exit_code(text: str, otherwise: int) -> int:
    """What a command exits with after an error with this text. A wrong password counts as a bad connection, because
    etcdctl logs in when it connects."""
    return EXIT_BAD_CONNECTION if "authentication failed" in text else otherwise


@contextmanager
def read_to_the_end(hint: str) -> Iterator[None]:
    """For work in several steps. When its output is closed, as by `| head`, it stops, and that is no success."""
    try:
        yield
    except BrokenPipeError:
        raise VerbError("the output has no reader any more, so this has stopped", hint) from None


@contextmanager
def explained(code: int) -> Iterator[None]:
    """Turns errors of the client into a VerbError."""
    try:
        yield
    except (StartError, OSError):
        raise
    except UnicodeEncodeError:
        raise VerbError("an argument is not UTF-8", "Only keys and values may have other bytes", code) from None
    except Exception as failure:
        from raftkv.client import EtcdError, OutcomeUnknown

        if not isinstance(failure, EtcdError):
            raise
        text = described(failure)
        hint = _UNKNOWN_OUTCOME if isinstance(failure, OutcomeUnknown) else remedy(text)
        raise VerbError(text, hint, exit_code(text, code)) from failure
