"""The link to one peer: connecting, non-blocking sends, and detecting an unresponsive peer, on a fake clock."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, Final

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft.types import Message, MessageType
from raftkv.rpc.channel import ChannelState
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.transport import link as module
from raftkv.server.transport import protocol as p
from raftkv.server.transport.link import Link
from raftkv.version import RAFTKV_VERSION
from tests.support.fakes import FakeLoop
from tests.unit.server.peers_support import ME, MINE, PEER, PEER_DATA, FakeHost, handshake

HEARTBEAT = Message(MessageType.HEARTBEAT, PEER, sender=ME, term=2)
TICK_S = 0.1
OWN_URLS = ("http://a:1", "http://a:2")


class Stream:
    def __init__(self, client: Any, metadata: Any) -> None:
        self.client = client
        self.metadata = metadata
        self.sent: list[bytes] = []
        self.queued_bytes = 0
        self.closed = False

    def send(self, data: bytes) -> bool:
        assert not self.closed
        self.sent.append(data)
        return True

    def end(self, code: Code, text: str) -> None:
        if not self.closed:
            self.closed = True
            self.client.on_closed(code, text)


OUTGOING: Final = object()
"""The TLS context of a link, which only passes it on."""


class FakeChannel:
    """One connection. The test says how its streams and calls end."""

    created: list[FakeChannel]

    def __init__(self, loop: FakeLoop, host: str, port: int, **settings: Any) -> None:
        self.address = (settings["path"],) if settings["path"] else (host, port)
        self.tls = settings["tls"]
        self.state = ChannelState.IDLE
        self.failure = "connection refused"
        self.refused = False
        self.streams: list[Stream] = []
        self.calls: list[tuple[bytes, Any, Any, float]] = []
        self.closed = False
        self.created.append(self)

    def stream(self, path: bytes, client: Any, metadata: Any) -> Stream:
        assert path == p.MESSAGES
        assert not self.closed
        self.streams.append(Stream(client, metadata))
        return self.streams[-1]

    def unary(self, path: bytes, _request: bytes, on_done: Any, ctx: Any, timeout_s: float, _metadata: Any) -> None:
        assert not self.closed
        self.calls.append((path, on_done, ctx, timeout_s))

    def respond(self, code: Code = Code.OK, text: str = "", response: bytes = b"") -> None:
        _, on_done, ctx, _ = self.calls.pop(0)
        on_done(ctx, code, text, response)

    def close(self) -> None:
        """Like the real one, this closes all streams and calls synchronously."""
        self.closed = True
        for stream in self.streams:
            stream.end(Code.CANCELLED, "closing")
        while self.calls:
            self.respond(Code.CANCELLED, "closing")


class Harness:
    """A link, its clock, and what it reported."""

    def __init__(self, *urls: str) -> None:
        self.loop = FakeLoop()
        FakeChannel.created = []
        self.events: list[Any] = []
        self.accepted = True
        loop: Any = self.loop
        tls: Any = OUTGOING
        self.link = Link(loop, MINE, PEER, urls or ("http://b:2380",), OWN_URLS, self, tls)

    # --- the owner

    def accepts(self, peer_id: int, data_id: int) -> bool:
        self.events.append(("data", peer_id, data_id))
        return self.accepted

    def on_link_up(self, peer_id: int) -> None:
        self.events.append(("up", peer_id))

    def on_link_down(self, peer_id: int) -> None:
        self.events.append(("down", peer_id))

    def on_rejected(self, peer_id: int, rejection: RpcError) -> None:
        self.events.append(("rejected", rejection.text))

    # --- test controls ------------------------------------------------------------------------------------------------

    @property
    def channel(self) -> FakeChannel:
        return FakeChannel.created[-1]

    @property
    def stream(self) -> Stream:
        return self.channel.streams[-1]

    def tick(self, seconds: float = TICK_S) -> None:
        """Advance the clock, one tick at a time."""
        for _ in range(round(seconds / TICK_S)):
            self.loop.advance(TICK_S)
            self.link.on_tick(self.loop.time())

    def connect(self) -> None:
        self.tick()
        self.stream.client.on_message(handshake())


@pytest.fixture(autouse=True)
def _no_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "Channel", FakeChannel)
    monkeypatch.setattr(module.BulkConnection, "_dial", lambda _: None)  # test_bulk.py has the second connection


# --- connecting and sending -------------------------------------------------------------------------------------------


def test_link_is_up_after_handshake() -> None:
    """RF-42. Until then messages are dropped and counted."""
    harness = Harness()
    assert not harness.link.send(HEARTBEAT)
    harness.tick()
    assert (harness.channel.address, dict(harness.stream.metadata)) == (
        ("b", 2380),
        dict(MINE.metadata(PEER, OWN_URLS)),
    )
    assert not harness.link.send(HEARTBEAT)
    assert (harness.link.up, harness.link.lost, harness.stream.sent) == (False, 2, [])
    harness.stream.client.on_message(handshake())
    assert harness.events == [("data", PEER, PEER_DATA), ("up", PEER)]
    assert harness.link.up_since_s == harness.loop.time()
    assert harness.link.send(HEARTBEAT)
    assert harness.stream.sent == [p.seal(HEARTBEAT)]
    assert harness.link.sent_bytes == len(p.seal(HEARTBEAT))


def test_queue_for_slow_peer_is_bounded() -> None:
    """RF-42."""
    harness = Harness()
    harness.connect()
    harness.stream.queued_bytes = module.MAX_QUEUED_BYTES
    assert harness.link.send(HEARTBEAT)
    harness.stream.queued_bytes += 1
    assert not harness.link.send(HEARTBEAT)
    assert (harness.link.lost, len(harness.stream.sent)) == (1, 1)
    harness.stream.queued_bytes = 0
    assert harness.link.send(HEARTBEAT)


@pytest.mark.parametrize("handshake_bytes", [b"", b"1234567", b"123456789"])
def test_malformed_handshake_is_rejected(handshake_bytes: bytes) -> None:
    harness = Harness()
    harness.tick()
    harness.stream.client.on_message(handshake_bytes)
    assert (harness.link.up, harness.channel.closed, harness.events) == (False, True, [])
    assert_retries_after(harness, module.REJECTED_RETRY_S)


def test_peer_with_different_data_directory_is_rejected_and_retried() -> None:
    """RF-72."""
    harness = Harness()
    harness.accepted = False
    harness.connect()
    assert (harness.link.up, harness.channel.closed) == (False, True)
    assert harness.events == [("data", PEER, PEER_DATA)]
    assert_retries_after(harness, module.REJECTED_RETRY_S)
    harness.accepted = True
    harness.stream.client.on_message(handshake())
    assert harness.link.up


def test_peer_found_to_have_lost_its_data_is_disconnected() -> None:
    """RF-72: it connected before its first data directory was known here."""
    harness = Harness()
    harness.link.check()
    harness.connect()
    harness.link.check()
    assert harness.link.up
    harness.accepted = False
    harness.link.check()
    assert (harness.link.up, harness.channel.closed) == (False, True)
    data, up, down = ("data", PEER, PEER_DATA), ("up", PEER), ("down", PEER)
    assert harness.events == [data, up, data, data, down]
    assert_retries_after(harness, module.REJECTED_RETRY_S)


def assert_retries_after(harness: Harness, seconds: float) -> None:
    def streams() -> int:
        return sum(len(each.streams) for each in FakeChannel.created)

    before = streams()
    harness.tick(seconds - TICK_S)
    assert streams() == before
    harness.tick(2 * TICK_S)
    assert streams() == before + 1


def test_second_handshake_is_ignored() -> None:
    harness = Harness()
    harness.connect()
    since_s = harness.link.up_since_s
    harness.loop.advance(1.0)
    harness.stream.client.on_message(handshake())
    assert (harness.link.up_since_s, harness.events.count(("up", PEER))) == (since_s, 1)


# --- losing the connection --------------------------------------------------------------------------------------------


def test_lost_connection_is_reported_once_and_reopened() -> None:
    harness = Harness()
    harness.connect()
    harness.stream.end(Code.UNAVAILABLE, "connection lost")
    assert harness.events[-1] == ("down", PEER)
    assert (harness.link.up, harness.link.disconnects, harness.link.send(HEARTBEAT)) == (False, 1, False)
    harness.connect()
    assert harness.events[-1] == ("up", PEER)
    assert harness.link.send(HEARTBEAT)
    assert len(FakeChannel.created) == 1, "the channel reconnects by itself"


def test_failed_attempt_is_not_a_disconnect() -> None:
    harness = Harness()
    for _ in range(3):
        harness.tick()
        harness.stream.end(Code.UNAVAILABLE, "there is no connection available")
    assert (harness.events, harness.link.disconnects) == ([], 0)


def test_connect_now_skips_backoff() -> None:
    """The peer has just started, and a vote for it would be lost until the link is up."""
    harness = Harness()
    harness.tick()
    harness.stream.end(Code.UNAVAILABLE, "connection refused")
    harness.channel.state = ChannelState.BACKING_OFF
    harness.tick()
    waiting = harness.channel
    harness.link.connect_now()
    assert waiting.closed
    assert len(FakeChannel.created) == 2
    assert len(harness.channel.streams) == 1
    harness.link.connect_now()
    assert (len(FakeChannel.created), len(harness.channel.streams)) == (2, 1), "one attempt at a time"
    harness.stream.client.on_message(handshake())
    harness.link.connect_now()
    assert (harness.link.up, len(FakeChannel.created)) == (True, 2)
    harness.link.close()
    harness.link.connect_now()
    assert len(FakeChannel.created) == 2


def test_rejection_is_reported_and_retried() -> None:
    """The peer may not know this member yet."""
    harness = Harness()
    harness.tick()
    harness.stream.end(Code.FAILED_PRECONDITION, p.TEXT_REMOVED)
    assert harness.events == [("rejected", p.TEXT_REMOVED)]
    assert_retries_after(harness, module.REJECTED_RETRY_S)


def test_next_url_is_tried_if_one_fails() -> None:
    harness = Harness("http://b:1", "http://c:2")
    dialled = []
    for _ in range(3):
        harness.tick()
        dialled.append((harness.link.url, harness.channel.address))
        harness.channel.state = ChannelState.BACKING_OFF
        harness.stream.end(Code.UNAVAILABLE, "there is no connection available")
        harness.tick()
    assert dialled == [("http://b:1", ("b", 1)), ("http://c:2", ("c", 2)), ("http://b:1", ("b", 1))]
    assert all(each.closed for each in FakeChannel.created)


def test_unreachable_peer_is_logged_periodically(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness()
    harness.tick()
    harness.stream.end(Code.UNAVAILABLE, "there is no connection available")
    harness.channel.state = ChannelState.BACKING_OFF
    harness.tick(2 * module.REPORT_EVERY_S - 1.0)
    assert (len(FakeChannel.created), len(harness.channel.streams)) == (1, 1)
    assert [record.getMessage() for record in caplog.records] == ["peer is unreachable"] * 2
    assert [record.__dict__["kv"]["reason"] for record in caplog.records] == ["connection refused"] * 2
    harness.channel.state = ChannelState.IDLE
    harness.connect()
    assert harness.link.up


@pytest.mark.parametrize(
    ("url", "address", "tls"),
    [
        ("http://b:2380", ("b", 2380), None),
        ("https://b:2380", ("b", 2380), OUTGOING),
        ("unix:///run/b", ("/run/b",), None),
        ("unixs://b:2380", ("b:2380",), OUTGOING),
    ],
)
def test_url_scheme_decides_transport_and_tls(url: str, address: tuple[object, ...], tls: object) -> None:
    """H-06, TLS-09."""
    harness = Harness(url)
    harness.connect()
    assert (harness.channel.address, harness.channel.tls, harness.link.up) == (address, tls, True)


@pytest.mark.parametrize("url", ["quic://b:2380", "http://b", "b:2380"])
def test_unsupported_url_is_logged_and_not_dialled(caplog: pytest.LogCaptureFixture, url: str) -> None:
    """A member of another version may have written it into the list."""
    harness = Harness(url)
    harness.tick(2 * module.REPORT_EVERY_S - 1.0)
    assert FakeChannel.created == []
    assert [record.getMessage() for record in caplog.records] == ["peer is unreachable"] * 2
    assert [record.__dict__["kv"]["urls"] for record in caplog.records] == [[url]] * 2
    assert (harness.link.up, harness.link.send(HEARTBEAT), harness.events) == (False, False, [])
    harness.link.set_urls(["http://b:2380"])
    harness.connect()
    assert harness.link.up


def test_unsupported_urls_are_skipped() -> None:
    harness = Harness("quic://b:1", "http://b:2", "b:3")
    harness.tick()
    harness.connect()
    assert (harness.link.url, harness.channel.address, harness.link.up) == ("http://b:2", ("b", 2), True)
    harness.channel.state = ChannelState.BACKING_OFF
    harness.stream.end(Code.UNAVAILABLE, "there is no connection available")
    harness.tick(4 * TICK_S)
    assert [each.address for each in FakeChannel.created] == [("b", 2), ("b", 2)]


def _lose(harness: Harness) -> None:
    harness.channel.state = ChannelState.BACKING_OFF
    harness.stream.end(Code.UNAVAILABLE, "there is no connection available")


def test_connection_is_kept_until_peer_moves_to_new_url() -> None:
    """CL-40."""
    harness = Harness("http://b:1")
    harness.connect()
    for later in ("http://c:2", "http://d:3"):
        harness.link.set_urls([later])
        assert (harness.link.up, harness.link.url, len(FakeChannel.created)) == (True, "http://b:1", 1)
    _lose(harness)
    dialled = []
    for _ in range(3):
        harness.tick(2 * TICK_S)
        dialled.append(harness.channel.address)
        _lose(harness)
    assert dialled == [("d", 3), ("b", 1), ("c", 2)]
    harness.tick()
    harness.connect()
    assert (harness.link.up, harness.link.url) == (True, "http://d:3")
    _lose(harness)
    harness.tick(4 * TICK_S)
    assert harness.channel.address == ("d", 3)


def test_new_url_is_still_tried_after_reconnecting_to_old_one() -> None:
    """CL-40."""
    harness = Harness("http://b:1")
    harness.connect()
    harness.link.set_urls(["http://c:2"])
    harness.stream.end(Code.UNAVAILABLE, "connection lost")
    harness.connect()
    assert (harness.link.up, harness.link.url) == (True, "http://b:1")
    _lose(harness)
    harness.tick(2 * TICK_S)
    assert harness.channel.address == ("c", 2)


def test_new_url_is_tried_immediately_if_peer_is_down() -> None:
    harness = Harness("http://b:1")
    harness.tick()
    first = harness.channel
    harness.link.set_urls(["http://b:1"])
    assert not first.closed, "nothing has changed"
    harness.link.set_urls(["http://d:4"])
    assert first.closed
    harness.tick()
    assert harness.channel.address == ("d", 4)


def test_advertised_url_of_connecting_peer_is_tried() -> None:
    """This member started after the peer's URL change was announced, but before the peer moved."""
    harness = Harness("http://later:1")
    harness.tick()
    _lose(harness)
    harness.link.try_also(["http://later:1", "http://now:1"])
    harness.tick(2 * TICK_S)
    assert harness.channel.address == ("now", 1)


