"""Fetching and installing a snapshot: the order of the steps, and the state after each failure (RF-45, RF-46)."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import pytest

from raftkv.pb.peer_pb2 import OpenCopyResponse
from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import ConfState, Message, MessageType, Snapshot
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.cluster import snapshot_installer as module
from raftkv.server.cluster.snapshot_installer import Installer
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.schema import NO_LINEAGE
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.server.peers_support import ME, PEER, PEERS

CONF = ConfState(voters=(ME, PEER))
INFO = OpenCopyResponse(size_bytes=4096, index=45, term=3, conf_state=encode_conf_state(CONF))
URL = "http://b:2380"
NEXT, THIRD = 0x71, 0x72
"""Leaders after PEER."""


class FakeReceived:
    """A snapshot that is being received."""

    def __init__(self, harness: Harness, size_bytes: int) -> None:
        harness.events.append(("receive", size_bytes))
        self._scene = harness
        self.consistent_index = 0
        self.term = 0
        self.lineage = NO_LINEAGE

    def finish(self, expect: Any, _convert: Any) -> None:
        assert self._scene.may_finish.wait(PATIENCE_S)
        if self._scene.finish_error is not None:
            raise self._scene.finish_error
        assert (expect.cluster_id, expect.member_id, expect.conf_state) == (PEERS.cluster_id, ME, INFO.conf_state)
        self.consistent_index, self.term = expect.consistent_index, expect.term
        self._scene.events.append("finished")

    def discard(self) -> None:
        assert self._scene.may_discard.wait(PATIENCE_S)
        self._scene.events.append("discarded")


class Harness:
    """Acts as the backend, a pausable writer, the core and the rest of the member."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.events: list[Any] = []
        self.failed: list[Exception] = []
        self.tasks: list[asyncio.Task[None]] = []
        self.directory = directory
        self.wanted = True
        self.last_index = 45
        self.offered: list[Message] = []
        self.fetched: list[tuple[int, str]] = []
        """(member, URL) of each transfer that has started."""
        self.arrives: asyncio.Future[OpenCopyResponse] = asyncio.get_running_loop().create_future()
        self.whole = asyncio.Event()
        """Cleared to stall the chunks."""
        self.whole.set()
        self.may_close = asyncio.Event()
        """Cleared to stall the closing of a transfer."""
        self.may_close.set()
        self.may_finish = threading.Event()
        """Cleared to simulate a slow disk."""
        self.may_finish.set()
        self.may_discard = threading.Event()
        """Likewise."""
        self.may_discard.set()
        self.finish_error: Exception | None = None
        self.install_error: Exception | None = None
        self.blocking_pin_count = 0
        self.reject_pins = False
        monkeypatch.setattr(module, "fetch_snapshot", self._fetch_snapshot)
        monkeypatch.setattr(module, "ReceivedSnapshot", lambda _directory, size_bytes: FakeReceived(self, size_bytes))
        this: Any = self
        identity = PEERS._replace(member_id=ME)
        self.swap_lock = asyncio.Lock()
        self.installer = Installer(identity, this, (this,), self.swap_lock, this, self._spawn, self.failed.append)
        self.installer.store_replaced.subscribe(lambda: self.events.append("loaded"))
        self.installer.draining.subscribe(lambda is_draining: setattr(self, "reject_pins", is_draining))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self.tasks.append(asyncio.ensure_future(work))
        return self.tasks[-1]

    async def _fetch_snapshot(
        self, _identity: Any, peer_id: int, url: str, min_index: int, begin: Any, _progress: Any, _tls: Any, **_: Any
    ) -> OpenCopyResponse:
        self.fetched.append((peer_id, url))
        assert min_index in (40, 60)
        try:
            info = await asyncio.shield(self.arrives)
            begin(info)
            await self.whole.wait()
            return info
        finally:
            await self.may_close.wait()
            self.events.append(("closed", peer_id))

    # --- a writer

    def pause(self) -> None:
        self.events.append("pause")

    async def settled(self) -> None:
        self.events.append("settled")

    def resume(self) -> None:
        self.events.append("resume")

    # --- the backend

    def install(self, received: FakeReceived) -> None:
        assert not self.blocking_pin_count
        if self.install_error is not None:
            raise self.install_error
        self.events.append(("install", received.consistent_index))

    # --- the rest of the member

    def on_snapshot_ready(self, message: Message) -> bool:
        self.offered.append(message)
        return self.wanted

    # --- test controls ------------------------------------------------------------------------------------------------

    def offer(self, sender: int = PEER, term: int = 3, index: int = 40) -> None:
        snapshot = Snapshot(index, 3, CONF)
        message = Message(MessageType.SNAP, ME, sender=sender, term=term, snapshot=snapshot)
        self.installer.on_offer(message, URL if sender == PEER else f"http://{sender:x}:2380")

    async def fetch(self) -> None:
        """Complete a transfer, and offer the snapshot to the core."""
        self.offer()
        self.arrives.set_result(INFO)
        await self.settle()

    def begin_install(self) -> None:
        snapshot = self.offered[-1].snapshot
        assert snapshot is not None
        self.installer.install(snapshot, lambda: self.events.append("done"))

    async def settle(self) -> None:
        """Wait for all tasks, and raise their unexpected errors."""
        awaited = 0
        while awaited < len(self.tasks):  # the callback of a task that is done may not have started the next one yet
            awaited = len(self.tasks)
            await asyncio.wait(self.tasks)
            await iterations(2)
        for each in self.tasks:
            if not each.cancelled():
                each.result()

    def steps(self) -> list[Any]:
        """The events without the closing of transfers."""
        return [each for each in self.events if each[0] != "closed"]


