"""Finds the caller's identity: the one place where a token or a certificate becomes an Identity.

Used only while authentication is enabled. Otherwise tokens and certificates are ignored.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from raftkv.state.auth.identity import NO_IDENTITY, Identity

if TYPE_CHECKING:
    from raftkv.rpc.service import Call
    from raftkv.server.security.authenticator import Authenticator
    from raftkv.state.auth.store import AuthStore

OnIdentified: TypeAlias = Callable[[Any, "Identity | Exception"], None]
"""on_identified(argument, identity), with an error in place of the identity on failure."""

NAMELESS: Final = "(no common name)"
"""Stands in for the name of a certificate that has none. As in etcd, that is an unknown user, not a missing login."""

_BEARER: Final = "Bearer "


class KnownUser(NamedTuple):
    """The `Call.identity` of an internal call on behalf of a user who was identified earlier. The
    user's token may have expired since."""

    user: str


def token_in(metadata: Callable[[str], str | None]) -> str | None:
    """The header `token` takes precedence over `authorization`."""
    token = metadata("token")
    if token is None:
        token = metadata("authorization")
    return None if token is None else token.removeprefix(_BEARER)


class Identifier:
    __slots__ = ("_auth", "_authenticator", "_by_certificate")

    def __init__(self, auth: AuthStore, authenticator: Authenticator, *, by_certificate: bool) -> None:
        """`by_certificate`: clients must have a certificate, and its common name may be a user's."""
        self._auth = auth
        self._authenticator = authenticator
        self._by_certificate = by_certificate

    def identify(self, call: Call, on_identified: OnIdentified, argument: Any) -> None:
        """Find the identity, possibly synchronously. NO_IDENTITY for a call with neither token nor certificate.

        A token takes precedence over a certificate.
        """
        if type(call.identity) is KnownUser:
            on_identified(argument, Identity(call.identity.user, self._auth.revision))
            return
        token = token_in(call.metadata)
        if token is None:
            on_identified(argument, self._identity_of_certificate(call))
        else:
            self._authenticator.identify(token, on_identified, argument, call)

    def user_of_certificate(self, call: Call) -> str:
        """The name in the call's certificate; empty if there is none, or if a token takes precedence."""
        if not call.tls_common_name or token_in(call.metadata) is not None:
            return ""
        return self._identity_of_certificate(call).user

    def _identity_of_certificate(self, call: Call) -> Identity:
        """The user that a verified client certificate names.

        Not for the JSON gateway: there it would be the certificate of the gateway, not of its client.
        """
        if not self._by_certificate or call.metadata("grpcgateway-accept") is not None:
            return NO_IDENTITY
        name = call.tls_common_name
        if name == "" and self._auth.user(NAMELESS) is None:  # it must never get the permissions of a user
            name = NAMELESS
        return Identity(name, self._auth.revision) if name else NO_IDENTITY
