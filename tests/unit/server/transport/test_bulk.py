"""A link's second connection: which messages take it, and how a slow one is told from a dead one."""

from __future__ import annotations

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft.types import Message, MessageType
from raftkv.rpc.codes import Code
from raftkv.server.transport import bulk
from raftkv.server.transport import link as module
from raftkv.server.transport.protocol import KEY_BULK, seal
from raftkv.version import RAFTKV_VERSION
from tests.unit.server.peers_support import ME, PEER
from tests.unit.server.transport.test_link import FakeChannel, Harness

APPEND = Message(MessageType.APP, PEER, sender=ME, term=2)
DOWN = ("down", PEER)


class Connected(Harness):
    """A link whose two connections work. `channel` is the latest bulk connection."""

    def __init__(self, *, passes: bool = True) -> None:
        super().__init__()
        self.received_s = 0.0
        self.connect()
        self.first = FakeChannel.created[0]
        if passes:
            self.round(arrives=True, passes=True)

    def round(self, count: int = 1, *, arrives: bool = False, passes: bool = False) -> None:
        """The peer responds to a probe on the first connection. `arrives`: it has received bytes on the second.
        `passes`: it responds to the probes there too."""
        for _ in range(count):
            while not self.first.calls:
                self.tick()
            while passes and self.channel.calls:
                self.channel.respond()
            self.received_s += arrives
            response = peer_pb2.ProbeResponse(version=RAFTKV_VERSION, bulk_received_s=self.received_s)
            response.links.outgoing.append(ME)
            self.first.respond(response=response.SerializeToString())

    def route(self, message: Message = APPEND) -> FakeChannel:
        assert self.link.send(message)
        (channel,) = (each for each in FakeChannel.created if each.streams[-1].sent)
        assert channel.streams[-1].sent.pop() == seal(message)
        return channel


@pytest.fixture(autouse=True)
def _no_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "Channel", FakeChannel)


def test_only_entries_and_what_must_follow_them_take_the_second_connection() -> None:
    harness = Connected()
    taken = {each.name for each in MessageType if harness.route(Message(each, PEER)) is not harness.first}
    assert taken == {"APP", "PROP", "SNAP", "TIMEOUT_NOW"}
    assert [KEY_BULK in dict(each.streams[0].metadata) for each in FakeChannel.created] == [False, True]


def test_a_link_carries_entries_at_once_but_counts_as_connected_after_a_large_probe() -> None:
    harness = Connected(passes=False)
    assert (harness.link.up, harness.link.is_connected, harness.route()) == (True, False, harness.channel)
    harness.round(bulk.SILENT_PROBES - 1)
    assert not harness.link.is_mutual
    harness.channel.respond()
    assert (harness.link.connected_since_s, harness.link.is_mutual) == (harness.loop.time(), True)


def test_a_slow_connection_is_kept_and_reported_as_congested() -> None:
    harness = Connected()
    for _ in range(30):
        harness.round(bulk.SILENT_PROBES - 1)
        harness.round(arrives=True)
    assert (len(FakeChannel.created), harness.route(), harness.link.fault) == (2, harness.channel, "congested")
    harness.round(arrives=True, passes=True)
    assert (DOWN in harness.events, harness.link.fault) == (False, None)


def test_a_stalled_connection_is_bypassed_until_another_passes_a_large_probe(caplog: pytest.LogCaptureFixture) -> None:
    harness = Connected()
    harness.round(bulk.SILENT_PROBES)
    assert (harness.channel.closed, harness.events[-1]) == (True, DOWN)
    for _ in range(3 * bulk.SILENT_PROBES):
        harness.round()
        assert (harness.link.up, harness.link.is_connected, harness.route()) == (True, False, harness.first)
    assert len(FakeChannel.created) > 3
    harness.round(2, arrives=True, passes=True)
    assert (harness.link.is_connected, harness.route()) == (True, harness.channel)
    assert harness.events.count(DOWN) == 1
    assert caplog.messages.count("large messages do not reach peer, reconnecting") == 1


def test_a_stall_makes_the_link_unstable() -> None:
    """A path may pass the probes, and stall at each larger message."""
    harness = Connected()
    harness.round(bulk.SILENT_PROBES)
    harness.round(2, arrives=True, passes=True)
    assert (harness.link.is_connected, harness.link.fault) == (True, "unstable")


def test_a_link_that_keeps_reconnecting_is_unstable_until_it_holds() -> None:
    harness = Connected()
    for _ in range(bulk.UNSTABLE_DROPS):
        assert harness.link.fault is None
        harness.stream.end(Code.UNAVAILABLE, "connection lost")
        assert (harness.events.pop(), harness.route()) == (DOWN, harness.first)
        harness.round(2, arrives=True, passes=True)
    assert harness.link.fault == "unstable"
    harness.round(int(bulk.STABLE_S), arrives=True, passes=True)
    assert harness.link.fault is None


def test_the_second_connection_closes_with_the_first() -> None:
    harness = Connected()
    harness.first.streams[0].end(Code.UNAVAILABLE, "connection lost")
    assert (harness.channel.closed, harness.link.is_connected, harness.events.count(DOWN)) == (True, False, 1)
    assert not harness.link.send(APPEND)


def test_probes_of_a_closed_connection_do_not_count_for_the_next() -> None:
    harness = Connected()
    harness.round(bulk.SILENT_PROBES)
    harness.round(int(bulk.STABLE_S) + 1, arrives=True, passes=True)
    harness.round(bulk.SILENT_PROBES - 1, arrives=True)
    assert harness.link.fault is None
    harness.round(arrives=True)
    assert harness.link.fault == "congested"
