"""The description of one run. It is drawn from a seed, can be shrunk, and can be saved as JSON."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from random import Random
from typing import Final, NamedTuple

from tests.sim import faults
from tests.sim.faults import Fault

LENGTHS_S: Final = (4.0, 4.0, 6.0, 12.0)
"""The length of the fault phase; each seed picks one. Short runs find most bugs at a lower cost, but lease bugs take
longer to appear."""
WORKLOAD_CHOICES: Final = (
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
"""The client workloads; each seed picks one entry."""
OPERATIONS: Final = {
    "defragment": 0.25,
    "move_leader": 0.3,
    "compact": 0.3,
    "large_writes": 0.2,
    "authenticate": 0.15,
    "add_learner": 0.1,
    "replace_member": 0.3,
    "replace_another": 0.15,
}
"""Operator actions (see `Operator`) and the fraction of seeds that include each."""
INDEPENDENT_OPERATIONS: Final = {
    "bulk_changes": ("change_crowd", 0.12),
    "lose_disk": ("lose_disk", 0.12),
    "quotas": ("quotas", 0.15),
}
"""More operations, each with the label of its own random stream, so that adding one changes no other seed."""
REPLACED: Final = 0.6
"""The fraction of the seeds with "lose_disk" in which members replace themselves instead: "lose_volumes"."""
NOT_REPLACING: Final = "--replace-lost-member=false"
EARLY_FAULTS: Final = 0.15
"""The share of the mixed runs with `Scenario.has_early_faults`."""
NO_LEASE_CHECKPOINTS: Final = "--feature-gates=LeaseCheckpoint=false"
SETTINGS: Final = {
    NO_LEASE_CHECKPOINTS: 0.1,
    "--pre-vote=false": 0.1,
    "--value-compression=none": 0.1,
    "--snapshot-catchup-entries=5": 0.4,  # a member then needs a snapshot after a brief outage
    "--learner-auto-promote=true": 0.1,
    "--corrupt-check-time=1s": 0.1,
    "--compact-hash-check-time=1s": 0.1,
    "--compaction-batch-limit=3": 0.1,
}
"""Flags for all members, and the fraction of seeds that set each."""
FAULT_FREE: Final = 0.05
"""The fraction of seeds without any fault. In these runs every call must succeed, whatever the operator does."""
TRANSPARENT_OPERATIONS: Final = (
    "defragment",
    "move_leader",
    "compact",
    "large_writes",
    "add_learner",
    "bulk_changes",
    "quotas",
)
"""Operations that must be invisible to clients."""
RESTORED_VOLUMES: Final = 0.04
"""The fraction of seeds in which a member's volume is restored from an older snapshot."""
CORRUPTED: Final = 0.3
"""The fraction of seeds in which the disks of a minority corrupt files."""
WIDESPREAD: Final = 0.12
WIDESPREAD_ALONE: Final = 0.5
"""The fractions of the other seeds in which the disks of all members do, or that of the only one."""
SCRUB_INTERVALS: Final = ("1s", "3s")
STALLED: Final = 0.1
"""The fraction of seeds in which a disk stalls for so long that its member has to report it."""
GLITCHED: Final = 0.2
"""The fraction of seeds in which connections are also reset and refused."""
PRIORITIZED: Final = 0.2
"""The fraction of seeds in which the members have leader priorities."""
DRILLS: Final = 0.06
"""The fraction of seeds that are election drills: see `elections`."""
DRILL_SETTINGS: Final = ("--heartbeat-interval=100", "--election-timeout=2000")
"""No election timer expires during a glitch."""
DRILL_S: Final = 12.6
LOAD_DRILLS: Final = 0.03
"""The fraction of seeds that are drills with `faults.LOAD_FAULTS`."""
LOAD_DRILL_S: Final = 16.0
LIMITED: Final = 0.08
"""The fraction of the other seeds in which uplinks are slow at times."""
SWAPPED: Final = 0.1
"""The fraction of the other seeds in which two members swap their addresses."""
ORDINARY: Final = 0.04
"""The fraction of seeds that play `ordinary_use`."""
ORDINARY_S: Final = 16.0
LATE_LEASES: Final = 0.05
"""The fraction of seeds that test lease checkpoints. They are long, because half a TTL passes before the first."""
LATE_LEASES_S: Final = 30.0
RESIZED: Final = 0.05
"""The fraction of seeds in which the operator does nothing but one of RESIZINGS."""
RESIZINGS: Final = ("shrink", "change_concurrently")
_DELAYS: Final = ("slow_down", "lose_messages", "hang_disk")
"""Faults that do not change which members are connected."""
_LOSING_DATA: Final = ("ignore_syncs", "restore_volume")
LONG_TRANSACTIONS: Final = 0.4
"""The share of the mixed runs with `Scenario.has_long_transactions`."""
OTHER_SIZES: Final = (2, 2, 5)
"""Replace the default of three in some runs: two members tolerate no failure, five tolerate two."""
RECOVERIES: Final = ("rebuild", "force_new_cluster", "restore")
_SUPPORTS_AUTH: Final = frozenset({"register", "append"})
"""Workloads that keep working when authentication is enabled."""


