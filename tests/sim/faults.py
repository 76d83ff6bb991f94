"""Fault injection. The plan is derived from the seed, and any fault can be removed from it when shrinking."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import permutations
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from chaos.faults.corruption import Kind
from raftkv.server.transport.bulk import BulkConnection
from raftkv.server.transport.link import Link
from tests.sim.drill_clients import DrillClients

if TYPE_CHECKING:
    from tests.sim.machine import Machine
    from tests.sim.simulation import Simulation

FIRST_S: Final = 0.2
"""The earliest fault: cluster bootstrap is tested too."""
QUIET_S: Final = 1.0
"""Most clusters have a leader by then."""
FAULTS: Final = (5, 12, 40)
"""The average number of faults per run. Each seed picks one of these."""
DEPOSED_WITHIN_S: Final = 5.0
"""If no other member is elected within this time, none can be."""
POLL_S: Final = 0.001

WRONG_CLOCKS_S: Final = (-1e9, -3600, -5, -0.5, 0, 0.5, 5, 3600, 1e8)
"""Offsets of the wall clock. Every change is a jump."""
STALL_S: Final = (3.0, 8.0)
"""Longer than a member takes to report a stall: see `environment.small_limits`."""
LAG_S: Final = 2.5
"""A member that was cut off for this long usually needs a snapshot."""

CORRUPTIONS: Final = (1, 2, 4, 8)
STATES: Final = ("running", "running", "running", "sending", "stopped", "power cut")
"""What the member does when its disk corrupts a file. It may be a leader that is sending a snapshot."""
KINDS: Final = (Kind.FLIPPED_BITS, Kind.ZEROED_SECTOR, Kind.MISDIRECTED_WRITE)
TARGETS: Final = ("store", "store", "store", "WAL", "WAL", "WAL", "other", "other", "record", "record", "key", "value")
"""A page of the store, a WAL segment, or any other file. Or bits in a record of any table, in a key, or in a value."""
WIDESPREAD_TARGETS: Final = ("index", "old event", "own event")
"""A table that is derived from the events; the oldest superseded event; an event that is intact on all others."""
ISOLATED_S: Final = 2.5
"""Long enough for the others to elect a leader."""

GLITCHES: Final = ("reset_connections", "restart_proxy", "restart_shared_proxy", "break_link")
"""Faults that look like the leader's death to some member, but must not depose it."""
GLITCH_S: Final = (0.05, 0.7)
DRILL_FAULTS: Final = (*GLITCHES, "kill_leader")
DRILL_FIRST_S: Final = 3.5
DRILL_PAUSE_S: Final = 3.0
"""A drill has one fault at a time, and the cluster recovers in between: see `elections`."""

LOAD_FAULTS: Final = ("congest", "congest_catch_up", "pause_followers")
"""The faults of longer drills, which bring their own clients: see `drill_clients`."""
LOAD_S: Final = 6.0
"""The duration of each. A follower may wait two election timeouts before it campaigns."""
LARGE_BYTES: Final = (100_000, 150_000)
TRANSFER_S: Final = (2.0, 5.0)
"""How long a large value takes to reach all members that need it."""
DOWN_S: Final = 1.0
FOLLOWER_PAUSE_S: Final = (0.8, 1.6)
"""Less than the election timeout of a drill."""
BYTES_PER_S: Final = (3_000, 10_000, 30_000, 100_000)
"""Bandwidths outside of drills, where the largest values have 20 kB."""

ORDINARY_FAULTS: Final = ("drop_packets",)
"""What happens to every healthy cluster: see `ordinary_use`."""
DROPPED_S: Final = (0.8, 1.99)
DROPPED_EVERY_S: Final = 6.0
"""All connections have resumed in between."""

CHANGE_WINDOW_S: Final = 2.5
"""The operator starts membership changes at multiples of this time."""


class Fault(NamedTuple):
    at_s: float
    name: str
    arguments: tuple[Any, ...]

    def __str__(self) -> str:
        return f"{self.at_s:7.3f} s  {self.name.replace('_', ' ')} {' '.join(map(str, self.arguments))}".rstrip()


