"""Between the core of a lone voter and its disk: batches, order, and what happens before and after a flush."""

from __future__ import annotations

import asyncio

import pytest
from ready_loop_support import ME, Scene, take_the_disk

from raftkv.apply import Kind, encode_batch
from raftkv.raft import Entry, Message, MessageType
from raftkv.server.consensus import ready_loop as module
from raftkv.server.consensus.proposals import LARGE_BYTES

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


@pytest.mark.parametrize("sync_s", [10.0, -1.0], ids=["slow disk", "disk faster than applying"])
def test_what_comes_during_a_flush_makes_one_entry_of_the_next(scene: Scene, sync_s: float) -> None:
    """Group commit, without a timer."""
    scene.propose(b"a")
    scene.propose(b"b")
    scene.propose(b"c")
    assert scene.story == [("stage", [[b"a"]])]
    scene.flushed(sync_s)
    assert sorted(scene.story[1:]) == [("apply", [[b"a"]]), ("stage", [[b"b", b"c"]])]
    assert scene.flusher.busy
    scene.flushed(sync_s)
    assert scene.story[-1] == ("apply", [[b"b", b"c"]])


def test_a_slow_disk_works_while_entries_are_applied(scene: Scene) -> None:
    scene.propose(b"a")
    scene.propose(b"b")
    scene.flushed(sync_s=10.0)
    assert scene.story[1:] == [("stage", [[b"b"]]), ("apply", [[b"a"]])]


def test_a_fast_disk_waits_until_entries_are_applied(scene: Scene) -> None:
    scene.propose(b"a")
    scene.propose(b"b")
    scene.flushed(sync_s=-1.0)
    assert scene.story[1:] == [("apply", [[b"a"]]), ("stage", [[b"b"]])]


