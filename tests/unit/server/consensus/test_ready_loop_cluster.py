"""The Ready loop of one member of three: what is sent before and after fsync, snapshots, and pauses."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftkv.raft.types import ConfState, Entry, EntryType, Message, MessageType, Snapshot
from raftkv.server.consensus import apply_queue, batcher
from raftkv.state.apply.batch import Kind, decode_batch, encode_batch
from tests.unit.server.consensus.support import ME, Harness, fake_wal_syncer

pytestmark = pytest.mark.sources

LEADER, OTHER = 2, 3
TERM = 5


@pytest.fixture
def follower(monkeypatch: pytest.MonkeyPatch) -> Harness:
    """Follows LEADER, with an empty log and an idle disk."""
    fake_wal_syncer(monkeypatch)
    harness = Harness(LEADER, OTHER)
    harness.receive(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=TERM))
    harness.complete_sync()
    harness.events.clear()
    harness.sent.clear()
    return harness


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Harness:
    """Leads, and OTHER has acknowledged the first entry of its term."""
    fake_wal_syncer(monkeypatch)
    harness = Harness(LEADER, OTHER)
    harness.elect()
    harness.receive(Message(MessageType.PRE_VOTE_RESP, ME, sender=OTHER, term=1))
    harness.complete_sync()
    harness.receive(Message(MessageType.VOTE_RESP, ME, sender=OTHER, term=1))
    harness.complete_sync()
    harness.receive(acknowledgement(1))
    assert harness.core.committed == 1
    harness.events.clear()
    harness.sent.clear()
    return harness


def acknowledgement(index: int) -> Message:
    return Message(MessageType.APP_RESP, ME, sender=OTHER, term=1, index=index)


def put(index: int, text: bytes) -> Entry:
    return Entry(TERM, index, data=encode_batch(LEADER, index, [(Kind.PUT, text)]))


def append(first: int, *texts: bytes, commit: int = 0) -> Message:
    """From the leader; all of its term."""
    entries = [put(first + at, text) for at, text in enumerate(texts)]
    log_term = TERM if first > 1 else 0
    return Message(
        MessageType.APP,
        ME,
        sender=LEADER,
        term=TERM,
        index=first - 1,
        log_term=log_term,
        entries=entries,
        commit=commit,
    )


def offer(index: int) -> Message:
    snapshot = Snapshot(index, TERM, ConfState(voters=(ME, LEADER, OTHER)))
    return Message(MessageType.SNAP, ME, sender=LEADER, term=TERM, snapshot=snapshot)


def test_leader_sends_appends_during_its_own_fsync(leader: Harness) -> None:
    """Thesis §10.2.1."""
    leader.propose(b"a")
    assert ("stage", [[b"a"]]) in leader.events
    assert ("send", "APP", OTHER) in leader.events
    assert leader.syncer.busy


def test_leader_counts_itself_only_after_fsync(leader: Harness) -> None:
    """RF-40."""
    leader.propose(b"a")
    leader.receive(acknowledgement(2))
    assert ("apply", [[b"a"]]) not in leader.events
    leader.complete_sync()
    assert ("apply", [[b"a"]]) in leader.events


def test_followers_can_commit_before_leader_fsync(leader: Harness) -> None:
    leader.propose(b"a")
    leader.receive(acknowledgement(2))
    both = acknowledgement(2)
    both.sender = LEADER
    leader.receive(both)
    assert leader.core.committed == 2
    assert leader.syncer.busy


def test_acknowledgements_wait_for_fsync(follower: Harness) -> None:
    """RF-40."""
    follower.receive(append(1, b"a"))
    assert follower.events == [("stage", [[b"a"]])]
    follower.receive(append(2, b"b"))
    assert follower.sent_of(MessageType.APP_RESP) == []
    follower.complete_sync()
    assert [message.index for message in follower.sent_of(MessageType.APP_RESP)] == [1]
    follower.complete_sync()
    assert [message.index for message in follower.sent_of(MessageType.APP_RESP)] == [1, 2]


def test_votes_wait_for_fsync(follower: Harness) -> None:
    """RF-01. A pre-vote promises nothing, and does not wait."""
    rawnode = follower.core
    for _ in range(20):
        rawnode.tick()  # the leader is silent, so votes may be granted (RF-03)
    follower.raft.wake()
    follower.loop.run()
    pre_votes = follower.sent_of(MessageType.PRE_VOTE)
    assert pre_votes, "pre-votes do not wait for the disk"
    assert not follower.syncer.busy
    follower.receive(Message(MessageType.VOTE, ME, sender=OTHER, term=TERM + 2, index=9, log_term=TERM))
    assert follower.sent_of(MessageType.VOTE_RESP) == []
    assert follower.syncer.busy
    follower.complete_sync()
    assert [message.reject for message in follower.sent_of(MessageType.VOTE_RESP)] == [False]


def test_candidate_requests_votes_after_its_own_is_durable(fresh_of_three: Harness) -> None:
    harness = fresh_of_three
    harness.core.campaign()
    harness.receive(Message(MessageType.PRE_VOTE_RESP, ME, sender=OTHER, term=1))
    assert harness.syncer.busy
    assert harness.sent_of(MessageType.VOTE) == []
    harness.complete_sync()
    assert [message.to for message in harness.sent_of(MessageType.VOTE)] == [LEADER, OTHER]


@pytest.fixture
def fresh_of_three(monkeypatch: pytest.MonkeyPatch) -> Harness:
    fake_wal_syncer(monkeypatch)
    return Harness(LEADER, OTHER)


def test_follower_forwards_requests_during_its_fsync(follower: Harness) -> None:
    follower.receive(append(1, b"a"))
    assert follower.syncer.busy
    follower.propose(b"mine")
    [proposal] = follower.sent_of(MessageType.PROP)
    assert (proposal.to, proposal.sender) == (LEADER, ME)
    [entry] = proposal.entries
    assert [message for _, message in decode_batch(entry.data).requests] == [b"mine"]
    assert follower.proposals.queued == 0


def test_new_requests_do_not_overtake_those_sent_to_the_old_leader(follower: Harness) -> None:
    follower.propose(b"first")
    follower.receive(Message(MessageType.HEARTBEAT, ME, sender=OTHER, term=TERM + 1))
    follower.propose(b"second")
    assert len(follower.sent_of(MessageType.PROP)) == 1
    follower.proposals.retry_lost(TERM + 1)
    follower.receive()
    sent = [
        (each.to, each.term, [message for _, message in decode_batch(each.entries[0].data).requests])
        for each in follower.sent_of(MessageType.PROP)
    ]
    assert sent == [(LEADER, TERM, [b"first"]), (OTHER, TERM + 1, [b"first", b"second"])]


def test_follower_applies_up_to_leader_commit(follower: Harness) -> None:
    follower.receive(append(1, b"a", b"b", commit=1))
    assert follower.events == [("stage", [[b"a"], [b"b"]])]
    follower.complete_sync()
    assert ("apply", [[b"a"]]) in follower.events
    follower.receive(append(3, commit=2))
    assert [requests for what, *requests in follower.events if what == "apply"] == [[[[b"a"]]], [[[b"b"]]]]


# --- batches in flight ------------------------------------------------------------------------------------------------


def test_requests_accumulate_while_batch_is_in_flight(leader: Harness) -> None:
    leader.propose(b"a")
    leader.complete_sync()
    leader.propose(b"b")
    leader.propose(b"c")
    assert leader.proposals.queued == 2
    leader.receive(acknowledgement(2))
    assert leader.syncer.busy
    assert [each for what, *each in leader.events if what == "stage"] == [[[[b"a"]]], [[[b"b", b"c"]]]]


def test_distant_quorum_allows_more_batches_in_flight(leader: Harness) -> None:
    leader.round_trip_s = 2.5 * batcher.RTT_PER_BATCH_S
    leader.batcher.on_tick(leader.loop.time())
    for text in (b"a", b"b", b"c", b"d"):
        leader.propose(text)
        if leader.syncer.busy:
            leader.complete_sync()
    staged = [each for what, *each in leader.events if what == "stage"]
    assert staged == [[[[b"a"]]], [[[b"b"]]], [[[b"c"]]]]
    assert leader.proposals.queued == 1


def test_distant_leader_allows_more_read_rounds_in_flight(follower: Harness) -> None:
    follower.leader_round_trip_s = 2.5 * batcher.RTT_PER_BATCH_S
    follower.batcher.on_tick(follower.loop.time())
    assert follower.raft.reads.max_in_flight == 3


def test_commit_index_is_sent_before_apply(leader: Harness) -> None:
    """Clients of the followers may be waiting for it."""
    leader.propose(b"a")
    leader.complete_sync()
    leader.sent.clear()
    leader.events.clear()
    leader.receive(acknowledgement(2))
    assert [message.commit for message in leader.sent_of(MessageType.APP) if message.to == OTHER] == [2]
    assert leader.events[-1] == ("apply", [[b"a"]])
    assert leader.loop.idle


# --- snapshots --------------------------------------------------------------------------------------------------------


def test_snapshot_is_in_wal_before_it_is_installed(follower: Harness) -> None:
    """RF-46. The WAL record decides after a crash. The core, and so the leader, learns of it last."""
    follower.receive(offer(40))
    assert follower.events == [("restart the WAL", 40)]
    follower.complete_sync()
    assert follower.events == [("restart the WAL", 40), ("install", 40)]
    assert follower.core.pending_snapshot is not None
    assert follower.sent_of(MessageType.APP_RESP) == []
    assert follower.installed is not None
    follower.installed()
    follower.loop.run()
    assert [message.index for message in follower.sent_of(MessageType.APP_RESP)] == [40]
    assert follower.core.applied == 40


def test_entries_after_snapshot_wait_until_it_is_installed(follower: Harness) -> None:
    follower.receive(offer(40))
    follower.receive(append(41, b"a", commit=41))
    follower.complete_sync()
    follower.complete_sync()
    follower.receive(append(42, b"b", commit=42))
    follower.complete_sync()
    assert not follower.syncer.busy
    assert follower.sent_of(MessageType.APP_RESP) == []
    assert [what for what, *_ in follower.events] == ["restart the WAL", "stage", "install", "stage"]
    assert follower.installed is not None
    follower.installed()
    follower.loop.run()
    assert [message.index for message in follower.sent_of(MessageType.APP_RESP)] == [40, 41, 42]
    assert follower.applied == [b"a", b"b"]


def test_snapshot_supersedes_entries_waiting_for_long_entry(follower: Harness) -> None:
    """The long entry finishes on the old store, because the installer waits for it."""
    follower.long_requests.add(b"long")
    follower.receive(append(1, b"long", b"b", commit=2))
    follower.complete_sync()
    follower.receive(offer(40))
    follower.complete_sync()
    follower.finish_long_entry()
    follower.receive(append(41, b"c", commit=41))
    follower.complete_sync()
    assert follower.applied == [b"long"]
    assert follower.installed is not None
    follower.installed()
    follower.loop.run()
    assert (follower.applied, follower.core.applied, follower.fatal) == ([b"long", b"c"], 41, [])


# --- paused -----------------------------------------------------------------------------------------------------------


def test_raft_continues_while_apply_is_paused(follower: Harness) -> None:
    """A store swap must not cost leadership."""
    follower.apply_queue.pause()
    follower.receive(append(1, b"a", b"b", commit=1))
    follower.complete_sync()
    follower.receive(append(3, b"c", commit=3))
    follower.complete_sync()
    follower.receive(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=TERM, commit=3))
    assert [message.index for message in follower.sent_of(MessageType.APP_RESP)] == [2, 3]
    assert len(follower.sent_of(MessageType.HEARTBEAT_RESP)) == 1
    assert [what for what, *_ in follower.events if what == "apply"] == []
    follower.propose(b"mine")
    assert (follower.proposals.queued, follower.sent_of(MessageType.PROP)) == (1, [])
    follower.apply_queue.resume()
    follower.loop.run()
    assert follower.applied == [b"a", b"b", b"c"]
    assert follower.core.applied == 3
    assert len(follower.sent_of(MessageType.PROP)) == 1


def test_backlog_after_pause_is_applied_over_several_iterations(
    follower: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be minutes of writes, and heartbeats must not wait for all of them."""
    follower.apply_queue.pause()
    for index in (1, 2, 3):
        follower.receive(append(index, b"%d" % index, commit=index))
        follower.complete_sync()
    monkeypatch.setattr(apply_queue, "MAX_WORK", 1)
    follower.apply_queue.resume()
    for index in (1, 2, 3):
        follower.loop.run_once()
        assert follower.core.applied == index
        follower.loop.run_once()


