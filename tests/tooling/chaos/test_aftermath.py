"""Checks after the faults, with fake members."""

from __future__ import annotations

from types import SimpleNamespace
from typing import ClassVar, Self

import pytest

from chaos.checkers import aftermath
from chaos.checkers.verdict import Result
from raftkv.client import HashKV, Header, OutcomeUnknown, Unavailable

MEMBERS = ("m1", "m2", "m3")


def hash_of(number: int) -> HashKV:
    return HashKV(Header(1, 1, 9, 2), number, -1, 9)


class FakeClient:
    """Responds from per-member tables."""

    rejections: ClassVar[dict[str, int]] = {}
    """Puts that fail before one works."""
    hashes: ClassVar[dict[str, HashKV]] = {}
    revisions: ClassVar[dict[str, int]] = {}
    asked: ClassVar[list[int]] = []

    def __init__(self, member: str, _timeout_s: float) -> None:
        self.member = member
        self.maintenance = self

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_exception: object) -> None: ...

    async def put(self, _key: str, _value: str) -> None:
        left = self.rejections.get(self.member, 0)
        if left:
            self.rejections[self.member] = left - 1
            raise Unavailable("no leader yet")

    async def range(self, _key: str) -> SimpleNamespace:
        return SimpleNamespace(revision=self.revisions.get(self.member, 9))

    async def hash_kv(self, revision: int) -> HashKV:
        self.asked.append(revision)
        if self.member not in self.hashes:
            raise OutcomeUnknown("gone")
        return self.hashes[self.member]

    async def close(self) -> None:
        pass


@pytest.fixture(autouse=True)
def _fake_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(aftermath, "_RETRY_INTERVAL_S", 0.01)
    for table in (FakeClient.rejections, FakeClient.hashes, FakeClient.revisions, FakeClient.asked):
        table.clear()


async def test_writes_are_retried_until_they_succeed() -> None:
    FakeClient.rejections["m2"] = 3
    after = await aftermath.writes_again(MEMBERS, FakeClient, within_s=60)
    assert after.alive == ("m1", "m2", "m3")
    assert after.verdict.result is Result.PASSED
    assert FakeClient.rejections["m2"] == 0


async def test_member_that_accepts_no_write_fails_the_check() -> None:
    FakeClient.rejections["m3"] = 1_000_000
    after = await aftermath.writes_again(MEMBERS, FakeClient, within_s=0.1)
    assert after.alive == ("m1", "m2")
    assert after.verdict.result is Result.FAILED
    assert after.verdict.evidence == ("m3 accepted no write within 0.1 s after the faults; last error: no leader yet",)


async def test_equal_hashes_pass() -> None:
    FakeClient.hashes.update(dict.fromkeys(MEMBERS, hash_of(0xABC)))
    FakeClient.revisions["m2"] = 7
    assert (await aftermath.same_hashes(MEMBERS, FakeClient)).result is Result.PASSED
    assert FakeClient.asked == [7, 7, 7], "a revision that all have applied"


async def test_different_hash_fails() -> None:
    FakeClient.hashes.update(dict.fromkeys(MEMBERS, hash_of(0xABC)), m3=hash_of(0xDEF))
    found = await aftermath.same_hashes(MEMBERS, FakeClient)
    assert found.result is Result.FAILED
    assert "m3 0x00000def" in found.evidence[0]


async def test_unresponsive_member_leaves_the_check_undecided() -> None:
    FakeClient.hashes.update(m1=hash_of(0xABC), m2=hash_of(0xABC))
    assert (await aftermath.same_hashes(MEMBERS, FakeClient, within_s=0.1)).result is Result.UNDECIDED
