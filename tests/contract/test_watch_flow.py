"""Watch: progress, fragments, readers that do not keep up, restarts (contract sections 3.4 to 3.7)."""

import itertools
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from raftkv.pb import kv_pb2, rpc_pb2
from tests.contract.support import (
    Client,
    Connected,
    StartServer,
    WatchStream,
    prefix_end,
    put_op,
)
from tests.support.patience import PATIENCE_S
from tests.support.processes import Server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.all_rpc_servers, pytest.mark.through_proxy]

_LIMIT_BYTES = (1536 + 512) * 1024
"""--max-request-bytes and 512 KiB: where a fragmented response is cut (W-80)."""

# --- progress on request ------------------------------------------------------------------------------------


@pytest.mark.direct_only("the proxy does not pass on progress requests")
def test_progress_on_request(client: Client, prefix: bytes) -> None:
    """W-70: when all watchers are synced."""
    start = client.put(prefix).header.revision
    with client.watch() as stream:
        stream.create(prefix, start_revision=start)
        assert len(stream.events(1)) == 1
        stream.create(prefix + b"other")
        now = client.put(prefix + b"elsewhere").header.revision
        stream.request_progress()
        progress = stream.next()
    assert (progress.watch_id, progress.header.revision) == (-1, now)
    assert (progress.created, progress.canceled, len(progress.events)) == (False, False, 0)


@pytest.mark.beyond_etcd("W-71: 3.5.1 responds on every stream")
def test_no_progress_without_watchers(client: Client, prefix: bytes) -> None:
    """W-71."""
    with client.watch() as stream:
        stream.request_progress()
        assert stream.until_rejected_creation() == []
        watch_id = stream.create(prefix).watch_id
        stream.cancel(watch_id)
        assert stream.next().canceled
        stream.request_progress()
        assert stream.until_rejected_creation() == []


@pytest.mark.beyond_etcd("W-70: since 3.6.2")
@pytest.mark.direct_only("the proxy does not pass on progress requests")
def test_no_progress_before_the_start_revision(client: Client, prefix: bytes) -> None:
    """W-70: and the request is not queued."""
    now = client.revision()
    with client.watch() as stream:
        stream.create(prefix, start_revision=now + 2)
        stream.request_progress()
        assert stream.until_rejected_creation() == []
        for _ in range(2):
            client.put(prefix + b"elsewhere")
        assert stream.until_rejected_creation() == []
        stream.request_progress()
        assert stream.next().header.revision == now + 2


@pytest.mark.beyond_etcd("W-72: in 3.5.1 progress overtakes events")
@pytest.mark.direct_only("the proxy does not pass on progress requests")
def test_progress_never_overtakes_events(client: Client, prefix: bytes) -> None:
    """W-72: what was written up to the progress revision is on the stream before it."""
    count = 100
    first = client.revision() + 1
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix))
        writer = threading.Thread(target=_write, args=(client, prefix, count))
        writer.start()
        seen, progress = first - 1, 0
        while seen < first + count - 1 or not progress:  # the writer may finish before the first request arrives
            stream.request_progress()
            response = stream.next()
            if response.events:
                assert [event.kv.mod_revision for event in response.events] == [seen + 1]
                seen += 1
            else:
                progress += 1
                assert response.header.revision <= seen
        writer.join()
    assert progress


def _write(client: Client, prefix: bytes, count: int) -> None:
    for number in range(count):
        client.put(prefix + b"%d" % number)


# --- progress in intervals ----------------------------------------------------------------------------------


@pytest.mark.direct_only("the proxy assigns its own watch ids")
def test_progress_notify(client: Client, prefix: bytes) -> None:
    """W-73: with the watcher's own id, only for those that asked; the member is started with 200 ms."""
    with client.watch() as stream:
        stream.create(prefix)
        stream.create(prefix, progress_notify=True, watch_id=9)
        now = client.revision()
        for _ in range(2):
            progress = stream.next()
            assert (progress.watch_id, progress.header.revision, len(progress.events)) == (9, now, 0)
            assert not progress.created
        now = client.put(prefix + b"elsewhere").header.revision
        while (progress := stream.next()).header.revision < now:
            assert not progress.events
        assert (progress.watch_id, progress.header.revision) == (9, now)


def test_progress_notify_keeps_order(client: Client, prefix: bytes) -> None:
    """W-72, W-73."""
    with client.watch() as stream:
        stream.create(prefix, progress_notify=True)
        revision = 0
        for response, _ in zip(_responses(stream, lambda: client.put(prefix)), range(6), strict=False):
            revisions = [event.kv.mod_revision for event in response.events] or [response.header.revision]
            assert revision <= revisions[0]
            revision = revisions[-1]