class Focus(NamedTuple):
    """What a run must contain to trigger a particular bug. An empty field is left to the seed."""

    workloads: str = ""
    operations: str = ""
    faults: str = ""
    """Kinds of faults, or "none" for a run without faults. Any of `faults.DRILL_FAULTS` or `faults.LOAD_FAULTS`
    makes the run a drill."""
    corruption: str = ""
    """See `faults.draw_corruptions`."""


@dataclass(frozen=True)
class Scenario:
    seed: int
    faults: tuple[Fault, ...]
    workloads: tuple[str, ...]
    """Names from `chaos.workloads`."""
    operations: tuple[str, ...]
    recovery: str = ""
    """The `Recovery` method to run at the end."""
    old_data: bool = False
    """The members start from a store of the first release."""
    members: int = 3
    settings: tuple[str, ...] = ()
    """Additional flags for all members."""
    clients: int = 99
    """The maximum number of members that each workload has clients on."""
    until_s: float = 12.0
    """When the faults end."""
    bug: str = ""
    """The name of a planted bug."""
    priorities: tuple[int, ...] = ()
    """The leader priorities of the first machines. Later ones have the default."""
    is_ordinary: bool = False
    """The clients are those of `ordinary_use`, and no safeguard may act."""
    has_long_transactions: bool = False
    """A write transaction spans many batches, and is measured after each. Otherwise each batch is committed."""
    has_early_faults: bool = False
    """The faults begin while the members still look for each other. Otherwise all have created their data by then."""

    @property
    def is_drill(self) -> bool:
        """Nothing but the faults of a drill can cause an election."""
        kinds = faults.DRILL_FAULTS + faults.LOAD_FAULTS
        is_calm = not self.operations and all(each.name in kinds for each in self.faults)
        return is_calm and self.members > 2 and set(DRILL_SETTINGS) <= set(self.settings)

    def __str__(self) -> str:
        operations = f", {', '.join(each.replace('_', ' ') for each in self.operations)}" if self.operations else ""
        work = "ordinary use" if self.is_ordinary else " and ".join(self.workloads)
        begin = f"{self.members} members{' with old data' * self.old_data}, {work}{operations}"
        end = f", then {self.recovery.replace('_', ' ')}" if self.recovery else ""
        priorities = f", priorities {' '.join(map(str, self.priorities))}" if self.priorities else ""
        return " ".join((f"{begin}{priorities}, {len(self.faults)} faults{end}", *self.settings))

    def to_json(self) -> str:
        return json.dumps(asdict(self), indent=1)

    @classmethod
    def from_json(cls, text: str) -> Scenario:
        fields = json.loads(text)
        fields["faults"] = tuple(Fault(at_s, name, tuple(arguments)) for at_s, name, arguments in fields["faults"])
        return cls(**{name: tuple(value) if isinstance(value, list) else value for name, value in fields.items()})


