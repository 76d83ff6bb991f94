"""An offline replay stays as small as the member that applied the same log, and reaches the same state."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from unittest.mock import Mock

import pytest

from raftkv.raft.types import Entry
from raftkv.state.apply import offline
from raftkv.state.apply.growth import batch_growth
from raftkv.state.apply.offline import apply_offline, commit_offline, reclaim
from raftkv.state.mvcc.compaction import Compaction
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.handles import WriteTxn
from raftkv.storage.backend.space.reservation import Reservation, SpaceTracker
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


@pytest.mark.slow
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


def test_an_abort_keeps_the_entries_before_the_last_commit(pair: list[Machine]) -> None:
    """A restore to a revision undoes only its last entry."""
    machine = pair[0]
    replay(machine, [machine.entry(put(b"kept"))])
    commit_offline(machine.applier, machine.backend)
    replay(machine, [machine.entry(put(b"undone"))])
    machine.backend.abort()
    keys = machine.backend.tables.current.items(machine.backend.read())
    assert [key for key, _ in keys] == [b"kept"]


def test_a_checkpoint_needs_no_more_space(pair: list[Machine], monkeypatch: pytest.MonkeyPatch) -> None:
    machine = pair[0]
    replay(machine, [machine.entry(put(b"k"))])
    monkeypatch.setattr(SpaceTracker, "check", Mock(side_effect=NoSpaceError("full")))
    reclaim(machine.applier, machine.backend)
    assert machine.backend.durable_index == machine.applier.index


@pytest.mark.sources
def test_a_deletion_declares_its_pages(pair: list[Machine], monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise many steps in one transaction would outgrow the space that was checked for each."""
    machine = pair[0]
    machine.apply(put(b"k"), put(b"k"), compact(3))
    before = machine.backend.rewritten_bytes
    declared = []
    remove_batch = Compaction.remove_batch

    def recording(compaction: Compaction, txn: WriteTxn) -> None:
        declared.append(machine.backend.rewritten_bytes - before)
        remove_batch(compaction, txn)

    monkeypatch.setattr(Compaction, "remove_batch", recording)
    reclaim(machine.applier, machine.backend)
    assert declared[0] > 0


@pytest.mark.sources
def test_nothing_is_committed_after_a_failed_deletion(pair: list[Machine], monkeypatch: pytest.MonkeyPatch) -> None:
    """It may have deleted a revision from only some of the tables."""
    machine = pair[0]
    machine.apply(put(b"k"), put(b"k"), compact(3))
    monkeypatch.setattr(Compaction, "remove_batch", Mock(side_effect=OSError("the disk fails")))
    with pytest.raises(OSError, match="the disk fails"):
        reclaim(machine.applier, machine.backend)
    with pytest.raises(BackendError, match="writes are disabled"):
        machine.backend.commit()
