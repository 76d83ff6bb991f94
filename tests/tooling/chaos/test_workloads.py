"""Workloads and checkers with a store in memory, which is correct or has a bug."""

from __future__ import annotations

import asyncio
import json
import math
from pathlib import Path

import pytest

from chaos.checkers import revisions
from chaos.checkers.verdict import Result
from chaos.workloads import WORKLOADS, Workload, register, watch
from tests.tooling.chaos.workload_support import MEMBERS, make_fast, worked, world


@pytest.fixture(autouse=True)
def _fast_and_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    make_fast(monkeypatch)


def results(workload: Workload) -> dict[str, Result]:
    found = {each.law: each.result for each in workload.verdicts(math.inf)}
    found["clock"] = revisions.check("all", workload.ops()).result
    return found


def _guarded(lines: list[str]) -> int:
    """A line of the history of locks has all guarded writes of one owner."""
    return sum(len(hold["writes"]) + hold["late"] for hold in map(json.loads, lines))


@pytest.mark.parametrize("name", [name for name in WORKLOADS if name != "permission"])
def test_a_sound_store_passes(name: str, tmp_path: Path) -> None:
    workload = worked(name)
    assert set(results(workload).values()) == {Result.PASSED}
    assert workload.counts().ok > 5
    workload.write(tmp_path)
    lines = (tmp_path / f"{name}.jsonl").read_text().splitlines()
    assert all(json.loads(line)["member"] in MEMBERS for line in lines)
    assert len(lines) == (sum(workload.counts()) if name != "lock" else workload.counts().ok - _guarded(lines))


@pytest.mark.parametrize(
    ("name", "defect", "law"),
    [
        ("register", "stale", "every key is linearizable"),
        ("register", "lossy", "every key is linearizable"),
        ("register", "lossy", "clock"),
        ("append", "stale", "every key is linearizable"),
        ("append", "forgetful", "every acknowledged append is there, once"),
        ("transaction", "torn", "every transaction happens at once"),
        ("lease", "grantless", "no leased key gone early, none left over"),
        ("lock", "shared", "one owner at a time, and fenced"),
        ("lock", "expired", "one owner at a time, and fenced"),
        ("lock", "robbed", "one owner at a time, and fenced"),
        ("watch", "gaps", "events in order, once, no gap"),
        ("watch", "gaps", "events are what was written"),
        ("watch", "lossy", "events are what was written"),
        ("watch", "silent", "all watchers saw the same, to the end"),
    ],
)
def test_a_defect_is_found_by_the_law_that_it_breaks(name: str, defect: str, law: str) -> None:
    assert results(worked(name, defect))[law] is Result.FAILED


def test_renewals_that_do_nothing_are_found() -> None:
    """Longer than a TTL: a lease that is not renewed must have run out while it should not have."""
    found = results(worked("lease", "sleepy", lasts_s=1.5))
    assert found["no leased key gone early, none left over"] is Result.FAILED


def test_the_seed_decides_what_a_client_asks() -> None:
    mine = world(asyncio.Event())
    first, second = mine.rng("register-m1-0"), mine.rng("register-m1-0")
    assert [first.random() for _ in range(5)] == [second.random() for _ in range(5)]
    assert mine.rng("register-m1-0").random() != mine.rng("register-m1-1").random()
    assert mine.rng("register-m1-0").random() != mine._replace(seed=8).rng("register-m1-0").random()


def test_registers_use_every_kind_of_call_and_several_groups_of_keys() -> None:
    ops = worked("register").ops()
    assert {op.kind for op in ops} == set(dict(register.KINDS))
    assert len({op.key.rpartition("/")[0] for op in ops}) > 1


def test_watchers_move_and_all_revisions_are_read_back() -> None:
    workload = worked("watch")
    assert isinstance(workload, watch.Watch)
    moves = workload.verdicts(math.inf)[-1].checked
    assert int(moves.split()[0]) >= 3
    checked = next(each.checked for each in workload.verdicts(math.inf) if each.law == "events are what was written")
    assert int(checked.split(", ")[1].split()[0]) > 20