def test_leader_proposes_while_applying_backlog(leader: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """The followers applied it long ago, and may be waiting for a lease expiry or an alarm."""
    leader.apply_queue.pause()
    for index in (2, 3, 4):
        forwarded = Entry(0, 0, data=encode_batch(OTHER, index, [(Kind.PUT, b"%d" % index)]))
        leader.receive(Message(MessageType.PROP, ME, sender=OTHER, term=leader.core.term, entries=[forwarded]))
        leader.complete_sync()
        leader.receive(acknowledgement(index))
    monkeypatch.setattr(apply_queue, "MAX_WORK", 1)
    assert leader.proposals.add(Kind.LEASE_EXPIRE, b"", lambda _context, _result: None, None)
    leader.apply_queue.resume()
    leader.loop.run_once()
    assert (leader.core.applied, leader.core.committed) == (2, 4)
    assert leader.proposals.queued == 0


def test_backlog_covered_by_snapshot_is_not_applied(follower: Harness) -> None:
    follower.apply_queue.pause()
    follower.receive(append(1, b"a", b"b", commit=2))
    follower.complete_sync()
    follower.receive(offer(40))
    follower.complete_sync()
    assert follower.installed is not None
    follower.installed()
    follower.apply_queue.resume()
    follower.loop.run()
    follower.receive(append(41, b"c", commit=41))
    follower.complete_sync()
    assert follower.applied == [b"c"]
    assert follower.fatal == []


# --- stopping ---------------------------------------------------------------------------------------------------------


def test_staged_entries_are_synced_on_stop(follower: Harness) -> None:
    """It is not acknowledged, but the next start need not fetch it again."""
    follower.receive(append(1, b"a"))
    follower.receive(append(2, b"b"))
    follower.stop()
    assert follower.syncs == 1


def test_failed_member_writes_nothing(follower: Harness) -> None:
    """RF-53, RF-73."""
    follower.receive(append(1, b"a"))
    follower.receive(append(2, b"b"))
    follower.raft.lifecycle.fail(OSError("disk"))
    follower.complete_sync()
    follower.receive(append(3, b"c", commit=3))
    follower.propose(b"mine")
    follower.stop()
    assert follower.syncs == 0
    assert [what for what, *_ in follower.events if what == "apply"] == []
    assert follower.proposals.queued == 1


def test_follower_holds_requests_while_leader_is_unreachable(follower: Harness) -> None:
    """A request sent to a dead leader is lost, and its client would wait for the request timeout."""
    follower.unreachable.add(LEADER)
    follower.propose(b"mine")
    assert (follower.proposals.queued, follower.sent_of(MessageType.PROP)) == (1, [])
    follower.unreachable.clear()
    follower.raft.wake()
    follower.loop.run()
    assert (follower.proposals.queued, len(follower.sent_of(MessageType.PROP))) == (0, 1)


@pytest.mark.parametrize("gone", [True, False])
def test_abandoned_request_is_not_proposed_after_waiting_for_leader(follower: Harness, gone: bool) -> None:
    """G-51."""
    follower.unreachable.add(LEADER)
    call = SimpleNamespace(cancelled=False)
    assert follower.proposals.add(Kind.PUT, b"mine", lambda *_: None, call)
    follower.raft.wake()
    follower.loop.run()
    call.cancelled = gone
    follower.unreachable.clear()
    follower.raft.wake()
    follower.loop.run()
    assert (follower.proposals.queued, len(follower.sent_of(MessageType.PROP))) == (0, int(not gone))


# --- during an fsync --------------------------------------------------------------------------------------------------


def test_follower_applies_durable_entries_while_fsync_hangs(follower: Harness) -> None:
    follower.receive(append(1, b"a"))
    follower.complete_sync()
    follower.receive(append(2, b"b", commit=1))
    assert follower.syncer.busy
    assert follower.core.applied == 1


def test_membership_change_is_applied_after_its_commit_is_durable(follower: Harness) -> None:
    """RF-61."""
    message = append(1, b"a", b"a change")
    message.entries[1].type = EntryType.CONF_CHANGE
    follower.receive(message)
    follower.complete_sync()
    follower.receive(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=TERM, commit=2))
    assert follower.syncer.busy
    assert follower.core.committed == 2
    assert follower.core.applied == 0
    follower.complete_sync()
    assert follower.core.applied == 2
