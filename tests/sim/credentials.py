"""The simulated operator's credentials."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from chaos.harness.access import password_of
from chaos.harness.admin import ROOT
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from tests.sim.network import Channel

TOKEN_WITHIN_S: Final = 2.0
PASSWORD: Final = password_of(ROOT)


class Credentials:
    """The operator's token, once authentication is enabled."""

    def __init__(self) -> None:
        self.are_needed = False
        self._token = ""

    async def of(self, channel: Channel) -> tuple[tuple[str, str], ...]:
        """The metadata for a call. Requests a token from this member if there is none. Raises RpcError."""
        if not self.are_needed:
            return ()
        if not self._token:
            request = rpc_pb2.AuthenticateRequest(name=ROOT, password=PASSWORD).SerializeToString()
            response = await channel.unary_future(b"/etcdserverpb.Auth/Authenticate", request, TOKEN_WITHIN_S)
            self._token = rpc_pb2.AuthenticateResponse.FromString(response).token
        return (("token", self._token),)

    def on_rejected(self, code: Code) -> None:
        if code is Code.UNAUTHENTICATED:
            self._token = ""
