"""The ready loop of one member of three: what leaves before the disk has it, what waits; snapshots; pauses."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftkv.raft import ConfState, Entry, EntryType, Message, MessageType, Snapshot
from raftkv.server.consensus import apply_queue, batcher
from raftkv.state.apply import Kind, decode_batch, encode_batch
from tests.unit.server.ready_loop_support import ME, Scene, take_the_disk

pytestmark = pytest.mark.sources

LEADER, OTHER = 2, 3
TERM = 5


@pytest.fixture
def follower(monkeypatch: pytest.MonkeyPatch) -> Scene:
    """Follows LEADER, with an empty log and an idle disk."""
    take_the_disk(monkeypatch)
    scene = Scene(LEADER, OTHER)
    scene.hear(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=TERM))
    scene.flushed()
    scene.story.clear()
    scene.sent.clear()
    return scene


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Scene:
    """Leads, and OTHER has acknowledged the first entry of its term."""
    take_the_disk(monkeypatch)
    scene = Scene(LEADER, OTHER)
    scene.elect()
    scene.hear(Message(MessageType.PRE_VOTE_RESP, ME, sender=OTHER, term=1))
    scene.flushed()
    scene.hear(Message(MessageType.VOTE_RESP, ME, sender=OTHER, term=1))
    scene.flushed()
    scene.hear(acknowledgement(1))
    assert scene.core.committed == 1
    scene.story.clear()
    scene.sent.clear()
    return scene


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


def test_a_leader_sends_while_its_own_disk_works(leader: Scene) -> None:
    """Thesis §10.2.1: appends need no promise of ours."""
    leader.propose(b"a")
    assert ("stage", [[b"a"]]) in leader.story
    assert ("send", "APP", OTHER) in leader.story
    assert leader.syncer.busy


def test_a_leader_counts_itself_when_its_disk_has_it(leader: Scene) -> None:
    """RF-40: one acknowledgement of two others is a quorum only with its own copy, and that one is not durable yet."""
    leader.propose(b"a")
    leader.hear(acknowledgement(2))
    assert ("apply", [[b"a"]]) not in leader.story
    leader.flushed()
    assert ("apply", [[b"a"]]) in leader.story


def test_a_quorum_of_others_commits_before_the_own_disk_has_it(leader: Scene) -> None:
    """And it is applied then, though a crash now would take it from this member's log: the others have it."""
    leader.propose(b"a")
    leader.hear(acknowledgement(2))
    both = acknowledgement(2)
    both.sender = LEADER
    leader.hear(both)
    assert leader.core.committed == 2
    assert leader.syncer.busy


def test_acknowledgements_wait_for_the_disk(follower: Scene) -> None:
    """RF-40: what a follower says it has, it has after a power cut, too."""
    follower.hear(append(1, b"a"))
    assert follower.story == [("stage", [[b"a"]])]
    follower.hear(append(2, b"b"))
    assert follower.said(MessageType.APP_RESP) == []
    follower.flushed()
    assert [message.index for message in follower.said(MessageType.APP_RESP)] == [1]
    follower.flushed()
    assert [message.index for message in follower.said(MessageType.APP_RESP)] == [1, 2]


def test_votes_wait_for_the_disk(follower: Scene) -> None:
    """RF-01: on disk before the candidate hears of it. The pre-vote, which promises nothing, does not wait."""
    rawnode = follower.core
    for _ in range(20):
        rawnode.tick()  # the leader is silent, so others may be listened to (RF-03)
    follower.raft.wake()
    follower.loop.run()
    asked = follower.said(MessageType.PRE_VOTE)
    assert asked, "it asks the others itself, without waiting for anything"
    assert not follower.syncer.busy
    follower.hear(Message(MessageType.VOTE, ME, sender=OTHER, term=TERM + 2, index=9, log_term=TERM))
    assert follower.said(MessageType.VOTE_RESP) == []
    assert follower.syncer.busy
    follower.flushed()
    assert [message.reject for message in follower.said(MessageType.VOTE_RESP)] == [False]


