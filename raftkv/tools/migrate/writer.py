"""Changes for the target, in transactions that it takes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from raftkv.client import EtcdError, NotFound, OutcomeUnknown, PermissionDenied, Refused
from raftkv.client._methods import PUT
from raftkv.display.escape import visible
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.migrate.errors import GOES_ON, ImportFailed

if TYPE_CHECKING:
    from raftkv.tools.migrate.journal import Journal, State
    from raftkv.tools.migrate.leases import Leases
    from raftkv.tools.migrate.side import Side

Changes = Mapping[bytes, kv_pb2.KeyValue | None]
"""Key of the source -> what it holds. None: it is deleted."""

MAX_OPERATIONS: Final = 128
"""In a transaction, as etcd allows by default."""
MAX_BYTES: Final = 1 << 20
"""In a transaction. etcd allows 1.5 MiB by default. One larger value goes alone."""
AT_ONCE: Final = 16
"""Transactions on their way."""
_BYTES_AROUND: Final = 32
"""What a request needs for a key and its value beside their own bytes."""


class Writer:
    def __init__(
        self, source: Side, target: Side, journal: Journal, leases: Leases, max_operations: int = MAX_OPERATIONS
    ) -> None:
        self._source: Final = source
        self._target: Final = target
        self._journal: Final = journal
        self._leases: Final = leases
        self.max_changes: Final = max(max_operations - 1, 1)
        """One operation is that of the journal."""
        self._max_bytes = MAX_BYTES
        """Less if the target has refused a request because of its size."""

    async def write(self, changes: Changes, state: State) -> None:
        """In one transaction if it is small enough, together with the new state. Raises ImportFailed."""
        parts = list(self._parts(changes))
        for part in parts[:-1]:
            await self._write_part(part, None)
        await self._write_part(parts[-1] if parts else {}, state)

    async def write_at_once(self, changes: Changes) -> None:
        """In many transactions at a time, whose order does not matter."""
        limit = asyncio.Semaphore(AT_ONCE)

        async def write(part: Changes) -> None:
            async with limit:
                await self._write_part(part, None)

        async with asyncio.TaskGroup() as group:
            for part in self._parts(changes):
                group.create_task(write(part))

    def fits(self, count: int, size: int) -> bool:
        """Whether so many changes fit into one transaction."""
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

    async def _write_part(self, changes: Changes, state: State | None) -> None:
        while True:
            await self._leases.adopt({kv.lease for kv in changes.values() if kv is not None and kv.lease})
            request = self._request(changes)
            try:
                await self._journal.write(request, state)
                return
            except NotFound:  # a lease expired in the target, because this process stood still
                await self._leases.find_lost()
                continue
            except Refused as rejection:
                if not changes or not _is_too_large(rejection):
                    raise explained(rejection, self._target) from rejection
            if state is None:
                await self._write_smaller(changes, request)
                return
            await self._write_part(changes, None)
            changes = {}  # the state goes after them

    async def _write_smaller(self, changes: Changes, refused: rpc_pb2.TxnRequest) -> None:
        if len(changes) == 1:  # the value fills a request, so it goes without the guard
            await self._put_alone(refused.success[0].request_put)
            return
        self._max_bytes = min(self._max_bytes, sum(size_of(key, kv) for key, kv in changes.items()) // 2)
        for part in self._parts(changes):
            await self._write_part(part, None)

    async def _put_alone(self, request: rpc_pb2.PutRequest) -> None:
        """Only a takeover at the same moment is not noticed. Then the other import finds the difference at its end."""
        while True:
            await self._journal.check()
            try:
                await self._target.call(PUT, request)
                return
            except OutcomeUnknown:
                continue
            except Refused as rejection:
                if not _is_too_large(rejection):
                    raise explained(rejection, self._target) from rejection
                size = len(request.value)
                raise ImportFailed(
                    f"the target refuses the value of {visible(request.key)}, which has {size:,} bytes",
                    "Start its members with a larger --max-request-bytes. " + GOES_ON,
                ) from rejection

    def _request(self, changes: Changes) -> rpc_pb2.TxnRequest:
        request = rpc_pb2.TxnRequest()
        add, prefix, cut = request.success.add, self._target.prefix, len(self._source.prefix)
        for key, kv in changes.items():
            copy = prefix + key[cut:]
            if kv is None:
                add().request_delete_range.key = copy
                continue
            put = add().request_put  # filled in place, which takes a third of the time of making one message of another
            put.key, put.value = copy, kv.value
            if kv.lease:
                put.lease = self._leases.copy_of(kv.lease)
        return request


def _is_too_large(rejection: Refused) -> bool:
    return "request is too large" in rejection.text or "message larger than max" in rejection.text


def size_of(key: bytes, kv: kv_pb2.KeyValue | None) -> int:
    return len(key) + (0 if kv is None else len(kv.value)) + _BYTES_AROUND


def puts(kvs: Iterable[kv_pb2.KeyValue], reserved: bytes) -> dict[bytes, kv_pb2.KeyValue | None]:
    return {kv.key: kv for kv in kvs if kv.key != reserved}


def explained(rejection: EtcdError, side: Side) -> ImportFailed:
    """What a refusal means for the import."""
    text = rejection.text
    if "space exceeded" in text:
        hint = "Raise --quota-backend-bytes or compact and defragment it, then `raftkv alarm disarm`. " + GOES_ON
        return ImportFailed(f"the {side.name} has no space left", hint)
    if isinstance(rejection, PermissionDenied):
        user = "--from-user" if side.name == "source" else "--user"
        access = "read" if side.name == "source" else "read and write"
        hint = f"The user of {user} must be allowed to {access} all keys that begin with {visible(side.prefix)}"
        if not side.prefix:
            hint = f"The user of {user} must be allowed to {access} all keys: give it the role root"
        return ImportFailed(f"the {side.name} denies access: {text}", hint)
    if "too many operations" in text:
        return ImportFailed(f"the {side.name} takes fewer operations at once", "Add --max-txn-ops 32. " + GOES_ON)
    return ImportFailed(f"the {side.name} refuses a request: {text}", GOES_ON)