def draw(seed: int, focus: Focus | None = None, bug: str = "") -> Scenario:
    focus = focus or Focus()
    wanted = f"{focus.faults} {focus.operations} {focus.workloads}".split()
    for stream, share, kinds, draw_special in (
        ("elections", DRILLS, faults.DRILL_FAULTS, _draw_drill),
        ("load", LOAD_DRILLS, faults.LOAD_FAULTS, _draw_load_drill),
        ("resized", RESIZED, RESIZINGS, _draw_resizing),
        ("ordinary", ORDINARY, faults.ORDINARY_FAULTS, _draw_ordinary),
        ("late leases", LATE_LEASES, ("late-lease",), _draw_late_leases),
    ):
        chosen = [name for name in wanted if name in kinds]
        if chosen or (focus == Focus() and not bug and Random(f"{seed} {stream}").random() < share):
            return draw_special(seed, chosen or kinds, bug)
    if "lose_volumes" in wanted:
        return _without_operator(_draw_mixed(seed, focus._replace(operations="lose_disk"), bug))
    mixed = _draw_mixed(seed, focus, bug)
    if not bug and Random(f"{seed} transactions").random() < LONG_TRANSACTIONS:
        mixed = replace(mixed, has_long_transactions=True)
    is_corrupted = any(each.name.startswith("corrupt") for each in mixed.faults)  # that could hit the only copy
    if not (bug or is_corrupted) and mixed.faults and Random(f"{seed} early faults").random() < EARLY_FAULTS:
        mixed = replace(mixed, has_early_faults=True)
    if not bug and Random(f"{seed} lost volumes").random() < REPLACED:
        return _without_operator(mixed)
    if "lose_disk" in mixed.operations and (bug or Random(f"{seed} not replacing").random() < 0.5):
        return replace(mixed, settings=(*mixed.settings, NOT_REPLACING))
    return mixed  # the operator may race with a member that replaces itself


def _without_operator(scenario: Scenario) -> Scenario:
    """Members that lose their disks replace themselves, if any do. Two of five may lose them together."""
    if "lose_disk" not in scenario.operations:
        return scenario
    return replace(
        scenario,
        members=max(scenario.members, Random(f"{scenario.seed} voters").choice((3, 5))),
        operations=tuple("lose_volumes" if name == "lose_disk" else name for name in scenario.operations),
    )


def _add_corruptions(
    seed: int, focus: Focus, names: list[str], until_s: float, plan: list[faults.Fault], operations: list[str]
) -> tuple[list[faults.Fault], list[str], tuple[str, ...]]:
    """(plan, operations, further settings)."""
    rot = Random(f"{seed} corruption")
    if focus.corruption or (len(names) > 2 and rot.random() < CORRUPTED):
        # Data that another member loses meanwhile would be gone on a majority.
        operations = [name for name in operations if name != "lose_disk"]
        added = faults.draw_corruptions(rot, names, until_s, focus.corruption)
    elif rot.random() < (WIDESPREAD if len(names) > 1 else WIDESPREAD_ALONE):
        # A record needs an intact copy on a member that stays.
        operations = [name for name in operations if name in TRANSPARENT_OPERATIONS]
        added = faults.draw_widespread(rot, names, until_s)
    else:
        return plan, operations, ()
    settings = (f"--scrub-interval={rot.choice(SCRUB_INTERVALS)}",)
    catch_up = ("--snapshot-catchup-entries=5",) if "sending" in focus.corruption else ()
    return sorted([*(each for each in plan if each.name not in _LOSING_DATA), *added]), operations, settings + catch_up