async def iterations(count: int = 10) -> None:
    """Run this many loop iterations. They are not enough for the work of a thread."""
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.fixture
async def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Harness:
    monkeypatch.setattr(module, "RETRY_S", 0.0)
    monkeypatch.setattr(module, "NO_SPACE_S", 0.01)
    monkeypatch.setattr(module, "NEXT_ENTRIES_S", 3600.0)
    return Harness(tmp_path, monkeypatch)


# --- fetching ---------------------------------------------------------------------------------------------------------


async def test_core_gets_position_of_received_snapshot(harness: Harness) -> None:
    """It may be newer than the offer."""
    await harness.fetch()
    assert harness.steps() == [("receive", 4096), "finished"]
    [message] = harness.offered
    assert (message.type, message.sender, message.term) == (MessageType.SNAP, PEER, 3)
    assert message.snapshot == Snapshot(45, 3, CONF)
    assert harness.installer.busy


async def test_only_one_snapshot_is_fetched_at_a_time(harness: Harness) -> None:
    harness.offer()
    await asyncio.sleep(0)
    harness.offer()
    harness.arrives.set_result(INFO)
    await harness.settle()
    harness.offer()
    await harness.settle()
    assert harness.fetched == [(PEER, URL)]
    harness.begin_install()
    harness.offer()
    await harness.settle()
    assert (len(harness.fetched), harness.installer.busy, harness.installer.installed) == (1, False, 1)
    harness.offer()
    await asyncio.sleep(0)
    assert harness.installer.busy
    await harness.settle()
    assert harness.fetched == [(PEER, URL)] * 2


