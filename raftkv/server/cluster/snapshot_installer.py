"""Fetches a snapshot from the leader and installs it in place of this member's store.

A leader offers a snapshot if its log no longer has the entries that this member needs next. This member then fetches
it, while the old store still serves reads. When the snapshot is complete and on disk, the core gets the snapshot
message. If the core accepts it, the WAL restarts after the snapshot, and the stores are swapped between two loop
iterations. After a crash at any point, a WAL record decides whether the old store or the new one is used
(raftkv.storage.backend.snapshot.received).
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.observability.metrics.tables import new_histogram
from raftkv.observability.progress_log import ProgressLog
from raftkv.raft.codec.records import WireError, decode_conf_state
from raftkv.raft.types import Snapshot
from raftkv.rpc.codes import RpcError
from raftkv.server.hooks import Hook
from raftkv.server.transport.snapshot_fetch import fetch_snapshot
from raftkv.server.transport.transfers import TransferTable
from raftkv.state.apply.lineage import Lineage
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot
from raftkv.storage.upgrade.conversion import convert_file

if TYPE_CHECKING:
    from raftkv.pb.peer_pb2 import OpenCopyResponse
    from raftkv.raft.types import Message
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.maintenance.defragment import Pausable
    from raftkv.server.transport.protocol import Identity
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

DRAIN_READS_S: Final = 1.0
"""How long the swap waits for long reads before it rejects new ones."""
RETRY_S: Final = 0.01
NO_SPACE_S: Final = 5.0
"""How long to wait between attempts on a full disk: each costs the leader work."""
OPEN_S: Final = 30.0
"""How long to retry opening the snapshot. After this long the leader repeats its offer."""
NEXT_ENTRIES_S: Final = 1.0
"""If the leader's log continues from the snapshot, the next entries arrive within this time."""


class Receiver(Protocol):
    """What the installer needs from the rest of the member."""

    def on_snapshot_ready(self, message: Message) -> bool:
        """Step the snapshot message into the core. False: the core does not need it."""

    @property
    def last_index(self) -> int:
        """The last index of the Raft log."""