def test_one_turn_takes_a_bounded_part_of_the_queue(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_PROPOSED_BYTES", 1)
    monkeypatch.setattr("raftkv.server.consensus.proposals.MAX_ENTRY_BYTES", 1)
    scene.propose(b"a", b"b")
    assert scene.story == [("stage", [[b"a"]])]
    assert scene.proposals.queued == 1
    scene.flushed()
    assert ("stage", [[b"b"]]) in scene.story


@pytest.mark.parametrize(
    ("size_bytes", "count"),
    [(LARGE_BYTES, module.LARGE_REQUESTS), (40_000, 19), (module.LARGE_BATCH_BYTES + 1, 1)],
)
def test_large_requests_share_the_time_of_the_disk(scene: Scene, size_bytes: int, count: int) -> None:
    """All in one flush, none would be read, applied or answered while the disk works."""
    requests = [bytes([number]) * size_bytes for number in range(count + 1)]
    scene.propose(*requests)
    assert scene.story == [("stage", [requests[:-1]])]
    scene.flushed()
    assert scene.story[1:] == [("stage", [requests[-1:]]), ("apply", [requests[:-1]])]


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
    scene.ready_loop.schedule()
    scene.loop.run()
    scene.flushed()
    assert scene.story == [("stage", [[b"a"]]), ("apply", [[b"a"]])]


def test_paused_nothing_is_applied_and_proposals_gather(scene: Scene) -> None:
    """Defragment: also when a flush ends in the pause."""
    scene.propose(b"a")
    scene.ready_loop.pause()
    scene.flushed()
    scene.propose(b"b")
    scene.propose(b"c")
    assert scene.story == [("stage", [[b"a"]])]
    scene.ready_loop.resume()
    scene.loop.run()
    scene.flushed()
    assert [requests for what, requests in scene.story if what == "apply"] == [[[b"a"]], [[b"b", b"c"]]]


def test_an_error_of_applying_ends_the_member(scene: Scene) -> None:
    """RF-53."""
    scene.apply_error = OSError("disk")
    scene.propose(b"a")
    scene.flushed()
    assert scene.fatal == [scene.apply_error]


def test_any_number_of_schedules_make_one_turn(scene: Scene) -> None:
    scene.loop.advance(1.0)
    assert scene.loop.idle
    for _ in range(3):
        scene.ready_loop.schedule()
    scene.loop.turn()
    assert scene.loop.idle


def test_a_lone_voter_keeps_no_news_of_commits(scene: Scene) -> None:
    """There are no followers to tell, so no timer is needed for each batch."""
    scene.loop.advance(1.0)
    for text in (b"a", b"b"):
        scene.propose(text)
        scene.flushed()
        assert scene.loop.idle
    assert [requests for what, requests in scene.story if what == "apply"] == [[[b"a"]], [[b"b"]]]


def test_after_the_stop_nothing_is_done_any_more(scene: Scene) -> None:
    scene.propose(b"a")
    scene.ready_loop.stop()
    scene.flushed()
    scene.propose(b"b")
    assert scene.flusher.stopped
    assert scene.story == [("stage", [[b"a"]])]
    assert scene.flushes == 0, "nothing was staged behind the flush under way"


@pytest.mark.parametrize(
    ("room_was_made", "has_room", "full"), [(False, True, True), (True, True, False), (True, False, True)]
)
def test_a_log_without_room_is_tried_again(scene: Scene, room_was_made: bool, has_room: bool, full: bool) -> None:
    """AL-27. Until that is done the answer is that of the last try, or what the file system says."""
    assert not scene.ready_loop.check_log_space(room_was_made=room_was_made)
    scene.preallocate_failed, scene.has_room = True, has_room
    assert scene.ready_loop.check_log_space(room_was_made=room_was_made) is full
    assert (scene.preallocate_failed, scene.flusher.looks) == (False, 2)


def test_what_the_store_has_no_room_for_waits(scene: Scene) -> None:
    """And is applied in the same order when there is some."""
    scene.store_has_room = False
    scene.propose(b"a")
    scene.flushed()
    scene.propose(b"b")
    scene.flushed()
    assert scene.story == [("stage", [[b"a"]]), ("stage", [[b"b"]])]
    assert scene.ready_loop.is_short_of_room
    scene.store_has_room = True
    scene.ready_loop.turn()
    assert [each for each in scene.story if each[0] == "apply"] == [("apply", [[b"a"]]), ("apply", [[b"b"]])]
    assert not scene.ready_loop.is_short_of_room
    assert not scene.fatal


def test_a_short_log_takes_what_it_has_room_for(scene: Scene) -> None:
    """Also of what comes in one turn, before any of it is staged."""
    entries = [Entry(1, 1, data=bytes(400_000))]
    assert scene.ready_loop.accepts(entries * 100), "the next segment is ready"
    scene.preallocate_failed, scene.room_bytes = True, 1_000_000
    assert [scene.ready_loop.accepts(entries) for _ in range(3)] == [True, True, False]
    assert scene.ready_loop.is_short_of_room
    scene.room_bytes = 64 << 20
    assert scene.ready_loop.accepts(entries)
    assert not scene.ready_loop.is_short_of_room


def test_a_short_log_has_room_again_when_entries_were_not_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    """AL-27. A leader that got no answer sends the same ones again and again."""
    take_the_disk(monkeypatch)
    scene = Scene(2, 3)
    scene.preallocate_failed, scene.room_bytes = True, 1_000_000
    entry = Entry(2, 1, data=encode_batch(2, 1, [(Kind.PUT, bytes(600_000))]))
    for _ in range(3):
        append = Message(MessageType.APP, ME, sender=2, term=2, entries=[entry])
        assert scene.ready_loop.accepts(append.entries)
        scene.hear(append)
        if scene.flusher.busy:
            scene.flushed()
    assert not scene.fatal


# --- one client or two ------------------------------------------------------------------------------------------------


def test_while_batches_are_small_the_turn_ends_with_the_sync(scene: Scene) -> None:
    """docs/design.md. Nothing is applied before, as ever; the loop goes on by itself."""
    for number in range(100):
        scene.propose(b"%d" % number)
        if scene.flusher.busy:
            scene.flushed(0.0001)
    assert 0 < scene.flusher.syncs < scene.flusher.kicks, "it takes some time to know it"
    scene.story.clear()
    scene.propose(b"a")
    assert scene.story == [("stage", [[b"a"]]), ("apply", [[b"a"]])]
    assert not scene.flusher.busy
    scene.propose(*[b"%d" % number for number in range(20)])
    scene.propose(b"b")
    assert scene.flusher.busy, "many have come"
    assert not scene.fatal


@pytest.fixture
def three_entries(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> Scene:
    """Of which the owner applies one, and is not done with the second; the third is another batch."""
    monkeypatch.setattr("raftkv.server.consensus.proposals.MAX_ENTRY_BYTES", 1)
    scene.applies_at_once = 1
    scene.propose(b"a", b"b")
    scene.flushed()
    scene.propose(b"c")
    scene.flushed()
    return scene


def test_what_the_owner_could_not_apply_in_one_go_follows_when_it_says_so(three_entries: Scene) -> None:
    """The log goes on meanwhile."""
    scene = three_entries
    applied = scene.ready_loop.rawnode.applied
    assert [what for what in scene.story if what[0] == "apply"] == [("apply", [[b"a"]])]
    assert ("stage", [[b"c"]]) in scene.story
    scene.applies_at_once = None
    scene.story.clear()
    scene.ready_loop.resume_apply(applied + 1)
    scene.loop.run()
    assert scene.story == [("apply", [[b"c"]])]
    assert scene.ready_loop.rawnode.applied == applied + 2


def test_a_pause_is_complete_when_the_owner_is_done(three_entries: Scene) -> None:
    scene = three_entries

    async def pause() -> None:
        scene.ready_loop.pause()
        settled = asyncio.ensure_future(scene.ready_loop.settled())
        await asyncio.sleep(0)
        assert not settled.done()
        scene.ready_loop.resume_apply(scene.ready_loop.rawnode.applied + 1)
        await settled

    asyncio.run(pause())
    scene.loop.run()
    assert ("apply", [[b"c"]]) not in scene.story
    scene.applies_at_once = None
    scene.ready_loop.resume()
    scene.loop.run()
    assert scene.story[-1] == ("apply", [[b"c"]])