def _responses(stream: WatchStream, between: Callable[[], object]) -> Any:
    for number in itertools.count():
        if number % 3 == 1:
            between()
        yield stream.next()


@pytest.mark.beyond_etcd("W-73: 3.5.1 checks only that the watcher is synced")
def test_no_progress_notify_before_the_start_revision(client: Client, prefix: bytes) -> None:
    """W-73, W-74: a watcher with a future start revision gets no progress notification."""
    now = client.revision()
    with client.watch() as stream:
        stream.create(prefix, progress_notify=True, start_revision=now + 3)
        stream.create(prefix, progress_notify=True)
        assert {stream.next().watch_id for _ in range(3)} == {1}


# --- fragments ----------------------------------------------------------------------------------------------


def _read_fragments(stream: WatchStream) -> list[rpc_pb2.WatchResponse]:
    """The responses up to the first that is not marked as a fragment."""
    fragments = [stream.next()]
    while fragments[-1].fragment:
        fragments.append(stream.next())
    return fragments


def _put_large(client: Client, prefix: bytes, sizes_kib: Sequence[int]) -> int:
    """One key for each size; the first revision."""
    revisions = [
        client.put(prefix + b"%d" % number, bytes(size << 10)).header.revision for number, size in enumerate(sizes_kib)
    ]
    return revisions[0]


def _check_fragments(fragments: Sequence[rpc_pb2.WatchResponse]) -> None:
    """W-80, W-81: filled until the next event would reach the limit; same header and id."""
    assert [part.fragment for part in fragments] == [True] * (len(fragments) - 1) + [False]
    assert len({(part.watch_id, part.header.revision) for part in fragments}) == 1
    for part, following in itertools.pairwise(fragments):
        assert part.ByteSize() < _LIMIT_BYTES or len(part.events) == 1
        assert part.ByteSize() + following.events[0].ByteSize() + 8 >= _LIMIT_BYTES
    assert fragments[-1].ByteSize() < _LIMIT_BYTES or len(fragments[-1].events) == 1


@pytest.mark.direct_only("the proxy sends no fragments")
def test_history_in_fragments(client: Client, prefix: bytes) -> None:
    """W-80, W-81."""
    start = _put_large(client, prefix, [700, 700, 700, 10, 10, 1400, 1])
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix), start_revision=start, fragment=True)
        events: list[kv_pb2.Event] = []
        while len(events) < 7:
            fragments = _read_fragments(stream)
            _check_fragments(fragments)
            events += [event for part in fragments for event in part.events]
    assert [event.kv.mod_revision for event in events] == list(range(start, start + 7))


@pytest.mark.direct_only("the proxy sends no fragments")
def test_a_live_revision_in_fragments(client: Client, prefix: bytes) -> None:
    """W-80, W-55: one transaction whose events, with their previous values, exceed 2 MiB."""
    ops = [put_op(prefix + b"%d" % number, bytes(350 << 10)) for number in range(4)]
    client.txn(success=ops)
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix), fragment=True, prev_kv=True, watch_id=4)
        stream.create(prefix, prefix_end(prefix), prev_kv=True, watch_id=5)
        revision = client.txn(success=ops).header.revision
        fragments: dict[int, list[rpc_pb2.WatchResponse]] = {4: [], 5: []}
        while not all(each and not each[-1].fragment for each in fragments.values()):
            response = stream.next()
            fragments[response.watch_id].append(response)
    _check_fragments(fragments[4])
    assert [len(part.events) for part in fragments[4]] == [2, 2]
    assert len(fragments[5]) == 1  # W-82: whole, whatever its size
    assert fragments[5][0].ByteSize() > _LIMIT_BYTES
    for each in fragments.values():
        events = [event for part in each for event in part.events]
        assert [event.kv.key for event in events] == [prefix + b"%d" % number for number in range(4)]
        assert {event.kv.mod_revision for event in events} == {revision}


def test_single_event_is_never_fragmented(client: Client, prefix: bytes) -> None:
    """W-81: a value of 1.4 MiB, and a previous value of the same size."""
    value = bytes(1400 << 10)
    client.put(prefix, value)
    with client.watch() as stream:
        stream.create(prefix, fragment=True, prev_kv=True)
        client.put(prefix, value)
        response = stream.next()
    assert (response.fragment, len(response.events)) == (False, 1)
    assert response.ByteSize() > _LIMIT_BYTES


# --- slow readers -------------------------------------------------------------------------------------------