def test_a_candidate_asks_for_votes_when_its_own_is_on_disk(fresh_of_three: Scene) -> None:
    scene = fresh_of_three
    scene.core.campaign()
    scene.hear(Message(MessageType.PRE_VOTE_RESP, ME, sender=OTHER, term=1))
    assert scene.syncer.busy
    assert scene.said(MessageType.VOTE) == []
    scene.flushed()
    assert [message.to for message in scene.said(MessageType.VOTE)] == [LEADER, OTHER]


@pytest.fixture
def fresh_of_three(monkeypatch: pytest.MonkeyPatch) -> Scene:
    take_the_disk(monkeypatch)
    return Scene(LEADER, OTHER)


def test_a_followers_requests_leave_though_its_disk_is_busy(follower: Scene) -> None:
    """Its own flush is none of theirs: they go into the leader's log."""
    follower.hear(append(1, b"a"))
    assert follower.syncer.busy
    follower.propose(b"mine")
    [proposal] = follower.said(MessageType.PROP)
    assert (proposal.to, proposal.sender) == (LEADER, ME)
    [entry] = proposal.entries
    assert [message for _, message in decode_batch(entry.data).requests] == [b"mine"]
    assert follower.proposals.queued == 0


def test_a_follower_applies_what_the_leader_says_is_committed(follower: Scene) -> None:
    follower.hear(append(1, b"a", b"b", commit=1))
    assert follower.story == [("stage", [[b"a"], [b"b"]])]
    follower.flushed()
    assert ("apply", [[b"a"]]) in follower.story
    follower.hear(append(3, commit=2))
    assert [requests for what, *requests in follower.story if what == "apply"] == [[[[b"a"]]], [[[b"b"]]]]


# --- batches on their way to a quorum ---------------------------------------------------------------------------------


def test_near_a_quorum_batches_gather_while_one_is_on_its_way(leader: Scene) -> None:
    """The disk is idle again, but no follower has acknowledged: new requests gather in the next batch."""
    leader.propose(b"a")
    leader.flushed()
    leader.propose(b"b")
    leader.propose(b"c")
    assert leader.proposals.queued == 2
    leader.hear(acknowledgement(2))
    assert leader.syncer.busy
    assert [each for what, *each in leader.story if what == "stage"] == [[[[b"a"]]], [[[b"b", b"c"]]]]


def test_far_from_a_quorum_the_way_is_kept_filled(leader: Scene) -> None:
    leader.rtt_s = 2.5 * batcher.RTT_PER_BATCH_S
    leader.batcher.on_tick(leader.loop.time())
    for text in (b"a", b"b", b"c", b"d"):
        leader.propose(text)
        if leader.syncer.busy:
            leader.flushed()
    staged = [each for what, *each in leader.story if what == "stage"]
    assert staged == [[[[b"a"]]], [[[b"b"]]], [[[b"c"]]]]
    assert leader.proposals.queued == 1


def test_followers_are_told_of_a_commit_at_once(leader: Scene) -> None:
    """Their clients may wait for it, so it leaves before the leader applies the batch."""
    leader.propose(b"a")
    leader.flushed()
    leader.sent.clear()
    leader.story.clear()
    leader.hear(acknowledgement(2))
    assert [message.commit for message in leader.said(MessageType.APP) if message.to == OTHER] == [2]
    assert leader.story[-1] == ("apply", [[b"a"]])
    assert leader.loop.idle


# --- snapshots --------------------------------------------------------------------------------------------------------


