"""Races, failures and slow observers in elections. The Election rules are in tests/contract."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.pb import election_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.batch import Kind
from tests.support.examples import examples
from tests.unit.api.claims_support import Services, WaitingCall, delete, observed, put

NOT_LEADER = (Code.UNKNOWN, "election: not leader")

UNAVAILABLE_NO_LEADER = (Code.UNAVAILABLE, "etcdserver: no leader")


@pytest.fixture
def services() -> Iterator[Services]:
    services = Services()
    yield services
    services.close()


def value_of(services: Services, key: bytes) -> tuple[bytes, int]:
    """Value and lease."""
    state = services.node.store.get(services.node.backend.read(), key)
    assert state is not None
    return state.value, state.lease


def start_campaign(services: Services, value: bytes, lease: int) -> Any:
    """Start a Campaign call, without committing anything."""
    call: Any = WaitingCall()
    request = election_pb2.CampaignRequest(name=b"n", lease=lease, value=value)
    services.election.campaign(call, request.SerializeToString())
    return call


def test_leader_read_is_abandoned_with_its_client(services: Services) -> None:
    """A member with a full disk may serve no reads for days while clients keep retrying: see `Reads`."""
    services.node.held_reads = []
    call: Any = WaitingCall()
    services.election.leader(call, election_pb2.LeaderRequest(name=b"n").SerializeToString())
    [(_, context)] = services.node.held_reads
    assert not is_abandoned(context)
    call.cancel()
    assert is_abandoned(context)


# --- campaigning ------------------------------------------------------------------------------------------------------


def test_key_deleted_before_its_value_is_replaced(services: Services) -> None:
    """EL-03, EL-04."""
    lease = services.lease()
    services.campaign(b"me", lease)
    call = start_campaign(services, b"other", lease)
    services.node.add(*delete(b"n/1"))
    services.settle()
    assert call.failure == NOT_LEADER
    assert not services.claims.shared_keys


def test_a_value_that_cannot_be_replaced(services: Services) -> None:
    """EL-03: the second call fails, and the leadership from the first remains."""
    lease = services.lease()
    services.campaign(b"me", lease)
    call = start_campaign(services, b"other", lease)
    services.node.rejections = [RequestTimedOut()]
    services.settle()
    assert call.failure == (Code.UNAVAILABLE, "etcdserver: request timed out")
    assert value_of(services, b"n/1") == (b"me", 1)
    assert not services.claims.shared_keys


@pytest.mark.parametrize("calls", [1, 2])
def test_cancelled_candidate_is_deleted(services: Services, calls: int) -> None:
    """EL-08, EL-03: the key is deleted with its last call, even while that call replaces the value."""
    services.campaign(b"one", services.lease())
    lease = services.lease()
    first, *others = [services.campaign(b"%d" % number, lease) for number in range(calls)]
    last = start_campaign(services, b"last", lease)
    services.node.commit()
    assert services.node.waiting, "the value is being replaced"
    for call in (first, *others):
        call.cancel()
    services.settle()
    assert [key for _, key in services.queue()] == [b"n/1", b"n/2"]
    last.cancel()
    services.settle()
    assert [key for _, key in services.queue()] == [b"n/1"]
    assert not services.claims.shared_keys


# --- observing --------------------------------------------------------------------------------------------------------


def test_observer_gets_all_values_of_one_entry(services: Services) -> None:
    """EL-06: the first claim and its next values are applied together, before the observer can switch to the key."""
    call, _ = services.observe()
    for value in (b"1", b"2", b"3"):
        services.node.add(*put(b"n/1", value))
    services.settle()
    assert observed(call) == [(2, b"n/1", b"1"), (3, b"n/1", b"2"), (4, b"n/1", b"3")]


def test_leader_deleted_and_recreated_in_one_entry(services: Services) -> None:
    """EL-06."""
    services.node.put(b"n/1")
    call, _ = services.observe()
    services.node.add(*delete(b"n/1"))
    services.node.add(*put(b"n/1", b"again"))
    services.node.add(*put(b"n/1", b"and again"))
    services.settle()
    assert observed(call) == [(2, b"n/1", b"v"), (5, b"n/1", b"and again")]
    services.node.put(b"n/1", value=b"on")
    services.settle()
    assert observed(call)[2:] == [(6, b"n/1", b"on")]


def test_slow_observer_misses_nothing(services: Services) -> None:
    """EL-06, W-91: its queue is bounded, and no value is skipped."""
    services.node.put(b"n/1", value=b"0")
    call, observer = services.observe(capacity=2)
    for number in range(1, 6):
        services.node.put(b"n/1", value=b"%d" % number)
        services.settle()
    assert [value for _, _, value in observed(call)] == [b"0", b"1"]
    services.node.apply((Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"n/1").SerializeToString()))
    services.node.put(b"n/2", value=b"other")
    services.settle()
    call.capacity = None
    observer.on_writable()
    services.settle()
    assert [value for _, _, value in observed(call)] == [b"0", b"1", b"2", b"3", b"4", b"5", b"other"]


def test_slow_observer_resumes_after_compaction(services: Services) -> None:
    """EL-06, W-41: it resumes from the current value, without repeating any."""
    services.node.put(b"n/1", value=b"0")
    call, observer = services.observe(capacity=1)
    for number in range(1, 6):
        services.node.put(b"n/1", value=b"%d" % number)
    services.node.apply((Kind.COMPACT, rpc_pb2.CompactionRequest(revision=7).SerializeToString()))
    call.capacity = None
    observer.on_writable()
    services.settle()
    services.node.put(b"n/1", value=b"6")
    services.settle()
    assert observed(call) == [(2, b"n/1", b"0"), (7, b"n/1", b"5"), (8, b"n/1", b"6")]


@pytest.mark.parametrize("changed", [True, False])
def test_observer_resumes_after_a_snapshot_is_installed(services: Services, changed: bool) -> None:
    """EL-06, W-60: the skipped events are compacted."""
    services.node.put(b"n/1", value=b"0")
    call, _ = services.observe()
    if changed:
        services.node.add(*put(b"n/1", b"1"))
    for _ in range(3):
        services.node.add(*put(b"x"))
    services.node.add(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=5))
    services.node.commit(published=False)
    services.node.hub.resync_all()
    services.node.catch_up()
    services.settle()
    values = [value for _, _, value in observed(call)]
    assert values == ([b"0", b"1"] if changed else [b"0"])
    services.node.put(b"n/1", value=b"on")
    services.settle()
    assert [value for _, _, value in observed(call)] == [*values, b"on"]


def test_observe_fails_if_the_first_read_fails(services: Services) -> None:
    services.node.read_error = RequestTimedOut()
    call, _ = services.observe()
    assert call.failure == (Code.UNAVAILABLE, "etcdserver: request timed out")
    assert not services.watchers


def test_hasleader_observer_fails_without_a_raft_leader(services: Services) -> None:
    """G-21, G-22."""
    asking, _ = services.observe(hasleader="true")
    other, _ = services.observe()
    services.node.leader_id = 0
    for now in (100.0, 102.9):
        services.election.streams.on_tick(1.0, now)
        assert not asking.ended
    services.election.streams.on_tick(1.0, 103.0)
    assert asking.failure == UNAVAILABLE_NO_LEADER
    assert not other.ended


@pytest.mark.parametrize("when", ["waiting", "following", "switching", "reading"])
def test_cancelled_observer_is_cleaned_up(services: Services, when: str) -> None:
    """Its watcher is removed, and nothing more is sent."""
    if when != "waiting":
        services.node.put(b"n/1")
    if when == "reading":
        services.node.held_reads = []
    call, _ = services.observe()
    if when == "switching":
        services.node.add(*delete(b"n/1"))
        services.node.commit()
        assert not services.node.loop.idle
    call.cancel()
    if when == "reading":
        held, services.node.held_reads = services.node.held_reads or [], None
        for read, context in held:
            read(context, None)
    sent = len(call.sent)
    services.node.put(b"n/2")
    services.settle()
    assert len(call.sent) == sent
    assert not services.watchers


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_observer_follows_the_first_leader_unless_cancelled(services: Services, is_cancelled: bool) -> None:
    call, _ = services.observe()
    services.node.add(*put(b"n/1", b"first"))
    services.node.commit()
    if is_cancelled:
        call.cancel()
    services.node.add(*put(b"n/1", b"second"))
    services.settle()
    assert [value for _, _, value in observed(call)] == ([b"first"] if is_cancelled else [b"first", b"second"])
    assert services.watchers == (0 if is_cancelled else 1)


def test_observer_ignores_a_read_that_completes_after_it_closed(services: Services) -> None:
    services.node.put(b"n/1")
    services.node.held_reads = []
    call, observer = services.observe()
    observer.on_closed()
    ((read, context),) = services.node.held_reads
    read(context, None)
    services.settle()
    assert not call.sent
    assert not services.watchers


@settings(max_examples=examples(100))
@given(
    st.lists(
        st.tuples(st.sampled_from(("put", "delete", "commit", "settle", "stall", "resume")), st.integers(1, 3)),
        max_size=40,
    )
)
def test_an_observer_sees_leaders_in_order(steps: list[tuple[str, int]]) -> None:
    """EL-06: every value it is sent was the leader's at some time, in order, none twice; once settled, the last is the
    current one."""
    services = Services()
    try:
        call, observer = services.observe()
        values = 0
        for step, number in steps:
            if step == "put":
                values += 1
                services.node.add(*put(b"n/%d" % number, b"%d" % values))
            elif step == "delete":
                services.node.add(*delete(b"n/%d" % number))
            elif step == "commit" and services.node.waiting:
                services.node.commit()
            elif step == "settle":
                services.settle()
            elif step == "stall":
                call.capacity = len(call.sent) + number
            elif step == "resume":
                call.capacity = None
                observer.on_writable()
        call.capacity = None
        observer.on_writable()
        services.settle()
        sent = [election_pb2.LeaderResponse.FromString(each) for each in call.sent]
        seen = [each.kv for each in sent]
        revisions = [kv.mod_revision for kv in seen]
        assert len(set(revisions)) == len(revisions)
        for each in sent:
            assert each.kv.key in (services.owner_at(each.kv.mod_revision), services.owner_at(each.header.revision))
        creations = [kv.create_revision for kv in seen]
        assert creations == sorted(creations)
        leaders = services.queue()
        assert not leaders or (seen[-1].key, seen[-1].create_revision) == leaders[0][::-1]
        if leaders:
            assert seen[-1].value == value_of(services, leaders[0][1])[0]
    finally:
        services.close()
