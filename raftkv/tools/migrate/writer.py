"""Writes changes to the target, in transactions that fit its limits."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from raftkv.client import EtcdError, NotFound, PermissionDenied, Refused
from raftkv.client._methods import PUT
from raftkv.display.escape import visible_line
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.migrate.errors import RESUME_HINT, ImportFailed
from raftkv.tools.migrate.side import concurrently

if TYPE_CHECKING:
    from raftkv.tools.migrate.journal import Journal, State
    from raftkv.tools.migrate.leases import Leases
    from raftkv.tools.migrate.side import Side

Changes = Mapping[bytes, kv_pb2.KeyValue | None]
"""Source key -> its new value, or None if it was deleted."""

MAX_OPERATIONS: Final = 128
"""Per transaction: etcd's default limit."""
MAX_BYTES: Final = 1 << 20
"""Per transaction; etcd allows 1.5 MiB by default. A larger value is sent alone."""
MAX_IN_FLIGHT: Final = 16
_OVERHEAD_BYTES: Final = 32
"""The encoding overhead of one operation."""


class Writer:
    def __init__(
        self, source: Side, target: Side, journal: Journal, leases: Leases, max_operations: int = MAX_OPERATIONS
    ) -> None:
        self._source: Final = source
        self._target: Final = target
        self._journal: Final = journal
        self._leases: Final = leases
        self.max_changes: Final = max(max_operations - 1, 1)
        """One operation is reserved for the journal."""
        self._max_bytes = MAX_BYTES
        """Reduced when the target rejects a request as too large."""

    async def write(self, changes: Changes, state: State) -> None:
        """In one transaction if it is small enough, together with the new state. Raises ImportFailed."""
        parts = list(self._parts(changes))
        for part in parts[:-1]:
            await self._write_part(part)
        await self._write_part(parts[-1] if parts else {}, state)

    async def write_concurrently(self, changes: Changes) -> None:
        """In concurrent transactions, so their order must not matter."""
        await concurrently(self._parts(changes), self._write_part, MAX_IN_FLIGHT)

    def fits(self, count: int, size: int) -> bool:
        """Whether this many changes fit into one transaction."""
        return count <= self.max_changes and size <= self._max_bytes

    def _parts(self, changes: Changes) -> Iterator[Changes]:
        part: dict[bytes, kv_pb2.KeyValue | None] = {}
        size = 0
        for key, kv in changes.items():
            more = size_of(key, kv)
            if part and not self.fits(len(part) + 1, size + more):
                yield part
                part, size = {}, 0
            part[key] = kv
            size += more
        if part:
            yield part

    async def _write_part(self, changes: Changes, state: State | None = None) -> None:
        while True:
            await self._leases.adopt({kv.lease for kv in changes.values() if kv is not None and kv.lease})
            request = self._request(changes)
            try:
                await self._journal.write(request, state)
                return
            except NotFound:  # a lease expired in the target, because this process was paused
                await self._leases.find_lost()
                continue
            except Refused as rejection:
                if not changes or not _is_too_large(rejection):
                    raise explained(rejection, self._target) from rejection
            if state is None:
                await self._write_smaller(changes, request)
                return
            await self._write_part(changes)
            changes = {}  # the state is written after them

    async def _write_smaller(self, changes: Changes, rejected: rpc_pb2.TxnRequest) -> None:
        if len(changes) == 1:  # the value fills a request, so it is sent without the fence
            await self._put_alone(rejected.success[0].request_put)
            return
        self._max_bytes = min(self._max_bytes, sum(size_of(key, kv) for key, kv in changes.items()) // 2)
        for part in self._parts(changes):
            await self._write_part(part)

    async def _put_alone(self, request: rpc_pb2.PutRequest) -> None:
        """Only a takeover between check and put goes unnoticed. The other import's final comparison then finds it."""
        try:
            await self._target.call(PUT, request, self._journal.check)
        except Refused as rejection:
            if not _is_too_large(rejection):
                raise explained(rejection, self._target) from rejection
            raise ImportFailed(
                f"the target rejected the value of {visible_line(request.key)}, which is {len(request.value):,} bytes",
                "Start its members with a larger --max-request-bytes. " + RESUME_HINT,
            ) from rejection

    def _request(self, changes: Changes) -> rpc_pb2.TxnRequest:
        request = rpc_pb2.TxnRequest()
        add = request.success.add
        for key, kv in changes.items():
            copy = self._target.key_for(key, self._source)
            if kv is None:
                add().request_delete_range.key = copy
                continue
            put = add().request_put  # filled in place, which is three times faster than copying a message in
            put.key, put.value = copy, kv.value
            if kv.lease:
                put.lease = self._leases.copy_of(kv.lease)
        return request


def _is_too_large(rejection: Refused) -> bool:
    return "request is too large" in rejection.text or "message larger than max" in rejection.text


def size_of(key: bytes, kv: kv_pb2.KeyValue | None) -> int:
    return len(key) + (0 if kv is None else len(kv.value)) + _OVERHEAD_BYTES


def explained(rejection: EtcdError, side: Side) -> ImportFailed:
    """Turns a rejection into an error with a remedy."""
    text = rejection.text
    if "space exceeded" in text:
        hint = "Raise --quota-backend-bytes or compact and defragment it, then `raftkv alarm disarm`. " + RESUME_HINT
        return ImportFailed(f"the {side.name} has no space left", hint)
    if isinstance(rejection, PermissionDenied):
        user = "--from-user" if side.name == "source" else "--user"
        access = "read" if side.name == "source" else "read and write"
        hint = f"The {user} account must be allowed to {access} all keys that begin with {visible_line(side.prefix)}"
        if not side.prefix:
            hint = f"The {user} account must be allowed to {access} all keys: grant it the root role"
        return ImportFailed(f"the {side.name} denied access: {text}", hint)
    if "too many operations" in text:
        return ImportFailed(
            f"the {side.name} allows fewer operations per transaction", "Add --max-txn-ops 32. " + RESUME_HINT
        )
    return ImportFailed(f"the {side.name} rejected a request: {text}", RESUME_HINT)
