"""A hash that may not describe the agreed entry is never reported, because it would look like divergence."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from typing import Any, Final
from unittest.mock import Mock

import pytest

from raftkv.scheduler import Scheduler
from raftkv.server.integrity import content_hashes as module
from raftkv.server.integrity.content_hashes import ContentHashes
from raftkv.storage.backend.errors import TooManyPinsError

INDEX, HASH = 5, 0xABC


class Harness:
    """Acts as the store and the apply queue of a member that was asked for its hash at INDEX."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.applied = self.compacted_revision = 0
        self.can_pin = True
        self.reported: list[int] = []
        monkeypatch.setattr(module, "hash_content", self._hash)
        self._scheduler = Scheduler(asyncio.get_running_loop(), pytest.fail)
        this: Any = self
        self.hashes = ContentHashes(self._scheduler, this, this, this, Mock())
        self.hashes.hashed.subscribe(self.reported.append)
        self.hashes.request(INDEX, is_urgent=True)

    def _hash(self, _backend: object, _store: object) -> Generator[bool, None, int]:
        yield False
        if not self.can_pin:
            raise TooManyPinsError
        return HASH

    async def result(self) -> tuple[int | None, list[int]]:
        while self._scheduler:
            await asyncio.sleep(0)
        assert not self.hashes.is_pending(INDEX)
        return self.hashes.at(INDEX), self.reported


@pytest.mark.parametrize(("applied", "result"), [(INDEX, (HASH, [INDEX])), (INDEX + 1, (None, []))])
async def test_only_the_agreed_entry_is_hashed(monkeypatch: pytest.MonkeyPatch, applied: int, result: object) -> None:
    harness = Harness(monkeypatch)
    harness.hashes.on_applied(applied)
    assert await harness.result() == result


def compact(harness: Harness, *, cannot_wait: bool) -> None:
    assert harness.hashes.may_delete(cannot_wait), "an earlier compaction deletes nothing that it reads"
    harness.compacted_revision = 3
    assert harness.hashes.may_delete(cannot_wait) == cannot_wait


async def test_a_compaction_deletes_after_the_hash(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(monkeypatch)
    harness.hashes.on_applied(INDEX)
    compact(harness, cannot_wait=False)
    assert await harness.result() == (HASH, [INDEX])
    assert harness.hashes.may_delete(False)


INTERRUPTIONS: Final[dict[str, Callable[[Harness], None]]] = {
    "compaction": lambda harness: compact(harness, cannot_wait=True),
    "snapshot": lambda harness: harness.hashes.on_store_replaced(),
    "no pin": lambda harness: setattr(harness, "can_pin", False),
}


@pytest.mark.parametrize("cause", INTERRUPTIONS)
async def test_an_interrupted_hash_has_no_result(monkeypatch: pytest.MonkeyPatch, cause: str) -> None:
    harness = Harness(monkeypatch)
    harness.hashes.on_applied(INDEX)
    assert harness.hashes.is_hashing
    INTERRUPTIONS[cause](harness)
    assert await harness.result() == (None, [])