async def test_file_that_is_allocated_after_a_cancellation_is_discarded(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A thread allocates it, and may outlive the transfer."""
    begins: list[Any] = []

    async def stall(_identity: Any, _peer_id: int, _url: str, _index: int, begin: Any, *_: Any, **__: Any) -> None:
        begins.append(begin)
        await harness.arrives

    monkeypatch.setattr(module, "fetch_snapshot", stall)
    harness.offer()
    await iterations()
    harness.tasks[0].cancel()
    await harness.settle()
    with pytest.raises(BackendError, match="cancelled"):
        begins[0](INFO)
    assert harness.steps() == [("receive", 4096), "discarded"]


async def test_offer_of_new_leader_replaces_fetch_in_progress(harness: Harness) -> None:
    """RF-45. The old leader may no longer respond."""
    harness.arrives.set_result(INFO)
    harness.whole.clear()
    harness.offer()
    await iterations()
    harness.offer(NEXT, term=4)
    await until(lambda: len(harness.fetched) > 1, "the next fetch starts")
    assert harness.fetched == [(PEER, URL), (NEXT, "http://71:2380")]
    assert harness.events == [("receive", 4096), ("closed", PEER), "discarded", ("receive", 4096)]
    assert (harness.installer.busy, harness.installer.failed) == (True, 0)
    harness.whole.set()
    await harness.settle()
    [message] = harness.offered
    assert (message.sender, message.term, message.snapshot) == (NEXT, 4, Snapshot(45, 3, CONF))
    assert harness.steps()[3:] == ["finished"]


async def test_offer_of_new_leader_replaces_fetch_after_full_disk(harness: Harness) -> None:
    harness.finish_error = NoSpaceError("full")
    await harness.fetch()
    assert harness.installer.lacks_space
    harness.arrives = asyncio.get_running_loop().create_future()
    harness.offer()
    await iterations()
    harness.offer(NEXT, term=4)
    await iterations()
    assert [each for each, _ in harness.fetched] == [PEER, PEER, NEXT]


async def test_next_fetch_starts_after_previous_is_cleaned_up(harness: Harness) -> None:
    """Both use the same file. The newest offer wins."""
    harness.arrives.set_result(INFO)
    harness.whole.clear()
    harness.may_close.clear()
    harness.offer()
    await iterations()
    for sender in (NEXT, NEXT, THIRD):
        harness.offer(sender, term=5)
        await iterations()
    assert (harness.events, len(harness.fetched), harness.installer.busy) == ([("receive", 4096)], 1, True)
    harness.may_close.set()
    await until(lambda: len(harness.fetched) > 1, "the next fetch starts")
    assert harness.events == [("receive", 4096), ("closed", PEER), "discarded", ("receive", 4096)]
    assert harness.fetched == [(PEER, URL), (THIRD, "http://72:2380")]
    harness.whole.set()
    await harness.settle()
    assert [each.sender for each in harness.offered] == [THIRD]


async def fetch_with_a_slow_disk(harness: Harness) -> None:
    """All chunks have arrived, and a thread is syncing them."""
    harness.may_finish.clear()
    harness.arrives.set_result(INFO)
    harness.offer()
    while ("closed", PEER) not in harness.events:
        await asyncio.sleep(0)
    await iterations()


async def test_complete_snapshot_is_kept_despite_new_offer(harness: Harness) -> None:
    """RF-45. A thread is using its files, and it is as good as the next one."""
    await fetch_with_a_slow_disk(harness)
    harness.offer(NEXT, term=4)
    await iterations()
    harness.may_finish.set()
    await harness.settle()
    assert harness.fetched == [(PEER, URL)]
    assert harness.steps() == [("receive", 4096), "finished"]
    assert [each.sender for each in harness.offered] == [PEER]


@pytest.mark.parametrize("sender", [PEER, NEXT])
async def test_offer_during_failing_fetch_is_taken(harness: Harness, sender: int) -> None:
    """The leader would repeat it only after half a minute."""
    harness.finish_error = BackendError("corrupt")
    await fetch_with_a_slow_disk(harness)
    harness.offer(sender, term=4)
    harness.may_finish.set()
    while "discarded" not in harness.events:
        await asyncio.sleep(0)
    harness.finish_error = None
    await harness.settle()
    assert [each for each, _ in harness.fetched] == [PEER, sender]
    assert harness.steps() == [("receive", 4096), "discarded", ("receive", 4096), "finished"]
    assert [each.sender for each in harness.offered] == [sender]


async def test_failed_snapshot_is_deleted_before_next_fetch(harness: Harness) -> None:
    """Both use the same file."""
    harness.finish_error = BackendError("corrupt")
    harness.may_discard.clear()
    harness.offer()
    harness.arrives.set_result(INFO)
    while not harness.installer.failed:
        await asyncio.sleep(0)
    harness.offer(NEXT, term=4)
    await iterations()
    assert len(harness.fetched) == 1
    harness.finish_error = None
    harness.may_discard.set()
    await harness.settle()
    assert harness.steps() == [("receive", 4096), "discarded", ("receive", 4096), "finished"]


async def test_new_entries_clear_lack_of_space(harness: Harness) -> None:
    """The next leader's log reached back far enough."""
    harness.finish_error = NoSpaceError("full")
    await harness.fetch()
    assert harness.installer.lacks_space
    harness.last_index += 1
    assert not harness.installer.lacks_space


async def test_stopping_member_starts_no_further_fetch(harness: Harness) -> None:
    harness.offer()
    await iterations()
    harness.offer(NEXT, term=4)
    harness.installer.stop()
    await harness.settle()
    assert (harness.fetched, harness.offered) == ([(PEER, URL)], [])


async def test_offer_during_install_is_ignored(harness: Harness) -> None:
    """The newer leader's further entries arrive through the log."""
    await harness.fetch()
    harness.offer(NEXT, term=4)
    harness.begin_install()
    harness.offer(NEXT, term=4)
    await harness.settle()
    assert (len(harness.fetched), harness.installer.installed) == (1, 1)
    assert "discarded" not in harness.events


@pytest.mark.parametrize("wanted", [True, False], ids=["installed", "not needed"])
@pytest.mark.parametrize(("last_index", "fetched"), [(45, 2), (46, 1)], ids=["silence", "entries"])
async def test_new_offer_is_taken_if_log_does_not_continue_from_snapshot(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, last_index: int, fetched: int, wanted: bool
) -> None:
    """RF-45. The leader offers once, and sends no entries until the offer is taken."""
    timers: list[tuple[Any, ...]] = []
    monkeypatch.setattr(asyncio.get_running_loop(), "call_later", lambda _delay_s, *call: timers.append(call))
    harness.wanted = wanted
    await fetch_with_a_slow_disk(harness)
    harness.offer(NEXT, term=4, index=60)
    harness.may_finish.set()
    await harness.settle()
    if wanted:
        harness.begin_install()
        await harness.settle()
    assert len(harness.fetched) == 1
    harness.last_index = last_index
    [(retry, argument)] = timers
    retry(argument)
    await harness.settle()
    assert len(harness.fetched) == fetched


@pytest.mark.parametrize(
    "failure", [RpcError(Code.UNAVAILABLE, "gone"), BackendError("corrupt"), NoSpaceError("full"), OSError("disk")]
)
async def test_failed_transfer_is_cleaned_up_and_next_offer_taken(harness: Harness, failure: Exception) -> None:
    harness.finish_error = failure
    await harness.fetch()
    assert harness.steps() == [("receive", 4096), "discarded"]
    assert (harness.offered, harness.installer.failed, harness.installer.busy, harness.failed) == ([], 1, False, [])
    harness.finish_error = None
    harness.offer()
    await harness.settle()
    assert len(harness.offered) == 1


async def test_snapshot_that_core_rejects_is_deleted(harness: Harness) -> None:
    harness.wanted = False
    await harness.fetch()
    await harness.settle()
    assert harness.steps() == [("receive", 4096), "finished", "discarded"]
    assert (harness.installer.busy, harness.installer.installed) == (False, 0)


# --- swapping the stores ----------------------------------------------------------------------------------------------


async def test_writers_are_paused_during_swap(harness: Harness) -> None:
    """RF-45."""
    await harness.fetch()
    harness.events.clear()
    harness.begin_install()
    await harness.settle()
    assert harness.events == ["pause", "settled", ("install", 45), "loaded", "resume", "done"]
    assert (harness.installer.installed, harness.installer.busy) == (1, False)


async def test_install_waits_for_defragmentation(harness: Harness) -> None:
    """MT-30, RF-45. Concurrent swaps would resume each other's writers."""
    await harness.fetch()
    harness.events.clear()
    await harness.swap_lock.acquire()
    harness.begin_install()
    await iterations()
    assert (harness.events, harness.installer.installed) == ([], 0)
    harness.swap_lock.release()
    await harness.settle()
    assert harness.events == ["pause", "settled", ("install", 45), "loaded", "resume", "done"]
    assert not harness.swap_lock.locked()


async def test_swap_holds_the_lock(harness: Harness) -> None:
    await harness.fetch()
    harness.blocking_pin_count = 1
    harness.begin_install()
    await iterations()
    assert harness.swap_lock.locked()
    harness.blocking_pin_count = 0
    await harness.settle()
    assert not harness.swap_lock.locked()


async def test_swap_waits_for_reads_and_eventually_rejects_new_ones(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop: Any = asyncio.get_running_loop()
    real, ahead = loop.time, 0.0
    monkeypatch.setattr(loop, "time", lambda: real() + ahead)
    await harness.fetch()
    harness.blocking_pin_count = 1
    harness.begin_install()
    for _ in range(10):
        await asyncio.sleep(0)
    rejected = harness.reject_pins
    assert not rejected
    ahead = module.DRAIN_READS_S
    for _ in range(10):
        await asyncio.sleep(0)
    assert harness.reject_pins
    assert harness.installer.installed == 0
    harness.blocking_pin_count = 0
    await harness.settle()
    assert (harness.reject_pins, harness.installer.installed) == (False, 1)


async def test_failed_swap_stops_the_member(harness: Harness) -> None:
    """The WAL refers to a store that is not installed; the next start finishes the swap."""
    await harness.fetch()
    harness.install_error = OSError("disk")
    harness.begin_install()
    await harness.settle()
    assert harness.failed == [harness.install_error]
    assert "resume" not in harness.events
    assert "done" not in harness.events
    assert not harness.reject_pins


# --- stopping ---------------------------------------------------------------------------------------------------------


async def test_stopped_installer_ignores_offers(harness: Harness) -> None:
    harness.installer.stop()
    harness.offer()
    await harness.settle()
    assert (harness.fetched, harness.installer.busy) == ([], False)


async def test_snapshot_arriving_after_stop_is_not_offered_to_core(harness: Harness) -> None:
    """The WAL has no record of it, so the next start deletes it."""
    harness.offer()
    await asyncio.sleep(0)
    harness.installer.stop()
    harness.arrives.set_result(INFO)
    await harness.settle()
    assert harness.offered == []


async def test_swap_pending_at_stop_is_left_to_next_start(harness: Harness) -> None:
    """RF-46."""
    await harness.fetch()
    harness.blocking_pin_count = 1
    harness.begin_install()
    await asyncio.sleep(0)
    harness.installer.stop()
    harness.blocking_pin_count = 0
    await harness.settle()
    assert (harness.installer.installed, harness.failed) == (0, [])
    assert "done" not in harness.events
