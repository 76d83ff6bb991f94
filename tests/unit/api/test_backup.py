"""What the stream of the Raft log sends after each order of events, and how it fails. See also tests/contract."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.api.errors import LOG_DIFFERS, LOG_TOO_SHORT, USER_EMPTY, Status
from raftkv.api.grpc import backup as module
from raftkv.api.grpc.backup import CONFIRM_EVERY_S, Backup
from raftkv.pb import backup_pb2
from raftkv.raft.codec.records import decode_entries
from raftkv.raft.storage import MemoryStorage
from raftkv.raft.types import Entry
from raftkv.rpc.codes import Code
from raftkv.server.errors import RequestTimedOut
from raftkv.server.maintenance.log_readers import GRACE_S, NO_LIMIT, LogReaders
from raftkv.state.auth.errors import UserEmpty
from tests.support.fakes import FakeCall
from tests.unit.api.support import TERM, FakeNode, raw

TIMEOUT = (Code.UNAVAILABLE, "etcdserver: request timed out")


@pytest.fixture
def backup(fake_node: FakeNode) -> Backup:
    """Entries 1 to 4 are applied."""
    node, log = fake_node, MemoryStorage()
    while node.applier.index < 4:
        node.put(b"k")
    log.append([Entry(TERM, index) for index in range(1, 5)])
    node.log, node.peer_manager, node.clock_s = log, Mock(), 0.0
    return Backup(node.context())


def open_stream(backup: Backup, index: int = 0) -> FakeCall:
    call: Any = FakeCall()
    backup.open(call).on_message(raw(backup_pb2.EntriesRequest(index=index, term=TERM)))
    return call


def test_member_without_a_quorum_opens_no_stream(fake_node: FakeNode, backup: Backup) -> None:
    fake_node.read_error = RequestTimedOut()
    call = open_stream(backup)
    assert (call.failure, call.sent, backup.streams) == (TIMEOUT, [], {})


@pytest.mark.parametrize(("index", "status"), [(1, LOG_TOO_SHORT), (4, LOG_DIFFERS), (5, LOG_DIFFERS)])
def test_position_outside_the_log_is_rejected(fake_node: FakeNode, backup: Backup, index: int, status: Status) -> None:
    fake_node.log.append([Entry(TERM, 3)])  # drops entry 4
    fake_node.log.compact(2)
    call = open_stream(backup, index)
    assert (call.failure, call.sent, backup.streams) == (status, [], {})


def test_stream_fails_instead_of_skipping_compacted_entries(fake_node: FakeNode, backup: Backup) -> None:
    call = open_stream(backup, 1)
    fake_node.log.compact(2)
    backup.on_tick(0.0)
    assert (call.failure, len(call.sent)) == (LOG_TOO_SHORT, 1)


def test_idle_stream_fails_when_the_quorum_is_lost(fake_node: FakeNode, backup: Backup) -> None:
    """Otherwise the backup would trust a partitioned member that there is nothing new."""
    call = open_stream(backup)
    backup.on_tick(CONFIRM_EVERY_S)
    assert (call.failure, len(call.sent)) == (None, 2)
    fake_node.read_error = RequestTimedOut()
    backup.on_tick(1.5 * CONFIRM_EVERY_S)
    assert call.status is None
    backup.on_tick(2 * CONFIRM_EVERY_S)
    assert (call.failure, len(call.sent)) == (TIMEOUT, 2)


# --- orders of events -------------------------------------------------------------------------------------------------

OPENED_S = 10.0


class Story:
    """One stream from a member that has applied 4 entries. The public methods are the words of `STORIES`."""

    def __init__(self, backup: Backup, node: FakeNode) -> None:
        self._backup, self._node = backup, node
        self._now_s = OPENED_S
        self._is_root = True
        self.reads: list[tuple[Callable[..., None], Any]] = []
        """The linearizable reads that wait for a quorum."""
        self.deferred: list[Callable[[], None]] = []
        """The work that waits for the connection's turn."""
        node.now = lambda: self._now_s
        node.linearizable = lambda *read: self.reads.append(read)
        node.peer_manager.log_readers = LogReaders()
        backup.context.auth = SimpleNamespace(check_root=self._check_root)
        self.call: Any = FakeCall()
        self._stream = backup.open(self.call)
        self.call.when_closed(self._stream.on_closed)

    def _check_root(self, _identity: object) -> None:
        if not self._is_root:
            raise UserEmpty

    def play(self, words: str) -> None:
        for word in words.split():
            name, _, number = word.partition("=")
            getattr(self, name)(*map(int, number.split()))

    def pieces(self) -> list[backup_pb2.LogPiece]:
        return [backup_pb2.LogPiece.FromString(each) for each in self.call.sent]

    def sent(self) -> str:
        """`4`: there is nothing after entry 4. `4+2`: the two entries after it."""
        counts = [(each.index, len(decode_entries(each.entries)) if each.entries else 0) for each in self.pieces()]
        return " ".join(f"{index}+{count}" if count else str(index) for index, count in counts)

    def request(self, index: int = 0) -> None:
        self._stream.on_message(raw(backup_pb2.EntriesRequest(index=index, term=TERM if index else 0)))

    def garbage(self) -> None:
        self._stream.on_message(b"\xff")

    def quorum(self) -> None:
        read, context = self.reads.pop()
        read(context, None)

    def open(self, index: int = 0) -> None:
        self.request(index)
        self.quorum()

    def tick(self, periods: int = 0) -> None:
        self._now_s += periods * CONFIRM_EVERY_S
        self._backup.on_tick(self._now_s)

    def append(self, term: int = TERM) -> None:
        self._node.log.append([Entry(term, self._node.log.last_index() + 1)])

    def write(self, term: int = TERM) -> None:
        self.append(term)
        self._node.put(b"k")

    def fill(self) -> None:
        """The next message fills the call's queue."""
        self.call.capacity = 0

    def drain(self) -> None:
        self.call.capacity = None
        self._stream.on_writable()

    def busy(self) -> None:
        """The connection has used up its share of the event loop."""
        self.call.flow = SimpleNamespace(run=lambda _call, work: self.deferred.append(work))

    def turn(self) -> None:
        self.deferred.pop()()

    def revoke(self) -> None:
        self._is_root = False

    def cancel(self) -> None:
        self.call.cancel()


