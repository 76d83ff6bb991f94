"""Logs in to another etcd or raftkv, as a client."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.rpc.channel import Channel

AUTH_IS_OFF: Final = "etcdserver: authentication is not enabled"
"""The error text that `log_in` raises if the server needs no token."""
_AUTHENTICATE: Final = b"/etcdserverpb.Auth/Authenticate"


async def log_in(channel: Channel, user: str, password: str, timeout_s: float) -> str:
    """The token for the metadata of later calls. Raises RpcError, and DecodeError for a malformed response."""
    request = rpc_pb2.AuthenticateRequest(name=user, password=password)
    response = await channel.unary_future(_AUTHENTICATE, request.SerializeToString(), timeout_s)
    return rpc_pb2.AuthenticateResponse.FromString(response).token
