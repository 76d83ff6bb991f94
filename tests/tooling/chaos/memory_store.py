"""An etcd in memory behind the connections of raftkv's client: what workloads can be tried on without a cluster.

Every answer takes a moment, so that calls overlap. `defects` switches on what a broken store would do.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any, ClassVar

from raftkv.pb import kv_pb2, lock_pb2, rpc_pb2
from raftkv.rpc.codes import Code, RpcError

LEASE_S = 1


class MemoryStore:
    """Keys with all their past. One for all clients. A method answers the gRPC method with its name."""

    def __init__(self, *defects: str) -> None:
        self.defects = frozenset(defects)
        self.revision = 1
        self.past: dict[bytes, list[kv_pb2.KeyValue]] = {}
        """A deletion has version 0."""
        self.events: list[list[kv_pb2.Event]] = []
        """By revision, beginning with revision 2."""
        self.changed = asyncio.Condition()
        self.leases: dict[int, float] = {}
        self.calls = 0
        self._numbers = itertools.count(1)

    def header(self) -> rpc_pb2.ResponseHeader:
        return rpc_pb2.ResponseHeader(revision=self.revision, raft_term=2)

    def at(self, key: bytes, revision: int = 0) -> kv_pb2.KeyValue | None:
        """The key as it was, or is; None if there was none."""
        found = [kv for kv in self.past.get(key, []) if not revision or kv.mod_revision <= revision]
        return found[-1] if found and found[-1].version else None

    async def change(self, values: dict[bytes, bytes | None], lease: int = 0) -> None:
        """Write or delete (None) keys in one revision."""
        self.revision += 1
        events = []
        for key, value in values.items():
            before = self.at(key)
            kv = kv_pb2.KeyValue(key=key, mod_revision=self.revision)
            if value is not None:
                kv.value, kv.lease = value, lease
                kv.create_revision = before.create_revision if before else self.revision
                kv.version = before.version + 1 if before else 1
            self.past.setdefault(key, []).append(kv)
            kind = kv_pb2.Event.DELETE if value is None else kv_pb2.Event.PUT
            events.append(kv_pb2.Event(type=kind, kv=kv, prev_kv=before))
        self.events.append(events)
        await self.tell()

    async def tell(self) -> None:
        async with self.changed:
            self.changed.notify_all()

    async def moment(self) -> None:
        """Also ends leases that have run out."""
        self.calls += 1
        await asyncio.sleep(0.001)
        now_s = asyncio.get_running_loop().time()
        for lease in [lease for lease, until_s in self.leases.items() if until_s < now_s]:
            self.leases.pop(lease, None)
            keys = [key for key in self.past if (kv := self.at(key)) and kv.lease == lease]
            if keys:
                await self.change(dict.fromkeys(keys))

    def fails_now(self, defect: str) -> bool:
        return defect in self.defects and self.calls % 10 == 0

    # --- keys ---------------------------------------------------------------------------------------------------------

    def found(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        first, last = request.key, request.range_end or request.key + b"\0"
        keys = sorted(key for key in self.past if first <= key < last)
        kvs = [kv for key in keys if (kv := self.at(key, request.revision))]
        kvs = [kv for kv in kvs if kv.mod_revision >= request.min_mod_revision]
        return rpc_pb2.RangeResponse(header=self.header(), kvs=kvs, count=len(kvs))

    async def Range(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:  # noqa: N802
        older = self.past.get(request.key, [])[:-1]
        if self.fails_now("stale") and not request.revision and older:
            return rpc_pb2.RangeResponse(header=self.header(), kvs=older[-1:] if older[-1].version else [])
        return self.found(request)

    async def Put(self, request: rpc_pb2.PutRequest) -> rpc_pb2.PutResponse:  # noqa: N802
        if request.lease and "grantless" in self.defects:
            raise RpcError(Code.NOT_FOUND, "etcdserver: requested lease not found")
        if self.fails_now("lossy"):
            return rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(revision=self.revision + 1))
        await self.change({request.key: request.value}, request.lease)
        response = rpc_pb2.PutResponse(header=self.header())
        await self.moment()
        if self.calls % 13 == 0:
            raise RpcError(Code.UNAVAILABLE, "the answer was lost")
        return response

    async def DeleteRange(self, request: rpc_pb2.DeleteRangeRequest) -> rpc_pb2.DeleteRangeResponse:  # noqa: N802
        before = self.at(request.key)
        if before is not None:
            await self.change({request.key: None})
        kvs = [before] if before else []
        return rpc_pb2.DeleteRangeResponse(header=self.header(), deleted=len(kvs), prev_kvs=kvs)

    async def Txn(self, request: rpc_pb2.TxnRequest) -> rpc_pb2.TxnResponse:  # noqa: N802
        fits = all(map(self._fits, request.compare))
        operations = request.success if fits else request.failure
        puts = {each.request_put.key: each.request_put.value for each in operations if each.HasField("request_put")}
        revision = self.revision + bool(puts)
        if self.fails_now("torn") and len(puts) > 1:
            await self.change(dict(list(puts.items())[:1]))
            await asyncio.sleep(0.005)
            revision = self.revision + 1
        if puts and not self.fails_now("forgetful"):
            await self.change(puts)
        response = rpc_pb2.TxnResponse(header=rpc_pb2.ResponseHeader(revision=revision), succeeded=fits)
        for each in operations:
            one = response.responses.add()
            if each.HasField("request_range"):
                one.response_range.CopyFrom(self.found(each.request_range))
            else:
                one.response_put.SetInParent()
        return response

    def _fits(self, compare: rpc_pb2.Compare) -> bool:
        kv = self.at(compare.key) or kv_pb2.KeyValue()
        if compare.target == rpc_pb2.Compare.CREATE:
            return kv.create_revision == compare.create_revision and "robbed" not in self.defects
        return kv.mod_revision == compare.mod_revision

    # --- leases and locks ---------------------------------------------------------------------------------------------

    async def LeaseGrant(self, request: rpc_pb2.LeaseGrantRequest) -> rpc_pb2.LeaseGrantResponse:  # noqa: N802
        lease = next(self._numbers)
        self.leases[lease] = asyncio.get_running_loop().time() + request.TTL
        return rpc_pb2.LeaseGrantResponse(header=self.header(), ID=lease, TTL=request.TTL)

    async def LeaseKeepAlive(self, request: rpc_pb2.LeaseKeepAliveRequest) -> rpc_pb2.LeaseKeepAliveResponse:  # noqa: N802
        if request.ID not in self.leases:
            return rpc_pb2.LeaseKeepAliveResponse(header=self.header(), ID=request.ID)
        if "sleepy" not in self.defects:
            self.leases[request.ID] = asyncio.get_running_loop().time() + LEASE_S
        return rpc_pb2.LeaseKeepAliveResponse(header=self.header(), ID=request.ID, TTL=LEASE_S)

    async def LeaseRevoke(self, request: rpc_pb2.LeaseRevokeRequest) -> rpc_pb2.LeaseRevokeResponse:  # noqa: N802
        self.leases[request.ID] = 0.0
        await self.moment()
        return rpc_pb2.LeaseRevokeResponse(header=self.header())

    async def Lock(self, request: lock_pb2.LockRequest) -> lock_pb2.LockResponse:  # noqa: N802
        """The oldest key in the queue owns the lock."""
        key = b"%b/%x" % (request.name, request.lease)
        await self.change({key: b""}, request.lease)
        while not self.fails_now("shared"):
            await self.moment()
            queue = [kv for each in self.past if each.startswith(request.name + b"/") and (kv := self.at(each))]
            if not self.at(key):
                raise RpcError(Code.NOT_FOUND, "etcdserver: requested lease not found")
            if min(queue, key=lambda kv: kv.create_revision).key == key:
                break
        if "expired" in self.defects:
            await self.change({key: None})
        return lock_pb2.LockResponse(header=self.header(), key=key)

    async def Unlock(self, request: lock_pb2.UnlockRequest) -> lock_pb2.UnlockResponse:  # noqa: N802
        if self.at(request.key):
            await self.change({request.key: None})
        return lock_pb2.UnlockResponse(header=self.header())


REQUESTS: dict[str, Any] = {
    "Range": rpc_pb2.RangeRequest,
    "Put": rpc_pb2.PutRequest,
    "DeleteRange": rpc_pb2.DeleteRangeRequest,
    "Txn": rpc_pb2.TxnRequest,
    "LeaseGrant": rpc_pb2.LeaseGrantRequest,
    "LeaseKeepAlive": rpc_pb2.LeaseKeepAliveRequest,
    "LeaseRevoke": rpc_pb2.LeaseRevokeRequest,
    "Lock": lock_pb2.LockRequest,
    "Unlock": lock_pb2.UnlockRequest,
}


class MemoryChannel:
    """In the place of the client's connections to one member; `store` is set by the test."""

    store: ClassVar[MemoryStore]
    failure = ""

    def __init__(self, loop: asyncio.AbstractEventLoop, *_how_to_connect: object) -> None:
        self._loop = loop
        self._tasks: set[asyncio.Task[None]] = set()

    def close(self) -> None: ...

    def _start(self, work: Any) -> Callable[[], bool]:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel

    def unary_now(self, path: bytes, message: bytes, on_done: Any, ctx: Any, *_rest: object) -> Any:
        return SimpleNamespace(id=1, cancel=self._start(self._answer(path, message, on_done, ctx)))

    async def _answer(self, path: bytes, message: bytes, on_done: Any, ctx: Any) -> None:
        name = path.decode().rpartition("/")[2]
        await self.store.moment()
        try:
            response = await getattr(self.store, name)(REQUESTS[name].FromString(message))
        except RpcError as error:
            on_done(ctx, error.code, error.text, b"")
        else:
            on_done(ctx, Code.OK, "", response.SerializeToString())

    def stream(self, _path: bytes, client: Any, _metadata: object) -> MemoryWatch:
        return MemoryWatch(self.store, client, self._start)