def test_a_snapshot_is_in_the_log_before_its_store_is_in_place(follower: Scene) -> None:
    """RF-46: the record in the log decides after a crash. The core, and with it the leader, hears of it last."""
    follower.hear(offer(40))
    assert follower.story == [("restart the log", 40)]
    follower.flushed()
    assert follower.story == [("restart the log", 40), ("install", 40)]
    assert follower.core.pending_snapshot is not None
    assert follower.said(MessageType.APP_RESP) == []
    assert follower.installed is not None
    follower.installed()
    follower.loop.run()
    assert [message.index for message in follower.said(MessageType.APP_RESP)] == [40]
    assert follower.core.applied == 40


def test_what_comes_behind_a_snapshot_waits_until_it_is_in_place(follower: Scene) -> None:
    """Durable, but on top of a store that is not there yet: neither acknowledged nor applied, and then in order."""
    follower.hear(offer(40))
    follower.hear(append(41, b"a", commit=41))
    follower.flushed()
    follower.flushed()
    follower.hear(append(42, b"b", commit=42))
    follower.flushed()
    assert not follower.syncer.busy
    assert follower.said(MessageType.APP_RESP) == []
    assert [what for what, *_ in follower.story] == ["restart the log", "stage", "install", "stage"]
    assert follower.installed is not None
    follower.installed()
    follower.loop.run()
    assert [message.index for message in follower.said(MessageType.APP_RESP)] == [40, 41, 42]
    assert follower.applied == [b"a", b"b"]


def test_a_snapshot_overtakes_what_waits_behind_a_long_entry(follower: Scene) -> None:
    """The long entry ends on the old store, because the installer waits for it. The next ones are in the snapshot."""
    follower.long_requests.add(b"long")
    follower.hear(append(1, b"long", b"b", commit=2))
    follower.flushed()
    follower.hear(offer(40))
    follower.flushed()
    follower.finish_long_entry()
    follower.hear(append(41, b"c", commit=41))
    follower.flushed()
    assert follower.applied == [b"long"]
    assert follower.installed is not None
    follower.installed()
    follower.loop.run()
    assert (follower.applied, follower.core.applied, follower.fatal) == ([b"long", b"c"], 41, [])


# --- paused -----------------------------------------------------------------------------------------------------------


def test_paused_the_members_go_on_talking(follower: Scene) -> None:
    """A store that is exchanged must not cost the leadership: acknowledgements leave, the log grows, nothing is
    applied; then all of it, in order."""
    follower.apply_queue.pause()
    follower.hear(append(1, b"a", b"b", commit=1))
    follower.flushed()
    follower.hear(append(3, b"c", commit=3))
    follower.flushed()
    follower.hear(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=TERM, commit=3))
    assert [message.index for message in follower.said(MessageType.APP_RESP)] == [2, 3]
    assert len(follower.said(MessageType.HEARTBEAT_RESP)) == 1
    assert [what for what, *_ in follower.story if what == "apply"] == []
    follower.propose(b"mine")
    assert (follower.proposals.queued, follower.said(MessageType.PROP)) == (1, [])
    follower.apply_queue.resume()
    follower.loop.run()
    assert follower.applied == [b"a", b"b", b"c"]
    assert follower.core.applied == 3
    assert len(follower.said(MessageType.PROP)) == 1