def _put_many(client: Client, prefix: bytes, count: int, size: int) -> list[int]:
    pending = [
        client.calls.KV.Put.future(rpc_pb2.PutRequest(key=prefix + b"%d" % (number % 10), value=bytes(size)))
        for number in range(count)
    ]
    return sorted(each.result(timeout=PATIENCE_S).header.revision for each in pending)


def test_a_slow_reader_loses_nothing_and_delays_no_other(client: Client, slow_client: Client, prefix: bytes) -> None:
    """W-91: 12 MB, far more than any window or queue holds."""
    with slow_client.watch() as slow, slow_client.watch() as fast:
        slow.create(prefix, prefix_end(prefix))
        fast.create(prefix, prefix_end(prefix))
        revisions = _put_many(client, prefix, 600, 20_000)
        for stream in (fast, slow):
            received = [event.kv.mod_revision for event in stream.events(600)]
            assert received == revisions
        last = client.put(prefix).header.revision
        assert [event.kv.mod_revision for event in slow.events(1)] == [last]


def test_a_slow_reader_is_overtaken_by_a_compaction(client: Client, slow_client: Client, prefix: bytes) -> None:
    """W-41, W-54: it gets events without gaps, and then the cancellation."""
    with slow_client.watch() as stream:
        stream.create(prefix, prefix_end(prefix))
        revisions = _put_many(client, prefix, 400, 100_000)
        client.compact(revisions[-1])
        received: list[int] = []
        while not (response := stream.next()).canceled:
            received += [event.kv.mod_revision for event in response.events]
            assert len(received) < len(revisions)
        assert received == revisions[: len(received)]
        assert response.compact_revision == revisions[-1]
        assert (response.cancel_reason, response.header.revision) == ("", 0)


@pytest.mark.parametrize("spread", [1, 7, 40])
def test_watchers_that_join_while_others_write(client: Client, prefix: bytes, spread: int) -> None:
    """W-10, W-11, W-54: each sees every revision from its start on, once and in order."""
    count = 300
    first = client.revision() + 1
    last = first + count - 1
    with client.watch() as stream:
        writer = threading.Thread(target=_write, args=(client, prefix, count))
        writer.start()
        starts: dict[int, int] = {}
        received: dict[int, list[int]] = {}
        for number in range(12):
            start = first + number * spread
            stream.request_create(prefix, prefix_end(prefix), start_revision=start)
            starts[number] = start
        while len(received) < len(starts) or any(revisions[-1] < last for revisions in received.values()):
            response = stream.next()
            received.setdefault(response.watch_id, [starts[response.watch_id] - 1])
            received[response.watch_id] += [event.kv.mod_revision for event in response.events]
        writer.join()
    for watch_id, start in starts.items():
        assert received[watch_id][1:] == list(range(start, last + 1))


def test_a_thousand_watchers_on_one_stream(client: Client, prefix: bytes) -> None:
    """W-13, W-54."""
    with client.watch() as stream:
        assert [stream.create(prefix).watch_id for _ in range(1000)] == list(range(1000))
        revisions = [client.put(prefix).header.revision for _ in range(3)]
        received: dict[int, list[int]] = {}
        while sum(map(len, received.values())) < 3000:
            response = stream.next()
            received.setdefault(response.watch_id, []).extend(event.kv.mod_revision for event in response.events)
    assert set(received) == set(range(1000))
    assert all(each == revisions for each in received.values())


# --- lease expiry -------------------------------------------------------------------------------------------


def test_expiry_is_one_response_in_key_order(client: Client, prefix: bytes) -> None:
    """W-59, L-11, L-14, L-16: not before the TTL is over."""
    granted_at = time.monotonic()
    lease = client.grant(2)
    assert lease.TTL == 2
    tails = (b"c", b"a", b"b", b"a/", b"\xff", b"k" * 600)
    before = client.txn(success=[put_op(prefix + tail, lease=lease.ID) for tail in tails]).header.revision
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix), prev_kv=True, start_revision=before + 1)
        response = stream.next()
        assert time.monotonic() - granted_at >= 2
    assert [event.kv.key for event in response.events] == [
        prefix + tail for tail in (b"a", b"a/", b"b", b"c", b"k" * 600, b"\xff")
    ]
    assert {(event.type, event.kv.mod_revision) for event in response.events} == {(1, before + 1)}
    assert {event.prev_kv.lease for event in response.events} == {lease.ID}
    assert client.time_to_live(lease.ID).TTL == -1


