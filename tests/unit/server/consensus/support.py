"""A Ready loop with a real Raft core. The test controls its disk, its clock and its peers' messages."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import takewhile
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.raft.types import Entry, HardState, Message, MessageType, Snapshot
from raftkv.scheduler import Job, Scheduler, Signal
from raftkv.server.consensus import log_writer
from raftkv.server.consensus.apply_queue import ApplyQueue
from raftkv.server.consensus.batcher import Batcher
from raftkv.server.consensus.log_writer import LogWriter
from raftkv.server.consensus.ready_loop import ReadyLoop
from raftkv.server.errors import ProposalLost
from raftkv.state.apply.batch import Kind, decode_batch
from raftkv.storage.wal.records import LogPosition
from raftkv.storage.wal.wal import SyncResult
from tests.support.fakes import FakeLoop
from tests.unit.server.support import new_core, raft_node

ME = 1


class FakeSyncer:
    def __init__(self, _loop: object, _wal: object, on_synced: Any, *_: object) -> None:
        self.on_synced = on_synced
        self.busy = False
        self.stopped = False
        self.maintenance_calls = 0

    def kick(self) -> None:
        assert not self.busy
        self.busy = True

    def maintain_log(self) -> None:
        self.maintenance_calls += 1

    def stop(self) -> bool:
        self.stopped = True
        return True


class Harness:
    """The real parts of the Ready loop. The harness itself acts as their WAL, network, state machine and disk."""

    def __init__(self, *others: int) -> None:
        self.loop = FakeLoop()
        self.events: list[Any] = []
        """What was staged and applied: ("stage" or "apply", the requests of these entries)."""
        self.backlogged = False
        self.preallocate_failed = False
        self.available_bytes = 1 << 20
        self.store_has_space = True
        self.holds_entries = False
        self.has_space = True
        """Whether the file system reports free space."""
        self.syncs = 0
        self.apply_error: Exception | None = None
        self.sent: list[Message] = []
        self.unreachable: set[int] = set()
        self.round_trip_s = 0.0
        self.leader_round_trip_s = 0.0
        self.index = 0
        """Of the last applied entry."""
        self.long_requests: set[bytes] = set()
        """An entry with one of these is long. It completes with `finish_long_entry`."""
        self._long_entry_may_end = Signal()
        self.installed: Callable[[], None] | None = None
        """Call this to complete the snapshot install."""
        self.core, storage = new_core(ME, *others)
        raft = self.raft = raft_node(self.loop, self.core, stop_writing=self._stop_writing)
        self.proposals = raft.proposals
        this: Any = self
        self.log = LogWriter(this.loop, this, storage, raft.lifecycle.fail)
        self.scheduler = Scheduler(this.loop, raft.lifecycle.fail)
        self.apply_queue = ApplyQueue(raft, this, this, self.scheduler)
        self.batcher = Batcher(raft, self.log, self.apply_queue, self, lambda: None, self.scheduler)
        self.ready_loop = ReadyLoop(raft, self.batcher, self.log, self, self.apply_queue, self.install)
        self.syncer: Any = self.log._syncer

    def _stop_writing(self) -> None:
        self.ready_loop.stop()
        self.scheduler.stop()
        self.apply_queue.stop()

    def stop(self) -> None:
        """As `Node.stop` does."""
        self._stop_writing()
        self.log.stop(sync=not self.raft.lifecycle.failed)

    @property
    def fatal(self) -> list[Exception | None]:
        stopped = self.raft.lifecycle.stopped
        return [stopped.result()] if stopped.done() else []

    @property
    def applied(self) -> list[bytes]:
        """The requests, in order."""
        return [
            request for what, entries, *_ in self.events if what == "apply" for entry in entries for request in entry
        ]

    # --- the WAL ------------------------------------------------------------------------------------------------------

    def stage(
        self,
        _hard_state: HardState | None,
        entries: Sequence[Entry],
        snapshot: LogPosition | None,
        *,
        must_sync: bool,
    ) -> None:
        if snapshot is not None:
            self.events.append(("restart the WAL", snapshot.index))
        self._note("stage", entries)

    def sync(self) -> None:
        self.syncs += 1

    def retry_preallocation(self) -> None:
        self.preallocate_failed = False

    def disk_has_space(self) -> bool:
        return self.has_space

    # --- the network and the state machine ----------------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> None:
        self.sent += messages
        self.events += [("send", message.type.name, message.to) for message in messages]

    def can_send(self, member_id: int) -> bool:
        return member_id not in self.unreachable

    def quorum_rtt_s(self, _voters: Collection[int]) -> float:
        return self.round_trip_s

    def rtt_s(self, _member_id: int) -> float:
        return self.leader_round_trip_s

    def install(self, snapshot: Snapshot, done: Callable[[], None]) -> None:
        def installed() -> None:
            self.index = snapshot.index
            done()

        self.events.append(("install", snapshot.index))
        self.installed = installed

    def fitting_entries(self, entries: list[Entry]) -> list[Entry]:
        self.holds_entries = not self.store_has_space
        return entries if self.store_has_space else []

    def apply(self, entries: Sequence[Entry]) -> Job | None:
        if self.apply_error is not None:
            raise self.apply_error
        short = list(takewhile(lambda entry: self.long_requests.isdisjoint(_requests(entry)), entries))
        self._apply(short)
        return self._apply_long(entries[len(short)]) if len(short) < len(entries) else None

    def _apply_long(self, entry: Entry) -> Job:
        yield self._long_entry_may_end
        self._apply([entry])

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            assert entry.index == self.index + 1, "in order, each once"
            self.index = entry.index
        self._note("apply", entries)

    def _note(self, what: str, entries: Sequence[Entry]) -> None:
        requests = [_requests(entry) for entry in entries if entry.data]
        if requests:
            self.events.append((what, requests))

    # --- test controls ------------------------------------------------------------------------------------------------

    def lead(self) -> None:
        self.elect()
        self.events.clear()

    def elect(self) -> None:
        """Campaign, and complete syncs until none is pending."""
        self.core.campaign()
        self.raft.wake()
        self.loop.run()
        while self.syncer.busy:
            self.complete_sync()

    def receive(self, *messages: Message) -> None:
        """Deliver messages from peers."""
        for message in messages:
            self.core.step(message)
        self.raft.wake()
        self.loop.run()

    def sent_of(self, kind: MessageType) -> list[Message]:
        return [message for message in self.sent if message.type is kind]

    def propose(self, *messages: bytes) -> None:
        for message in messages:
            assert self.proposals.add(Kind.PUT, message, self._on_result, None)
        self.raft.wake()
        self.loop.run()

    @staticmethod
    def _on_result(_context: None, result: object) -> None:
        assert not isinstance(result, ProposalLost)

    def finish_long_entry(self) -> None:
        self._long_entry_may_end.notify()
        self.loop.run()

    def complete_sync(self) -> None:
        """Complete the fsync in flight."""
        assert self.syncer.busy
        self.syncer.busy = False
        self.syncer.on_synced(SyncResult(100, 0.0, 0.001))
        self.loop.run()


def _requests(entry: Entry) -> list[bytes]:
    return [message for _, message in decode_batch(entry.data).requests] if entry.data else []


def fake_wal_syncer(monkeypatch: pytest.MonkeyPatch) -> None:
    """From now on, the syncs of new log writers complete only when the test says so."""
    monkeypatch.setattr(log_writer, "WalSyncer", FakeSyncer)
    monkeypatch.setattr(log_writer, "KernelSync", SimpleNamespace(open=lambda: None))
