"""A cluster of RawNodes in one process. The network and the disks are lists.

The tests (script.py, simulator.py) decide what is delivered, saved or lost next. Every message is encoded and decoded,
so that nodes share no objects.
"""

from __future__ import annotations

import pickle
import random
from collections import deque
from collections.abc import Callable
from typing import Any

from raftkv.raft.codec.message import decode_message, encode_message
from raftkv.raft.confchange import decode_conf_change
from raftkv.raft.config import Config
from raftkv.raft.errors import BadConfChange
from raftkv.raft.rawnode import RawNode
from raftkv.raft.storage import MemoryStorage
from raftkv.raft.types import ConfState, Entry, EntryType, HardState, Message, ReadState, Ready, Snapshot

Applied = tuple[int, int, bytes]
"""(index, term, data) of one applied entry: the state machine is the list of them."""


class FixedRng:
    """Each node waits exactly election_ticks plus its share, so a script knows which node times out first."""

    def __init__(self, extra: int) -> None:
        self._extra = extra

    def randrange(self, lo: int, hi: int, /) -> int:
        return min(lo + self._extra, hi - 1)


class Member:
    """A RawNode with its disk and state machine. `saving` has what is not on the disk yet."""

    def __init__(self, node_id: int, conf: ConfState, rng: Any, bootstrapped: bool, **options: Any) -> None:
        self.id = node_id
        self.options = options
        self.rng = rng
        self.storage = MemoryStorage(conf_state=conf)
        if bootstrapped and conf.voters:
            self.storage.set_hard_state(HardState(1, 0, 1))
            self.storage.apply_snapshot(Snapshot(1, 1, conf, pickle.dumps([(1, 1, b"bootstrap")])))
        else:
            self.storage.create_snapshot(0, conf, pickle.dumps([]))
        self.saving: deque[Ready] = deque()
        self.synced = self.hard_state
        """The hard state after a power cut: a commit index that was saved alone may be lost."""
        self.committed: deque[Ready] = deque()
        """Their committed entries are still to be applied."""
        self.applied: list[Entry] = []
        """For a test that reports them, which then clears this."""
        self.outbox: list[Message] = []
        self.reads: list[ReadState] = []
        self.up = False
        self.start()

    def start(self) -> None:
        """Start from disk. The state machine starts with the newest snapshot."""
        checkpoint = self.storage.snapshot()
        self.state: list[Applied] = pickle.loads(checkpoint.data)
        self.conf = checkpoint.conf_state
        config = Config(id=self.id, applied=checkpoint.index, **self.options)
        self.node = RawNode(config, self.storage, self.rng)
        self.up = True

    def crash(self, written_saves: int = 0, torn_entries: int = 0) -> None:
        """Lose what was not saved or not synced. Some of the oldest saves may have reached the disk without being
        reported, and perhaps the first entries of the next one."""
        for ready in list(self.saving)[:written_saves]:
            self._write(ready)
        if torn_entries and len(self.saving) > written_saves:
            torn = self.saving[written_saves]
            if torn.snapshot is None:
                self.storage.append(torn.entries[:torn_entries])
        self.storage.set_hard_state(self.synced)
        self.saving.clear()
        self.committed.clear()
        self.outbox.clear()
        self.reads.clear()
        self.up = False

    # -- the server's four steps ---------------------------------------------------------------

    def take_ready(self) -> Ready | None:
        """Do everything that a Ready asks for, except for the save."""
        if not self.node.has_ready():
            return None
        ready = self.node.ready()
        self.outbox += ready.messages
        if ready.needs_save:
            self.saving.append(ready)
        if ready.committed_entries:
            self.committed.append(ready)
            self._apply_committed()
        self.reads += ready.read_states
        return ready

    def finish_save(self) -> Ready:
        ready = self.saving.popleft()
        self._write(ready)
        self.node.advance_append(ready)
        self.outbox += ready.messages_after_sync
        if ready.snapshot is not None:
            self.committed.clear()
            self.state = pickle.loads(ready.snapshot.data)
            self.conf = ready.snapshot.conf_state
        self._apply_committed()
        return ready

    def _write(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
        self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)
        if ready.must_sync:
            self.synced = self.hard_state

    def _apply_committed(self) -> None:
        while self.committed:
            ready = self.committed[0]
            if ready.apply_after_save and any(each is ready for each in self.saving):
                return
            self._apply(self.committed.popleft().committed_entries)

    def _apply(self, entries: list[Entry]) -> None:
        for entry in entries:
            assert entry.index <= self.storage.last_index(), "handed out before it was durable"
            assert entry.index == (self.state[-1][0] if self.state else 0) + 1, "an entry skipped or repeated"
            if entry.type is EntryType.CONF_CHANGE:
                try:
                    self.conf = self.node.apply_conf_change(decode_conf_change(entry.data))
                except BadConfChange:
                    pass  # every member rejects it, so the entry changes nothing
            self.state.append((entry.index, entry.term, entry.data))
            self.node.advance_apply(entry.index)
            self.applied.append(entry)
            if entry.type is EntryType.CONF_CHANGE:
                self.checkpoint()

    def checkpoint(self, keep: int = 1 << 30) -> None:
        """Make a snapshot of the current state, and keep this many entries before it in the log."""
        applied = self.state[-1][0] if self.state else 0
        if applied <= self.storage.snapshot().index:
            return
        self.storage.create_snapshot(applied, self.conf, pickle.dumps(self.state))
        upto = applied - keep
        if upto >= self.storage.first_index():
            self.storage.compact(upto)

    @property
    def hard_state(self) -> HardState:
        return self.storage.initial_state()[0]


