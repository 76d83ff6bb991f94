"""Keeping the links in sync with the member list, and reporting lost messages."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.raft.types import ConfState, Message, MessageType, Snapshot
from raftkv.server.transport import links as module
from raftkv.server.transport.links import Links
from raftkv.state.membership.members import Member
from tests.support.fakes import FakeLoop
from tests.unit.server.peers_support import ME, MINE


class FakeLink:
    def __init__(
        self, _loop: Any, _identity: Any, peer_id: int, urls: Any, own_urls: Any, _owner: Any, _tls: Any
    ) -> None:
        self.peer_id = peer_id
        self.own_urls = own_urls
        self.urls = [tuple(urls)]
        """Every set of URLs that it was given."""
        self.sent: list[Message] = []
        self.flushed = 0
        """How many of them were flushed."""
        self.full = False
        self.closed = False
        self.ticks: list[float] = []
        self.connected_since_s: float | None = 7.0

    def flush(self) -> None:
        self.flushed = len(self.sent)

    def send(self, message: Message) -> bool:
        if not self.full:
            self.sent.append(message)
        return not self.full

    def set_urls(self, urls: Any) -> None:
        self.urls.append(tuple(urls))

    def on_tick(self, now: float) -> None:
        self.ticks.append(now)

    def close(self) -> None:
        self.closed = True


class Harness:
    def __init__(self) -> None:
        self.loop = FakeLoop()
        this: Any = self
        self.own_urls = ("http://me:1",)
        self.links = Links(this.loop, MINE, lambda: self.own_urls, this)
        self.unsent: list[Message] = []
        self.left: list[int] = []
        self.offered: list[int] = []

    def on_message_lost(self, message: Message) -> None:
        self.unsent.append(message)

    def on_link_closed(self, peer_id: int) -> None:
        self.left.append(peer_id)

    def on_snapshot_offered(self, member_id: int) -> None:
        self.offered.append(member_id)

    def update(self, *ids: int) -> None:
        self.links.update([Member(each, (f"http://m{each}:1",)) for each in (ME, *ids)])

    def link(self, peer_id: int) -> Any:
        return self.links.get(peer_id)

    def tick(self, seconds: float) -> None:
        self.loop.advance(seconds)
        self.links.on_tick(self.loop.time())

    @property
    def peers(self) -> list[int]:
        return [each.peer_id for each in self.links]


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Harness:
    """Members 1 and 2, in addition to this one."""
    monkeypatch.setattr(module, "Link", FakeLink)
    made = Harness()
    made.update(1, 2)
    return made


def message(to: int, kind: MessageType = MessageType.APP) -> Message:
    snapshot = Snapshot(5, 3, ConfState(voters=(ME, to))) if kind is MessageType.SNAP else None
    return Message(kind, to, sender=ME, term=2, snapshot=snapshot)


def test_every_peer_has_one_link(harness: Harness) -> None:
    assert harness.peers == [1, 2]
    first = harness.link(1)
    harness.update(1, 2, 3)
    assert harness.peers == [1, 2, 3]
    assert harness.link(1) is first
    assert first.urls == [("http://m1:1",)] * 2
    assert harness.links.get(ME) is None


def test_new_link_advertises_current_own_urls(harness: Harness) -> None:
    """CL-40."""
    harness.own_urls = ("http://me:2",)
    harness.update(1, 2, 3)
    assert [harness.link(each).own_urls for each in (1, 2, 3)] == [("http://me:1",), ("http://me:1",), ("http://me:2",)]


def test_url_change_updates_existing_link(harness: Harness) -> None:
    """CL-40."""
    harness.links.update([Member(1, ("http://new:1",)), Member(2, ("http://m2:1",))])
    assert [harness.link(each).urls[-1] for each in (1, 2)] == [("http://new:1",), ("http://m2:1",)]


def test_link_to_removed_member_lingers_and_then_closes(harness: Harness) -> None:
    """CL-34, RF-64. The entry that removes it still has to reach it."""
    gone = harness.link(1)
    harness.update(2)
    harness.links.send([message(1)])
    assert len(gone.sent) == 1
    assert (harness.links.connected_since(1), harness.links.connected_since(2)) == (None, 7.0)
    harness.tick(module.LINGER_S / 2)
    harness.update(2)
    assert (harness.peers, gone.closed, harness.left) == ([1, 2], False, [])
    harness.tick(module.LINGER_S / 2)
    assert (harness.peers, gone.closed, harness.left) == ([2], True, [1])
    harness.tick(10.0)
    assert harness.left == [1]


def test_link_that_passes_only_small_messages_is_used_but_does_not_count_as_connected(harness: Harness) -> None:
    vars(harness.link(1)).update(up=True, connected_since_s=None)
    links = harness.links
    assert (links.can_send(1), links.reaches(1), links.connected_since(1)) == (True, False, None)


def test_link_stays_if_member_reappears_in_list(harness: Harness) -> None:
    """As when the members are loaded from a snapshot."""
    harness.update(2)
    harness.update(1, 2)
    harness.tick(2 * module.LINGER_S)
    assert (harness.peers, harness.left, harness.links.connected_since(1)) == ([1, 2], [], 7.0)


# --- unlisted members -------------------------------------------------------------------------------------------------


def test_unlisted_member_has_link_while_connected(harness: Harness) -> None:
    """Thesis §4.1: it may be the leader, added while this member was down."""
    harness.links.add_unlisted(9, ("http://m9:1",))
    link = harness.link(9)
    assert (link.urls, link.own_urls) == ([("http://m9:1",)], ("http://me:1",))
    harness.update(1, 2, 3)
    harness.tick(2 * module.LINGER_S)
    harness.links.send([message(9)])
    assert (link.sent, len(link.ticks), link.closed, harness.links.connected_since(9)) == ([message(9)], 1, False, 7.0)
    harness.links.drop_unlisted(9)
    assert (link.closed, harness.peers) == (True, [1, 2, 3])
    harness.tick(2 * module.LINGER_S)
    assert harness.left == []


def test_unlisted_member_keeps_link_when_added(harness: Harness) -> None:
    harness.links.add_unlisted(9, ("http://m9:1",))
    link = harness.link(9)
    harness.update(1, 2, 9)
    harness.links.drop_unlisted(9)
    harness.tick(2 * module.LINGER_S)
    assert harness.link(9) is link
    assert (link.closed, harness.left) == (False, [])
    harness.update(1, 2)
    harness.tick(module.LINGER_S)
    assert (link.closed, harness.left) == (True, [9]), "it is closed like the link of any member"


def test_unlisted_member_without_urls_has_no_link(harness: Harness) -> None:
    harness.links.add_unlisted(9, ())
    harness.links.drop_unlisted(9)
    assert harness.peers == [1, 2]


@pytest.mark.parametrize("leaving", [False, True])
def test_link_of_listed_member_is_not_dropped_as_unlisted(harness: Harness, leaving: bool) -> None:
    harness.update(*([2] if leaving else [1, 2]))
    first = harness.link(1)
    harness.links.add_unlisted(1, ("http://elsewhere:1",))
    harness.links.drop_unlisted(1)
    assert (harness.link(1) is first, first.closed) == (True, False)
    harness.tick(module.LINGER_S)
    assert (first.closed, harness.left) == (leaving, [1] * leaving)


# --- messages ---------------------------------------------------------------------------------------------------------


def test_messages_reach_their_receivers_in_order(harness: Harness) -> None:
    messages = [message(to, kind) for kind in (MessageType.APP, MessageType.HEARTBEAT) for to in (2, 1, 2)]
    harness.links.send(messages)
    for peer in (1, 2):
        assert harness.link(peer).sent == [each for each in messages if each.to == peer]
    assert harness.unsent == []


@pytest.mark.parametrize("kind", MessageType, ids=lambda kind: kind.name)
@pytest.mark.parametrize("to", [1, 9], ids=["full", "unknown"])
def test_lost_appends_and_snapshots_are_reported(harness: Harness, kind: MessageType, to: int) -> None:
    """RF-42. The core detects other losses by itself."""
    harness.link(1).full = True
    harness.links.send([message(to, kind), message(2, kind)])
    assert [each.to for each in harness.unsent] == [to] * (kind in (MessageType.APP, MessageType.SNAP))
    assert len(harness.link(2).sent) == 1


def test_only_sent_snapshot_counts_as_offered(harness: Harness) -> None:
    harness.link(1).full = True
    harness.links.send([message(1, MessageType.SNAP), message(2, MessageType.SNAP)])
    assert harness.offered == [2]


@pytest.mark.parametrize(
    ("voters", "trips", "expected"),
    [
        ((ME,), {}, 0.0),
        ((ME, 1), {1: 0.4}, 0.4),
        ((ME, 1, 2), {1: 0.4, 2: 0.1}, 0.1),
        ((ME, 1, 2, 3), {1: 0.4, 2: 0.1, 3: 0.2}, 0.2),
        ((ME, 1, 2, 3, 4), {1: 0.4, 2: 0.1, 3: 0.2, 4: 0.3}, 0.2),
        ((ME, 1, 2), {1: 0.4, 2: 0.3, 3: 0.1}, 0.3),
        ((ME, 1, 2, 3, 9), {1: 0.4}, 0.0),
    ],
    ids=["alone", "both", "the nearer", "two of three", "two of four", "no learner", "not known"],
)
def test_quorum_round_trip_uses_nearest_voters(
    harness: Harness, voters: tuple[int, ...], trips: dict[int, float], expected: float
) -> None:
    harness.update(*trips)
    harness.tick(10.0)
    for peer, trip in trips.items():
        harness.link(peer).min_rtt_s = trip
    assert harness.links.quorum_rtt_s(voters) == expected
