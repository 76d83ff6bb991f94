"""Maintenance.Hash and HashKV: checksums by which the stores of members are compared.

They are computed from this member's store alone, so they work without a leader. Both read the whole store, in slices
between other work and on a snapshot of their own.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter
from typing import TYPE_CHECKING, Protocol

from raftkv.api.errors import refuse, status_of
from raftkv.apply.store_hash import StoreHash
from raftkv.backend import BackendError
from raftkv.mvcc import MvccError
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.api.admission import Handlers
    from raftkv.api.context import ApiContext
    from raftkv.backend import Backend, ReadPin
    from raftkv.histogram import Histogram
    from raftkv.mvcc import HashResult, HashScan, Store
    from raftkv.rpc.service import Call
    from raftkv.server.durations import Durations
    from raftkv.server.scheduler import Scheduler
    from raftkv.server.upkeep.compactor import Compactor


class Hashes:
    """The handlers of both methods."""

    def __init__(
        self,
        context: ApiContext,
        store: Store,
        backend: Backend,
        compactor: Compactor,
        scheduler: Scheduler,
        durations: Durations,
    ) -> None:
        self._context = context
        self._store = store
        self._backend = backend
        self._compactor = compactor
        self._scheduler = scheduler
        self._durations = durations

    def handlers(self) -> Handlers:
        return {"etcdserverpb.Maintenance/Hash": self.hash, "etcdserverpb.Maintenance/HashKV": self.hash_kv}

    def hash(self, call: Call, _request: rpc_pb2.HashRequest, _message: bytes) -> None:
        self._start(call, self._scan_all, self._durations.hash)

    def hash_kv(self, call: Call, request: rpc_pb2.HashKVRequest, _message: bytes) -> None:
        self._hash_revision(call, request.revision)

    def _hash_revision(self, call: Call, revision: int) -> None:
        compactor = self._compactor
        if compactor.hashes.awaits(revision):
            compactor.when_finished(lambda: self._hash_revision(call, revision))
            return
        known = compactor.hashes.find(revision)
        if known is not None:
            call.reply(self._context.header_now() + _body(known))
            return
        self._start(call, lambda pin: self._scan_revisions(pin, revision), self._durations.hash_kv)

    def _start(self, call: Call, make_scan: Callable[[ReadPin], _Scan], durations: Histogram) -> None:
        try:
            pin = self._backend.pin()
        except BackendError as failure:
            refuse(call, status_of(failure))
            return
        header = self._context.header_now()
        try:
            scan = make_scan(pin)
        except MvccError as refusal:
            pin.close()
            refuse(call, status_of(refusal))
            return
        self._scheduler.add(LongHash(call, header, scan, pin, durations))

    def _scan_all(self, pin: ReadPin) -> _Scan:
        return _AllScan(StoreHash(pin.txn, self._backend.tables))

    def _scan_revisions(self, pin: ReadPin, revision: int) -> _Scan:
        return _RevisionScan(self._store.hash_scan(pin.txn, revision))


class _Scan(Protocol):
    def step(self) -> bool:
        """Do one slice. True: it was the last."""

    def body(self) -> bytes:
        """The encoded response without its header."""


class _AllScan:
    def __init__(self, scan: StoreHash) -> None:
        self._scan = scan
        self.step = scan.step

    def body(self) -> bytes:
        return rpc_pb2.HashResponse(hash=self._scan.result()).SerializeToString()


class _RevisionScan:
    def __init__(self, scan: HashScan) -> None:
        self._scan = scan
        self.step = scan.step

    def body(self) -> bytes:
        return _body(self._scan.result())


def _body(found: HashResult) -> bytes:
    response = rpc_pb2.HashKVResponse(
        hash=found.hash, compact_revision=found.compact_revision, hash_revision=found.hash_revision
    )
    return response.SerializeToString()


class LongHash:
    """One hash being computed, as a task among the slices."""

    __slots__ = ("_began_s", "_call", "_durations", "_header", "_pin", "_scan")

    def __init__(self, call: Call, header: bytes, scan: _Scan, pin: ReadPin, durations: Histogram) -> None:
        self._began_s = perf_counter()
        self._durations = durations
        self._call = call
        self._header = header
        self._scan = scan
        self._pin = pin

    def step(self) -> bool:
        if self._call.cancelled:
            self._pin.close()
            return False
        if not self._scan.step():
            return True
        body = self._scan.body()
        self._pin.close()
        self._durations.observe(perf_counter() - self._began_s)
        self._call.reply(self._header + body)
        return False