class Cluster:
    """Members, and the messages between them, oldest first."""

    def __init__(
        self,
        ids: range,
        conf: ConfState,
        rng: Callable[[int], Any] | None = None,
        bootstrapped: bool = False,
        **options: Any,
    ) -> None:
        """bootstrapped: the first configuration is a snapshot at index 1, so that new members can get it. Otherwise the
        log starts at index 1, and no member can join."""
        make_rng = rng or (lambda node_id: random.Random(node_id))
        members = conf.voters + conf.learners
        self.members = {
            node_id: Member(
                node_id,
                conf if node_id in members else ConfState(),
                make_rng(node_id),
                bootstrapped,
                **options,
            )
            for node_id in ids
        }
        self.queue: list[Message] = []

    def collect(self, member: Member) -> list[Message]:
        """Put the messages of a member on the network."""
        sent, member.outbox = member.outbox, []
        sent = [decode_message(encode_message(message)) for message in sent]
        self.queue += sent
        return sent

    def deliver(self, message: Message) -> bool:
        member = self.members.get(message.to)
        if member is None or not member.up:
            return False
        member.node.step(decode_message(encode_message(message)))
        return True

    def settle(self, limit: int = 20_000) -> None:
        """Deliver and save everything until nothing happens any more."""
        for _ in range(limit):
            busy = False
            for member in self.members.values():
                while member.up and (member.take_ready() is not None or member.saving):
                    busy = True
                    while member.saving:
                        member.finish_save()
                self.collect(member)
            queue, self.queue = self.queue, []
            for message in queue:
                busy = True
                self.deliver(message)
            if not busy:
                return
        raise AssertionError("the cluster does not quiesce")

    def leader(self) -> Member | None:
        """The leader of the newest term, if any."""
        leaders = [m for m in self.members.values() if m.up and m.node.is_leader]
        return max(leaders, key=lambda m: m.node.term, default=None)


def three(**options: Any) -> Cluster:
    """Voters 1, 2 and 3. Node 1 leads in term 1, and no message is in flight."""
    return elected(3, **options)


def elected(voters: int, **options: Any) -> Cluster:
    ids = range(1, voters + 1)
    cluster = Cluster(ids, ConfState(voters=tuple(ids)), **options)
    cluster.members[1].node.campaign()
    cluster.settle()
    assert cluster.members[1].node.is_leader
    return cluster
