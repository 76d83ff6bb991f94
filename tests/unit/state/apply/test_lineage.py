"""Two lineages conflict exactly if the logs that they describe do, and never because of an earlier release."""

from copy import deepcopy
from random import Random

import pytest

from raftkv.raft.types import Entry
from raftkv.state.apply import lineage as module
from raftkv.state.apply.lineage import Lineage
from raftkv.storage.backend.schema import Meta, pack_consistent_index, pack_u64, read_lineage
from tests.unit.state.apply.support import put

IGNORES, TRUSTS, SEALS = RELEASES = ("0.2.0", "0.3.0", "this one")


def extended(rng, log, entries):
    """A new leader continues the log, and there may be further elections."""
    log, term = list(log), log[-1].term if log else 0
    for number in range(entries):
        is_election = not number or rng.random() < 0.2
        term += is_election * rng.randint(1, 2)
        log.append(Entry(term, len(log) + 1, data=b"" if is_election else rng.randbytes(17)))
    return log


class Store:
    """The table `meta`, as each release maintains it. It is loaded again for every entry."""

    def __init__(self):
        self.meta, self.applied, self.restores = {}, (0, 0), 0

    def apply(self, log, release=SEALS):
        for entry in log[self.applied[0] :]:
            lineage = self.lineage() if release == SEALS else Lineage(self.meta.get(Meta.LINEAGE, b""))
            is_first_request = lineage.awaits_request and module._decode(lineage.encode())[-1].term == entry.term
            if release != IGNORES and (entry.term != self.applied[1] or is_first_request):
                lineage.note(entry, self.applied[1])
            if lineage.is_changed:
                self.meta[Meta.LINEAGE] = lineage.encode()
            position = self._move_to(entry.index, entry.term)
            if release == SEALS:
                self.meta[Meta.LINEAGE_SEAL] = lineage.seal(position)
        return self

    def apply_with_any_release(self, rng, log):
        while self.applied[0] < len(log):
            self.apply(log[: self.applied[0] + rng.randint(1, 4)], rng.choice(RELEASES))
        return self

    def restore(self, release):
        if release != IGNORES:
            self.meta.pop(Meta.LINEAGE, None)
        self.restores += 1
        self._move_to(0, 0)

    def _move_to(self, index, term):
        self.applied = (index, term)
        self.meta[Meta.CONSISTENT_INDEX] = pack_consistent_index(index, term)
        self.meta[Meta.STATE_HASH] = pack_u64(self.restores)
        return self.meta[Meta.CONSISTENT_INDEX] + self.meta[Meta.STATE_HASH]

    def lineage(self):
        return Lineage.load(read_lineage(self.meta.get))

    def conflict(self, other, **how):
        return self.lineage().conflict(self.applied, other.lineage(), other.applied, **how)

    def is_prefix(self, other):
        return self.lineage().is_prefix(self.applied, other.lineage(), other.applied)


def forks(count=500):
    """Two logs, their common part, and whether they differ."""
    for rng in map(Random, range(count)):
        common = extended(rng, [], rng.randint(1, 10))
        ours = extended(rng, common, rng.randint(0, 6))
        theirs = extended(rng, rng.choice((common, ours)), rng.randint(0, 6))
        yield rng, common, ours, theirs, any(a != b for a, b in zip(ours, theirs, strict=False))


@pytest.mark.slow
@pytest.mark.parametrize("before", RELEASES)
def test_lineages_conflict_exactly_if_their_logs_do(before):
    """Whichever release has applied the common part."""
    outcomes = set()
    for _, common, ours, theirs, differ in forks():
        own, other = (Store().apply(common, before).apply(log) for log in (ours, theirs))
        assert bool(own.conflict(other)) == differ
        outcomes.add(differ)
    assert outcomes == {True, False}


def test_records_of_0_3_0_explain_a_difference():
    for _, _, ours, theirs, differ in forks():
        own, other = (Store().apply(log, TRUSTS) for log in (ours, theirs))
        assert bool(own.conflict(other, is_suspected=True)) == differ


def test_records_of_0_3_0_prove_different_terms():
    common = [Entry(1, 1), Entry(1, 2, data=b"shared request")]
    own = Store().apply([*common, Entry(1, 3, data=b"acknowledged")], TRUSTS)
    other = Store().apply([*common, Entry(2, 3), Entry(2, 4, data=b"later request")], TRUSTS)
    assert own.conflict(other) == other.conflict(own) == 3


@pytest.mark.slow
@pytest.mark.parametrize("max_terms", [3, module.MAX_TERMS])
def test_no_mix_of_releases_and_restores_causes_a_conflict(max_terms, monkeypatch):
    monkeypatch.setattr(module, "MAX_TERMS", max_terms)
    for rng in map(Random, range(500)):
        first = Store()
        for _ in range(rng.randint(0, 2)):
            first.apply_with_any_release(rng, extended(rng, [], rng.randint(1, 15)))
            first.restore(rng.choice(RELEASES))
        stores, log = [first, deepcopy(first)], extended(rng, [], 25)
        for _ in range(12):
            rng.shuffle(stores)
            one, other = stores
            if one.applied < other.applied and rng.random() < 0.2:
                one = stores[0] = deepcopy(other)  # it installs a snapshot
            one.apply_with_any_release(rng, log[: one.applied[0] + rng.randint(1, 6)])
            assert not one.conflict(other)
            assert not other.conflict(one)


def test_a_snapshot_has_no_inherited_records_where_0_3_0_reads_them():
    log = extended(Random(0), [], 1)
    store = Store().apply(log, TRUSTS).apply([*log, Entry(log[0].term, 2, data=b"request")])
    assert store.meta[Meta.LINEAGE] == b""
    assert store.lineage().encode_all()


def test_records_stay_sealed_until_another_release_applies_an_entry(machine):
    for key in (b"a", b"b"):
        machine.apply(put(key))
        machine.backend.commit()
        machine.die()
    records = machine.applier.lineage.encode()
    assert records

    backend, applier = machine.backend, machine.applier
    backend.before_commit = lambda _txn: None
    later = pack_consistent_index(applier.index + 1, applier.term)
    backend.tables.meta.put(backend.begin_write(), Meta.CONSISTENT_INDEX, later)
    backend.commit()
    for _ in range(2):
        machine.die()
        assert (machine.applier.lineage.encode(), machine.applier.lineage.encode_all()) == (b"", records)
        machine.apply(put(b"c"))
        machine.backend.commit()


def test_only_a_prefix_is_taken_for_one():
    proved = 0
    for rng, _, ours, theirs, differ in forks():
        own, other = (Store().apply(log, rng.choice((TRUSTS, SEALS))) for log in (ours, theirs))
        if own.is_prefix(other):
            proved += 1
            assert not differ
            assert len(ours) <= len(theirs)
    assert proved > 100


def test_a_later_request_disproves_an_outdated_record():
    log = [Entry(1, 1), Entry(1, 2, data=b"first"), Entry(1, 3, data=b"second"), Entry(2, 4), Entry(2, 5, data=b"last")]
    other = Store().apply([*log, Entry(3, 6)], TRUSTS)
    own = Store().apply(log[:1], TRUSTS).apply(log[:2], IGNORES).apply(log[:3], TRUSTS)
    assert not own.is_prefix(other), "so far, two leaders of one term would have left the same records"
    own.apply(log, TRUSTS)
    assert own.is_prefix(other)
    assert not own.conflict(other, is_suspected=True)
