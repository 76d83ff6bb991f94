"""Samples this member's load and latency, and keeps the last hour."""

from __future__ import annotations

import statistics
import time
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from raftkv.observability.recent_latency import RecentLatency
    from raftkv.server.transport.links import Links
    from raftkv.state.mvcc.store import Store

INTERVAL_S: Final = 5
MAX_SAMPLES: Final = 3600 // INTERVAL_S
RECENT_S: Final = 300


class Sample(NamedTuple):
    """One interval. `SamplesResponse` in protos/inspect.proto has the same fields, and describes them."""

    time: int
    writes_per_s: float
    reads_per_s: float
    write_p99_s: float
    read_p99_s: float
    sync_p99_s: float
    round_trip_s: float


class Samples:
    def __init__(
        self, store: Store, links: Links, writes: RecentLatency, reads: RecentLatency, syncs: RecentLatency
    ) -> None:
        self._store = store
        self._links = links
        self._latencies = writes, reads, syncs
        self._samples: deque[Sample] = deque(maxlen=MAX_SAMPLES)
        self._slot = 0
        """The Unix time at which the current interval began. Intervals follow the clock, so all members share them."""
        self._totals = 0.0, 0, 0
        """The monotonic time, writes and reads at the last sample."""

    def after(self, time_s: int) -> list[Sample]:
        return [each for each in self._samples if each.time > time_s]

    def recent_sync_p99_s(self) -> float | None:
        """The p99 of WAL fsyncs now: the median of the last three intervals that had any, so that one slow fsync does
        not count. None if fewer than two are recent."""
        found = [each.sync_p99_s for each in self.after(self._slot - RECENT_S) if each.sync_p99_s][-3:]
        return statistics.median_low(found) if len(found) > 1 else None

    def on_tick(self, now: float) -> None:
        slot = int(time.time()) // INTERVAL_S * INTERVAL_S
        then, old_writes, old_reads = self._totals
        if slot == self._slot or now == then:
            return
        writes, reads = self._store.puts + self._store.deletes, self._store.ranges
        write_s, read_s, sync_s = (each.take_p99_s() for each in self._latencies)
        while self._samples and self._samples[-1].time >= slot:  # the clock was set back
            self._samples.pop()
        if self._slot:  # the first tick only reads the totals, which include the replay of the WAL
            write_rate = round((writes - old_writes) / (now - then), 1)
            read_rate = round((reads - old_reads) / (now - then), 1)
            trip_s = round(max((link.median_rtt_s for link in self._links if link.up), default=0.0), 6)
            self._samples.append(Sample(slot, write_rate, read_rate, write_s, read_s, sync_s, trip_s))
        self._slot, self._totals = slot, (now, writes, reads)
