"""What other members propose while the leadership is being moved is kept for a moment."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.raft import Entry, EntryType, Message, MessageType
from raftkv.server.cluster import held_proposals as module
from raftkv.server.cluster.held_proposals import HeldProposals
from tests.unit.server.support import FakeLoop

KEEP_S = 2.0


class Scene:
    def __init__(self) -> None:
        self.loop = FakeLoop()
        self.tried: list[int] = []
        self.usable: set[int] = set()
        loop: Any = self.loop
        self.kept = HeldProposals(loop, self._is_proposed, KEEP_S)

    def _is_proposed(self, message: Message) -> bool:
        self.tried.append(message.sender)
        return message.sender in self.usable

    def add(self, sender: int, size_bytes: int = 1) -> None:
        entries = [Entry(0, 0, EntryType.NORMAL, bytes(size_bytes))]
        self.kept.add(Message(MessageType.PROP, 1, sender=sender, entries=entries))

    def try_again(self) -> list[int]:
        self.tried = []
        self.loop.advance(module.AGAIN_S)
        return self.tried


def test_they_are_tried_in_order_until_they_are_used() -> None:
    """If the first one cannot be used, nor can the others: there may be thousands, and the loop has other work."""
    scene = Scene()
    for sender in (2, 3, 4):
        scene.add(sender)
    assert scene.try_again() == [2]
    scene.usable = {2, 4}
    assert scene.try_again() == [2, 3]
    assert scene.try_again() == [3]
    scene.usable = {3, 4}
    assert scene.try_again() == [3, 4]
    assert scene.loop.idle
    scene.add(5)
    assert scene.try_again() == [5]


def test_none_is_tried_for_ever() -> None:
    """Its sender has given up by then."""
    scene = Scene()
    scene.add(2)
    scene.loop.advance(KEEP_S / 2)
    scene.add(3)
    scene.loop.advance(KEEP_S / 2)
    assert scene.try_again() == [3]
    scene.loop.advance(KEEP_S)
    assert scene.loop.idle


def test_not_too_many_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_BYTES", 1000)
    scene = Scene()
    for sender, size_bytes in ((2, 700), (3, 700), (4, 100)):
        scene.add(sender, size_bytes)
    scene.usable = {2, 3, 4}
    assert scene.try_again() == [2, 4]
    scene.add(3, 700)
    assert scene.try_again() == [3]
