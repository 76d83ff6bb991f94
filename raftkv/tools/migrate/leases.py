"""Mirrors the leases of the source in the target.

A mirror has the same id as its source lease, and lives at least as long:

- It is granted the remaining TTL, or the full TTL if the source lease is new or was just renewed.
- It is renewed when the source lease was. The source does not announce renewals, so each lease is polled at least
  three times within its remaining TTL.
- A mirror that was granted less than the full TTL cannot be renewed to it, so `settle` replaces it.
- It is revoked only when the source lease is gone *and* all changes up to then were applied. Otherwise it could delete
  a key that was moved to another lease meanwhile.

`adopt` and `maintain` only grant and renew, so they may run concurrently with anything. `settle` changes keys, so the
migration calls it only between two batches of changes.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.client import NotFound, Refused
from raftkv.client._methods import GRANT, KEEP_ALIVE, LEASES, REVOKE, TIME_TO_LIVE
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.tools.migrate.side import concurrently

if TYPE_CHECKING:
    from raftkv.tools.migrate.side import Side

MARGIN_S: Final = 2
"""How much longer a mirror lives. Servers round the remaining TTL down to seconds."""
LIST_S: Final = 2.0
"""How often the list of leases is read."""
MAX_PAUSE_S: Final = 60.0
MIN_PAUSE_S: Final = 0.3
MAX_CONCURRENT: Final = 32
_EXISTS: Final = "lease already exists"


class Info(NamedTuple):
    left_s: int
    granted_s: int
    keys: frozenset[bytes]
    """The attached keys under the prefix, if they were requested."""
    has_others: bool


class Mirror:
    def __init__(self, granted_s: int, expires_at: float) -> None:
        self.granted_s = granted_s
        self.expires_at = expires_at
        """It lives at least until then, by the clock of this process."""
        self.poll_at = 0.0
        self.is_short = False
        """Its TTL is shorter than the remaining TTL of the source lease."""


class Leases:
    def __init__(self, source: Side, target: Side) -> None:
        self._source: Final = source
        self._target: Final = target
        self._carries_all: Final = not source.prefix
        """With a prefix, only the leases of copied keys."""
        self._renamed: dict[int, int] = {}
        self._known: dict[int, Mirror] = {}
        self._gone: dict[int, int] = {}
        """Mirrors to revoke -> a revision of the source after their lease expired or was revoked."""
        self._lost: set[int] = set()
        """Leases whose keys are missing in the target, because the mirror has expired."""
        self._renewed: set[int] = set()
        """Leases that are being renewed, so a new mirror gets the full TTL."""

    def __len__(self) -> int:
        return len(self._known)

    def copy_of(self, lease: int) -> int:
        """The id of the mirror. 0 if the source lease is gone: the deletion of its keys follows in the change feed."""
        return self.target_id(lease) if lease in self._known else 0

    def target_id(self, lease: int) -> int:
        """The id that this lease maps to in the target, even if it is gone."""
        return self._renamed.get(lease, lease)

    # --- startup ------------------------------------------------------------------------------------------------------

    async def renamed(self) -> tuple[tuple[int, int], ...]:
        """New ids for the leases whose id is already in use in the target."""
        taken = await _ids(self._source) & await _ids(self._target)
        return tuple((lease, secrets.randbits(62) + 1) for lease in sorted(taken))

    def rename(self, renamed: Iterable[tuple[int, int]]) -> None:
        self._renamed = dict(renamed)

    async def resume(self, copied_to: bytes | None) -> None:
        """Mirrors may have expired while no import ran. `settle` brings their keys back."""

        async def check(lease: int) -> None:
            info = await _info(self._source, lease, keys=True)
            if info is None or not (self._carries_all or info.keys):
                return
            copy = await _info(self._target, self.target_id(lease), keys=True)
            await self._grant(lease)
            copied = {key for key in info.keys if copied_to is None or key < copied_to}
            if copied - {self._source.key_for(key, self._target) for key in (() if copy is None else copy.keys)}:
                self._lost.add(lease)

        await concurrently(await _ids(self._source), check, MAX_CONCURRENT)

    # --- concurrent ---------------------------------------------------------------------------------------------------

    async def adopt(self, leases: Iterable[int]) -> None:
        """Make sure that these have a mirror."""
        new = [lease for lease in leases if lease not in self._known]
        if new:
            await concurrently(new, self._grant, MAX_CONCURRENT)

    async def maintain(self) -> None:
        """Polls and renews until cancelled."""
        list_at = 0.0
        while True:
            now = time.monotonic()
            if self._carries_all and now >= list_at:
                list_at = now + LIST_S
                listed = await _ids(self._source)
                await self.adopt(listed)
                for lease in self._known.keys() - listed:
                    self._known[lease].poll_at = now  # a member's list may be stale, so check each
            due = [lease for lease, copy in self._known.items() if copy.poll_at <= now]
            await concurrently(due, self._poll, MAX_CONCURRENT)
            await asyncio.sleep(MIN_PAUSE_S)

    async def refresh(self) -> None:
        """Poll and renew all leases one last time before the import finishes."""
        await concurrently(list(self._known), self._poll, MAX_CONCURRENT)

    async def _grant(self, lease: int) -> None:
        info = await _info(self._source, lease)
        if info is not None:
            is_fresh = lease in self._renewed or info.left_s >= info.granted_s - MARGIN_S
            ttl = info.granted_s if is_fresh else info.left_s + MARGIN_S
            self._known[lease] = await self._grant_mirror(self.target_id(lease), ttl)

    async def _grant_mirror(self, id: int, ttl: int) -> Mirror:  # noqa: A002
        while True:
            started = time.monotonic()
            try:
                response = await self._target.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=id, TTL=ttl))
                return Mirror(response.TTL, started + response.TTL)
            except Refused as rejection:
                if _EXISTS not in rejection.text:
                    raise
            # This import granted it, perhaps in an earlier run.
            info = await _info(self._target, id)
            if info is not None:
                return Mirror(info.granted_s, started + info.left_s)

    async def _poll(self, lease: int) -> None:
        copy = self._known.get(lease)
        if copy is None:
            return
        info = await _info(self._source, lease)
        now = time.monotonic()
        if info is None:
            self._known.pop(lease, None)
            self._renewed.discard(lease)
            self._gone[self.target_id(lease)] = await self._source.newest()
            return
        if copy.expires_at < now + info.left_s + 1:
            response = await self._target.call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=self.target_id(lease)))
            if response.TTL <= 0:
                self._known.pop(lease, None)
                self._lost.add(lease)
                return
            copy.expires_at = now + response.TTL
            copy.is_short = copy.granted_s < info.left_s
        pause_s = min(info.left_s, copy.expires_at - now) / 3
        copy.poll_at = now + min(max(pause_s, MIN_PAUSE_S), MAX_PAUSE_S)

    # --- between batches ----------------------------------------------------------------------------------------------

    async def find_lost(self) -> None:
        """A write named a lease that the target does not have."""

        async def check(lease: int) -> None:
            if lease in self._known and await _info(self._target, self.target_id(lease)) is None:
                self._known.pop(lease, None)  # several writes may detect it concurrently
                self._lost.add(lease)
                await self._grant(lease)

        await concurrently(list(self._known), check, MAX_CONCURRENT)

    async def settle(self, position: int) -> set[bytes]:
        """Replace short mirrors, and revoke those whose source lease is gone. `position`: all changes of the source up
        to this revision are applied. Returns the keys of the source that must be copied again."""
        for lease, copy in list(self._known.items()):
            if copy.is_short and not await self._is_shared(self.target_id(lease)):
                del self._known[lease]
                self._renewed.add(lease)
                await self._revoke(self.target_id(lease))
                self._lost.add(lease)
        again: set[bytes] = set()
        while self._lost:
            lease = self._lost.pop()
            info = await _info(self._source, lease, keys=True)
            if info is not None:
                await self.adopt({lease})
                again |= info.keys
        for gone in [each for each, revision in self._gone.items() if revision <= position]:
            del self._gone[gone]
            info = await _info(self._target, gone, keys=True)
            if info is not None and not info.keys and not info.has_others:
                await self._revoke(gone)
        return again

    async def _is_shared(self, id: int) -> bool:  # noqa: A002
        """Keys outside the prefix depend on it, perhaps those of another import."""
        info = await _info(self._target, id, keys=True)
        return info is not None and info.has_others

    async def _revoke(self, id: int) -> None:  # noqa: A002
        with suppress(NotFound):
            await self._target.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=id))


async def _ids(side: Side) -> set[int]:
    try:
        return {each.ID for each in (await side.call(LEASES, rpc_pb2.LeaseLeasesRequest())).leases}
    except Refused as rejection:
        # etcd before 3.3 has no such list, and a user may lack permission for it. Then the leases are found
        # through the copied keys.
        if rejection.code not in (Code.UNIMPLEMENTED, Code.PERMISSION_DENIED):
            raise
        return set()


async def _info(side: Side, lease: int, *, keys: bool = False) -> Info | None:
    """None if the lease has expired or was revoked."""
    try:
        response = await side.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=keys))
    except NotFound:
        return None
    if response.TTL < 0 or response.grantedTTL <= 0:
        return None
    ours = frozenset(key for key in response.keys if key.startswith(side.prefix))
    return Info(response.TTL, response.grantedTTL, ours, len(ours) < len(response.keys))
