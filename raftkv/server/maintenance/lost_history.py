"""Compacts the history that a salvage could not recover (`Meta.LOST_BEFORE`).

The compact revision decides whether a transaction is rejected, so all members must raise it at the same log entry.
Until then this member rejects calls, because a read of that history would miss events.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from raftkv.pb import rpc_pb2
from raftkv.state.apply.alarms import CORRUPT
from raftkv.state.apply.batch import Kind

if TYPE_CHECKING:
    from raftkv.state.apply.alarms import Alarms
    from raftkv.state.apply.results import Result
    from raftkv.state.mvcc.store import Store

_log = logging.getLogger(__name__)


class LostHistory:
    def __init__(
        self,
        store: Store,
        alarms: Alarms,
        propose: Callable[[int, bytes, Callable[[int, Result], None], int], object],
        on_changed: Callable[[bool], None],
    ) -> None:
        """`on_changed(is_pending)`."""
        self._store = store
        self._alarms = alarms
        self._propose = propose
        self._on_changed = on_changed
        self._in_flight = False

    @property
    def is_pending(self) -> bool:
        """Not under the CORRUPT alarm, which rejects compactions: the member must admit the call that disarms it."""
        return self._store.lost_before > max(self._store.compacted_revision, 0) and not self._alarms.active(CORRUPT)

    def check(self, *_when: object) -> None:
        """Call it when the store was loaded, and at each tick."""
        self._on_changed(self.is_pending)
        if self.is_pending and not self._in_flight:
            self._in_flight, revision = True, self._store.lost_before
            request = rpc_pb2.CompactionRequest(revision=revision).SerializeToString()
            self._propose(Kind.COMPACT, request, self._on_result, revision)

    def _on_result(self, revision: int, _result: Result) -> None:
        self._in_flight = False
        if self._store.compacted_revision >= revision:
            _log.warning("compacted history that was lost to corruption", extra={"kv": {"revision": revision}})
            self._on_changed(self.is_pending)
