"""The Ready loop of a sole voter: batching, and the order of fsync and apply."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from raftkv.raft.errors import ProposalDropped
from raftkv.raft.types import Entry, Message, MessageType
from raftkv.server.consensus import batcher
from raftkv.server.errors import ProposalLost, TooManyRequests
from raftkv.state.apply.batch import Kind, encode_batch
from tests.unit.server.consensus.support import ME, Harness, fake_wal_syncer

pytestmark = pytest.mark.sources


@pytest.fixture
def fresh(monkeypatch: pytest.MonkeyPatch) -> Harness:
    """No member leads yet."""
    fake_wal_syncer(monkeypatch)
    return Harness()


@pytest.fixture
def harness(fresh: Harness) -> Harness:
    fresh.lead()
    return fresh


def test_nothing_is_applied_before_it_is_durable(harness: Harness) -> None:
    harness.propose(b"a")
    assert harness.events == [("stage", [[b"a"]])]
    harness.complete_sync()
    assert harness.events == [("stage", [[b"a"]]), ("apply", [[b"a"]])]


def test_requests_during_fsync_form_next_entry(harness: Harness) -> None:
    """Group commit, without a timer."""
    harness.propose(b"a")
    harness.propose(b"b")
    harness.propose(b"c")
    assert harness.events == [("stage", [[b"a"]])]
    harness.complete_sync()
    assert harness.events[1:] == [("apply", [[b"a"]]), ("stage", [[b"b", b"c"]])]
    assert harness.syncer.busy
    harness.complete_sync()
    assert harness.events[-1] == ("apply", [[b"b", b"c"]])


def test_idle_loop_does_not_wake_itself(harness: Harness) -> None:
    for text in (b"a", b"b"):
        harness.propose(text)
        harness.complete_sync()
        assert harness.loop.idle
    assert harness.applied == [b"a", b"b"]


def test_one_iteration_takes_bounded_part_of_queue(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batcher, "MAX_PROPOSED_BYTES", 1)
    monkeypatch.setattr("raftkv.server.consensus.proposals.MAX_ENTRY_BYTES", 1)
    harness.propose(b"a", b"b")
    assert harness.events == [("stage", [[b"a"]])]
    assert harness.proposals.queued == 1
    harness.complete_sync()
    assert ("stage", [[b"b"]]) in harness.events


def test_requests_wait_for_a_leader(fresh: Harness) -> None:
    """G-51."""
    fresh.propose(b"a")
    assert (fresh.events, fresh.proposals.queued) == ([], 1)
    fresh.elect()
    assert fresh.events == [("stage", [[b"a"]]), ("apply", [[b"a"]])]


def test_backlogged_wal_gets_no_more_entries(harness: Harness) -> None:
    harness.backlogged = True
    harness.propose(b"a")
    assert harness.events == []
    harness.backlogged = False
    harness.raft.wake()
    harness.loop.run()
    harness.complete_sync()
    assert harness.events == [("stage", [[b"a"]]), ("apply", [[b"a"]])]


def test_pause_stops_apply_and_accumulates_proposals(harness: Harness) -> None:
    harness.propose(b"a")
    harness.apply_queue.pause()
    harness.complete_sync()
    harness.propose(b"b")
    harness.propose(b"c")
    assert harness.events == [("stage", [[b"a"]])]
    harness.apply_queue.resume()
    harness.loop.run()
    harness.complete_sync()
    assert [requests for what, requests in harness.events if what == "apply"] == [[[b"a"]], [[b"b", b"c"]]]


def test_requests_are_proposed_without_tick_when_disk_fills_up(harness: Harness) -> None:
    """One of them may be the alarm."""
    harness.propose(b"a")
    harness.propose(b"b")
    harness.store_has_space = False
    harness.complete_sync()
    assert harness.events == [("stage", [[b"a"]]), ("stage", [[b"b"]])]
    assert harness.loop.idle


def test_apply_error_stops_the_member(harness: Harness) -> None:
    """RF-53."""
    harness.apply_error = OSError("disk")
    harness.propose(b"a")
    harness.complete_sync()
    assert harness.fatal == [harness.apply_error]


def test_stopped_loop_does_nothing(harness: Harness) -> None:
    harness.propose(b"a")
    harness.stop()
    harness.complete_sync()
    harness.propose(b"b")
    assert harness.syncer.stopped
    assert harness.events == [("stage", [[b"a"]])]
    assert harness.syncs == 0, "nothing was staged after the sync in flight"


@pytest.mark.parametrize(
    ("space_was_freed", "has_space", "full"), [(False, True, True), (True, True, False), (True, False, True)]
)
def test_full_wal_retries_preallocation(harness: Harness, space_was_freed: bool, has_space: bool, full: bool) -> None:
    """AL-27."""
    assert not harness.log.is_full(space_was_freed=space_was_freed)
    harness.preallocate_failed, harness.has_space = True, has_space
    assert harness.log.is_full(space_was_freed=space_was_freed) is full
    assert (harness.preallocate_failed, harness.syncer.maintenance_calls) == (False, 2)


def test_entries_wait_for_store_space_and_keep_order(harness: Harness) -> None:
    harness.store_has_space = False
    harness.propose(b"a")
    harness.complete_sync()
    harness.propose(b"b")
    harness.complete_sync()
    assert harness.events == [("stage", [[b"a"]]), ("stage", [[b"b"]])]
    assert harness.apply_queue.lags
    harness.store_has_space = True
    harness.raft.wake()
    harness.loop.run()
    assert harness.applied == [b"a", b"b"]
    assert not harness.apply_queue.lags
    assert not harness.fatal


def test_full_wal_accepts_only_what_fits(harness: Harness) -> None:
    """Including entries that arrive in one loop iteration, before any is staged."""
    entries = [Entry(1, 1, data=bytes(400_000))]
    assert harness.log.accepts_append(entries * 100), "the next segment is ready"
    harness.preallocate_failed, harness.available_bytes = True, 1_000_000
    assert [harness.log.accepts_append(entries) for _ in range(3)] == [True, True, False]
    assert harness.log.drops_appends
    harness.available_bytes = 64 << 20
    assert harness.log.accepts_append(entries)
    assert not harness.log.drops_appends


def test_duplicate_entries_do_not_use_up_wal_space(monkeypatch: pytest.MonkeyPatch) -> None:
    """AL-27. A leader that gets no response keeps resending them."""
    fake_wal_syncer(monkeypatch)
    harness = Harness(2, 3)
    harness.preallocate_failed, harness.available_bytes = True, 1_000_000
    entry = Entry(2, 1, data=encode_batch(2, 1, [(Kind.PUT, bytes(600_000))], compress=False))
    for _ in range(3):
        append = Message(MessageType.APP, ME, sender=2, term=2, entries=[entry])
        assert harness.log.accepts(append.entries)
        harness.receive(append)
        if harness.syncer.busy:
            harness.complete_sync()
    assert not harness.fatal


# --- long entries -----------------------------------------------------------------------------------------------------


@pytest.fixture
def three_entries(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> Harness:
    """The first is applied, the second is long and not done; the third is another batch."""
    monkeypatch.setattr("raftkv.server.consensus.proposals.MAX_ENTRY_BYTES", 1)
    harness.long_requests.add(b"b")
    harness.propose(b"a", b"b")
    harness.complete_sync()
    harness.propose(b"c")
    harness.complete_sync()
    return harness


def test_entries_after_long_entry_wait_for_it(three_entries: Harness) -> None:
    harness = three_entries
    applied = harness.core.applied
    assert harness.applied == [b"a"]
    assert ("stage", [[b"c"]]) in harness.events
    harness.finish_long_entry()
    assert harness.applied == [b"a", b"b", b"c"]
    assert harness.core.applied == applied + 2


@pytest.mark.parametrize("stops", [False, True])
async def test_pause_settles_when_long_entry_finishes_or_is_abandoned(three_entries: Harness, stops: bool) -> None:
    harness = three_entries
    harness.apply_queue.pause()
    settled = asyncio.ensure_future(harness.apply_queue.settled())
    await asyncio.sleep(0)
    assert not settled.done()
    if stops:
        harness.stop()
    harness.finish_long_entry()
    await settled
    assert b"c" not in harness.applied
    harness.apply_queue.resume()
    harness.loop.run()
    assert harness.applied == ([b"a"] if stops else [b"a", b"b", b"c"])


@pytest.mark.parametrize("error", [TooManyRequests, ProposalLost])
def test_request_that_is_not_accepted_fails_once(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    if error is TooManyRequests:
        monkeypatch.setattr(type(harness.proposals), "add", Mock(return_value=False))
    else:
        monkeypatch.setattr(type(harness.core), "propose", Mock(side_effect=ProposalDropped))
    results: list[object] = []
    harness.raft.propose(Kind.PUT, b"a", list.append, results)
    harness.loop.run()
    assert ([type(each) for each in results], harness.events, harness.fatal) == ([error], [], [])
