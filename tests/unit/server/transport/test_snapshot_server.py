"""Serving snapshots to lagging members: how many, for how long, and how much of the log is kept for them."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import google_crc32c
import pytest

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code
from raftkv.server.transport import snapshot_server as module
from raftkv.server.transport.snapshot_server import SnapshotServer
from raftkv.storage.backend.errors import BackendError, CorruptionError
from raftkv.storage.backend.schema import SCHEMA_VERSION
from tests.support.fakes import FakeCall, FakeLoop

READER, OTHER = 0xB, 0xC
CONTENT = bytes(range(256)) * 40
HEAD = 100
"""The first read returns at most this, as a real snapshot returns only its two meta pages."""


class FakeSnapshot:
    size_bytes = len(CONTENT)
    term = 3

    def __init__(self, index: int) -> None:
        self.consistent_index = index
        self.closed: Any = False
        self.failure: Exception | None = None

    def read(self, offset: int, size: int) -> bytes:
        assert not self.closed
        if self.failure is not None:
            raise self.failure
        end = HEAD if offset < HEAD else len(CONTENT)
        return CONTENT[offset : min(end, offset + size)]

    def close(self) -> None:
        assert not self.closed
        self.closed = True


class Read:
    """A read in a thread, which completes when the test says so."""

    def __init__(self, work: Any) -> None:
        self._work = work
        self._callback: Any = None
        self._result: Any = None
        self._failure: BaseException | None = None

    def add_done_callback(self, callback: Any) -> None:
        self._callback = callback

    def end(self) -> None:
        try:
            self._result = self._work()
        except Exception as failure:
            self._failure = failure
        self._callback(self)

    def exception(self) -> BaseException | None:
        return self._failure

    def result(self) -> Any:
        return self._result


class ThreadLoop(FakeLoop):
    def __init__(self) -> None:
        super().__init__()
        self.reads: list[Read] = []

    def run_in_executor(self, _executor: None, function: Any, *args: Any) -> Read:
        self.reads.append(Read(lambda: function(*args)))
        return self.reads[-1]


class Harness:
    """Acts as the backend, and records the results of transfers."""

    def __init__(self) -> None:
        self.loop = ThreadLoop()
        self.applied = 50
        self.is_partially_applied = False
        self.waiting_snapshots = 0
        self.failure: Exception | None = None
        self.created: list[FakeSnapshot] = []
        self.ended: list[tuple[int, bool]] = []
        this: Any = self
        self.snapshots = SnapshotServer(this.loop, this, lambda: b"conf", lambda *ended: self.ended.append(ended))

    def begin_snapshot(self) -> FakeSnapshot:
        if self.failure is not None:
            raise self.failure
        self.created.append(FakeSnapshot(self.applied))
        return self.created[-1]

    def call(self, method: Any, *args: Any) -> Any:
        call: Any = FakeCall()
        method(call, *args)
        return call

    def open(self, reader: int = READER, min_index: int = 0, reads: int = SCHEMA_VERSION) -> FakeCall:
        """`reads`: the newest format that the reader knows."""
        request = peer_pb2.OpenCopyRequest(min_index=min_index, schema_version=reads)
        call: FakeCall = self.call(self.snapshots.open, reader, request)
        return call

    def opened(self, reader: int = READER) -> peer_pb2.OpenCopyResponse:
        return peer_pb2.OpenCopyResponse.FromString(self.open(reader).replies[0])

    def read(self, copy_id: int, offset: int = 0, size: int = 64) -> FakeCall:
        request = peer_pb2.ReadCopyRequest(copy_id=copy_id, offset=offset, size_bytes=size)
        call: FakeCall = self.call(self.snapshots.read, request)
        return call

    def chunk(self, copy_id: int, offset: int, size: int) -> bytes:
        call = self.read(copy_id, offset, size)
        self.loop.reads.pop().end()
        response = peer_pb2.ReadCopyResponse.FromString(call.replies[0])
        assert response.crc32c == google_crc32c.value(response.data)
        return response.data

    def close(self, copy_id: int, *, received: bool) -> FakeCall:
        request = peer_pb2.CloseCopyRequest(copy_id=copy_id, received=received)
        call: FakeCall = self.call(self.snapshots.close, request)
        return call

    def oldest(self) -> int | None:
        return self.snapshots.oldest_index

    def tick(self, seconds: float) -> None:
        self.loop.advance(seconds)
        self.snapshots.on_tick(self.loop.time())


@pytest.fixture
def harness() -> Harness:
    return Harness()


# --- serving ----------------------------------------------------------------------------------------------------------


def test_open_returns_snapshot_metadata(harness: Harness) -> None:
    """RF-65."""
    opened = harness.opened()
    assert (opened.size_bytes, opened.index, opened.term, opened.conf_state) == (len(CONTENT), 50, 3, b"conf")
    assert opened.copy_id
    assert len(harness.snapshots) == 1


def test_chunks_are_complete_and_checksummed(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if the store returns less per read; only the last chunk is shorter."""
    copy_id = harness.opened().copy_id
    assert harness.chunk(copy_id, 0, 1000) == CONTENT[:1000]
    assert harness.chunk(copy_id, 90, 20) == CONTENT[90:110]
    assert harness.chunk(copy_id, 10_000, 1000) == CONTENT[10_000:]
    assert harness.chunk(copy_id, len(CONTENT), 10) == b""
    assert harness.chunk(copy_id, 0, 1000) == CONTENT[:1000], "a chunk can be read twice"
    monkeypatch.setattr(module, "MAX_CHUNK_BYTES", 500)
    assert harness.chunk(copy_id, 0, 1000) == CONTENT[:500]


