"""Fetches a copy of the leader's store and replaces this member's store by it.

A leader offers a snapshot if its log no longer has the entries that this member needs next. This member then fetches a
copy of the leader's store, while its own store still serves reads. When the copy is complete and on disk, the core gets
the snapshot message. If the core accepts it, the log is restarted behind the snapshot, and then the stores are
exchanged between two turns of the loop. After a crash at any point, a record in the log decides whether the old store
or the new one is used (raftkv.storage.backend.snapshot.received).
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.observability.metrics import new_histogram
from raftkv.raft import Snapshot
from raftkv.raft.codec import WireError, decode_conf_state
from raftkv.server.transport import PeerCallError, SnapshotInfo, fetch_snapshot
from raftkv.server.transport.transfers import TransferTable
from raftkv.storage.backend import BackendError, Expected, NoSpaceError, ReceivedSnapshot

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.raft import Message
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.maintenance.defragment import Pausable
    from raftkv.server.transport import Identity
    from raftkv.storage.backend import Backend

_log = logging.getLogger(__name__)

DRAIN_READS_S: Final = 1.0
"""How long the exchange waits for long reads before it refuses new ones."""
RETRY_S: Final = 0.01
PROGRESS_S: Final = 5.0
"""How often the progress of a transfer is logged."""
NO_SPACE_S: Final = 5.0
"""How long to wait between attempts on a full disk: each costs the leader work."""
OPEN_S: Final = 30.0
"""A leader offers its store again after this long if no copy was opened. Until then it is asked again."""
NEXT_ENTRIES_S: Final = 1.0
"""A leader whose log continues a copy has sent the next entries by then."""


class Receiver(Protocol):
    """What the installer needs from the rest of the member."""

    def on_snapshot_ready(self, message: Message) -> bool:
        """Step the snapshot message into the core. False: the core does not need it."""

    def on_store_replaced(self) -> None:
        """The store was replaced: load everything in memory from the new one."""

    @property
    def last_index(self) -> int:
        """Where the log ends."""


class Installer:
    def __init__(
        self,
        identity: Identity,
        backend: Backend,
        store_dir: Path,
        pausables: Sequence[Pausable],
        swap_lock: asyncio.Lock,
        receiver: Receiver,
        spawn: Callable[..., asyncio.Task[None]],
        on_failed: Callable[[Exception], None],
        tls: Tls | None = None,
    ) -> None:
        self._identity = identity
        self._backend = backend
        self._store_dir = store_dir
        self._pausables = pausables
        self._swap_lock = swap_lock
        self._receiver = receiver
        self._spawn = spawn
        self._on_failed = on_failed
        self._tls = tls
        self._received: ReceivedSnapshot | None = None
        """The copy, once it is complete and on disk and offered to the core."""
        self._fetch_task: tuple[int, asyncio.Task[None]] | None = None
        """The member that a copy is being fetched from, and the task."""
        self._fetched = False
        """The copy is complete, and is being checked in a thread."""
        self._aborting = False
        """The fetch has failed, or was given up for that of a new leader, and is being cleared away."""
        self._next_offer: tuple[Message, str] | None = None
        """What to fetch if the fetch under way fails, or if the leader's log does not continue the copy."""
        self._stopped = False
        self._full_at: int | None = None
        """Where the log ended when the disk was too full for a copy."""
        self.installed = 0
        self.failed = 0
        self.transfers = TransferTable("etcd_network_snapshot_receive_total_duration_seconds")
        self.saves = new_histogram("etcd_snap_db_save_total_duration_seconds")

    @property
    def installing(self) -> bool:
        """A complete copy is being put in place."""
        return self._received is not None

    @property
    def lacks_space(self) -> bool:
        """The disk was too full for the last copy that was offered, and no entries have come since."""
        return self._full_at == self._receiver.last_index

    @property
    def busy(self) -> bool:
        return self._fetch_task is not None or self._received is not None

    # --- fetching -----------------------------------------------------------------------------------------------------

    def on_offer(self, message: Message, url: str) -> None:
        """A leader offers a snapshot. One is fetched at a time. A leader that hears of a failure repeats its offer, and
        that may come before the failed fetch has ended here."""
        if self._stopped:
            return
        if not self.busy:
            self._start_fetch(message, url)
            return
        self._next_offer = (message, url)
        if self._fetch_task is None or self._fetched:
            return  # a complete copy is used, even if another member leads by now
        if self._fetch_task[0] == message.sender or self._aborting:
            return
        # The leader has changed, and the old one may not answer any more. Cancel that transfer; the next begins when
        # the cancelled one has removed its file. Cancelling twice would interrupt that.
        self._aborting = True
        self._fetch_task[1].cancel()

    def _start_fetch(self, message: Message, url: str) -> None:
        self._next_offer = None
        task = self._spawn(self._fetch(message, url))
        self._fetch_task = (message.sender, task)
        task.add_done_callback(self._on_fetched)

    def _on_fetched(self, _task: asyncio.Task[None]) -> None:
        succeeded, self._fetched = self._fetched, False
        self._fetch_task, self._aborting = None, False
        if self._next_offer is not None and not self._stopped and not succeeded:
            self._start_fetch(*self._next_offer)

    def _schedule_offer_retry(self) -> None:
        """A complete copy is in place, or was not needed. The last offer came before that, so the leader may wait for
        this member to take it."""
        if self._next_offer is not None:
            asyncio.get_running_loop().call_later(NEXT_ENTRIES_S, self._retry_offer, self._receiver.last_index)

    def _retry_offer(self, last_index: int) -> None:
        if self._next_offer is None or self.busy or self._stopped:
            return
        message, url = self._next_offer
        self._next_offer = None
        assert message.snapshot is not None
        if self._receiver.last_index == last_index < message.snapshot.index:
            self._start_fetch(message, url)

    async def _fetch(self, message: Message, url: str) -> None:
        assert message.snapshot is not None
        loop = asyncio.get_running_loop()
        receiving: list[ReceivedSnapshot] = []
        cancelled = threading.Event()
        started_s = logged_s = loop.time()
        transfers = self.transfers.of(message.sender)
        transfers.in_flight += 1

        def begin(info: SnapshotInfo) -> ReceivedSnapshot:
            fields = {"from": f"{message.sender:x}", "index": info.applied, "size_bytes": info.size_bytes}
            _log.info("fetching snapshot from leader", extra={"kv": fields})
            received = ReceivedSnapshot(self._store_dir, info.size_bytes)
            if cancelled.is_set():
                received.discard()
                raise BackendError("the transfer was cancelled")
            receiving.append(received)
            self._full_at = None
            return received

        def progress(done_bytes: int, size_bytes: int) -> None:
            nonlocal logged_s
            if loop.time() - logged_s >= PROGRESS_S:
                logged_s = loop.time()
                percent = 100 * done_bytes // size_bytes
                _log.info("snapshot transfer in progress", extra={"kv": {"percent": percent, "bytes": done_bytes}})

        try:
            info = await fetch_snapshot(
                self._identity,
                message.sender,
                url,
                message.snapshot.index,
                begin,
                progress,
                self._tls,
                retry_for_s=OPEN_S,
            )
            self._fetched = True
            await loop.run_in_executor(None, self._finish, receiving[0], info)
        except (PeerCallError, BackendError, OSError, WireError) as failure:
            self._fetched, self._aborting = False, True
            self.failed += 1
            transfers.failed += 1
            for each in receiving:
                await loop.run_in_executor(None, each.discard)
            fields = {"from": f"{message.sender:x}", "error": str(failure)}
            _log.warning("failed to fetch snapshot, the leader will offer it again", extra={"kv": fields})
            if isinstance(failure, NoSpaceError):
                self._full_at = self._receiver.last_index
                await asyncio.sleep(NO_SPACE_S)
        except asyncio.CancelledError:
            cancelled.set()
            transfers.failed += 1
            for each in receiving:
                await loop.run_in_executor(None, each.discard)
            raise
        else:
            transfers.succeeded += 1
            transfers.durations.observe(loop.time() - started_s)
            self.saves.observe(loop.time() - started_s)
            self._offer_to_core(message, receiving[0], info)
        finally:
            transfers.in_flight -= 1

    def _finish(self, received: ReceivedSnapshot, info: SnapshotInfo) -> None:
        """In a thread: check the copy, write this member's identity into it, and sync it."""
        identity = self._identity
        expect = Expected(info.applied, info.term, identity.cluster_id, info.conf_state, identity.member_id)
        received.finish(expect)

    def _offer_to_core(self, message: Message, received: ReceivedSnapshot, info: SnapshotInfo) -> None:
        if self._stopped:
            return  # the next start removes it, because the log has no record of it
        message.snapshot = Snapshot(info.applied, info.term, decode_conf_state(info.conf_state))
        self._received = received
        if not self._receiver.on_snapshot_ready(message):
            self._received = None
            self._spawn(_discard(received))
            self._schedule_offer_retry()

    # --- exchanging ---------------------------------------------------------------------------------------------------

    def install(self, snapshot: Snapshot, done: Callable[[], None]) -> None:
        """The log has been restarted behind this snapshot, durably: put its store in place, then call `done`."""
        received = self._received
        assert received is not None, "only the installer passes snapshots to the core"
        assert (received.consistent_index, received.term) == (snapshot.index, snapshot.term), (
            "only one snapshot is installed at a time"
        )
        self._spawn(self._lock_and_swap(received, snapshot, done))

    async def _lock_and_swap(self, received: ReceivedSnapshot, snapshot: Snapshot, done: Callable[[], None]) -> None:
        async with self._swap_lock:  # a defragmentation may be under way
            await self._swap(received, snapshot, done)

    async def _swap(self, received: ReceivedSnapshot, snapshot: Snapshot, done: Callable[[], None]) -> None:
        for each in self._pausables:
            each.pause()
        try:
            for each in self._pausables:
                await each.settled()
            await self._wait_for_readers()
            if self._stopped:
                return  # the next start puts it in place
            self._backend.install(received)
            self._receiver.on_store_replaced()
        except Exception as failure:
            # The log refers to a store that is not in place, so the member must stop. The next start finishes this.
            self._on_failed(failure)
            return
        finally:
            self._backend.reject_pins = False
        self._received = None
        self.installed += 1
        _log.info("installed snapshot from leader", extra={"kv": {"index": snapshot.index, "term": snapshot.term}})
        for each in self._pausables:
            each.resume()
        done()
        self._schedule_offer_retry()

    async def _wait_for_readers(self) -> None:
        """Wait until no long read uses the old store. After DRAIN_READS_S new ones are refused."""
        loop = asyncio.get_running_loop()
        drain_until_s = loop.time() + DRAIN_READS_S
        while self._backend.blocking_pin_count:
            self._backend.reject_pins = loop.time() >= drain_until_s
            await asyncio.sleep(RETRY_S)

    def stop(self) -> None:
        self._stopped = True


async def _discard(received: ReceivedSnapshot) -> None:
    await asyncio.get_running_loop().run_in_executor(None, received.discard)
