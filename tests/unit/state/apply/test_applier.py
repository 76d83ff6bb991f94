"""The applier: each committed entry is applied once, and a rejected request changes nothing."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.errors import CorruptAlarm, MalformedEntry, NoSpaceAlarm
from raftkv.state.lease.errors import LeaseExists, LeaseNotFound, LeaseTTLTooLarge, NotPrimaryLessor
from raftkv.state.membership.errors import DataDirectoryChanged, MemberNotFound
from raftkv.state.mvcc import times
from raftkv.state.mvcc.errors import CompactedError, FutureRevisionError, KeyNotFoundError
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.schema import Meta
from tests.unit.state.apply.support import (
    MEMBER_ID,
    TERM,
    Machine,
    Request,
    compact,
    delete,
    disarm,
    entry,
    grant,
    outcome,
    plain,
    publish,
    put,
    raise_alarm,
    raw,
    revoke,
    txn,
    update_member,
)

# --- each entry once --------------------------------------------------------------------------------------------------


def test_entries_up_to_the_consistent_index_are_skipped(machine: Machine) -> None:
    """RF-50: replay after a restart."""
    entries = [entry(index, [put(b"k", b"%d" % index)]) for index in range(1, 6)]
    machine.applier.apply(entries[:3])
    machine.backend.commit()
    machine.die()
    assert (machine.applier.index, machine.applier.term) == (3, TERM)

    applied, events, _ = machine.applier.apply(entries)

    assert [each.number for each in applied] == [4, 5]
    assert [revision for revision, _ in events] == [5, 6]
    assert machine.read(b"k").kvs[0].version == 5
    assert machine.applier.apply(entries) == ([], [], None)


def test_aborted_entries_can_be_applied_again(machine: Machine) -> None:
    """RF-50."""
    machine.apply(grant(1), put(b"a", lease=1))
    machine.backend.commit()
    entries = [entry(2, [put(b"b", lease=1), revoke(1)]), entry(3, [grant(2), raise_alarm(NOSPACE), put(b"c")])]
    first = plain(machine.applier.apply(entries).applied)

    machine.reset()

    assert machine.applier.index == 1
    assert machine.store.current_revision == 2
    assert 1 in machine.lessor
    assert 2 not in machine.lessor
    assert machine.alarms.active() == []
    assert plain(machine.applier.apply(entries).applied) == first


def test_gap_between_entries_is_an_assertion_error(machine: Machine) -> None:
    with pytest.raises(AssertionError, match="in order"):
        machine.applier.apply([entry(2, [put(b"a")])])


def test_first_entry_of_a_leader_changes_only_index_and_term(machine: Machine) -> None:
    """RF-07. Headers show the term (G-12)."""
    machine.apply(put(b"a"))
    applied, events, _ = machine.applier.apply([Entry(TERM + 1, 2)])
    assert (plain(applied), events) == ([(0, 0, [])], [])
    assert (machine.applier.index, machine.applier.term, machine.store.current_revision) == (2, TERM + 1, 2)


# --- fatal errors -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("malformed", "error"),
    [
        (Entry(TERM, 2, data=b"\x01"), MalformedEntry),
        (entry(2, [put(b"b"), (99, b"")]), MalformedEntry),
        (Entry(TERM, 2, EntryType.CONF_CHANGE, b"x"), MalformedEntry),
        (entry(2, [put(b"b"), (Kind.PUT, b"\xff")]), DecodeError),
    ],
    ids=["not a batch", "unknown kind", "invalid configuration change", "invalid request"],
)
def test_malformed_entry_stops_the_member(machine: Machine, malformed: Entry, error: type[Exception]) -> None:
    """RF-53: neither this entry nor a later one is committed to the database."""
    before = machine.content()
    with pytest.raises(error):
        machine.applier.apply([entry(1, [put(b"a")]), malformed])
    with pytest.raises(BackendError, match="restart this member"):
        machine.backend.commit()
    machine.die()
    assert machine.content() == before
    assert machine.apply(put(b"a")) == [(2, b"")]


def test_disk_error_is_not_a_result(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """RF-53: the entry is applied again after a restart."""

    def fail(*_: Any) -> None:
        raise OSError("disk")

    monkeypatch.setattr(machine.lessor, "grant", fail)
    with pytest.raises(OSError, match="disk"):
        machine.apply(put(b"a"), grant(1))
    machine.die()
    assert (machine.applier.index, machine.read(b"a").count) == (0, 0)
    assert machine.apply(put(b"a"), grant(1))[0] == (2, b"")


# --- rejections -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("request_", "rejection"),
    [
        (put(b"x", lease=9), LeaseNotFound),
        (put(b"x", b"", ignore_value=True), KeyNotFoundError),
        (put(b"x", ignore_lease=True), KeyNotFoundError),
        (compact(99), FutureRevisionError),
        (compact(2), CompactedError),
        (grant(1), LeaseExists),
        (grant(2, 9_000_000_001), LeaseTTLTooLarge),
        (grant(0), LeaseNotFound),
        (revoke(9), LeaseNotFound),
        (revoke(0), LeaseNotFound),
        (publish(8, "other"), MemberNotFound),
        (update_member(8, "http://other:2380"), MemberNotFound),
        (
            txn(
                rpc_pb2.TxnRequest(
                    success=[
                        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"x")),
                        rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"a")),
                        rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"a", revision=99)),
                    ]
                )
            ),
            FutureRevisionError,
        ),
    ],
)
def test_rejected_request_changes_nothing(machine: Machine, request_: Request, rejection: type[Exception]) -> None:
    """RF-52: not in the tables, not in memory, and no event for watchers. It uses no revision."""
    machine.apply(grant(1), put(b"a", lease=1), put(b"b"), compact(2))
    before = machine.content()

    applied, events, _ = machine.applier.apply([machine.entry(request_)])

    assert [outcome(result) for result in applied[0].results] == [rejection]
    assert list(events) == []
    assert machine.store.current_revision == 3
    after = machine.content()
    assert {name for name in after if after[name] != before[name]} == {"meta"}
    changed = [key for key, value in after["meta"] if (key, value) not in before["meta"]]
    assert changed == [Meta.CONSISTENT_INDEX, Meta.LINEAGE_SEAL, Meta.STATE_HASH]


# --- leases -----------------------------------------------------------------------------------------------------------


def test_revoking_a_lease_deletes_its_keys_in_one_revision(machine: Machine) -> None:
    """L-11."""
    long_keys = [b"m" * 600 + b"2", b"m" * 600 + b"1"]
    machine.apply(grant(1), *(put(key, lease=1) for key in [b"z", *long_keys, b"a"]), put(b"free"))

    applied, events, _ = machine.applier.apply([machine.entry(revoke(1))])

    ((revision, changes),) = events
    assert applied[0].results == [(revision, b"")] == [(7, b"")]
    assert [change[0] for change in changes] == [b"a", *sorted(long_keys), b"z"]
    assert [kv.key for kv in machine.read(b"\x00", b"\x00").kvs] == [b"free"]
    assert machine.content()["lease_keys"] == []


# --- alarms -----------------------------------------------------------------------------------------------------------


def _txn_of(*ops: rpc_pb2.RequestOp) -> Request:
    return txn(rpc_pb2.TxnRequest(success=ops))


_PUT_OP = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"t"))
_DELETE_OP = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"a"))
_NESTED_PUT = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(failure=[_PUT_OP]))

_ALL_KINDS: list[tuple[str, Request]] = [
    ("put", put(b"new")),
    ("delete", delete(b"a")),
    ("txn that puts", _txn_of(_PUT_OP)),
    ("nested txn that puts", _txn_of(_NESTED_PUT)),
    ("txn that deletes", _txn_of(_DELETE_OP)),
    ("compact", compact(2)),
    ("grant", grant(5)),
    ("revoke", revoke(1)),
    ("publish", publish(MEMBER_ID, "n")),
    ("update", update_member(MEMBER_ID, "http://moved:2380")),
    ("alarm", raise_alarm(NOSPACE, 99)),
]


def _rejected(machine: Machine) -> dict[str, type[Exception]]:
    """The kinds of requests that are rejected now. Each one is tried separately."""
    machine.backend.commit()
    rejected = {}
    for name, request in _ALL_KINDS:
        revision = machine.store.current_revision
        (result,) = machine.apply(request)
        if isinstance(result, Exception):
            rejected[name] = type(result)
            assert machine.store.current_revision == revision
        machine.reset()
    return rejected


def test_nospace_rejects_only_requests_that_add_data(machine: Machine) -> None:
    """AL-25, AL-26, CL-54. The alarm may be of any member (AL-06)."""
    machine.apply(grant(1), put(b"a", lease=1), raise_alarm(NOSPACE, member_id=1234))
    assert _rejected(machine) == dict.fromkeys(["put", "txn that puts", "nested txn that puts", "grant"], NoSpaceAlarm)


def test_corrupt_rejects_all_changes_of_data(machine: Machine) -> None:
    """AL-10, CL-54."""
    machine.apply(grant(1), put(b"a", lease=1), raise_alarm(CORRUPT))
    unharmed = {"publish", "update", "alarm"}
    assert _rejected(machine) == dict.fromkeys([name for name, _ in _ALL_KINDS if name not in unharmed], CorruptAlarm)


def test_corrupt_is_reported_before_nospace(machine: Machine) -> None:
    machine.apply(raise_alarm(NOSPACE), raise_alarm(CORRUPT))
    assert set(_rejected(machine).values()) == {CorruptAlarm}


def test_alarm_affects_the_next_request_of_the_same_entry(machine: Machine) -> None:
    results = machine.apply(put(b"a"), raise_alarm(NOSPACE), put(b"b"), disarm(NOSPACE), put(b"c"))
    assert [outcome(result) for result in results[::2]] == [(2, b""), NoSpaceAlarm, (3, b"")]


def test_requests_are_rejected_until_the_last_alarm_of_the_type_is_disarmed(machine: Machine) -> None:
    """AL-04, AL-06."""
    machine.apply(raise_alarm(NOSPACE, 1), raise_alarm(NOSPACE, 2), disarm(NOSPACE, 1))
    assert [outcome(result) for result in machine.apply(put(b"a"))] == [NoSpaceAlarm]
    machine.apply(disarm(NOSPACE, 2))
    assert machine.apply(put(b"a")) == [(2, b"")]


def test_alarms_stay_active_after_a_restart(machine: Machine) -> None:
    """AL-05."""
    machine.apply(raise_alarm(CORRUPT))
    machine.backend.commit()
    machine.die()
    assert [outcome(result) for result in machine.apply(put(b"a"))] == [CorruptAlarm]


# --- the rest ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("message", [rpc_pb2.Member, peer_pb2.MemberRecord], ids=["old format", "current format"])
def test_member_publishes_its_name_and_urls(
    machine: Machine, message: type[rpc_pb2.Member | peer_pb2.MemberRecord]
) -> None:
    """CL-02. Entries of the first raftkv versions have the message that clients get."""
    published = message(ID=MEMBER_ID, name="one", clientURLs=["http://b:1", "http://a:1"])
    assert machine.apply((Kind.PUBLISH, raw(published))) == [(1, b"")]
    machine.backend.commit()
    machine.die()
    known = machine.members.get(MEMBER_ID)
    assert known is not None
    assert (known.name, known.client_urls, known.started) == ("one", ("http://b:1", "http://a:1"), True)


def test_member_with_a_new_data_directory_cannot_publish(machine: Machine) -> None:
    """RF-72."""
    results = machine.apply(
        publish(MEMBER_ID, "one", data_id=11), publish(MEMBER_ID, "one"), publish(MEMBER_ID, "new", data_id=12)
    )
    assert [outcome(each) for each in results] == [(1, b""), (1, b""), DataDirectoryChanged]
    known = machine.members.get(MEMBER_ID)
    assert known is not None
    assert (known.name, known.data_id) == ("one", 11)


def test_peer_urls_of_a_member_can_be_changed(machine: Machine) -> None:
    """CL-40, CL-07; they are stored sorted (CL-03). This uses no revision."""
    machine.apply(put(b"a"), publish(MEMBER_ID, "one", "http://c:1"))
    ((revision, body),) = machine.apply(update_member(MEMBER_ID, "http://z:2380", "http://a:2380"))
    assert revision == 2
    moved = rpc_pb2.Member(
        ID=MEMBER_ID, name="one", peerURLs=["http://a:2380", "http://z:2380"], clientURLs=["http://c:1"]
    )
    assert rpc_pb2.MemberUpdateResponse.FromString(body) == rpc_pb2.MemberUpdateResponse(members=[moved])
    machine.backend.commit()
    machine.die()
    assert [each.to_message() for each in machine.members] == [moved]


def test_cluster_version_is_stored(machine: Machine) -> None:
    """F-76."""
    assert machine.applier.cluster_version == ""
    machine.apply((Kind.CLUSTER_VERSION, b"3.6.0"))
    assert machine.applier.cluster_version == "3.6.0"
    machine.backend.commit()
    machine.die()
    assert machine.applier.cluster_version == "3.6.0"


def test_expiry_is_rejected_in_a_later_term(machine: Machine) -> None:
    """L-50: a new leader may have committed the proposal of a deposed one. The lease keeps its keys."""
    machine.apply(grant(7), put(b"k", lease=7))
    stale = peer_pb2.LeaseExpiry(ID=7, term=TERM - 1).SerializeToString()
    [rejection] = machine.apply((Kind.LEASE_EXPIRE, stale))
    assert isinstance(rejection, NotPrimaryLessor)
    assert 7 in machine.lessor
    revision = machine.store.current_revision
    [ended] = machine.apply((Kind.LEASE_EXPIRE, peer_pb2.LeaseExpiry(ID=7, term=TERM).SerializeToString()))
    assert ended == (revision + 1, b"")
    assert 7 not in machine.lessor


def _checkpoint(term: int, *leases: tuple[int, int]) -> tuple[Kind, bytes]:
    message = peer_pb2.LeaseCheckpoints(term=term)
    for lease_id, remaining_s in leases:
        message.leases.add(ID=lease_id, remaining_s=remaining_s)
    return Kind.LEASE_CHECKPOINT, message.SerializeToString()


def test_lease_checkpoints_are_stored(machine: Machine) -> None:
    """L-54, L-55, also after a restart. A lease that no longer exists is skipped."""
    machine.apply(grant(7, 600), grant(8, 600))
    assert machine.apply(_checkpoint(TERM, (7, 250), (9, 10), (8, 300))) == [(machine.store.current_revision, b"")]
    machine.backend.commit()
    machine.die()
    machine.lessor.promote(0.0, 0.0)
    assert [machine.lessor.remaining_s(lease_id, 0.0) for lease_id in (7, 8)] == [249, 299]
    machine.apply(_checkpoint(TERM, (7, 0)))
    assert not machine.lessor.has_checkpoint(7)


def test_full_disk_skips_the_revision_time(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    def reject(_pages: int) -> None:
        raise NoSpaceError("the disk is full")

    message = peer_pb2.LeaseCheckpoints(term=TERM, time_s=1_800_000_000).SerializeToString()
    revision = machine.store.current_revision
    reserve_more = machine.backend.reserve_more
    monkeypatch.setattr(
        type(machine.backend), "reserve_more", lambda _self, pages: reject(pages) if pages else reserve_more(pages)
    )
    assert machine.apply((Kind.LEASE_CHECKPOINT, message)) == [(revision, b"")]


def test_the_time_of_the_leader_is_stored_with_the_next_revision(machine: Machine) -> None:
    """Members of earlier releases find a checkpoint without leases: the result must be the same."""
    revision = machine.store.current_revision
    message = peer_pb2.LeaseCheckpoints(term=TERM, time_s=1_800_000_000).SerializeToString()
    [of_time, of_put] = machine.apply((Kind.LEASE_CHECKPOINT, message), put(b"k"))
    assert of_time == (revision, b"")
    assert of_put == (revision + 1, b"")
    machine.backend.commit()
    machine.die()
    txn, tables = machine.backend.read(), machine.backend.tables
    assert [times.time_of(txn, tables, each) for each in (revision, revision + 1)] == [0, 1_800_000_000]


def test_checkpoint_is_rejected_in_a_later_term(machine: Machine) -> None:
    """L-54: the lease may have been renewed since."""
    machine.apply(grant(7, 600))
    [rejection] = machine.apply(_checkpoint(TERM - 1, (7, 250)))
    assert isinstance(rejection, NotPrimaryLessor)
    assert not machine.lessor.has_checkpoint(7)


@pytest.mark.sources
def test_a_full_disk_does_not_skip_the_correction_of_times(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    def reserve_more(_backend: Backend, pages: int) -> None:
        if pages == times.MAX_PAGES:
            raise NoSpaceError("full")

    monkeypatch.setattr(Backend, "reserve_more", reserve_more)
    request = peer_pb2.LeaseCheckpoints(term=TERM, time_s=100, replaces_later_times=True)
    with pytest.raises(NoSpaceError):
        machine.apply((Kind.LEASE_CHECKPOINT, raw(request)))


def test_the_first_key_of_a_lease_is_found_among_long_keys(machine: Machine) -> None:
    keys = [b"l" * 600 + b"%d" % number for number in range(5)]
    machine.apply(grant(1), *(put(key, lease=1) for key in keys))
    assert [machine.lessor.first_key(machine.backend.read(), 1, key) for key in keys] == keys
