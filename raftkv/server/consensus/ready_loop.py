"""The Ready loop: carries out the work that the Raft core requests. Leaders and followers run the same four steps.

1. Propose: `batcher` turns queued requests into log entries, and waiting reads share a ReadIndex round.
2. Persist: new entries and hard state are written to the WAL, and an fsync starts in the background.
3. Send: messages go out immediately, so all disks work at the same time. Acknowledgements and votes wait for the fsync.
4. Apply: committed entries are applied, and their clients get responses.

`raft.Ready` explains why this order is safe. The loop decides nothing about requests or members.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

from raftkv.raft.types import Snapshot
from raftkv.server.hooks import Hook

if TYPE_CHECKING:
    from raftkv.raft.types import Message, Ready, SoftState
    from raftkv.server.consensus.apply_queue import ApplyQueue
    from raftkv.server.consensus.batcher import Batcher
    from raftkv.server.consensus.log_writer import LogWriter
    from raftkv.server.consensus.raft_node import RaftNode

Install: TypeAlias = Callable[[Snapshot, Callable[[], None]], None]
"""install(snapshot, done): the WAL has durably restarted after this snapshot. Swap in its store, then call `done`."""


class Transport(Protocol):
    def send(self, messages: Sequence[Message]) -> None:
        """Send without blocking. Messages may be lost, and may overtake appends."""


class ReadyLoop:
    def __init__(
        self,
        raft: RaftNode,
        batcher: Batcher,
        log: LogWriter,
        transport: Transport,
        apply_queue: ApplyQueue,
        install: Install,
    ) -> None:
        self._raft = raft
        self._core = raft.core
        self._reads = raft.reads
        self._batcher = batcher
        self._log = log
        self._transport = transport
        self._apply_queue = apply_queue
        self._install = install
        self._saved: deque[Ready] = deque()
        """Durable, but not yet reported to the core, because the snapshot in the first is being installed."""
        self._stopped = False
        self.leader_changed: Final[Hook[[SoftState]]] = Hook()
        """Also emitted if only the role of this member has changed."""
        self.took: Final[Hook[[Ready]]] = Hook()
        """Before any work of that Ready is done."""
        self.saved: Final[Hook[[Ready]]] = Hook()
        """That Ready is durable, and the core is about to learn it."""
        self.ran: Final[Hook[[]]] = Hook()
        """After each run, so also after each commit and each tick."""
        raft.woken.subscribe(self._run)
        log.saved.subscribe(self._on_saved)

    def _run(self) -> None:
        if self._stopped:
            return
        try:
            self._batcher.propose()
            if self._reads.has_pending:
                self._reads.maybe_start(self._raft.loop.time())
            while self._core.has_ready() and not self._log.is_backlogged:
                self._persist_and_send(self._core.ready())
            self._log.start_sync()
            if self._apply_queue.apply_next():
                # Deferred until the responses are sent and the sockets are read, so that the next batch is larger.
                self._raft.loop.call_soon(self._raft.wake)
            self.ran.emit()
        except Exception as failure:
            self._raft.lifecycle.fail(failure)

    def _persist_and_send(self, ready: Ready) -> None:
        self.took.emit(ready)
        if ready.soft_state is not None:
            self._batcher.on_leader_changed()
            self.leader_changed.emit(ready.soft_state)
        if ready.needs_save:
            self._log.stage(ready)
        if ready.messages:
            self._transport.send(ready.messages)
        if ready.committed_entries:
            self._apply_queue.add(ready)
        if ready.read_states:
            self._reads.on_read_states(ready.read_states, self._apply_queue.applied, self._raft.loop.time())

    def _on_saved(self, saved: Sequence[Ready]) -> None:
        if self._stopped:
            return
        is_installing = bool(self._saved)
        self._saved.extend(saved)
        if not is_installing:
            self._acknowledge_saved()
        self._run()

    def _acknowledge_saved(self) -> None:
        """In order, up to the next snapshot. The core learns of a snapshot only when it is installed."""
        while self._saved:
            snapshot = self._saved[0].snapshot
            if snapshot is not None:
                self._apply_queue.clear()  # the snapshot contains these entries
                self._install(snapshot, self._on_installed)
                return
            self._acknowledge(self._saved.popleft())

    def _on_installed(self) -> None:
        self._acknowledge(self._saved.popleft())
        self._acknowledge_saved()
        self._raft.wake()

    def _acknowledge(self, ready: Ready) -> None:
        self.saved.emit(ready)
        self._core.advance_append(ready)
        self._apply_queue.on_saved(ready)
        if ready.messages_after_sync:
            self._transport.send(ready.messages_after_sync)

    def stop(self) -> None:
        self._stopped = True