class Installer:
    def __init__(
        self,
        identity: Identity,
        backend: Backend,
        pausables: Sequence[Pausable],
        swap_lock: asyncio.Lock,
        receiver: Receiver,
        spawn: Callable[..., asyncio.Task[None]],
        on_failed: Callable[[Exception], None],
        tls: Tls | None = None,
        contradicts: Callable[[Lineage, tuple[int, int]], bool] = lambda _lineage, _position: False,
    ) -> None:
        """`contradicts`: whether a snapshot has another history than this member, which is then stopping."""
        self._contradicts = contradicts
        self._identity = identity
        self._backend = backend
        self._pausables = pausables
        self._swap_lock = swap_lock
        self._receiver = receiver
        self._spawn = spawn
        self._on_failed = on_failed
        self._tls = tls
        self._received: ReceivedSnapshot | None = None
        """The snapshot, once it is complete and on disk and offered to the core."""
        self._fetch_task: tuple[int, asyncio.Task[None]] | None = None
        """The member that a snapshot is being fetched from, and the task."""
        self._fetched = False
        """The transfer is complete, and the snapshot is being verified in a thread."""
        self._aborting = False
        """The fetch has failed, or was cancelled in favour of a new leader's offer, and is being cleaned up."""
        self._next_offer: tuple[Message, str] | None = None
        """The offer to take if the current fetch fails, or if the leader's log does not continue from the snapshot."""
        self._stopped = False
        self._full_at: int | None = None
        """The last log index when the disk was too full for a snapshot."""
        self.draining: Final[Hook[[bool]]] = Hook()
        """True while new long reads must be rejected, so that the store can be replaced."""
        self.store_replaced: Final[Hook[[]]] = Hook()
        """A snapshot was installed: all state in memory must be loaded again."""
        self.installed = 0
        self.failed = 0
        self.transfers = TransferTable("etcd_network_snapshot_receive_total_duration_seconds")
        self.saves = new_histogram("etcd_snap_db_save_total_duration_seconds")

    @property
    def installing(self) -> bool:
        """A complete snapshot is being installed."""
        return self._received is not None

    @property
    def lacks_space(self) -> bool:
        """The disk was too full for the last snapshot that was offered, and no entries have arrived since."""
        return self._full_at == self._receiver.last_index

    @property
    def busy(self) -> bool:
        return self._fetch_task is not None or self._received is not None

    # --- fetching -----------------------------------------------------------------------------------------------------

    def on_offer(self, message: Message, url: str) -> None:
        """A leader offers a snapshot. One is fetched at a time. A leader repeats its offer after a failure, possibly
        before the failed fetch has been cleaned up here."""
        if self._stopped:
            return
        if not self.busy:
            self._start_fetch(message, url)
            return
        self._next_offer = (message, url)
        if self._fetch_task is None or self._fetched:
            return  # a complete snapshot is used even if the leader has changed
        if self._fetch_task[0] == message.sender or self._aborting:
            return
        # The leader has changed, and the old one may not respond any more. Cancel that transfer; the next starts when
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
        """A snapshot was installed, or was not needed. The last offer arrived before that, so the leader may still be
        waiting for this member to fetch it."""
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
        started_s = loop.time()
        transfers = self.transfers.of(message.sender)
        transfers.in_flight += 1

        def begin(info: OpenCopyResponse) -> ReceivedSnapshot:
            fields = {"from": f"{message.sender:x}", "index": info.index, "size_bytes": info.size_bytes}
            _log.info("fetching snapshot from leader", extra={"kv": fields})
            received = ReceivedSnapshot(self._backend.directory, info.size_bytes)
            if cancelled.is_set():
                received.discard()
                raise BackendError("the transfer was cancelled")
            receiving.append(received)
            self._full_at = None
            return received

        try:
            info = await fetch_snapshot(
                self._identity,
                message.sender,
                url,
                message.snapshot.index,
                begin,
                ProgressLog(_log, "snapshot transfer in progress"),
                self._tls,
                retry_for_s=OPEN_S,
            )
            self._fetched = True
            await loop.run_in_executor(None, self._finish, receiving[0], info)
        except (RpcError, BackendError, OSError, WireError) as failure:
            self._fetched, self._aborting = False, True
            self.failed += 1
            transfers.failed += 1
            for each in receiving:
                await loop.run_in_executor(None, each.discard)
            fields = {"from": f"{message.sender:x}", "error": str(failure)}
            if not (self.lacks_space and isinstance(failure, NoSpaceError)):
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
            if self._contradicts(Lineage.load(receiving[0].lineage), (info.index, info.term)):
                self._stopped = True
                self._spawn(_discard(receiving[0]))
            self._offer_to_core(message, receiving[0], info)
        finally:
            transfers.in_flight -= 1

    def _finish(self, received: ReceivedSnapshot, info: OpenCopyResponse) -> None:
        """In a thread: verify the snapshot, write this member's identity into it, and sync it."""
        identity = self._identity
        expect = Expected(info.index, info.term, identity.cluster_id, info.conf_state, identity.member_id)
        received.finish(expect, convert_file)

    def _offer_to_core(self, message: Message, received: ReceivedSnapshot, info: OpenCopyResponse) -> None:
        if self._stopped:
            return  # the next start removes it, because the WAL has no record of it
        message.snapshot = Snapshot(info.index, info.term, decode_conf_state(info.conf_state))
        self._received = received
        if not self._receiver.on_snapshot_ready(message):
            self._received = None
            self._spawn(_discard(received))
            self._schedule_offer_retry()

    # --- swapping the stores ------------------------------------------------------------------------------------------

    def install(self, snapshot: Snapshot, done: Callable[[], None]) -> None:
        """The WAL has durably restarted after this snapshot: swap in its store, then call `done`."""
        received = self._received
        assert received is not None, "only the installer passes snapshots to the core"
        assert (received.consistent_index, received.term) == (snapshot.index, snapshot.term), (
            "only one snapshot is installed at a time"
        )
        self._spawn(self._lock_and_swap(received, snapshot, done))

    async def _lock_and_swap(self, received: ReceivedSnapshot, snapshot: Snapshot, done: Callable[[], None]) -> None:
        async with self._swap_lock:  # a defragmentation may be in progress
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
            self.store_replaced.emit()
        except Exception as failure:
            # The WAL refers to a store that is not in place, so the member must stop. The next start finishes this.
            self._on_failed(failure)
            return
        finally:
            self.draining.emit(False)
        self._received = None
        self.installed += 1
        _log.info("installed snapshot from leader", extra={"kv": {"index": snapshot.index, "term": snapshot.term}})
        for each in self._pausables:
            each.resume()
        done()
        self._schedule_offer_retry()

    async def _wait_for_readers(self) -> None:
        """Wait until no long read uses the old store. After DRAIN_READS_S new ones are rejected."""
        loop = asyncio.get_running_loop()
        drain_until_s = loop.time() + DRAIN_READS_S
        while self._backend.blocking_pin_count:
            self.draining.emit(loop.time() >= drain_until_s)
            await asyncio.sleep(RETRY_S)

    def stop(self) -> None:
        self._stopped = True


async def _discard(received: ReceivedSnapshot) -> None:
    await asyncio.get_running_loop().run_in_executor(None, received.discard)