class MemoryWatch:
    """A stream with one watch."""

    id = 1

    def __init__(self, store: MemoryStore, client: Any, start: Callable[[Any], Callable[[], bool]]) -> None:
        self._store = store
        self._client = client
        self._start = start
        self._next = 0
        self._wants_progress = False
        self.cancel: Callable[[], object] = lambda: None

    def accepts_more(self) -> bool:
        return True

    def send(self, message: bytes) -> None:
        request = rpc_pb2.WatchRequest.FromString(message)
        if request.HasField("create_request"):
            self.cancel = self._start(self._run(request.create_request))
        else:
            self._wants_progress = True
            self._start(self._store.tell())

    def _tell(self, revision: int, events: Iterable[kv_pb2.Event] = (), *, created: bool = False) -> None:
        header = rpc_pb2.ResponseHeader(revision=revision)
        self._client.on_message(
            rpc_pb2.WatchResponse(header=header, events=events, created=created).SerializeToString()
        )

    async def _run(self, wanted: rpc_pb2.WatchCreateRequest) -> None:
        store = self._store
        self._next = max(wanted.start_revision, 2)
        self._tell(store.revision, created=True)
        if "silent" in store.defects:
            # The stream stays open. It tells only what was there, and not even the newest event if there are others: a
            # watcher that moves just when the run ends must not see the end.
            missed = range(self._next, store.revision + 1)
            for revision in missed[:-1] or missed:
                self._tell(revision, store.events[revision - 2])
            return
        while True:
            async with store.changed:
                await store.changed.wait_for(lambda: self._next <= store.revision or self._wants_progress)
            while self._next <= store.revision:
                revision, self._next = self._next, self._next + 1
                events = [each for each in store.events[revision - 2] if each.kv.key.startswith(wanted.key)]
                if events and not ("gaps" in store.defects and revision % 20 == 0):
                    self._tell(revision, events)
            if self._wants_progress:
                self._wants_progress = False
                self._tell(store.revision)
