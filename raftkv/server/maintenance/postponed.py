"""Reports the work that waits for disk space: in the log when that begins and ends, and to metrics and `status`.

The parts themselves only note that they lack space, and try again.
"""

from __future__ import annotations

import logging
from enum import Enum
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_log = logging.getLogger(__name__)


class Work(Enum):
    """The names, in lower case, are labels of a metric."""

    APPEND = "accepting log entries"
    APPLY = "applying entries"
    SNAPSHOT = "installing a snapshot"
    CHECKPOINT = "taking checkpoints"
    COMPACTION = "compacting"
    LEASE_EXPIRY = "expiring leases"
    LEASE_CHECKPOINT = "saving lease checkpoints"
    DEFRAGMENTATION = "defragmenting"


class Postponed:
    def __init__(self, lacks_space: Mapping[Work, Callable[[], bool | str]]) -> None:
        """`lacks_space`: whether that work waits. A text says how much space it needs."""
        assert len(lacks_space) == len(Work)
        self._lacks_space: Final = lacks_space
        self.work: list[Work] = []
        """What waits, as of the last tick."""

    def on_tick(self, _now: float) -> None:
        reasons = {work: reason for work, lacks_space in self._lacks_space.items() if (reason := lacks_space())}
        for work, reason in reasons.items():
            if work not in self.work:
                fields = {"error": reason} if isinstance(reason, str) else {}
                _log.error(f"disk full: not {work.value} until space is freed", extra={"kv": fields})
        for work in self.work:
            if work not in reasons:
                _log.info("no longer waiting for disk space", extra={"kv": {"work": work.name.lower()}})
        self.work = list(reasons)