def test_next_url_is_tried_if_another_member_listens_there() -> None:
    harness = Harness("http://b:1")
    harness.tick()
    harness.link.set_urls(["http://c:2"])
    harness.tick()
    harness.stream.end(Code.FAILED_PRECONDITION, p.TEXT_WRONG_MEMBER)
    harness.tick(2 * module.REJECTED_RETRY_S)
    assert harness.channel.address == ("b", 1)


def test_closed_link_reports_nothing() -> None:
    harness = Harness()
    harness.connect()
    before = list(harness.events)
    harness.link.close()
    harness.tick(60.0)
    assert (harness.events, harness.link.up, harness.channel.closed, len(FakeChannel.created)) == (
        before,
        False,
        True,
        1,
    )
    assert not harness.link.send(HEARTBEAT)


# --- round trips and silence ------------------------------------------------------------------------------------------


def probed(harness: Harness, seconds: float) -> None:
    """Respond to the probe in flight after this long."""
    harness.loop.advance(seconds)
    response = FakeHost().probed().SerializeToString()
    harness.channel.respond(response=response)


def test_only_a_refused_connection_is_recorded_as_refused() -> None:
    harness = Harness()
    harness.tick()
    harness.stream.end(Code.UNAVAILABLE, "connection lost")
    assert harness.link.refused_s < 0
    harness.tick()
    harness.channel.refused = True
    harness.stream.end(Code.UNAVAILABLE, "connection refused")
    assert harness.link.refused_s == harness.loop.time()


