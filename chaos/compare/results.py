"""What is measured during a fault, when raftkv counts as worse than etcd, and the table."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from bench.harness.table import markdown

ELECTION_TIMEOUT_S: Final = 1.0
"""The default of both subjects. A member waits for a random time between one and two of these."""
CALL_INTERVAL_S: Final = 0.1
"""A put and a read start this often, on one client after the other."""
NORMAL_GAP_S: Final = 2.5 * CALL_INTERVAL_S
"""Puts are acknowledged at least this often while one client is stuck."""
COLUMNS: Final = {
    "without_writes_s": "without writes, s",
    "elections": "elections",
    "failed_calls": "failed calls",
    "lost_leases": "lost leases",
    "lost_watches": "lost watches",
}
_LOSSES: Final = ("lost_leases", "lost_watches")


class Measurement(NamedTuple):
    """One subject, from the start of a fault until both have recovered."""

    without_writes_s: float
    elections: int
    """New terms, so a transfer and a split vote count too."""
    failed_calls: int
    lost_leases: int
    lost_watches: int
    errors: Mapping[str, int]
    """How often each error occurred."""


class Row(NamedTuple):
    fault: str
    members: int
    timers: int
    """How many random timeouts pass, one after the other, until the fault has led to a new leader. At least 1."""
    raftkv: Measurement
    etcd: Measurement

    @property
    def worse(self) -> list[str]:
        """The columns in which raftkv exceeds etcd by more than the random timeouts can explain."""
        # A vote can split only where an election is needed. The next one starts within two timeouts.
        split_votes = int(self.raftkv.elections > self.etcd.elections > 0)
        noise_s = (self.timers + 2 * split_votes) * ELECTION_TIMEOUT_S
        noise = {"without_writes_s": noise_s, "elections": split_votes, "failed_calls": 2 * noise_s / CALL_INTERVAL_S}
        return [name for name in COLUMNS if getattr(self.raftkv, name) > getattr(self.etcd, name) + noise.get(name, 0)]

    def cells(self, columns: Iterable[str] = COLUMNS) -> list[str]:
        cells = [self.fault, str(self.members)]
        for name in columns:
            cell = f"{getattr(self.raftkv, name)} / {getattr(self.etcd, name)}"
            cells.append(f"**{cell}** worse" if name in self.worse else cell)
        return cells

    def as_json(self) -> dict[str, object]:
        return self._asdict() | {"raftkv": self.raftkv._asdict(), "etcd": self.etcd._asdict(), "worse": self.worse}


def time_without_writes(acknowledged_s: Iterable[float], start_s: float, end_s: float) -> float:
    """Adds up by how much the gaps between acknowledgments exceed NORMAL_GAP_S, to a tenth of a second."""
    times = [start_s, *sorted(each for each in acknowledged_s if start_s < each < end_s), end_s]
    return round(sum(max(later - earlier - NORMAL_GAP_S, 0.0) for earlier, later in pairwise(times)), 1)


def table(rows: Sequence[Row]) -> str:
    """A column of losses in which neither subject has any becomes a line below the table."""
    measurements = [each for row in rows for each in (row.raftkv, row.etcd)]
    empty = [name for name in _LOSSES if rows and not any(getattr(each, name) for each in measurements)]
    shown = {name: title for name, title in COLUMNS.items() if name not in empty}
    text = markdown([["raftkv / etcd", "members", *shown.values()], *(row.cells(shown) for row in rows)], labels=1)
    return f"{text}\n\nNeither had {' or '.join(COLUMNS[name] for name in empty)}." if empty else text
