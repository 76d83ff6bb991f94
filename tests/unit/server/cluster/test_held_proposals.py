"""Forwarded proposals are held briefly during a leadership transfer."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.raft.types import Entry, EntryType, Message, MessageType
from raftkv.server.cluster import held_proposals as module
from raftkv.server.cluster.held_proposals import HeldProposals
from tests.support.fakes import FakeLoop

KEEP_S = 2.0


class Harness:
    def __init__(self) -> None:
        self.loop = FakeLoop()
        self.tried: list[int] = []
        self.usable: set[int] = set()
        loop: Any = self.loop
        self.held = HeldProposals(loop, self._is_proposed, KEEP_S)

    def _is_proposed(self, message: Message) -> bool:
        self.tried.append(message.sender)
        return message.sender in self.usable

    def add(self, sender: int, size_bytes: int = 1) -> None:
        entries = [Entry(0, 0, EntryType.NORMAL, bytes(size_bytes))]
        self.held.add(Message(MessageType.PROP, 1, sender=sender, entries=entries))

    def retry(self) -> list[int]:
        self.tried = []
        self.loop.advance(module.RETRY_S)
        return self.tried


def test_proposals_are_retried_in_order_until_accepted() -> None:
    """If the first is rejected, so are the others, and there may be thousands."""
    harness = Harness()
    for sender in (2, 3, 4):
        harness.add(sender)
    assert harness.retry() == [2]
    harness.usable = {2, 4}
    assert harness.retry() == [2, 3]
    assert harness.retry() == [3]
    harness.usable = {3, 4}
    assert harness.retry() == [3, 4]
    assert harness.loop.idle
    harness.add(5)
    assert harness.retry() == [5]


def test_held_proposal_expires() -> None:
    harness = Harness()
    harness.add(2)
    harness.loop.advance(KEEP_S / 2)
    harness.add(3)
    harness.loop.advance(KEEP_S / 2)
    assert harness.retry() == [3]
    harness.loop.advance(KEEP_S)
    assert harness.loop.idle


def test_held_proposals_are_limited_in_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_BYTES", 1000)
    harness = Harness()
    for sender, size_bytes in ((2, 700), (3, 700), (4, 100)):
        harness.add(sender, size_bytes)
    harness.usable = {2, 3, 4}
    assert harness.retry() == [2, 4]
    harness.add(3, 700)
    assert harness.retry() == [3]