def test_what_a_peer_says_about_leading_ends_with_its_connection() -> None:
    harness = Harness()
    link = harness.link
    harness.connect()
    link.ask_for_leader()
    link.ask_for_leader()
    assert len(harness.channel.calls) == 1
    response = peer_pb2.ProbeResponse(
        version=RAFTKV_VERSION, leader=PEER, leader_priority=-3, can_lead=True, pins_leader=True
    )
    harness.channel.respond(response=response.SerializeToString())
    assert (link.says_it_leads, link.can_lead, link.pins, link.leader_priority) == (True, True, True, -3)
    harness.stream.end(Code.UNAVAILABLE, "connection lost")
    assert (link.says_it_leads, link.can_lead, link.pins, link.leader_priority) == (None, False, False, -3)


def test_the_link_to_an_older_release_is_down_until_that_process_ends() -> None:
    harness = Harness()
    link = harness.link
    harness.connect()
    for _ in range(2):
        harness.tick(module.PROBE_INTERVAL_S)
        harness.channel.respond(response=peer_pb2.ProbeResponse(version="0.6.0").SerializeToString())
        assert (link.up, link.send(HEARTBEAT), link.disconnects, link.version) == (False, False, 1, "0.6.0")
    harness.stream.end(Code.UNAVAILABLE, "connection lost")
    harness.tick(module.REJECTED_RETRY_S)
    harness.connect()
    assert link.up


