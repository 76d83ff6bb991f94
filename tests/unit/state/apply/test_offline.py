"""An offline replay stays as small as the member that applied the same log, and reaches the same state."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest

from raftkv.raft import Entry
from raftkv.state.apply import offline
from raftkv.state.apply.growth import batch_growth
from raftkv.state.apply.offline import apply_offline, commit_offline, reclaim
from raftkv.storage.backend import NoSpaceError
from raftkv.storage.backend.space.reservation import Reservation
from tests.unit.state.apply.support import Machine, Request, compact, delete, entry, grant, machines, put, revoke

MIB = 1 << 20


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Machine]]:
    monkeypatch.setattr(offline, "RECLAIM_BYTES", MIB // 4)
    with machines(2) as made:
        yield made


def churn(rounds: int) -> list[Entry]:
    """Each round writes 500 kB, deletes one of its keys for good, and compacts."""
    rng = Random(1)
    requests: list[Request] = []
    for number in range(rounds):
        keys = [b"k%d" % (each % 3) for each in range(9)] + [b"once%d" % number]
        requests += [put(key, rng.randbytes(50_000)) for key in keys]
        requests += [delete(keys[-1]), compact(11 * number + 12)]
    return [entry(index, [each]) for index, each in enumerate(requests, 1)]


def replay(machine: Machine, entries: list[Entry]) -> None:
    for each in entries:
        apply_offline(machine.applier, machine.backend, [each])


def check_same(machine: Machine, member: Machine, log: list[Entry]) -> None:
    member.backend.reserve_batch(*batch_growth(log))
    member.applier.apply(log)
    assert (machine.applier.state_hash, machine.hash()) == (member.applier.state_hash, member.hash())
    for each in (machine, member):
        reclaim(each.applier, each.backend)
    assert machine.content() == member.content()


def test_compacted_revisions_do_not_pile_up(pair: list[Machine]) -> None:
    machine, log = pair[0], churn(20)
    replay(machine, log)
    machine.backend.commit()
    assert machine.backend.size_bytes < 1.5 * MIB, "the file never shrinks, so this is its peak"
    check_same(machine, pair[1], log)


def test_a_replay_continues_after_a_crash(pair: list[Machine]) -> None:
    machine, log = pair[0], churn(4)
    replay(machine, log[:30])
    machine.crash()
    assert machine.applier.index > 12, "a checkpoint has followed the first compaction"
    replay(machine, log[machine.applier.index :])
    check_same(machine, pair[1], log)


def test_a_commit_for_each_entry_does_not_grow_the_store(pair: list[Machine]) -> None:
    machine = pair[0]
    for request in [grant(1), revoke(1)] * 200:
        commit_offline(machine.applier, machine.backend)
        replay(machine, [machine.entry(request)])
    assert machine.backend.size_bytes < MIB


def test_a_full_disk_only_postpones_the_deletion(pair: list[Machine], monkeypatch: pytest.MonkeyPatch) -> None:
    def reject(*_arguments: object) -> None:
        raise NoSpaceError("full")

    machine, log = pair[0], churn(2)
    machine.backend.reserve(4 * MIB)
    with monkeypatch.context() as full:
        full.setattr(Reservation, "extend", reject)
        full.setattr(offline, "PAGES_PER_EVENT", 1000)
        replay(machine, log)
    assert machine.store.compaction.removed == 0
    check_same(machine, pair[1], log)
