"""raftkvpb.History: maps a point in time to a revision, and a revision to its timestamp (state/mvcc/times.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.api.errors import TIME_UNKNOWN, reject, status_of
from raftkv.pb import history_pb2
from raftkv.state.mvcc import times
from raftkv.state.mvcc.errors import CompactedError, MvccError

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call


class History:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node

    def handlers(self) -> Handlers:
        return {"raftkvpb.History/RevisionAt": self.revision_at, "raftkvpb.History/TimeOf": self.time_of}

    def revision_at(self, call: Call, request: history_pb2.RevisionAtRequest, _message: bytes) -> None:
        self._when_up_to_date(call, lambda _: self._respond_revision(call, request.time))

    def time_of(self, call: Call, request: history_pb2.TimeOfRequest, _message: bytes) -> None:
        self._when_up_to_date(call, lambda _: self._respond_time(call, request.revision))

    def _when_up_to_date(self, call: Call, then: Callable[[None], None]) -> None:
        self._context.authorise_up_to_date(call, self._context.auth.check_authenticated, then, None)

    def _respond_revision(self, call: Call, time_s: int) -> None:
        txn, tables, store = self._node.backend.read(), self._node.backend.tables, self._node.store
        span = times.span_s(txn, tables)
        if span is None or time_s < span[0]:
            # Compaction leaves one record from before the compact revision. So if there is one, older times are gone.
            is_compacted = span is not None and times.time_of(txn, tables, store.compacted_revision) > 0
            reject(call, status_of(CompactedError(0, store.compacted_revision)) if is_compacted else TIME_UNKNOWN)
            return
        revision = times.revision_at(txn, tables, time_s, store.current_revision)
        if revision < store.compacted_revision:
            reject(call, status_of(CompactedError(revision, store.compacted_revision)))
        else:
            self._reply(call, revision)

    def _respond_time(self, call: Call, revision: int) -> None:
        try:
            self._node.store.check_readable(revision)
        except MvccError as rejection:
            reject(call, status_of(rejection))
        else:
            self._reply(call, revision if revision > 0 else self._node.store.current_revision)

    def _reply(self, call: Call, revision: int) -> None:
        written_s = times.time_of(self._node.backend.read(), self._node.backend.tables, revision)
        body = history_pb2.RevisionTime(revision=revision, time=written_s)
        call.reply(self._context.header_now() + body.SerializeToString())