def test_a_slow_probe_does_not_move_the_estimate_of_the_peers_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness()
    monkeypatch.setattr(module, "perf_counter", harness.loop.time)
    monkeypatch.setattr(module, "time", SimpleNamespace(time=harness.loop.time))
    harness.connect()
    for ahead_s, held_s in ((60, 0), (60, 45), (7, 0)):
        harness.tick(module.PROBE_INTERVAL_S + TICK_S)
        harness.loop.advance(held_s)
        response = peer_pb2.ProbeResponse(version=RAFTKV_VERSION, clock_ms=int((harness.loop.time() + ahead_s) * 1000))
        harness.channel.respond(response=response.SerializeToString())
        assert harness.link.clock_ahead_s == pytest.approx(ahead_s, abs=1.2)


def test_round_trips_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness()
    monkeypatch.setattr(module, "perf_counter", lambda: harness.loop.time())
    harness.connect()
    assert harness.link.rtt_s is None
    harness.tick()
    probed(harness, 0.016)
    link: Any = harness.link
    assert (link.rtt_s, link.median_rtt_s) == (pytest.approx(0.016), pytest.approx(0.016))
    harness.tick(module.PROBE_INTERVAL_S)
    probed(harness, 0.024)
    assert (link.rtt_s, link.version) == (pytest.approx(0.024), RAFTKV_VERSION)
    assert link.min_rtt_s == pytest.approx(0.016), "latency without load"
    harness.tick(module.PROBE_INTERVAL_S)
    probed(harness, 3.5)
    assert link.median_rtt_s == pytest.approx(0.024), "a pause of the peer is no slow network"


