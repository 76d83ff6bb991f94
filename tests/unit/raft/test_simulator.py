"""Runs the simulator with many seeds. RAFTKV_SIM_SEED=<seed> repeats a failure."""

from __future__ import annotations

import os

import pytest

from tests.unit.raft.simulator import Simulator

SEEDS_PER_BLOCK = 20
BLOCKS = 20


def _run(seed: int, steps: int = 900) -> Simulator:
    simulator = Simulator(seed)
    try:
        simulator.run(steps)
        simulator.heal_and_demand_progress()
    except Exception as e:
        e.add_note(f"seed {seed}: {simulator.options}")
        raise
    return simulator


@pytest.mark.parametrize("block", range(BLOCKS))
def test_safety_and_liveness_hold_for_every_seed(block: int) -> None:
    for seed in range(block * SEEDS_PER_BLOCK, (block + 1) * SEEDS_PER_BLOCK):
        _run(seed)


def test_seed_from_the_environment() -> None:
    _run(int(os.environ.get("RAFTKV_SIM_SEED", "4711")), steps=3000)


def test_the_same_seed_gives_the_same_history() -> None:
    first, second = _run(7), _run(7)
    for node_id, member in first.cluster.members.items():
        assert member.state == second.cluster.members[node_id].state
        assert member.node.status() == second.cluster.members[node_id].node.status()


def test_simulator_has_elections_writes_and_reads() -> None:
    """Otherwise the other tests would check nothing."""
    runs = [_run(seed) for seed in range(6)]
    assert sum(len(run.invariants.leaders) for run in runs) > 6
    assert sum(len(run.invariants.applied) for run in runs) > 200
    assert sum(run.invariants.reads_served for run in runs) > 50