@pytest.fixture
def story(backup: Backup, fake_node: FakeNode) -> Story:
    return Story(backup, fake_node)


STORIES: dict[str, tuple[str, str, Status | None]] = {
    "starts after the last applied entry": ("open", "4", None),
    "resumes after the caller's entry": ("open=2 tick", "2 2+2", None),
    "sends each entry once": ("open write tick tick write write tick", "4 4+1 5+2", None),
    "sends only applied entries": ("open=3 append tick tick", "3 3+1", None),
    "rejects an entry that is not applied": ("append open=5", "", LOG_DIFFERS),
    "rejects an entry of another term": ("write=9 open=5", "", LOG_DIFFERS),
    "does not start for a caller that has left": ("request cancel quorum tick", "", None),
    "does not confirm again too soon": ("open tick", "4", None),
    "confirms periodically": ("open tick=1 quorum tick tick=1 quorum", "4 4 4", None),
    "confirms once at a time": ("open tick=1 tick=1 quorum", "4 4", None),
    "sends new entries before it confirms": ("open tick=1 write quorum", "4 4+1 5", None),
    "does not confirm while entries are unsent": ("open tick=1 write busy quorum turn", "4 4+1", None),
    "does not ask a quorum while entries are unsent": ("open write busy tick=1 turn", "4 4+1", None),
    "does not ask a quorum while the queue is full": ("fill open tick=1", "4", None),
    "sends nothing while the queue is full": ("fill open write tick", "4", None),
    "continues when the queue has room": ("fill open write tick drain tick", "4 4+1", None),
    "waits for one turn at a time": ("open write busy tick tick turn", "4 4+1", None),
    "sends nothing in a turn after the end": ("open write busy tick cancel turn", "4", None),
    "ends an idle stream of a former root": ("open revoke tick", "4", USER_EMPTY),
    "checks the user in its turn": ("open write busy tick revoke turn", "4", USER_EMPTY),
    "checks the user before it confirms": ("open tick=1 busy revoke quorum turn", "4", USER_EMPTY),
}


@pytest.mark.parametrize(("words", "sent", "status"), STORIES.values(), ids=STORIES)
def test_stream(story: Story, words: str, sent: str, status: Status | None) -> None:
    story.play(words)
    assert (story.sent(), story.call.failure) == (sent, status)
    assert (story.reads, story.deferred) == ([], [])


def test_resumed_stream_repeats_the_position_of_its_caller(story: Story) -> None:
    story.play("open=2")
    assert [(each.index, each.term) for each in story.pieces()] == [(2, TERM)]


def test_malformed_request_is_rejected(story: Story) -> None:
    story.play("garbage")
    assert (story.call.failure is not None, story.reads) == (True, [])


@pytest.mark.parametrize(
    ("words", "is_kept_now", "is_kept_after_grace"),
    [("open", True, True), ("open cancel", True, False), ("request cancel quorum", False, False)],
)
def test_log_is_kept_for_an_open_or_recent_stream(
    story: Story, fake_node: FakeNode, words: str, is_kept_now: bool, is_kept_after_grace: bool
) -> None:
    story.play(words)
    readers = fake_node.peer_manager.log_readers
    kept = [readers.entries_to_keep(0, at_s) == NO_LIMIT for at_s in (OPENED_S, OPENED_S + GRACE_S)]
    assert kept == [is_kept_now, is_kept_after_grace]


@pytest.mark.sources
@pytest.mark.parametrize("is_partially_applied", [False, True])
def test_piece_names_its_position_and_the_state_after_it(
    story: Story, fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch, is_partially_applied: bool
) -> None:
    """The revision is known only after the last applied entry, unless a part of the next one is applied too."""
    monkeypatch.setattr(module, "CHUNK_BYTES", 0)
    story.play("open write=8 write=9")
    fake_node.backend.is_partially_applied = is_partially_applied
    story.play("tick")
    hash_at = fake_node.applier.hashes.at
    assert [(each.index, each.term, each.state_hash, each.revision) for each in story.pieces()] == [
        (4, TERM, hash_at(4), 5),
        (4, TERM, hash_at(5), 0),
        (5, 8, hash_at(6), 0 if is_partially_applied else 7),
    ]