# --- restarts -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kill", [pytest.param(False, marks=pytest.mark.slow), True], ids=["SIGTERM", "SIGKILL"])
def test_watch_resumes_after_a_restart(start_server: StartServer, connected: Connected, kill: bool) -> None:
    """W-60, W-95: the same events for the same start revision, and resuming leaves no gap."""
    server = start_server()
    client = connected(server)
    for number in range(30):
        client.put(b"k%d" % (number % 4), b"%d" % number)
    client.delete(b"k", b"l")
    lease = client.grant(60).ID
    client.put(b"k9", lease=lease)
    now = client.revision()

    def read_all(count: int) -> list[bytes]:
        with client.watch() as stream:
            stream.create(b"k", b"l", start_revision=2, prev_kv=True)
            return [event.SerializeToString(deterministic=True) for event in stream.events(count)]

    before = read_all(35)
    if kill:
        server.kill9()
    else:
        server.terminate()
    server.start()
    client = connected(server)
    assert client.revision() == now
    assert read_all(35) == before
    with client.watch() as stream:
        stream.create(b"k", b"l", start_revision=now)
        assert client.put(b"k0").header.revision == now + 1
        assert [event.kv.mod_revision for event in stream.events(2)] == [now, now + 1]


@pytest.mark.direct_only("the proxy does not pass on progress requests")
def test_watch_can_resume_from_a_progress_revision(client: Client, prefix: bytes) -> None:
    """W-76, W-95: resuming after it repeats nothing and misses nothing."""
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix))
        before = client.put(prefix + b"a").header.revision
        assert [event.kv.mod_revision for event in stream.events(1)] == [before]
        elsewhere = client.put(b"other/" + prefix).header.revision
        stream.request_progress()
        while (progress := stream.next()).header.revision < elsewhere:
            stream.request_progress()
    expected = [client.put(prefix + b"b").header.revision for _ in range(2)]
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix), start_revision=progress.header.revision + 1)
        expected.append(client.put(prefix + b"c").header.revision)
        assert [event.kv.mod_revision for event in stream.events(3)] == expected


@pytest.mark.direct_only("the proxy sends no fragments")
def test_initial_history_is_fragmented(client: Client, prefix: bytes) -> None:
    """W-83, W-80: existing history that exceeds the limit."""
    start = client.put(prefix + b"0", bytes(900 << 10)).header.revision
    for number in (1, 2, 3):
        client.put(prefix + b"%d" % number, bytes(900 << 10))
    with client.watch() as stream:
        stream.create(prefix, prefix_end(prefix), start_revision=start, fragment=True)
        sizes: list[int] = []
        received: list[int] = []
        while len(received) < 4:
            response = stream.next()
            sizes.append(response.ByteSize())
            received += [event.kv.mod_revision for event in response.events]
    assert received == list(range(start, start + 4))
    assert max(sizes) < 2 << 20


def test_reading_and_then_watching_leaves_no_gap(client: Client, prefix: bytes) -> None:
    """W-96: from the revision after that of the read, while others write."""
    stopping = threading.Event()
    written: list[int] = []

    def write() -> None:
        while not stopping.is_set():
            written.append(client.put(prefix + b"%d" % (len(written) % 5)).header.revision)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(5):
            enough = len(written) + 20
            wait_until("more is written", lambda enough=enough: len(written) > enough)
            read = client.range(prefix, prefix_end(prefix)).header.revision
            with client.watch() as stream:
                stream.create(prefix, prefix_end(prefix), start_revision=read + 1)
                received: list[int] = []
                while len(received) < 20:
                    received += [event.kv.mod_revision for event in stream.next().events]
            assert received == list(range(read + 1, read + 1 + len(received)))
    finally:
        stopping.set()
        writer.join()


def _anonymous_kib(server: Server) -> int:
    """The process's anonymous resident memory."""
    lines = Path(f"/proc/{server.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:"))


@pytest.mark.beyond_etcd("W-92: measures raftkv's own memory")
def test_slow_watchers_do_not_buffer_unread_events(start_server: StartServer, connected_slowly: Connected) -> None:
    """W-92: 20 of them, and 20 MB that none of them reads."""
    server = start_server()
    client = connected_slowly(server)
    streams = [client.watch() for _ in range(20)]
    try:
        for stream in streams:
            stream.create(b"k", b"l")
        for number in range(50):
            client.put(b"k%d" % number, bytes(100_000))
        before = _anonymous_kib(server)
        for number in range(200):
            client.put(b"k%d" % (number % 50), bytes(100_000))
        grown = _anonymous_kib(server) - before
        assert grown < 100_000, "400 MB wait for readers; they must not wait in memory"
        for stream in streams[:2]:
            assert len(stream.events(250)) == 250
    finally:
        for stream in streams:
            stream.__exit__()