def test_what_was_held_back_in_a_pause_is_applied_in_several_turns(
    follower: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may be minutes of writes, and heartbeats must not wait for all of them."""
    follower.apply_queue.pause()
    for index in (1, 2, 3):
        follower.hear(append(index, b"%d" % index, commit=index))
        follower.flushed()
    monkeypatch.setattr(apply_queue, "MAX_WORK", 1)
    follower.apply_queue.resume()
    for index in (1, 2, 3):
        follower.loop.turn()
        assert follower.core.applied == index
        follower.loop.turn()


def test_a_leader_proposes_while_it_applies_what_was_held_back_in_a_pause(
    leader: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The others have applied it long ago. They wait for the end of a lease, or for an alarm."""
    leader.apply_queue.pause()
    for index in (2, 3, 4):
        forwarded = Entry(0, 0, data=encode_batch(OTHER, index, [(Kind.PUT, b"%d" % index)]))
        leader.hear(Message(MessageType.PROP, ME, sender=OTHER, entries=[forwarded]))
        leader.flushed()
        leader.hear(acknowledgement(index))
    monkeypatch.setattr(apply_queue, "MAX_WORK", 1)
    assert leader.proposals.add(Kind.LEASE_EXPIRE, b"", lambda _context, _result: None, None)
    leader.apply_queue.resume()
    leader.loop.turn()
    assert (leader.core.applied, leader.core.committed) == (2, 4)
    assert leader.proposals.queued == 0


def test_what_was_held_back_in_a_pause_is_part_of_a_snapshot_that_comes(follower: Scene) -> None:
    """It must not be applied to the new store a second time."""
    follower.apply_queue.pause()
    follower.hear(append(1, b"a", b"b", commit=2))
    follower.flushed()
    follower.hear(offer(40))
    follower.flushed()
    assert follower.installed is not None
    follower.installed()
    follower.apply_queue.resume()
    follower.loop.run()
    follower.hear(append(41, b"c", commit=41))
    follower.flushed()
    assert follower.applied == [b"c"]
    assert follower.fatal == []


# --- the end ----------------------------------------------------------------------------------------------------------


def test_what_is_staged_is_flushed_at_the_stop(follower: Scene) -> None:
    """It is not acknowledged, but the next start need not fetch it again."""
    follower.hear(append(1, b"a"))
    follower.hear(append(2, b"b"))
    follower.stop()
    assert follower.flushes == 1


def test_a_member_that_has_failed_writes_nothing_any_more(follower: Scene) -> None:
    """RF-53, RF-73."""
    follower.hear(append(1, b"a"))
    follower.hear(append(2, b"b"))
    follower.raft.lifecycle.fail(OSError("disk"))
    follower.flushed()
    follower.hear(append(3, b"c", commit=3))
    follower.propose(b"mine")
    follower.stop()
    assert follower.flushes == 0
    assert [what for what, *_ in follower.story if what == "apply"] == []
    assert follower.proposals.queued == 1


def test_a_followers_requests_wait_while_the_leader_cannot_be_reached(follower: Scene) -> None:
    """What is sent to a leader that has just died is lost, and its client would wait for the whole request timeout."""
    follower.unreachable.add(LEADER)
    follower.propose(b"mine")
    assert (follower.proposals.queued, follower.said(MessageType.PROP)) == (1, [])
    follower.unreachable.clear()
    follower.raft.wake()
    follower.loop.run()
    assert (follower.proposals.queued, len(follower.said(MessageType.PROP))) == (0, 1)


@pytest.mark.parametrize("gone", [True, False])
def test_what_waited_for_a_leader_longer_than_its_client_is_not_proposed(follower: Scene, gone: bool) -> None:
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
    assert (follower.proposals.queued, len(follower.said(MessageType.PROP))) == (0, int(not gone))


# --- during an fsync --------------------------------------------------------------------------------------------------


def test_a_follower_whose_disk_hangs_applies_all_the_same(follower: Scene) -> None:
    """Its clients still see the entries that are committed and durable here."""
    follower.hear(append(1, b"a"))
    follower.flushed()
    follower.hear(append(2, b"b", commit=1))
    assert follower.syncer.busy
    assert follower.core.applied == 1


def test_a_membership_change_is_applied_when_its_commit_is_on_disk(follower: Scene) -> None:
    """RF-61. This holds for a disk that hangs, too."""
    message = append(1, b"a", b"a change")
    message.entries[1].type = EntryType.CONF_CHANGE
    follower.hear(message)
    follower.flushed()
    follower.hear(Message(MessageType.HEARTBEAT, ME, sender=LEADER, term=TERM, commit=2))
    assert follower.syncer.busy
    assert follower.core.committed == 2
    assert follower.core.applied == 0
    follower.flushed()
    assert follower.core.applied == 2
