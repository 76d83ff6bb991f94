"""Runs the simulator with many seeds. RAFTKV_SIM_SEED=<seed> repeats a failure."""

from __future__ import annotations

import os

import pytest

from raftkv.raft.progress import Tracker
from raftkv.raft.raft import _HANDLERS, Raft
from raftkv.raft.types import Message, MessageType, Role
from tests.unit.raft.simulator import Simulator


def _run(seed: int, steps: int = 900, **fixed: object) -> Simulator:
    simulator = Simulator(seed, **fixed)
    try:
        simulator.run(steps)
        simulator.heal_and_demand_progress()
    except Exception as e:
        e.add_note(f"seed {seed}: {simulator.options}")
        raise
    return simulator


@pytest.mark.parametrize("seed", range(400))
def test_safety_and_liveness_hold_for_every_seed(seed: int) -> None:
    _run(seed)


@pytest.mark.parametrize("seed", range(10))
def test_safety_and_liveness_hold_with_frequent_membership_changes(seed: int) -> None:
    """With the options that seeds choose, a new leader rarely gets a change while it has an uncommitted one."""
    _run(seed, steps=3000, members=5, voters=5, conf_change=0.3, crash=0.02, slow_disk=0.8)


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


# --- each condition under which a leader responds to a read without a round is needed ---------------------------------


def _respond_if(monkeypatch, condition) -> None:
    def on_read_index(raft: Raft, message: Message) -> None:
        if condition(raft, message):
            raft._respond_to_read(message.sender, raft.log.committed, message.context)
        else:
            Raft._on_read_index(raft, message)

    monkeypatch.setitem(_HANDLERS[Role.LEADER], MessageType.READ_INDEX, on_read_index)


def before_the_first_commit(monkeypatch) -> None:
    _respond_if(monkeypatch, lambda raft, message: raft.tracker.is_quorum_with(message.sender))


def learner_counted(monkeypatch) -> None:
    monkeypatch.setattr(Tracker, "is_quorum_with", lambda tracker, _other: len(tracker.voters) <= 3)


def two_of_many_voters(monkeypatch) -> None:
    def is_quorum_with(tracker: Tracker, other: int) -> bool:
        return other in tracker.voters

    monkeypatch.setattr(Tracker, "is_quorum_with", is_quorum_with)


def request_from_a_later_term(monkeypatch) -> None:
    """A follower asks every member, and neither side compares terms."""

    def forward_read(raft: Raft, context: bytes) -> None:
        raft.messages += [Message(MessageType.READ_INDEX, to, raft.id, context=context) for to in raft.tracker.peers]

    def step(raft: Raft, message: Message, step=Raft.step) -> None:
        if message.type is MessageType.READ_INDEX:
            message.term = raft.term or 1
        (Raft._on_read_index_resp if message.type is MessageType.READ_INDEX_RESP else step)(raft, message)

    monkeypatch.setattr(Raft, "forward_read", forward_read)
    monkeypatch.setattr(Raft, "step", step)
    _respond_if(monkeypatch, lambda raft, asked: raft.committed_in_term and raft.tracker.is_quorum_with(asked.sender))


STALE_LEADERS = {"check_quorum": False, "partition": 0.002, "healing": 0.0, "loss": 0.0, "crash": 0.0, "slow_disk": 0.0}
"""A deposed leader does not notice it while the partition lasts."""
PLANTED = {
    before_the_first_commit: {"members": 3, "voters": 3, "conf_change": 0.0, "loss": 0.2, "crash": 0.02},
    learner_counted: {**STALE_LEADERS, "members": 5, "voters": 3, "learners": 2, "conf_change": 0.0},
    two_of_many_voters: {**STALE_LEADERS, "members": 5, "voters": 5, "conf_change": 0.0},
    request_from_a_later_term: {**STALE_LEADERS, "members": 3, "voters": 3, "conf_change": 0.0},
}


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("plant", PLANTED)
def test_a_missing_condition_of_the_read_rule_gives_a_stale_read(plant, monkeypatch) -> None:
    def search() -> None:
        for seed in range(200):
            seeds.append(seed)
            Simulator(seed, **PLANTED[plant]).run(3000)

    seeds: list[int] = []
    with monkeypatch.context() as planting:
        plant(planting)
        with pytest.raises(AssertionError, match="stale read"):
            search()
    Simulator(seeds[-1], **PLANTED[plant]).run(3000)