def test_probes_are_sent_one_at_a_time_every_second() -> None:
    harness = Harness()
    harness.connect()
    harness.tick(2.0)
    assert [(path, timeout_s) for path, _, _, timeout_s in harness.channel.calls] == [(p.PROBE, module.PROBE_TIMEOUT_S)]
    probed(harness, 0.0)
    counts = []
    for _ in range(30):
        harness.tick()
        counts.append(len(harness.channel.calls))
        while harness.channel.calls:
            probed(harness, 0.0)
    assert sum(counts) == 3


def test_unresponsive_peer_is_reconnected() -> None:
    """The network drops packets; TCP alone would notice only after minutes."""
    harness = Harness()
    harness.connect()
    harness.tick()
    first = harness.channel
    first.respond(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    assert first.closed
    assert harness.events[-1] == ("down", PEER)
    harness.connect()
    assert harness.channel is not first
    assert harness.link.up


def test_connection_without_handshake_is_closed() -> None:
    harness = Harness()
    harness.tick(2 * TICK_S)
    first = harness.channel
    first.respond(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    assert first.closed
    assert (harness.events, harness.link.disconnects) == ([], 0), "it was never up"
    harness.connect()
    assert harness.channel is not first
    assert harness.link.up


def test_other_probe_failure_keeps_connection() -> None:
    harness = Harness()
    harness.connect()
    harness.tick()
    harness.channel.respond(Code.FAILED_PRECONDITION, p.TEXT_PROTOCOL)
    assert harness.link.up
    harness.tick(module.PROBE_INTERVAL_S + TICK_S)
    assert len(harness.channel.calls) == 1


# --- unary calls ------------------------------------------------------------------------------------------------------


def test_call_without_connection_fails_as_not_sent() -> None:
    """ER-02. So the caller may always retry."""
    harness = Harness()
    done: list[Any] = []
    harness.link.call(p.FORWARD, b"r", lambda *result: done.append(result), "ctx", 1.0)
    assert done == []
    harness.loop.run()
    assert done == [("ctx", Code.UNAVAILABLE, "there is no connection available", b"")]