def test_snapshot_older_than_requested_is_rejected(harness: Harness) -> None:
    assert harness.open(min_index=50).status == (Code.OK, "")
    rejected = harness.open(OTHER, min_index=51)
    assert rejected.status is not None
    assert rejected.status[0] is Code.OUT_OF_RANGE
    assert harness.created[1].closed
    assert len(harness.snapshots) == 1


def test_open_snapshots_are_limited(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """RF-44. Each pins pages of the store."""
    monkeypatch.setattr(module, "MAX_SNAPSHOTS", 2)
    first = harness.opened(1)
    harness.opened(2)
    full = harness.open(3)
    assert full.status is not None
    assert full.status[0] is Code.RESOURCE_EXHAUSTED
    assert len(harness.created) == 2
    harness.close(first.copy_id, received=True)
    assert harness.open(3).status == (Code.OK, "")


@pytest.mark.parametrize("failure", [BackendError("too many pins"), OSError("no descriptors")])
def test_failure_to_open_is_reported(harness: Harness, failure: Exception) -> None:
    harness.failure = failure
    rejected = harness.open()
    assert rejected.status == (Code.UNAVAILABLE, f"cannot create a snapshot: {failure}")


def test_corruption_found_when_opening_starts_a_repair(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    reported: list[Exception] = []
    monkeypatch.setattr(harness, "report_corruption", reported.append, raising=False)
    harness.failure = CorruptionError(Path("data.mdb"), "a bad page", "")
    assert harness.open().status == (Code.UNAVAILABLE, f"cannot create a snapshot: {harness.failure}")
    assert reported == [harness.failure]


def test_failure_to_read_is_reported(harness: Harness) -> None:
    copy_id = harness.opened().copy_id
    harness.created[0].failure = OSError("bad disk")
    call = harness.read(copy_id)
    harness.loop.reads.pop().end()
    assert call.status == (Code.INTERNAL, "cannot read the snapshot: bad disk")


def test_closed_snapshot_is_not_found(harness: Harness) -> None:
    copy_id = harness.opened().copy_id
    harness.close(copy_id, received=True)
    for unknown in (copy_id, copy_id ^ 1):
        assert harness.read(unknown).status == (Code.NOT_FOUND, "this snapshot is closed")


# --- closing snapshots ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("received", [True, False])
def test_result_is_reported_once(harness: Harness, received: bool) -> None:
    """The response to the first request may have been lost."""
    copy_id = harness.opened().copy_id
    for _ in range(2):
        assert harness.close(copy_id, received=received).status == (Code.OK, "")
    assert harness.ended == [(READER, received)]
    assert harness.created[0].closed
    assert (harness.snapshots.sent, harness.snapshots.failed) == (int(received), int(not received))


def test_idle_snapshot_is_closed(harness: Harness) -> None:
    """RF-44."""
    copy_id = harness.opened().copy_id
    harness.tick(module.IDLE_S - 1.0)
    harness.chunk(copy_id, 0, 10)
    harness.tick(module.IDLE_S - 1.0)
    assert len(harness.snapshots) == 1
    harness.tick(1.0)
    assert (len(harness.snapshots), harness.ended, harness.created[0].closed) == (0, [(READER, False)], True)


def test_idle_snapshot_is_not_closed_during_read(harness: Harness) -> None:
    copy_id = harness.opened().copy_id
    call = harness.read(copy_id)
    harness.tick(2 * module.IDLE_S)
    assert not harness.created[0].closed
    harness.loop.reads.pop().end()
    assert call.status == (Code.OK, "")
    harness.tick(0.1)
    assert harness.created[0].closed


def test_second_open_by_same_member_closes_first(harness: Harness) -> None:
    harness.opened(OTHER)
    first = harness.opened()
    second = harness.opened()
    assert first.copy_id != second.copy_id
    assert [each.closed for each in harness.created] == [False, True, False]
    assert (harness.ended, len(harness.snapshots)) == ([], 2)


def test_replaced_snapshot_is_closed_after_read_in_progress(harness: Harness) -> None:
    first = harness.opened()
    call = harness.read(first.copy_id)
    second = harness.opened()
    assert (harness.created[0].closed, len(harness.snapshots)) == (False, 2)
    harness.loop.reads.pop().end()
    assert (call.status, harness.created[0].closed, len(harness.snapshots)) == ((Code.OK, ""), True, 1)
    harness.tick(module.IDLE_S - 1.0)
    harness.chunk(second.copy_id, 0, 10)
    harness.tick(1.0)
    assert (harness.created[1].closed, harness.ended) == (False, [])


def test_replaced_snapshot_is_closed_after_last_read(harness: Harness) -> None:
    first = harness.opened()
    for offset in (0, 64):
        harness.read(first.copy_id, offset)
    for _ in range(3):
        harness.opened()
    assert len(harness.snapshots) == 2, "those without reads were closed immediately"
    for closed in (False, True):
        harness.loop.reads.pop().end()
        assert harness.created[0].closed is closed
    assert (harness.ended, harness.snapshots.failed) == ([], 3)


@pytest.mark.parametrize("received", [True, False])
def test_first_close_during_read_decides_result(harness: Harness, received: bool) -> None:
    first = harness.opened()
    harness.read(first.copy_id)
    harness.close(first.copy_id, received=received)
    harness.close(first.copy_id, received=not received)
    assert harness.read(first.copy_id).status == (Code.NOT_FOUND, "this snapshot is closed")
    harness.opened()
    harness.loop.reads.pop().end()
    assert (harness.ended, len(harness.snapshots)) == ([(READER, received)], 1)


def test_unfetched_offer_times_out(harness: Harness) -> None:
    """Otherwise the core would wait forever."""
    harness.snapshots.expect(READER)
    harness.snapshots.expect(OTHER)
    harness.opened(OTHER)
    harness.tick(module.IDLE_S - 1.0)
    assert harness.ended == []
    harness.tick(1.0)
    assert (READER, False) in harness.ended
    assert harness.ended.count((READER, False)) == 1
    harness.tick(2 * module.IDLE_S)
    assert harness.ended.count((READER, False)) == 1


# --- members that read an older format --------------------------------------------------------------------------------


def test_member_with_older_format_is_told_to_upgrade(harness: Harness) -> None:
    harness.snapshots.expect(READER)
    rejected = harness.open(reads=1)
    assert rejected.status is not None
    assert rejected.status[0] is Code.FAILED_PRECONDITION
    assert rejected.status[1].startswith("upgrade this member first: it reads stores of format 1")
    assert not harness.created, "a snapshot would pin pages of the store"
    for reads in (SCHEMA_VERSION, SCHEMA_VERSION + 1):
        assert harness.open(OTHER, reads=reads).status == (Code.OK, "")


@pytest.mark.parametrize("fetches", [True, False])
def test_reconnected_member_must_fetch_soon(harness: Harness, fetches: bool) -> None:
    """RF-45. Its response that it needs no snapshot may have been lost with the previous connection."""
    harness.snapshots.expect(READER)
    harness.snapshots.on_member_connected(READER)
    harness.tick(module.RESUME_TIMEOUT_S - 0.5)
    harness.snapshots.on_member_connected(READER)
    assert harness.ended == []
    if fetches:
        harness.opened()
    harness.tick(0.5)
    assert harness.ended == ([] if fetches else [(READER, False)])


def test_offer_fails_immediately_when_connection_is_lost(harness: Harness) -> None:
    """RF-45."""
    harness.snapshots.on_member_lost(READER)
    harness.snapshots.expect(READER)
    assert harness.ended == []
    harness.snapshots.on_member_lost(READER)
    assert harness.ended == [(READER, False)]
    harness.ended.clear()
    harness.snapshots.expect(READER)
    harness.opened()
    harness.snapshots.on_member_lost(READER)
    assert harness.ended == [], "it is reading the snapshot"


@pytest.mark.parametrize("resumes", [True, False])
def test_reconnected_reader_must_resume_soon(harness: Harness, resumes: bool) -> None:
    """RF-45. After a restart it knows nothing of the snapshot that it was reading."""
    harness.snapshots.expect(READER)
    copy_id = harness.opened().copy_id
    harness.chunk(copy_id, 0, 10)
    harness.snapshots.on_member_connected(READER)
    harness.tick(module.RESUME_TIMEOUT_S - 0.5)
    assert harness.ended == []
    if resumes:
        harness.chunk(copy_id, 10, 10)
    harness.tick(0.5)
    assert harness.ended == ([] if resumes else [(READER, False)])
    assert len(harness.snapshots) == 1, "it may only be slow"


def test_upgraded_member_with_open_snapshot_gets_no_new_offer(harness: Harness) -> None:
    """`raftkv rebuild` fetches without an offer."""
    harness.snapshots.expect(READER)
    harness.open(reads=1)
    assert harness.open().status == (Code.OK, "")
    harness.snapshots.on_member_connected(READER)
    assert harness.ended == []


# --- log retention ----------------------------------------------------------------------------------------------------


def test_log_is_kept_during_and_shortly_after_transfer(harness: Harness) -> None:
    """RF-44. Otherwise the member would need another snapshot."""
    assert harness.oldest() is None
    first = harness.opened()
    harness.applied = 70
    second = harness.opened(OTHER)
    assert harness.oldest() == 50
    harness.close(first.copy_id, received=True)
    assert harness.oldest() == 50
    harness.tick(module.KEEP_LOG_S - 1.0)
    assert harness.oldest() == 50
    harness.chunk(second.copy_id, 0, 10)
    harness.tick(1.0)
    assert harness.oldest() == 70
    harness.close(second.copy_id, received=False)
    assert harness.oldest() is None


async def test_stop_waits_for_reads_in_progress(harness: Harness) -> None:
    harness.read(harness.opened().copy_id)
    stopping = asyncio.ensure_future(harness.snapshots.stop())
    await asyncio.sleep(0)
    assert not harness.created[0].closed
    harness.loop.reads.pop().end()
    await stopping
    assert harness.created[0].closed
    assert (len(harness.snapshots), harness.ended) == (0, [])


def test_request_waits_for_a_partially_applied_entry() -> None:
    harness = Harness()
    harness.is_partially_applied = True
    call = harness.open()
    harness.loop.advance(1.0)
    assert (call.failure, harness.created, harness.waiting_snapshots) == (None, [], 1)
    harness.is_partially_applied = False
    harness.loop.advance(1.0)
    assert (len(call.replies), harness.waiting_snapshots) == (1, 0)
