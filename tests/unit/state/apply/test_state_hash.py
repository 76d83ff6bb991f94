"""The rolling state hash is equal after the same changes, and differs after any difference.

The first tests cover the computation and the ring buffer, the others use the applier.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.applier import REJECTIONS
from raftkv.state.apply.errors import NoSpaceAlarm
from raftkv.state.apply.results import Response
from raftkv.state.apply.state_hash import RecentHashes, first_difference, mix, sum_of
from raftkv.state.lease.errors import LeaseNotFound
from raftkv.state.membership.members import Member
from raftkv.state.mvcc.userkeys import get_record
from raftkv.state.mvcc.writer import Writer
from raftkv.storage.backend.schema import REVISION_BYTES, Meta, pack_u64
from tests.support.examples import examples
from tests.support.tables import overwrite
from tests.unit.state.apply.logs import logs
from tests.unit.state.apply.support import (
    MEMBER_ID,
    TERM,
    Change,
    Machine,
    Request,
    change_entry,
    delete,
    entry,
    grant,
    machines,
    outcome,
    put,
    revoke,
    txn,
)

U64 = st.integers(0, 2**64 - 1)

# --- one entry --------------------------------------------------------------------------------------------------------

EVENT = (b"k", b"\x12\x03\x0a\x01k", None)
OTHER_EVENT = (b"k", b"\x12\x03\x0a\x01l", None)

MIXED: list[tuple[Any, ...]] = [
    (1, 5, 3, 9, [(9, [EVENT])], [Response(9, b"")]),
    (2, 5, 3, 9, [(9, [EVENT])], [Response(9, b"")]),
    (1, 6, 3, 9, [(9, [EVENT])], [Response(9, b"")]),
    (1, 5, 4, 9, [(9, [EVENT])], [Response(9, b"")]),
    (1, 5, 3, 10, [(9, [EVENT])], [Response(9, b"")]),
    (1, 5, 3, 9, [(9, [OTHER_EVENT])], [Response(9, b"")]),
    (1, 5, 3, 9, [(9, [EVENT, EVENT])], [Response(9, b"")]),
    (1, 5, 3, 9, [], [Response(9, b"")]),
    (1, 5, 3, 9, [(9, [EVENT])], [Response(8, b"")]),
    (1, 5, 3, 9, [(9, [EVENT])], []),
    (1, 5, 3, 9, [(9, [EVENT])], [Response(9, b"a")]),
    (1, 5, 3, 9, [(9, [EVENT])], [Response(9, b"a"), Response(9, b"")]),
    (1, 5, 3, 9, [(9, [EVENT])], [Response(9, b""), Response(9, b"a")]),
    (1, 5, 3, 9, [(9, [EVENT])], [Response(9, b""), Response(9, b"")]),
    (1, 5, 3, 9, [(9, [EVENT])], [LeaseNotFound("one text")]),
    (1, 5, 3, 9, [(9, [EVENT])], [NoSpaceAlarm()]),
    (1, 5, 3, 9, [(9, [EVENT])], [Response(9, b""), NoSpaceAlarm()]),
    (1, 5, 3, 9, [(9, [EVENT])], [NoSpaceAlarm(), Response(9, b"")]),
]


def hash_of(previous: int, index: int, term: int, revision: int, events: list[Any], results: list[Any]) -> int:
    return mix(previous, index, term, revision, sum_of(events), results)


def test_every_effect_changes_the_hash() -> None:
    hashes = [hash_of(*each) for each in MIXED]
    assert len(set(hashes)) == len(MIXED)
    assert all(0 <= each < 2**64 for each in hashes)
    assert [hash_of(*each) for each in MIXED] == hashes


def test_text_of_a_rejection_does_not_change_the_hash() -> None:
    """It may contain something local. The class name does count."""
    assert hash_of(1, 5, 3, 9, [], [LeaseNotFound("one")]) == hash_of(1, 5, 3, 9, [], [LeaseNotFound("another")])


def test_hash_values_never_change() -> None:
    """Members of different versions compare their hashes. If these numbers changed, they would consider each other
    corrupt."""
    assert f"{hash_of(0, 1, 1, 1, [], []):016x}" == "eef1e9fcd7664c5e"
    results = [Response(2, b"x"), Response(3, b""), NoSpaceAlarm()]
    assert f"{hash_of(7, 2**40, 3, 2**62, [(2, [EVENT])], results):016x}" == "deb61814774a3b81"
    large = [Response(9, b"a" * 3000), Response(9, b""), Response(9, b"b")]
    assert f"{hash_of(7, 8, 2, 9, [], large):016x}" == "3ac657a7e8175a67"


ERROR_NAMES = """
    ApplyError NoSpaceAlarm CorruptAlarm ResponseTooLarge
    QuotaExceeded QuotaNotFound QuotasUnsupported TooManyQuotas
    MvccError CompactedError FutureRevisionError KeyNotFoundError WatchRangeEmptyError WatchStartError
    LeaseError LeaseNotFound LeaseExists LeaseTTLTooLarge LeaseExpired NotPrimaryLessor
    MembershipError MemberNotFound MemberRemoved MemberExists PeerURLExists MemberNotLearner DataDirectoryChanged
    ImpossibleChange NotEnoughStarted UnhealthyCluster TooManyLearners LearnerNotReady
    AuthError UserEmpty UserNotFound UserExists RoleEmpty RoleNotFound RoleExists RoleNotGranted PermissionNotGiven
    PermissionNotGranted PermissionDenied RootUserNotExist RootRoleNotExist InvalidAuthManagement AuthNotEnabled
    AuthFailed AuthOldRevision PasswordlessUser InvalidAuthToken
