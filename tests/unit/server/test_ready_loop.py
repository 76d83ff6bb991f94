"""Between the core of a lone voter and its disk: batches, order, and what happens before and after a flush."""

from __future__ import annotations

import asyncio

import pytest

from raftkv.raft import Entry, Message, MessageType
from raftkv.server.consensus import batcher
from raftkv.state.apply import Kind, encode_batch
from tests.unit.server.ready_loop_support import ME, Scene, take_the_disk

pytestmark = pytest.mark.sources


@pytest.fixture
def fresh(monkeypatch: pytest.MonkeyPatch) -> Scene:
    """No member leads yet."""
    take_the_disk(monkeypatch)
    return Scene()


@pytest.fixture
def scene(fresh: Scene) -> Scene:
    fresh.lead()
    return fresh


def test_nothing_is_applied_before_it_is_durable(scene: Scene) -> None:
    scene.propose(b"a")
    assert scene.story == [("stage", [[b"a"]])]
    scene.flushed()
    assert scene.story == [("stage", [[b"a"]]), ("apply", [[b"a"]])]


def test_what_comes_during_a_flush_makes_one_entry_of_the_next(scene: Scene) -> None:
    """Group commit, without a timer."""
    scene.propose(b"a")
    scene.propose(b"b")
    scene.propose(b"c")
    assert scene.story == [("stage", [[b"a"]])]
    scene.flushed()
    assert scene.story[1:] == [("apply", [[b"a"]]), ("stage", [[b"b", b"c"]])]
    assert scene.syncer.busy
    scene.flushed()
    assert scene.story[-1] == ("apply", [[b"b", b"c"]])


def test_an_idle_loop_does_not_wake_itself(scene: Scene) -> None:
    for text in (b"a", b"b"):
        scene.propose(text)
        scene.flushed()
        assert scene.loop.idle
    assert scene.applied == [b"a", b"b"]


def test_one_turn_takes_a_bounded_part_of_the_queue(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batcher, "MAX_PROPOSED_BYTES", 1)
    monkeypatch.setattr("raftkv.server.consensus.proposals.MAX_ENTRY_BYTES", 1)
    scene.propose(b"a", b"b")
    assert scene.story == [("stage", [[b"a"]])]
    assert scene.proposals.queued == 1
    scene.flushed()
    assert ("stage", [[b"b"]]) in scene.story


def test_without_a_leader_requests_wait(fresh: Scene) -> None:
    """G-51."""
    fresh.propose(b"a")
    assert (fresh.story, fresh.proposals.queued) == ([], 1)
    fresh.elect()
    assert fresh.story == [("stage", [[b"a"]]), ("apply", [[b"a"]])]


def test_a_log_with_a_backlog_is_given_nothing_more(scene: Scene) -> None:
    scene.backlogged = True
    scene.propose(b"a")
    assert scene.story == []
    scene.backlogged = False
    scene.raft.wake()
    scene.loop.run()
    scene.flushed()
    assert scene.story == [("stage", [[b"a"]]), ("apply", [[b"a"]])]


def test_paused_nothing_is_applied_and_proposals_gather(scene: Scene) -> None:
    """Defragment: also when a flush ends in the pause."""
    scene.propose(b"a")
    scene.apply_queue.pause()
    scene.flushed()
    scene.propose(b"b")
    scene.propose(b"c")
    assert scene.story == [("stage", [[b"a"]])]
    scene.apply_queue.resume()
    scene.loop.run()
    scene.flushed()
    assert [requests for what, requests in scene.story if what == "apply"] == [[[b"a"]], [[b"b", b"c"]]]


def test_requests_do_not_wait_for_a_tick_when_the_disk_fills_up(scene: Scene) -> None:
    """One of them may be the alarm."""
    scene.propose(b"a")
    scene.propose(b"b")
    scene.store_has_room = False
    scene.flushed()
    assert scene.story == [("stage", [[b"a"]]), ("stage", [[b"b"]])]
    assert scene.loop.idle


def test_an_error_of_applying_ends_the_member(scene: Scene) -> None:
    """RF-53."""
    scene.apply_error = OSError("disk")
    scene.propose(b"a")
    scene.flushed()
    assert scene.fatal == [scene.apply_error]


def test_any_number_of_wake_ups_make_one_run(scene: Scene) -> None:
    runs: list[None] = []
    scene.raft.woken.subscribe(lambda: runs.append(None))
    assert scene.loop.idle
    for _ in range(3):
        scene.raft.wake()
    scene.loop.turn()
    assert scene.loop.idle
    assert len(runs) == 1