def _draw_mixed(seed: int, focus: Focus, bug: str) -> Scenario:
    rng = Random(f"{seed} scenario")
    members = 1 if rng.random() < 0.08 and not (focus.operations or focus.corruption) else 3
    size = Random(f"{seed} size")
    if members > 1 and not bug and size.random() < 0.15:
        members = size.choice(OTHER_SIZES)
    workloads = rng.choice(WORKLOAD_CHOICES)
    if focus.workloads:
        workloads = tuple(rng.choice(focus.workloads.split(" or ")).split())
    wanted = focus.operations.split()
    operations = [name for name, share in OPERATIONS.items() if rng.random() < share or name in wanted]
    names = [name_of(number + 1) for number in range(members)]
    until_s = max(rng.choice(LENGTHS_S), 6.0 * focus.corruption.startswith("all: "))  # an election comes first
    plan = faults.draw(rng, names, until_s, focus.faults.split())
    recovery = rng.choice(RECOVERIES) if members > 1 and rng.random() < 0.15 and not bug else ""
    old_data = (
        rng.random() < 0.04 and not bug and "permission" not in workloads
    )  # the old store has another root password
    if members > 1 and not bug and Random(f"{seed} volume").random() < RESTORED_VOLUMES:
        plan = sorted([*plan, faults.draw_volume_restore(Random(f"{seed} restored"), names, until_s)])
    settings = tuple(name for name, share in SETTINGS.items() if rng.random() < share)
    if not bug and "--compact-hash-check-time=1s" in settings:
        settings += ("--experimental-compact-hash-check-enabled", "--experimental-initial-corrupt-check")
    if old_data or not set(workloads) <= _SUPPORTS_AUTH:
        operations = [name for name in operations if name != "authenticate"]
    for name, (stream, share) in INDEPENDENT_OPERATIONS.items():
        if members > 1 and (name in wanted or (not bug and Random(f"{seed} {stream}").random() < share)):
            operations.append(name)
    if "lose_disk" in operations:  # one replacement at a time: two could lose the quorum
        operations = [name for name in operations if not name.startswith("replace_")]
    if focus.corruption or focus.faults in ("stall_disk", "swap_addresses"):
        plan, operations = [], wanted  # a crash or a compaction would cut short what these bugs need
    stall = Random(f"{seed} stall")
    if focus.faults == "stall_disk" or (not bug and stall.random() < STALLED):
        plan = sorted([*plan, faults.draw_stall(stall, names, until_s)])
    if focus.corruption or not (bug or old_data):
        plan, operations, more = _add_corruptions(seed, focus, names, until_s, plan, operations)
        settings += more
    glitch, priority = Random(f"{seed} glitches"), Random(f"{seed} priorities")
    is_glitched = members > 1 and not bug and glitch.random() < GLITCHED
    plan = sorted([*plan, *faults.draw_glitches(glitch, until_s)]) if is_glitched else plan
    limit = Random(f"{seed} bandwidth")
    if members > 1 and not bug and limit.random() < LIMITED:
        plan = sorted([*plan, *faults.draw_limits(limit, names, until_s)])
    swap = Random(f"{seed} addresses")
    is_swapped = members > 1 and (focus.faults == "swap_addresses" or (not bug and swap.random() < SWAPPED))
    plan = sorted([*plan, faults.draw_address_swap(swap, names, until_s)]) if is_swapped else plan
    priorities = _draw_priorities(priority, members) if not bug and priority.random() < PRIORITIZED else ()
    if focus.faults == "none" or (
        not (focus.faults or focus.corruption) and Random(f"{seed} calm").random() < FAULT_FREE
    ):
        plan, operations = [], [name for name in operations if name in TRANSPARENT_OPERATIONS]
    return Scenario(
        seed,
        tuple(plan),
        workloads,
        tuple(operations),
        recovery,
        old_data,
        members,
        settings,
        until_s=until_s,
        bug=bug,
        priorities=priorities,
    )