"""


def test_class_names_of_apply_errors_never_change() -> None:
    """The class name of a rejection enters the state hash. After a rename, old and new members would compute different
    hashes during a rolling upgrade, and the minority would stop as corrupt. Add new names; never change one."""
    classes: list[type[Exception]] = list(REJECTIONS)
    for each in classes:  # grows while it is iterated
        classes.extend(each.__subclasses__())
    assert {each.__name__ for each in classes if each.__module__.startswith("raftkv.")} == set(ERROR_NAMES.split())


# --- the ring buffer --------------------------------------------------------------------------------------------------


@given(
    capacity=st.integers(1, 9),
    start=st.integers(1, 2**64 - 100),
    hashes=st.lists(U64, max_size=25),
    asked=st.lists(st.tuples(st.integers(-12, 30), st.integers(-12, 30)), max_size=6),
)
def test_ring_keeps_the_last_hashes(capacity: int, start: int, hashes: list[int], asked: list[tuple[int, int]]) -> None:
    """Compared with a dictionary that keeps all."""
    ring = RecentHashes(capacity)
    for index, state_hash in enumerate(hashes, start):
        ring.note(index, state_hash)
    kept = dict(list(enumerate(hashes, start))[-capacity:])
    assert ring.span() == ((min(kept), max(kept)) if kept else (0, 0))
    for index in range(start - 12, start + 30):
        assert ring.at(index) == kept.get(index)
    for first, last in asked:
        wanted = [index for index in kept if start + first <= index <= start + last]
        expected = (wanted[0], [kept[index] for index in wanted]) if wanted else (0, [])
        assert ring.between(start + first, start + last) == expected


def test_ring_may_start_anywhere_after_clear() -> None:
    ring = RecentHashes(4)
    for index in range(1, 7):
        ring.note(index, index * 11)
    ring.clear()
    assert (ring.span(), ring.at(6), ring.between(1, 9)) == ((0, 0), None, (0, []))
    ring.note(100, 5)
    assert (ring.span(), ring.at(100), ring.at(99), ring.between(1, 200)) == ((100, 100), 5, None, (100, [5]))
    with pytest.raises(AssertionError, match="is missing"):
        ring.note(102, 5)


@given(
    common=st.lists(st.integers(0, 3), min_size=1, max_size=12),
    ours_from=st.integers(0, 11),
    theirs_from=st.integers(0, 11),
    theirs_to=st.integers(0, 12),
    diverged_at=st.none() | st.integers(0, 11),
    base=st.integers(1, 1000),
)
def test_first_difference_is_found_in_the_common_part(
    common: list[int], ours_from: int, theirs_from: int, theirs_to: int, diverged_at: int | None, base: int
) -> None:
    """Compared with two dictionaries. From the first difference on, all hashes differ."""
    ours = {base + at: each for at, each in enumerate(common) if at >= ours_from}
    theirs = {
        base + at: each + 10 if diverged_at is not None and at >= diverged_at else each
        for at, each in enumerate(common)
        if theirs_from <= at < theirs_to
    }
    different = [index for index in ours if index in theirs and ours[index] != theirs[index]]
    expected = min(different, default=None)
    assert first_difference(listed(ours), listed(theirs)) == expected
    assert first_difference(listed(theirs), listed(ours)) == expected


def listed(hashes: dict[int, int]) -> tuple[int, Sequence[int]]:
    return (min(hashes), list(hashes.values())) if hashes else (0, [])


# --- independence from local state ------------------------------------------------------------------------------------


def hash_after_each(machine: Machine, entries: Sequence[Entry]) -> dict[int, int]:
    """Apply the entries one by one, without a commit."""
    hashes = {}
    for each in entries:
        machine.applier.apply([each])
        hashes[each.index] = machine.applier.state_hash
    return hashes


@settings(max_examples=examples(30))
@given(entries=logs(), data=st.data())
def test_batches_commits_compactions_and_crashes_do_not_change_the_hash(
    entries: list[Entry], data: st.DataObject
) -> None:
    """All of these happen at random points of the log."""
    with machines(2) as (reference, other):
        expected = hash_after_each(reference, entries)
        todo = list(entries)
        deaths = data.draw(st.integers(0, 2))
        while todo:
            other.applier.apply(todo[: data.draw(st.integers(1, 3))])
            _agree(other, expected)
            for act in data.draw(st.lists(st.sampled_from(LOCAL_ACTIONS), max_size=3)):
                act(other)
            if deaths and data.draw(st.booleans()):
                deaths -= 1
                other.die()
            _agree(other, expected)
            todo = [each for each in entries if each.index > other.applier.index]
        assert other.applier.state_hash == reference.applier.state_hash


def _agree(machine: Machine, expected: dict[int, int]) -> None:
    """All hashes that a member knows must be right, above all the newest."""
    applier = machine.applier
    first, hashes = applier.hashes.between(1, 2**64 - 1)
    assert hashes == [expected[index] for index in range(first, first + len(hashes))]
    assert applier.state_hash == expected.get(applier.index, 0)
    assert applier.hashes.at(applier.index) == expected.get(applier.index)


def _compact_a_little(machine: Machine) -> None:
    machine.store.compaction.remove_batch(machine.backend.begin_write(), max_events=1)


def _checkpoint(machine: Machine) -> None:
    checkpoint = machine.backend.begin_checkpoint()
    if checkpoint is not None:
        checkpoint.sync()
        machine.backend.end_checkpoint(checkpoint)


def _read(machine: Machine) -> None:
    machine.read(b"\x00", b"\x00")


LOCAL_ACTIONS: list[Callable[[Machine], None]] = [
    lambda machine: machine.backend.commit(),
    _compact_a_little,
    _checkpoint,
    _read,
]


def test_hash_starts_at_zero_and_survives_a_restart(machine: Machine) -> None:
    assert (machine.applier.state_hash, machine.applier.hashes.span()) == (0, (0, 0))
    machine.apply(put(b"a"))
    machine.apply(put(b"b"))
    committed = machine.applier.state_hash
    machine.backend.commit()
    machine.apply(put(b"c"))
    assert machine.applier.hashes.span() == (1, 3)
    machine.die()
    assert machine.stored(Meta.STATE_HASH) == pack_u64(committed)
    assert machine.applier.hashes.between(1, 9) == (2, [committed])


# --- divergence -------------------------------------------------------------------------------------------------------


class Replicas:
    """Two members with the same history. Tests then change something on the second one, bypassing the applier."""

    def __init__(self, *requests: Request) -> None:
        self.one, self.two = Machine(), Machine()
        past = entry(1, requests)
        for each in (self.one, self.two):
            each.applier.apply([past])
        assert self.agree()

    def agree(self) -> bool:
        return self.one.applier.state_hash == self.two.applier.state_hash

    def diverge_at(self, next_entry: Entry) -> bool:
        """Apply an entry to both. Returns True if their hashes differ from it on. They must then stay different."""
        for each in (self.one, self.two):
            each.applier.apply([next_entry])
        agreed = self.agree()
        for each in (self.one, self.two):
            each.applier.apply([Entry(TERM, next_entry.index + 1)])
        assert self.agree() == agreed
        ours, theirs = (each.applier.hashes.between(1, 99) for each in (self.one, self.two))
        assert first_difference(ours, theirs) == (None if agreed else next_entry.index)
        return not agreed

    def change_value(self, key: bytes, old: bytes, new: bytes) -> None:
        """Change a few bytes in the store of the second one."""
        backend = self.two.backend
        record = get_record(backend.read(), backend.tables, key)
        assert record is not None
        revision = record[:REVISION_BYTES]
        event = backend.tables.events.get(backend.read(), revision)
        assert event.count(old) == 1
        assert len(old) == len(new)
        overwrite(backend.tables.events, backend.begin_write(), revision, event.replace(old, new))

    def close(self) -> None:
        self.one.close()
        self.two.close()


GET = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k"))
KEEP_VALUE = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", ignore_value=True))
COMPARE_VALUE = rpc_pb2.Compare(key=b"k", target=rpc_pb2.Compare.VALUE, value=b"right")


@pytest.mark.parametrize(
    "request_",
    [
        put(b"k", b"new", prev_kv=True),
        delete(b"k", prev_kv=True),
        txn(rpc_pb2.TxnRequest(success=[GET])),
        txn(rpc_pb2.TxnRequest(success=[KEEP_VALUE])),
        txn(rpc_pb2.TxnRequest(compare=[COMPARE_VALUE])),
    ],
    ids=["previous value", "deleted value", "value read", "value kept", "value compared"],
)
def test_corrupt_value_changes_the_hash_when_it_is_used(request_: Request) -> None:
    replicas = Replicas(put(b"k", b"right"), put(b"other"))
    replicas.change_value(b"k", b"right", b"wrong")
    assert replicas.diverge_at(entry(2, [put(b"other"), request_]))
    replicas.close()


def test_corrupt_value_that_is_not_used_does_not_change_the_hash() -> None:
    """The hash covers what entries did, not what is stored. HashKV does that."""
    replicas = Replicas(put(b"k", b"right"))
    replicas.change_value(b"k", b"right", b"wrong")
    assert not replicas.diverge_at(entry(2, [put(b"k", b"new"), put(b"other")]))
    replicas.close()


@pytest.mark.sources
@pytest.mark.parametrize(
    ("lost", "immediately"),
    [(put(b"new"), True), (delete(b"k"), True), (revoke(1), True), (grant(5), False)],
    ids=["put", "delete", "revoke", "grant"],
)
def test_skipped_request_changes_the_hash(lost: Request, immediately: bool) -> None:
    """The member responds as if it had applied the request. If it has no other effect, the difference shows when a
    later request depends on it."""
    replicas = Replicas(grant(1), put(b"k", b"v", lease=1))
    replicas.one.applier.apply([entry(2, [lost])])
    lessor = replicas.two.lessor
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Writer, "put", lambda *_: None)
        patch.setattr(Writer, "delete_in_steps", lambda *_: [])
        patch.setattr(lessor, "grant", lambda _, _lease_id, ttl_s: ttl_s)
        patch.setattr(lessor, "revoke_in_steps", lambda *_: [])
        replicas.two.applier.apply([entry(2, [lost])])
    assert replicas.agree() is not immediately
    for each in (replicas.one, replicas.two):
        each.applier.apply([entry(3, [put(b"x", lease=5)])])
    assert not replicas.agree()
    replicas.close()


@pytest.mark.sources
def test_missing_event_changes_the_hash(monkeypatch: pytest.MonkeyPatch) -> None:
    """The table and the results are right, but watchers get one event less."""
    replicas = Replicas(put(b"k"))
    end = Writer.end

    def forgetful(writer: Writer) -> int:
        writer._changes = writer._changes[1:]
        return end(writer)

    two_keys = txn(
        rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key)) for key in (b"a", b"b")])
    )
    replicas.one.applier.apply([entry(2, [two_keys])])
    monkeypatch.setattr(Writer, "end", forgetful)
    replicas.two.applier.apply([entry(2, [two_keys])])
    assert replicas.one.hash() == replicas.two.hash()
    assert not replicas.agree()
    replicas.close()


def test_extra_revision_changes_the_hash() -> None:
    replicas = Replicas(put(b"k"))
    replicas.two.store.current_revision += 1
    assert replicas.diverge_at(Entry(TERM, 2))
    replicas.close()


def _rename(machine: Machine) -> None:
    machine.members.publish(machine.backend.begin_write(), MEMBER_ID, "renamed", [])


def _add_learner(machine: Machine) -> None:
    machine.members.add(machine.backend.begin_write(), Member(9, ("http://nine:2380",), is_learner=True))


def _add_learner_for_consensus(machine: Machine) -> None:
    machine.applier.conf_state = machine.applier.conf_state._replace(learners=(9,))


@pytest.mark.parametrize(
    ("tamper", "change"),
    [
        (_rename, change_entry(2, Change.ADD, 8, "http://eight:2380")),
        (_add_learner, change_entry(2, Change.PROMOTE, 9)),
        (_add_learner_for_consensus, change_entry(2, Change.ADD, 8, "http://eight:2380")),
        (_add_learner_for_consensus, change_entry(2, Change.REMOVE, 5)),
    ],
    ids=["listed member", "rejection", "configuration", "configuration that stays"],
)
def test_different_membership_changes_the_hash_at_the_next_change(
    tamper: Callable[[Machine], None], change: Entry
) -> None:
    replicas = Replicas(put(b"k"))
    tamper(replicas.two)
    assert replicas.diverge_at(change)
    replicas.close()


def effects(machine: Machine, entries: Sequence[Entry]) -> list[Any]:
    """All visible effects of each entry."""
    seen = []
    for each in entries:
        [applied], events, _ = machine.applier.apply([each])
        published = [(revision, [change[1] for change in changes]) for revision, changes in events]
        results = [outcome(result) for result in applied.results]
        is_change = each.type is EntryType.CONF_CHANGE
        conf_state = machine.applier.conf_state if is_change else None
        seen.append((each.term, machine.store.current_revision, published, results, conf_state))
    return seen


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Machine, Machine]]:
    """One pair for all examples of a test. Each example starts with `reset`, and none may commit."""
    made = Machine(), Machine()
    yield made
    for each in made:
        each.close()


@settings(max_examples=examples(100))
@given(ours=logs(), theirs=logs(), common=st.integers(1, 8))
def test_hashes_differ_from_the_first_different_effect_on(
    pair: tuple[Machine, Machine], ours: list[Entry], theirs: list[Entry], common: int
) -> None:
    """Two logs with a common prefix. The test compares all their effects and their hashes."""
    beginning = ours[:common]
    theirs = beginning + theirs[len(beginning) :]
    one, two = pair
    one.reset()
    two.reset()
    pairs = zip(effects(one, ours), effects(two, theirs), strict=False)
    diverged = next((index for index, (own, other) in enumerate(pairs, 1) if own != other), None)
    assert first_difference(one.applier.hashes.between(1, 99), two.applier.hashes.between(1, 99)) == diverged