Draw = Callable[[Random, Sequence[str]], tuple[Any, ...]]


def _member(rng: Random, members: Sequence[str]) -> tuple[Any, ...]:
    return (rng.choice(members),)


def _member_for(shortest_s: float, longest_s: float) -> Draw:
    return lambda rng, members: (rng.choice(members), round(rng.uniform(shortest_s, longest_s), 3))


def _pair_for(shortest_s: float, longest_s: float) -> Draw:
    return lambda rng, members: (*rng.sample(members, 2), round(rng.uniform(shortest_s, longest_s), 3))


def _side_for(rng: Random, members: Sequence[str]) -> tuple[Any, ...]:
    side = rng.sample(members, rng.randint(1, len(members) // 2))
    return ("+".join(sorted(side)), round(rng.uniform(0.5, 6), 3))


_KINDS: Final[dict[str, tuple[Draw, float]]] = {
    "kill": (_member, 2),
    "cut_power": (_member, 2),
    "cut_power_in_call": (lambda rng, members: (rng.choice(members), rng.randint(0, 40)), 3),
    "cut_power_in_checkpoint": (_member, 2),
    "crash_in_election": (lambda rng, members: (rng.choice(members), rng.random() < 0.5), 2),
    "crash_after_commit": (lambda rng, _members: (rng.random() < 0.5,), 2),
    "depose": (lambda rng, _members: (rng.random() < 0.5, rng.choice(["", "kill", "cut_power"])), 2),
    "cut_all_power": (lambda _rng, _members: (), 1),
    "stop": (_member, 1),
    "partition": (_side_for, 3),
    "cut_one_way": (_pair_for(0.5, 6), 2),
    "slow_down": (_pair_for(1, 6), 1),
    "lose_messages": (lambda rng, _members: (rng.choice([0.02, 0.1, 0.3]), round(rng.uniform(1, 5), 3)), 2),
    "freeze": (_member_for(0.3, 5), 2),
    "fail_sync": (lambda rng, members: (rng.choice(members), rng.choice(["", "data.mdb"])), 2),
    "hang_disk": (_member_for(0.1, 4), 1),
    "make_read_only": (_member_for(0.1, 4), 1),
    "write_back": (_member, 3),
    "fill_disk": (_member_for(0.2, 6), 2),
    "ignore_syncs": (_member_for(0.1, 3), 1),
    "suspend": (_member_for(0.3, 6), 1),
    "suspend_leader": (lambda rng, _members: (round(rng.uniform(2, 8), 3),), 1),
    "set_clock": (lambda rng, members: (rng.choice(members), rng.choice(WRONG_CLOCKS_S)), 2),
}
"""Name of a `Nemesis` method -> how its arguments are drawn, and its weight."""


_BETWEEN_MEMBERS: Final = frozenset({"partition", "cut_one_way", "slow_down", "lose_messages", "depose"})


def draw(rng: Random, members: Sequence[str], until_s: float, wanted: Sequence[str] = ()) -> list[Fault]:
    """Each seed uses only a few kinds of faults, because rare combinations need many faults of the same kinds.

    `wanted`: kinds that must be included. Other kinds are then less likely.
    """
    share = 0.1 if wanted else 0.35
    kinds = [
        name
        for name in _KINDS
        if (rng.random() < share or name in wanted) and (len(members) > 1 or name not in _BETWEEN_MEMBERS)
    ] or ["kill"]
    weights = [_KINDS[name][1] * rng.choice([0.3, 1, 3]) for name in kinds]
    pause_s = until_s / rng.choice(FAULTS)
    plan = []
    at_s = FIRST_S if rng.random() < 0.2 else QUIET_S
    while (at_s := at_s + rng.expovariate(1 / pause_s)) < until_s:
        name = rng.choices(kinds, weights)[0]
        plan.append(Fault(round(at_s, 3), name, _KINDS[name][0](rng, members)))
    return plan


def draw_volume_restore(rng: Random, members: Sequence[str], until_s: float) -> Fault:
    """Drawn separately from the other faults, because few invariants can be checked afterwards."""
    at_s = round(rng.uniform(FIRST_S, 0.9 * until_s), 3)
    return Fault(at_s, "restore_volume", _member_for(0.01, 0.95 * until_s - at_s)(rng, members))


def draw_stall(rng: Random, members: Sequence[str], until_s: float) -> Fault:
    return Fault(round(rng.uniform(QUIET_S, until_s / 2), 3), "stall_disk", _member_for(*STALL_S)(rng, members))


def draw_glitches(rng: Random, until_s: float) -> list[Fault]:
    """At any time, in addition to other faults."""
    times_s = [rng.uniform(QUIET_S, until_s) for _ in range(rng.choice(FAULTS[:2]))]
    return [_drill_fault(rng, at_s, DRILL_FAULTS) for at_s in times_s]


def draw_drill(rng: Random, until_s: float, kinds: Sequence[str]) -> list[Fault]:
    count = int((until_s - DRILL_FIRST_S) / DRILL_PAUSE_S)
    times_s = [DRILL_FIRST_S + number * DRILL_PAUSE_S + rng.uniform(0, 0.1) for number in range(count)]
    return [_drill_fault(rng, at_s, kinds) for at_s in times_s]


def draw_loads(rng: Random, members: Sequence[str], until_s: float, kinds: Sequence[str]) -> list[Fault]:
    plan = []
    for number in range(int((until_s - DRILL_FIRST_S) / LOAD_S)):
        name, size_bytes = rng.choice(kinds), rng.randint(*LARGE_BYTES)
        bytes_per_s = round(size_bytes / rng.uniform(*TRANSFER_S))
        arguments = {
            "congest": (rng.choice(members), size_bytes, bytes_per_s * (len(members) - 1)),
            "congest_catch_up": (size_bytes, bytes_per_s),
            "pause_followers": (round(rng.uniform(*FOLLOWER_PAUSE_S), 3),),
        }
        plan.append(Fault(round(DRILL_FIRST_S + number * (LOAD_S + rng.uniform(0.2, 0.3)), 3), name, arguments[name]))
    return plan


def draw_limits(rng: Random, members: Sequence[str], until_s: float) -> list[Fault]:
    """At any time, in addition to other faults."""
    limits = [(*_member_for(1, 6)(rng, members), rng.choice(BYTES_PER_S)) for _ in range(FAULTS[0])]
    return [Fault(round(rng.uniform(QUIET_S, until_s), 3), "limit_bandwidth", each) for each in limits]


def draw_dropped_packets(rng: Random, members: Sequence[str], until_s: float) -> list[Fault]:
    count = int((until_s - DRILL_FIRST_S) / DROPPED_EVERY_S)
    times_s = [DRILL_FIRST_S + number * DROPPED_EVERY_S + rng.random() for number in range(count)]
    return [Fault(round(at_s, 3), "drop_packets", _member_for(*DROPPED_S)(rng, members)) for at_s in times_s]


def draw_address_swap(rng: Random, members: Sequence[str], until_s: float) -> Fault:
    return Fault(round(rng.uniform(QUIET_S, 0.7 * until_s), 3), "swap_addresses", _pair_for(1, 4)(rng, members))


def draw_pauses_in_changes(rng: Random, until_s: float) -> list[Fault]:
    windows_s = [CHANGE_WINDOW_S * number for number in range(1, 1 + int(until_s / CHANGE_WINDOW_S))]
    return [Fault(round(each - 0.001, 3), "pause_in_change", (round(rng.uniform(0.2, 0.7), 3),)) for each in windows_s]


def draw_outage(rng: Random, members: Sequence[str], until_s: float) -> Fault:
    """A member is down during all membership changes, and its peers have noticed."""
    at_s = round(CHANGE_WINDOW_S - rng.uniform(0.5, 1.0), 3)
    return Fault(at_s, "switch_off", (rng.choice(members), round(until_s - at_s, 3)))


def _drill_fault(rng: Random, at_s: float, kinds: Sequence[str]) -> Fault:
    name = rng.choice(kinds)
    return Fault(round(at_s, 3), name, (round(rng.uniform(*GLITCH_S), 3),) if name in GLITCHES else ())


def draw_corruptions(rng: Random, members: Sequence[str], until_s: float, wanted: str = "") -> list[Fault]:
    """`wanted`: "state: target", if all must have these. That target may also be a table. Or "all: case", for
    `Nemesis.corrupt_all`."""
    if wanted.startswith("all: "):
        return [Fault(round(rng.uniform(2.5, 3.0), 3), "corrupt_all", (wanted.removeprefix("all: "),))]
    plan = []
    for _ in range(rng.choice(CORRUPTIONS)):
        state, target = wanted.split(": ") if wanted else (rng.choice(STATES), rng.choice(TARGETS))
        kind = rng.choice(KINDS) if target in ("store", "WAL", "other") else Kind.FLIPPED_BITS
        span_s = (QUIET_S, until_s - LAG_S) if state == "sending" else (2 * QUIET_S if wanted else QUIET_S, until_s)
        at_s = round(rng.uniform(*span_s), 3)
        plan.append(Fault(at_s, "corrupt", (rng.choice(members), state, kind.value, target)))
    return plan


def draw_widespread(rng: Random, members: Sequence[str], until_s: float) -> list[Fault]:
    """Bits flip in the stores of all members at about the same time, but no live key loses its last copy."""
    plan = []
    targets = WIDESPREAD_TARGETS if len(members) > 1 else WIDESPREAD_TARGETS[:-1]
    for _ in range(rng.choice((1, 1, 2))):
        at_s, shared = rng.uniform(min(2 * QUIET_S, until_s), until_s), rng.choice(targets)
        for name in members:
            target = shared if rng.random() < 0.7 else rng.choice(targets)
            state = rng.choice(("stopped", "power cut", "power cut", "running" if target == "index" else "power cut"))
            plan.append(Fault(round(at_s + rng.uniform(0, 0.05), 3), "corrupt_any", (name, state, target)))
    return plan


class Nemesis:
    """Injects the faults of a plan, and heals them."""

    def __init__(self, simulation: Simulation) -> None:
        self._machines = simulation.machines
        self._network = simulation.network
        self._world = simulation.world
        self._corrupter = simulation.corrupter
        self._monitors = simulation.monitors
        self._elections = simulation.elections
        self._clients = DrillClients(simulation)
        self._rng = simulation.world.rng("nemesis")
        self._stopped = False

    def schedule(self, plan: Sequence[Fault], began_s: float) -> None:
        for fault in plan:
            self._world.at(began_s + fault.at_s, self._inject, getattr(self, fault.name), *fault.arguments)

    def _inject(self, fault: Callable[..., None], *arguments: Any) -> None:
        if not self._stopped:
            fault(*arguments)

    def heal(self) -> None:
        """Heal all faults and cancel those that are still pending."""
        self._stopped = True
        self._corrupter.stop()
        self._network.heal()
        for machine in self._machines.values():
            disk = machine.disk
            disk.read_only = disk.ignores_syncs = False
            disk.free_space()
            disk.hangs_until_s = disk.stalled_until_s = 0.0
            disk.failing_syncs = 0
            disk.calls_left = -1
            disk.cuts_in_sync_of = ""
            machine.on_new_term = machine.on_commit = machine.on_new_members = None
            if machine.process is not None:
                machine.process.resume()
            if machine.is_on:
                machine.start()

    # --- processes and machines ---------------------------------------------------------------------------------------

    def kill(self, name: str) -> None:
        self._machines[name].kill()

    def kill_leader(self) -> None:
        if (leader := self._leader()) is not None:
            self._elections.expect_successor(leader)
            leader.kill()

    def stop(self, name: str) -> None:
        self._machines[name].stop()

    def switch_off(self, name: str, duration_s: float) -> None:
        machine = self._machines[name]
        machine.is_on = False
        machine.kill()
        self._world.after(duration_s, lambda: machine.is_member and machine.start())

    def crash_in_election(self, name: str, loses_power: bool) -> None:
        """Crash right after the member has seen a new term, and perhaps voted in it."""
        machine = self._machines[name]
        machine.on_new_term = machine.cut_power if loses_power else machine.kill

    def crash_after_commit(self, loses_power: bool) -> None:
        """Crash the leader after it has committed a write and before its followers know of the commit."""
        machines = list(self._machines.values())

        def crash(machine: Machine) -> None:
            for each in machines:
                each.on_commit = None
            (machine.cut_power if loses_power else machine.kill)()

        for each in machines:
            each.on_commit = partial(crash, each)

    def cut_power(self, name: str) -> None:
        self._machines[name].cut_power()

    def cut_all_power(self) -> None:
        for each in self._machines.values():
            each.cut_power()

    def cut_power_in_call(self, name: str, calls: int) -> None:
        self._machines[name].disk.calls_left = calls

    def cut_power_in_checkpoint(self, name: str) -> None:
        """Cut the power during the next fsync of the database."""
        self._machines[name].disk.cuts_in_sync_of = "data.mdb"

    def freeze(self, name: str, duration_s: float) -> None:
        process = self._machines[name].process
        if process is not None:
            process.frozen_until_s = max(process.frozen_until_s, self._world.now_s + duration_s)

    def pause_followers(self, duration_s: float) -> None:
        """All followers freeze while a renewal arrives, so the leader cannot confirm it until the lease is overdue."""
        if (leader := self._leader()) is None:
            return

        def pause() -> None:
            for name in self._machines:
                if name != leader.name:
                    self._inject(self.freeze, name, duration_s)

        self._elections.expect_to_stay(leader, LOAD_S)
        self._clients.renew_at_last_moment(leader.name, pause)

    def pause_in_change(self, duration_s: float) -> None:
        """The leader's disk hangs while a membership change arrives, so that the next writes are committed with it.
        The leader freezes when it has applied the change, so that its followers apply those writes first."""
        if (leader := self._leader()) is not None:
            self.hang_disk(leader.name, duration_s)
            leader.on_new_members = partial(self.freeze, leader.name, duration_s)

    def suspend(self, name: str, duration_s: float) -> None:
        """As when a virtual machine is paused or migrated: on resuming, the member believes that no time has passed."""
        process = self._machines[name].process
        if process is not None and process.frozen_until_s <= self._world.now_s:
            process.suspend(duration_s)

    def suspend_leader(self, duration_s: float) -> None:
        """Long enough for another leader to be elected before it resumes."""
        leader = self._leader()
        if leader is not None:
            self.suspend(leader.name, duration_s)

    def _leader(self) -> Machine | None:
        return next((each for each in self._machines.values() if each.leads), None)

    def set_clock(self, name: str, error_s: float) -> None:
        self._world.clock_errors_s[name] = error_s

    # --- the network --------------------------------------------------------------------------------------------------

    def partition(self, side: str, duration_s: float) -> None:
        inside = side.split("+")
        outside = [each for each in self._machines if each not in inside]
        self._cut({pair for one in inside for other in outside for pair in ((one, other), (other, one))}, duration_s)

    def drop_packets(self, name: str, duration_s: float) -> None:
        """Like `partition`, but each connection stays silent until TCP next retransmits."""
        links = {link for link in permutations(self._machines, 2) if name in link}
        self._network.cut |= links
        self._world.after(duration_s, self._network.cut.difference_update, links)
        self._world.after(duration_s, self._network.retransmit)

    def silence_connections(self, which: str) -> None:
        """The "first" or the "bulk" connection of every link delivers nothing more, and neither end is told."""
        for each in self._network.connections:
            if each.carries(BulkConnection if which == "bulk" else Link):
                each.to_server.is_read = each.to_client.is_read = False

    def swap_addresses(self, one: str, other: str, duration_s: float) -> None:
        """Two containers restart with each other's address. For that long, lookups still return the old ones."""
        self._network.stale.update({one: other, other: one})
        self._world.after(duration_s, self._network.stale.clear)
        self.stop(one)
        self.stop(other)

    def cut_one_way(self, sender: str, receiver: str, duration_s: float) -> None:
        self._cut({(sender, receiver)}, duration_s)

    def depose(self, hears: bool, then: str) -> None:
        """Isolate the leader until another one is elected, so that their logs conflict when they reconnect.

        `hears`: the old leader still receives messages. `then`: the fault that hits it shortly afterwards.
        """
        old = self._leader()
        if old is not None:
            others = [name for name in self._machines if name != old.name]
            links = {(old.name, other) for other in others}
            if not hears:
                links |= {(other, old.name) for other in others}
            self._network.cut |= links
            self._await_successor(old, links, then, self._world.now_s + DEPOSED_WITHIN_S)

    def _await_successor(self, old: Machine, links: set[tuple[str, str]], then: str, until_s: float) -> None:
        is_deposed = any(each.leads for each in self._machines.values() if each is not old)
        if is_deposed or self._world.now_s > until_s:
            self._reconnect(links)
            if then:
                self._world.after(self._rng.uniform(0, 0.05), self._inject, getattr(old, then))
        else:
            self._world.after(POLL_S, self._await_successor, old, links, then, until_s)

    def _cut(self, links: set[tuple[str, str]], duration_s: float) -> None:
        self._network.cut |= links
        self._world.after(duration_s, self._reconnect, links)

    def _reconnect(self, links: set[tuple[str, str]]) -> None:
        self._network.cut -= links
        self._network.on_healed()

    def reset_connections(self, duration_s: float) -> None:
        """A burst of resets hits every connection to and from the leader."""
        self._glitch(self._network.resetting, duration_s, lambda leader, link: leader in link)

    def restart_proxy(self, duration_s: float) -> None:
        """A proxy in front of the leader is down. The leader's own connections do not pass through it."""
        self._glitch(self._network.refusing, duration_s, lambda leader, link: leader == link[1])

    def restart_shared_proxy(self, duration_s: float) -> None:
        """A proxy for all connections is down, and opens the leader's ports last."""
        self._glitch(self._network.refusing, duration_s / 4, lambda leader, link: leader not in link)
        self._glitch(self._network.refusing, duration_s, lambda leader, link: leader in link)

    def break_link(self, duration_s: float) -> None:
        """A firewall rejects everything between the leader and one other member."""
        other = self._rng.choice([name for name, each in self._machines.items() if not each.leads] or [""])
        self._glitch(self._network.refusing, duration_s, lambda leader, link: {*link} == {leader, other})

    def _glitch(
        self, failing: set[tuple[str, str]], duration_s: float, hits: Callable[[str, tuple[str, str]], bool]
    ) -> None:
        """`hits(leader, link)` selects the links that are reset and added to `failing`."""
        if (leader := self._leader()) is not None:
            self._elections.expect_to_stay(leader)
            links = {link for link in permutations(self._machines, 2) if hits(leader.name, link)}
            failing.update(links)
            self._network.reset(links)
            self._world.after(duration_s, failing.difference_update, links)

    def slow_down(self, sender: str, receiver: str, duration_s: float) -> None:
        self._network.slow[sender, receiver] = 0.2
        self._world.after(duration_s, self._network.slow.pop, (sender, receiver), None)

    def limit_bandwidth(self, name: str, duration_s: float, bytes_per_s: float) -> None:
        self._network.limit(name, bytes_per_s)
        self._world.after(duration_s, self._network.lift_limit, name)

    def congest(self, name: str, size_bytes: int, bytes_per_s: float) -> None:
        """All uplinks are slow, while clients of this member put large values and renew a lease."""
        if (leader := self._leader()) is None:
            return
        until_s = self._world.now_s + LOAD_S

        def begin() -> None:
            for each in self._machines:
                self.limit_bandwidth(each, until_s - self._world.now_s, bytes_per_s)
            self._clients.put_large_values(name, size_bytes, until_s - self._world.now_s)

        self._elections.expect_to_stay(leader, LOAD_S)
        self._clients.renew_regularly(name, LOAD_S, partial(self._inject, begin))

    def congest_catch_up(self, size_bytes: int, bytes_per_s: float) -> None:
        """A follower misses large values, and then gets them, or a snapshot, over the leader's slow uplink."""
        if (leader := self._leader()) is not None:
            self._elections.expect_to_stay(leader, LOAD_S, may_transfer=True)
            self.switch_off(self._rng.choice([name for name in self._machines if name != leader.name]), DOWN_S)
            self._clients.put_large_values(leader.name, size_bytes, DOWN_S)
            self._world.after(DOWN_S, self._inject, self.limit_bandwidth, leader.name, LOAD_S - DOWN_S, bytes_per_s)

    def lose_messages(self, share: float, duration_s: float) -> None:
        network = self._network
        network.lost, network.repeated, network.overtaken = share, share, share
        self._world.after(duration_s, self._lose_none)

    def _lose_none(self) -> None:
        self._network.lost = self._network.repeated = self._network.overtaken = 0.0

    # --- disks --------------------------------------------------------------------------------------------------------

    def write_back(self, name: str) -> None:
        """Write back some dirty sectors, so that the disk holds an intermediate version of those that change again."""
        self._machines[name].disk.write_back()

    def fail_sync(self, name: str, file: str = "") -> None:
        disk = self._machines[name].disk
        disk.failing_syncs, disk.fails_sync_of = 1, file

    def hang_disk(self, name: str, duration_s: float) -> None:
        self._machines[name].disk.hangs_until_s = self._world.now_s + duration_s

    def stall_disk(self, name: str, duration_s: float) -> None:
        self._machines[name].disk.stalled_until_s = self._world.now_s + duration_s

    def corrupt(self, name: str, state: str, kind: str, target: str) -> None:
        """Hits another member if the corrupt ones would no longer be a minority."""
        if state != "sending":
            self._corrupter.corrupt(self._corrupter.victim(self._machines[name]), state, kind, target)
            return
        if (leader := self._leader()) is None:
            self._world.after(LAG_S / 10, self._inject, self.corrupt, name, state, kind, target)
            return
        victim = self._corrupter.victim(leader)
        lagging = next(each for each in self._machines if each != victim.name)
        self.partition(lagging, LAG_S)
        self.kill(lagging)  # an open connection would deliver the entries afterwards
        self._monitors.on_snapshot[victim.name] = partial(self._corrupter.corrupt, victim, "running", kind, target)

    def corrupt_any(self, name: str, state: str, target: str) -> None:
        self._corrupter.corrupt_any(self._machines[name], state, target)

    def corrupt_all(self, case: str) -> None:
        """All members find corruption at once, so they have to salvage their stores. But one of them has "diverged",
        has "uncommitted" entries, or has lost its last "vote"."""
        corrupt_all = partial(self._inject, self._corrupter.corrupt_all, case)
        if (leader := self._leader()) is None:
            self._world.after(POLL_S, self._inject, self.corrupt_all, case)
        elif case == "diverged":
            corrupt_all(leader)
        else:
            self.partition(leader.name, ISOLATED_S)
            if case == "vote":
                self._monitors.on_vote = corrupt_all
            else:
                self._world.after(ISOLATED_S, corrupt_all, leader)

    def make_read_only(self, name: str, duration_s: float) -> None:
        """As after a file system error, or while a network volume is detached. Recovers without a reboot."""
        disk = self._machines[name].disk
        disk.read_only = True
        self._world.after(duration_s, setattr, disk, "read_only", False)

    def fill_disk(self, name: str, duration_s: float) -> None:
        """Another process takes all free disk space and releases it later."""
        disk = self._machines[name].disk
        disk.fill()
        self._world.after(duration_s, disk.free_space)

    def restore_volume(self, name: str, age_s: float) -> None:
        """Restore a snapshot that is `age_s` old. The member loses everything it wrote since."""
        machine = self._machines[name]
        self._world.after(age_s, self._inject, machine.restore_snapshot, machine.disk.copy())

    def ignore_syncs(self, name: str, duration_s: float) -> None:
        """The disk reports fsyncs as successful but keeps the data in a volatile cache."""
        disk = self._machines[name].disk
        disk.ignores_syncs = True
        self._world.after(duration_s, setattr, disk, "ignores_syncs", False)
