"""What happens in one run. A seed decides it; a shorter story of the same seed has less of it; JSON keeps it."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from random import Random
from typing import Final, NamedTuple

from tests.sim import faults
from tests.sim.faults import Fault

LENGTHS_S: Final = (4.0, 4.0, 6.0, 12.0)
"""Until when there are faults, one of these for each seed. Short runs find most bugs as cheaply as long ones; those of
leases take time."""
WORK: Final = (
    ("register",),
    ("register",),
    ("append",),
    ("watch",),
    ("lease",),
    ("short-lease",),
    ("lock",),
    ("transaction",),
    ("permission",),
    ("register", "watch"),
)
"""What clients do, one of these for each seed."""
UPKEEP: Final = {
    "defragment": 0.25,
    "move_leader": 0.3,
    "compact": 0.3,
    "write_much": 0.2,
    "authenticate": 0.15,
    "add_learner": 0.1,
    "replace_member": 0.3,
    "replace_another": 0.15,
}
"""What operators do (see `Upkeep`), and in how many of the seeds."""
LATER_UPKEEP: Final = {"change_crowd": 0.12, "lose_disk": 0.12}
"""The same. Each is drawn by itself, so that one more changes no other seed."""
SETTINGS: Final = {
    "--feature-gates=LeaseCheckpoint=true": 0.2,
    "--pre-vote=false": 0.1,
    "--value-compression=none": 0.1,
    "--snapshot-catchup-entries=5": 0.4,  # a member that was away for a moment needs a snapshot then
    "--learner-auto-promote=true": 0.1,
    "--corrupt-check-time=1s": 0.1,
    "--compact-hash-check-time=1s": 0.1,
    "--compaction-batch-limit=3": 0.1,
}
"""Of all members, and in how many of the seeds."""
CALM: Final = 0.05
"""In how many of the seeds there are no faults at all. Then every call must succeed, whatever operators do."""
CALM_UPKEEP: Final = ("defragment", "move_leader", "compact", "write_much", "add_learner", "change_crowd")
"""What operators may do at any time without a client noticing it."""
RESTORED_VOLUMES: Final = 0.04
"""In how many of the seeds the disk of a member is set back."""
OTHER_SIZES: Final = (2, 2, 5)
"""Of some of the clusters that would have three members: a majority of two needs both, one of five outlives two."""
RECOVERIES: Final = ("rebuild", "force_new_cluster", "restore")
_LOGS_IN: Final = frozenset({"register", "append"})
"""Work that goes on when authentication is turned on."""


class Focus(NamedTuple):
    """What a run must contain, to meet a certain bug. Empty: whatever the seed says."""

    work: str = ""
    upkeep: str = ""
    faults: str = ""
    """"none": a calm run."""


@dataclass(frozen=True)
class Scenario:
    seed: int
    faults: tuple[Fault, ...]
    work: tuple[str, ...]
    """Names of workloads of `chaos`."""
    upkeep: tuple[str, ...]
    recovery: str = ""
    """What is lost and recovered at the end: a method of `Recovery`."""
    old_data: bool = False
    """The members begin with a store of the first release."""
    members: int = 3
    settings: tuple[str, ...] = ()
    """Further flags of all members."""
    clients: int = 99
    """At most so many members have clients of each workload."""
    until_s: float = 12.0
    """When the faults end."""
    bug: str = ""
    """A planted one."""

    def __str__(self) -> str:
        upkeep = f", {', '.join(each.replace('_', ' ') for each in self.upkeep)}" if self.upkeep else ""
        begin = f"{self.members} members{' with old data' * self.old_data}, {' and '.join(self.work)}{upkeep}"
        end = f", then {self.recovery.replace('_', ' ')}" if self.recovery else ""
        return " ".join((f"{begin}, {len(self.faults)} faults{end}", *self.settings))

    def to_json(self) -> str:
        return json.dumps(asdict(self), indent=1)

    @classmethod
    def from_json(cls, text: str) -> Scenario:
        kept = json.loads(text)
        kept["faults"] = tuple(Fault(at_s, name, tuple(arguments)) for at_s, name, arguments in kept["faults"])
        return cls(**{name: tuple(value) if isinstance(value, list) else value for name, value in kept.items()})


def draw(seed: int, focus: Focus | None = None, bug: str = "") -> Scenario:
    focus = focus or Focus()
    rng = Random(f"{seed} scenario")
    members = 1 if rng.random() < 0.08 and not focus.upkeep else 3
    size = Random(f"{seed} size")
    if members > 1 and not bug and size.random() < 0.15:
        members = size.choice(OTHER_SIZES)
    work = rng.choice(WORK)
    if focus.work:
        work = tuple(rng.choice(focus.work.split(" or ")).split())
    wanted = focus.upkeep.split()
    upkeep = [name for name, share in UPKEEP.items() if rng.random() < share or name in wanted]
    names = [name_of(number + 1) for number in range(members)]
    until_s = rng.choice(LENGTHS_S)
    plan = faults.draw(rng, names, until_s, focus.faults.split())
    recovery = rng.choice(RECOVERIES) if members > 1 and rng.random() < 0.15 and not bug else ""
    old_data = rng.random() < 0.04 and not bug and "permission" not in work  # its root has a password of its own
    if members > 1 and not bug and Random(f"{seed} volume").random() < RESTORED_VOLUMES:
        plan = sorted([*plan, faults.draw_copy(Random(f"{seed} restored"), names, until_s)])
    settings = tuple(name for name, share in SETTINGS.items() if rng.random() < share)
    if old_data or not set(work) <= _LOGS_IN:
        upkeep = [name for name in upkeep if name != "authenticate"]
    for name, share in LATER_UPKEEP.items():
        if members > 1 and (name in wanted or (not bug and Random(f"{seed} {name}").random() < share)):
            upkeep.append(name)
    if "lose_disk" in upkeep:  # one replacement at a time: two could take the majority with them
        upkeep = [name for name in upkeep if not name.startswith("replace_")]
    if focus.faults == "none" or (not focus.faults and Random(f"{seed} calm").random() < CALM):
        plan, upkeep = [], [name for name in upkeep if name in CALM_UPKEEP]
    return Scenario(
        seed, tuple(plan), work, tuple(upkeep), recovery, old_data, members, settings, until_s=until_s, bug=bug
    )


def name_of(number: int) -> str:
    """Of a machine. Also its address."""
    return f"10.0.0.{number}"
