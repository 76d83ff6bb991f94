"""The steps of administrators, with sleeping processes as members and a list of members in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from chaos.faults import operations
from chaos.harness.admin import GaveUpError
from chaos.harness.cluster import Cluster
from chaos.harness.member import Member
from raftkv.client import Member as Part

SLEEP = ("sh", "-c", "exec sleep 60")


def url_of(member: Member) -> str:
    return f"http://{member.name}:2380"


class Memory:
    """An administrator's view of a cluster that does at once what it is told."""

    def __init__(self, members: list[Member]) -> None:
        self.ids = count(1)
        self.parts = {url_of(each): Part(next(self.ids), each.name, (url_of(each),), (), False) for each in members}
        self.rejects = False
        self.client: Any = SimpleNamespace(
            members=SimpleNamespace(add=self.add, remove=self.remove, promote=self.promote)
        )

    async def add(self, url: str, learner: bool) -> None:
        self.parts[url] = Part(next(self.ids), "", (url,), (), learner)

    async def remove(self, part_id: int) -> None:
        self.parts = {url: each for url, each in self.parts.items() if each.id != part_id}

    async def promote(self, part_id: int) -> None:
        self.parts = {
            url: Part(each.id, each.name, each.peer_urls, (), each.is_learner and each.id != part_id)
            for url, each in self.parts.items()
        }

    async def members(self, _within_s: float) -> tuple[Part, ...]:
        return tuple(self.parts.values())

    async def change_members(
        self, change: Callable[[], Awaitable[object]], is_done: Callable[[tuple[Part, ...]], bool], _within_s: float
    ) -> None:
        if self.rejects:
            raise GaveUpError("etcdserver: no leader")
        if not is_done(tuple(self.parts.values())):
            await change()


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.setattr(operations, "EXIT_WITHIN_S", 0.0)
    cluster = Cluster(3, tmp_path, spare=1)
    for member in cluster.members:
        member.prepare(SLEEP)
        member.start()
    launch = SimpleNamespace(peer_url=url_of, command=lambda *_, **__: SLEEP)
    yield SimpleNamespace(
        cluster=cluster,
        launch=launch,
        admin=Memory(cluster.members),
        size=3,
        processes=asyncio.Lock(),
        now_s=lambda: 0.0,
    )
    cluster.stop()


def test_a_member_without_a_disk_is_removed_before_another_one_is_replaced(site: Any) -> None:
    """Its removal was given up. If it counted as the new member, the next removal would end the majority."""
    first, second, third = site.cluster.members
    lost = site.admin.parts[url_of(first)].id

    async def operate() -> None:
        site.admin.rejects = True
        with pytest.raises(GaveUpError):
            await operations.lose(site, None, first)  # type: ignore[arg-type]
        site.admin.rejects = False
        await operations.replace(site, None, third)  # type: ignore[arg-type]

    asyncio.run(operate())
    voters = [each for each in site.admin.parts.values() if not each.is_learner]
    assert lost not in {each.id for each in voters}
    assert len(voters) == 3
    assert {url_of(each) for each in site.cluster.members if each.pid} == set(site.admin.parts)
    assert url_of(second) in site.admin.parts
    assert url_of(third) not in site.admin.parts
