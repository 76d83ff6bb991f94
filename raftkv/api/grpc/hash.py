"""Maintenance.Hash and HashKV: checksums by which the stores of members are compared.

They are computed from this member's store alone, so they work without a leader. Both read the whole store, in steps
and on a pinned read transaction.
"""

from __future__ import annotations

from contextlib import closing
from time import perf_counter
from typing import TYPE_CHECKING

from raftkv.api.long_call import start_unary
from raftkv.pb import rpc_pb2
from raftkv.state.apply.store_hash import hash_store

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call
    from raftkv.state.mvcc.hashkv import HashResult
    from raftkv.steps import Steps


class Hashes:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node

    def handlers(self) -> Handlers:
        return {"etcdserverpb.Maintenance/Hash": self.hash, "etcdserverpb.Maintenance/HashKV": self.hash_kv}

    def hash(self, call: Call, _request: rpc_pb2.HashRequest, _message: bytes) -> None:
        start_unary(self._node.scheduler, call, self._hash_store(call))

    def hash_kv(self, call: Call, request: rpc_pb2.HashKVRequest, _message: bytes) -> None:
        self._hash_revision(call, request.revision)

    def _hash_revision(self, call: Call, revision: int) -> None:
        compactor = self._node.compactor
        if compactor.hashes.awaits(revision):
            compactor.when_finished(lambda: self._hash_revision(call, revision))
            return
        known = compactor.hashes.find(revision)
        if known is not None:
            call.reply(self._context.header_now() + _body(known))
            return
        start_unary(self._node.scheduler, call, self._hash_kv(call, revision))

    def _hash_store(self, call: Call) -> Steps[None]:
        started_s, header = perf_counter(), self._context.header_now()
        with closing(self._node.backend.pin()) as pin:
            crc = yield from hash_store(pin.txn, self._node.backend.tables)
        self._node.durations.hash.observe(perf_counter() - started_s)
        call.reply(header + rpc_pb2.HashResponse(hash=crc).SerializeToString())

    def _hash_kv(self, call: Call, revision: int) -> Steps[None]:
        started_s, header = perf_counter(), self._context.header_now()
        with closing(self._node.backend.pin()) as pin:
            found = yield from self._node.store.hash_kv(lambda: pin.txn, revision)
        self._node.durations.hash_kv.observe(perf_counter() - started_s)
        call.reply(header + _body(found))


def _body(found: HashResult) -> bytes:
    response = rpc_pb2.HashKVResponse(
        hash=found.hash, compact_revision=found.compact_revision, hash_revision=found.hash_revision
    )
    return response.SerializeToString()