def _draw_drill(seed: int, kinds: Sequence[str], bug: str) -> Scenario:
    rng = Random(f"{seed} drill")
    members = rng.choice((3, 3, 5))
    return Scenario(
        seed,
        tuple(faults.draw_drill(rng, DRILL_S, kinds)),
        ("register",),
        (),
        members=members,
        settings=(*DRILL_SETTINGS, *rng.choice(((), (), ("--pre-vote=false",)))),
        until_s=DRILL_S,
        bug=bug,
        priorities=_draw_priorities(rng, members) if rng.random() < 0.5 else (),
    )


def _draw_load_drill(seed: int, kinds: Sequence[str], bug: str) -> Scenario:
    rng = Random(f"{seed} load drill")
    names = [name_of(number + 1) for number in range(rng.choice((3, 3, 3, 5)))]
    plan = faults.draw_loads(rng, names, LOAD_DRILL_S, kinds)
    settings = (
        *DRILL_SETTINGS,
        f"--snapshot-catchup-entries={rng.choice((1, 5000))}",
        *rng.choice(((), ("--pre-vote=false",))),
    )
    return Scenario(
        seed,
        tuple(plan),
        ("register",),
        (),
        members=len(names),
        settings=settings,
        clients=1,
        until_s=LOAD_DRILL_S,
        bug=bug,
    )


def _draw_resizing(seed: int, kinds: Sequence[str], bug: str) -> Scenario:
    rng = Random(f"{seed} resizing")
    operation = rng.choice(kinds)
    members = rng.choice((2, 2, 3) if operation == "shrink" else (3, 3, 5))
    names = [name_of(number + 1) for number in range(members)]
    until_s = faults.CHANGE_WINDOW_S * (members if operation == "shrink" else 2) + 1
    plan = faults.draw(rng, names, until_s) if rng.random() < 0.5 else []
    if operation == "shrink":
        plan = [each for each in plan if each.name not in _LOSING_DATA] + faults.draw_pauses_in_changes(rng, until_s)
    elif members > 3 and rng.random() < 0.7:
        # A member may be removed whenever it is not connected, even if it would be back before the one that is down.
        plan = [*(each for each in plan if each.name in _DELAYS), faults.draw_outage(rng, names, until_s)]
    return Scenario(seed, tuple(sorted(plan)), ("register",), (operation,), members=members, until_s=until_s, bug=bug)


def _draw_ordinary(seed: int, _kinds: Sequence[str], bug: str) -> Scenario:
    rng = Random(f"{seed} ordinary use")
    names = [name_of(number + 1) for number in range(rng.choice((3, 3, 3, 5)))]
    plan = tuple(faults.draw_dropped_packets(rng, names, ORDINARY_S))
    settings = ("--snapshot-catchup-entries=5000",)  # the default
    return Scenario(
        seed, plan, (), (), members=len(names), settings=settings, until_s=ORDINARY_S, bug=bug, is_ordinary=True
    )


def _draw_late_leases(seed: int, workloads: Sequence[str], bug: str) -> Scenario:
    rng = Random(f"{seed} lease checkpoints")
    names = [name_of(number + 1) for number in range(rng.choice((3, 3, 3, 5)))]
    plan = faults.draw(rng, names, LATE_LEASES_S, rng.choice(((), ("depose",))))
    return Scenario(
        seed,
        tuple(each for each in plan if each.name not in _LOSING_DATA),
        tuple(workloads),
        (),
        members=len(names),
        settings=(f"--snapshot-catchup-entries={rng.choice((5, 5000))}",),
        until_s=LATE_LEASES_S,
        bug=bug,
    )


def _draw_priorities(rng: Random, members: int) -> tuple[int, ...]:
    return tuple(rng.randint(-1, 2) for _ in range(members))


def name_of(number: int) -> str:
    """The name of a machine, which is also its address."""
    return f"10.0.0.{number}"