def test_after_the_stop_nothing_is_done_any_more(scene: Scene) -> None:
    scene.propose(b"a")
    scene.stop()
    scene.flushed()
    scene.propose(b"b")
    assert scene.syncer.stopped
    assert scene.story == [("stage", [[b"a"]])]
    assert scene.flushes == 0, "nothing was staged behind the flush under way"


@pytest.mark.parametrize(
    ("space_was_freed", "has_room", "full"), [(False, True, True), (True, True, False), (True, False, True)]
)
def test_a_log_without_room_is_tried_again(scene: Scene, space_was_freed: bool, has_room: bool, full: bool) -> None:
    """AL-27. Until that is done the answer is that of the last try, or what the file system says."""
    assert not scene.log.is_full(space_was_freed=space_was_freed)
    scene.preallocate_failed, scene.has_room = True, has_room
    assert scene.log.is_full(space_was_freed=space_was_freed) is full
    assert (scene.preallocate_failed, scene.syncer.looks) == (False, 2)


def test_what_the_store_has_no_room_for_waits(scene: Scene) -> None:
    """And is applied in the same order when there is some."""
    scene.store_has_room = False
    scene.propose(b"a")
    scene.flushed()
    scene.propose(b"b")
    scene.flushed()
    assert scene.story == [("stage", [[b"a"]]), ("stage", [[b"b"]])]
    assert scene.apply_queue.lags
    scene.store_has_room = True
    scene.raft.wake()
    scene.loop.run()
    assert scene.applied == [b"a", b"b"]
    assert not scene.apply_queue.lags
    assert not scene.fatal


def test_a_short_log_takes_what_it_has_room_for(scene: Scene) -> None:
    """Also of what comes in one turn, before any of it is staged."""
    entries = [Entry(1, 1, data=bytes(400_000))]
    assert scene.log.accepts(entries * 100), "the next segment is ready"
    scene.preallocate_failed, scene.available_bytes = True, 1_000_000
    assert [scene.log.accepts(entries) for _ in range(3)] == [True, True, False]
    assert scene.log.lacks_space
    scene.available_bytes = 64 << 20
    assert scene.log.accepts(entries)
    assert not scene.log.lacks_space


def test_a_short_log_has_room_again_when_entries_were_not_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    """AL-27. A leader that got no answer sends the same ones again and again."""
    take_the_disk(monkeypatch)
    scene = Scene(2, 3)
    scene.preallocate_failed, scene.available_bytes = True, 1_000_000
    entry = Entry(2, 1, data=encode_batch(2, 1, [(Kind.PUT, bytes(600_000))]))
    for _ in range(3):
        append = Message(MessageType.APP, ME, sender=2, term=2, entries=[entry])
        assert scene.log.accepts(append.entries)
        scene.hear(append)
        if scene.syncer.busy:
            scene.flushed()
    assert not scene.fatal


# --- long entries -----------------------------------------------------------------------------------------------------


@pytest.fixture
def three_entries(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> Scene:
    """The first is applied, the second is long and not done; the third is another batch."""
    monkeypatch.setattr("raftkv.server.consensus.proposals.MAX_ENTRY_BYTES", 1)
    scene.long_requests.add(b"b")
    scene.propose(b"a", b"b")
    scene.flushed()
    scene.propose(b"c")
    scene.flushed()
    return scene


def test_entries_behind_a_long_one_follow_when_it_is_done(three_entries: Scene) -> None:
    """The log goes on meanwhile."""
    scene = three_entries
    applied = scene.core.applied
    assert scene.applied == [b"a"]
    assert ("stage", [[b"c"]]) in scene.story
    scene.finish_long_entry()
    assert scene.applied == [b"a", b"b", b"c"]
    assert scene.core.applied == applied + 2


@pytest.mark.parametrize("stops", [False, True])
def test_a_pause_is_complete_when_the_long_entry_is_done_or_abandoned(three_entries: Scene, stops: bool) -> None:
    scene = three_entries

    async def pause() -> None:
        scene.apply_queue.pause()
        settled = asyncio.ensure_future(scene.apply_queue.settled())
        await asyncio.sleep(0)
        assert not settled.done()
        if stops:
            scene.stop()
        scene.finish_long_entry()
        await settled

    asyncio.run(pause())
    assert b"c" not in scene.applied
    scene.apply_queue.resume()
    scene.loop.run()
    assert scene.applied == ([b"a"] if stops else [b"a", b"b", b"c"])
