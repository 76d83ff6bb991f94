"""A replica that applies in short steps and is defragmented meanwhile equals one that does neither."""

from __future__ import annotations

import random

import pytest

from raftkv.state.apply import prefix_quotas
from raftkv.state.apply.applier import Policy
from raftkv.state.lease import lessor
from raftkv.state.mvcc import writer
from raftkv.steps import run_to_end
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from raftkv.version import QUOTAS_VERSION
from tests.unit.state.apply import test_prefix_quotas as quota_tests
from tests.unit.state.apply.support import Machine, compact, machines
from tests.unit.state.apply.test_prefix_quotas import Model, next_entry, usage, version

LONG_KEYS = tuple(b"a/b/" + b"l" * size + end for size in (470, 1200) for end in (b"1", b"2", b"3"))
"""They share their truncated form, so the table of a lease's keys has them out of order."""


def catch_up(machine: Machine, job: Defragmentation) -> None:
    if not job.done or machine.backend.advance_defragment(job):
        run_to_end(job.steps())
        job.sync()


def swap(machine: Machine, job: Defragmentation) -> None:
    catch_up(machine, job)
    machine.backend.finish_defragment(job)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_rounds_during_long_entries_lose_nothing(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(quota_tests, "KEYS", quota_tests.KEYS + LONG_KEYS)
    rng, model = random.Random(seed), Model()
    partial_rounds = 0
    with machines(2) as (plain, busy):
        for each in (plain, busy):
            each.apply(version(QUOTAS_VERSION))
        for _ in range(4):
            job = busy.backend.begin_defragment()
            catch_up(busy, job)
            for _ in range(25):
                requests = [model.draw(rng)[0] for _ in range(rng.randint(1, 8))]
                if rng.random() < 0.1:
                    requests.append(compact(plain.store.current_revision))
                entry = next_entry(plain, requests)
                plain.applier.apply([entry])
                with monkeypatch.context() as short:
                    short.setattr(prefix_quotas, "STEP_WORK", 2)
                    short.setattr(lessor, "KEYS_PER_STEP", 2)
                    short.setattr(writer, "KEYS_PER_STEP", 2)
                    for _ in busy.applier.apply([entry], Policy(rng.choice((0, 8, 20)))).long_entry or ():
                        if rng.random() < 0.2:
                            partial_rounds += busy.backend.is_partially_applied
                            catch_up(busy, job)
                for each in (plain, busy):
                    while each.store.compaction.pending:
                        each.backend.reserve_batch(0, 100, deletes_events=True)
                        each.store.compaction.remove_batch(each.backend.begin_write(), 10)
                assert busy.applier.state_hash == plain.applier.state_hash
            swap(busy, job)
            assert busy.content() == plain.content()
            busy.crash()
            assert busy.applier.state_hash == plain.applier.state_hash
            assert usage(busy) == model.usage(model.keys)
    assert partial_rounds
