"""What is currently wrong with this member, and what it may still do.

The parts that detect a condition report it here. Admission, probes, leadership and snapshots all read the same table,
so they cannot disagree, and the end of one condition cannot lift the restrictions of another.

Where etcd exits, this member stays up, so that it can recover by itself. The rule is that clients and operators are no
worse off than after an exit: it looks like an etcd that has exited (`ports`) or that is starting (`clients`), and every
view and alert shows it (`ready`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Final, NamedTuple

from raftkv.server.hooks import Hook


class Condition(Enum):
    """The values are shown by probes, which need no login."""

    VERIFYING = "this member is verifying its store"
    REPAIRING = "this member is repairing its data"
    WITHOUT_DATA = "this member is waiting without data"
    STARTING = "this member is starting"
    STOPPING = "this member is stopping"
    LAGGING = "this member is behind with applying entries"
    FULL = "the disk of this member is full"
    REPLACING = "the store of this member is about to be replaced"
    STALLED = "the disk of this member is stalled"
    OUT_OF_ROTATION = "this member has closed its client ports"
    """It comes with the condition that keeps the member from applying entries, if the others can serve instead."""
    NOT_LISTENING = "this member cannot reopen a client URL"
    """Its other URLs serve."""
    OUTVOTED = "the data of this member differs from that of most members"
    SALVAGED = "this member is about to compact history that was lost to corruption"
    CORRUPT = "the data of this member is corrupt"


class Allowed(NamedTuple):
    """What a condition leaves to the member. A row names what it takes away."""

    data: bool = True
    """Otherwise its data is in doubt, and /readyz says so."""
    clients: bool = True
    """Otherwise no call is executed. Open connections are closed, and new ones wait, as with a starting etcd."""
    ports: bool = True
    """Otherwise the client URLs refuse connections. A supervisor may restart it for that, which must do no harm."""
    streams: bool = True
    """Otherwise open streams and waiting locks end, and new ones are rejected."""
    ready: bool = True
    """Otherwise the member does not serve: so say /readyz, gRPC health, the metrics and `raftkv status`."""
    live: bool = True
    """Otherwise a supervisor should restart the member."""
    leadership: bool = True
    """Whether it offers to take over. Any voter still leads if it must."""
    snapshots: bool = True
    """For peers, clients and long reads."""


_NOT_READY: Final = Allowed(ready=False, leadership=False)
"""Until a member has started, its clients wait anyway."""
_NO_CLIENTS: Final = _NOT_READY._replace(clients=False, streams=False)

ALLOWED: Final[Mapping[Condition, Allowed]] = {
    Condition.VERIFYING: _NO_CLIENTS._replace(data=False, snapshots=False),
    Condition.REPAIRING: _NOT_READY,
    Condition.WITHOUT_DATA: _NOT_READY,
    Condition.STARTING: _NOT_READY,
    Condition.STOPPING: _NOT_READY,
    Condition.LAGGING: Allowed(leadership=False),
    Condition.FULL: Allowed(leadership=False),
    Condition.REPLACING: Allowed(leadership=False, snapshots=False),
    Condition.STALLED: _NOT_READY._replace(streams=False, live=False),
    Condition.OUT_OF_ROTATION: _NO_CLIENTS._replace(ports=False),
    Condition.NOT_LISTENING: _NOT_READY,
    # It stays live and keeps its ports, because a restart would abort the verification that decides the vote.
    Condition.OUTVOTED: _NO_CLIENTS._replace(data=False, snapshots=False),
    # A peer may need its snapshot before the compaction can be committed. The snapshot brings the condition along.
    Condition.SALVAGED: _NO_CLIENTS._replace(data=False, leadership=True),
    # It may be found in the middle of a stream's read. So that is left to the shutdown, which follows at once.
    Condition.CORRUPT: _NO_CLIENTS._replace(data=False, streams=True, snapshots=False),
}


class Conditions:
    def __init__(self) -> None:
        self._reasons: dict[Condition, str] = {}
        self.allowed = self._combine()
        """What all active conditions allow."""
        self.changed: Final[Hook[[Allowed]]] = Hook()

    def __contains__(self, condition: Condition) -> bool:
        return condition in self._reasons

    def set(self, condition: Condition, is_active: bool, reason: str = "") -> None:
        """`reason`: replaces the condition's own text."""
        was_active = condition in self._reasons
        if is_active:
            self._reasons[condition] = reason or condition.value
        else:
            self._reasons.pop(condition, None)
        if is_active != was_active:
            self.allowed = self._combine()
            self.changed.emit(self.allowed)

    def reason(self, condition: Condition) -> str:
        """Empty unless it is active."""
        return self._reasons.get(condition, "")

    def describe(self) -> dict[str, str]:
        """The reasons, by the names of the active conditions."""
        return {each.name.lower(): reason for each, reason in self._reasons.items()}

    def why_not(self, column: Callable[[Allowed], bool]) -> str:
        """Empty if it is allowed. A reason that another one repeats is left out."""
        reasons = [reason for each, reason in self._reasons.items() if not column(ALLOWED[each])]
        return "; ".join(each for each in reasons if not any(other.startswith(f"{each},") for other in reasons))

    def _combine(self) -> Allowed:
        rows = [ALLOWED[each] for each in self._reasons]
        return Allowed(*(all(row[column] for row in rows) for column in range(len(Allowed._fields))))
