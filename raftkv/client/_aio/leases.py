"""Low-level lease calls, by lease id."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.client._errors import NotFound
from raftkv.client._interval import LeaseLike, lease_id
from raftkv.client._methods import GRANT, KEEP_ALIVE, LEASES, REVOKE, TIME_TO_LIVE
from raftkv.client._values import LeaseInfo
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls

_REPEATABLE_GRANT: Final = GRANT._replace(repeatable=True)
_TEXT_NOT_FOUND: Final = "etcdserver: requested lease not found"


class AsyncLeases:
    """Low-level lease calls. Available as `client.leases`; `client.lease` also renews a lease automatically."""

    def __init__(self, calls: AsyncCalls) -> None:
        self._calls = calls

    async def grant(self, ttl: int, *, id: int = 0) -> LeaseInfo:  # noqa: A002
        """Grant a lease that expires after `ttl` seconds unless it is renewed. The server may increase a short `ttl`.

        `id`: the lease id; 0 lets the server choose.
        """
        # A lease whose response was lost simply expires, so without an id the call is safe to retry.
        method = GRANT if id else _REPEATABLE_GRANT
        response = await self._calls.call(method, rpc_pb2.LeaseGrantRequest(TTL=ttl, ID=id))
        return LeaseInfo(response.ID, response.TTL, response.TTL, ())

    async def revoke(self, lease: LeaseLike) -> None:
        """Revoke the lease and delete its keys. Raises NotFound."""
        await self._calls.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id(lease)))

    async def keep_alive(self, lease: LeaseLike) -> int:
        """Renew the lease once, and return its TTL in seconds. Raises NotFound if it has expired."""
        response = await self._calls.call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=lease_id(lease)))
        if response.TTL <= 0:
            raise NotFound(_TEXT_NOT_FOUND, Code.NOT_FOUND)
        return response.TTL

    async def info(self, lease: LeaseLike, *, keys: bool = False) -> LeaseInfo:
        """The remaining TTL and, with `keys`, the attached keys. Raises NotFound."""
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id(lease), keys=keys)
        response = await self._calls.call(TIME_TO_LIVE, request)
        if response.grantedTTL <= 0:
            raise NotFound(_TEXT_NOT_FOUND, Code.NOT_FOUND)
        return LeaseInfo(response.ID, response.TTL, response.grantedTTL, tuple(sorted(response.keys)))

    async def list(self) -> tuple[int, ...]:
        """The ids of all leases."""
        response = await self._calls.call(LEASES, rpc_pb2.LeaseLeasesRequest())
        return tuple(each.ID for each in response.leases)
