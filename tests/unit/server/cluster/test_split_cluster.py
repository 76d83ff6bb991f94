"""Which responses of another cluster with the same id stop a member. tests/cluster has this with real members."""

from __future__ import annotations

import asyncio
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.server.bootstrap.initial_cluster import Reply
from raftkv.server.cluster import split_cluster
from raftkv.server.transport.protocol import Identity
from raftkv.state.membership.ids import cluster_id

ME, A, B, C, LEARNER = range(1, 6)
OWN_DATA, OTHER_DATA = 10, 11


def reply(
    voters: tuple[int, ...] = (ME, A, B), applied: int = 20, last: int = 20, data_id: int = OTHER_DATA, leader: int = A
) -> Reply:
    """From a member that has applied and received the entries up to these indexes."""
    members = [peer_pb2.MemberRecord(ID=each, data_id=data_id if each == ME else each) for each in voters]
    members.append(peer_pb2.MemberRecord(ID=LEARNER, isLearner=True))
    return Reply(
        peer_pb2.ProbeResponse(leader=leader, last_index=last),
        peer_pb2.MembersResponse(members=members, leader=leader, committed=applied),
    )


def linked_to(*members: int) -> Reply:
    made = reply()
    made.probe.links.mutual.extend(members)
    return made


_LONG = int(split_cluster.LINKED_S) + 2
"""Phases, of which each takes a second."""
_GROWN = reply((ME, A, B, C), applied=30, last=30)
_CASES: dict[str, tuple[list[dict[int, Reply]], bool]] = {
    "a learner that names a leader": ([{LEARNER: reply()}] * 2, False),
    "a follower that names a leader": ([{B: reply()}] * 2, False),
    "a deposed leader that appends": ([{A: reply()}, {A: reply(last=25)}], False),
    "a voter and a learner": ([{A: reply(), LEARNER: reply()}], False),
    "half of the voters": ([{A: _GROWN, B: _GROWN}], False),
    "voters that run one after the other": ([{A: reply()}, {B: reply()}], False),
    "a majority by an outdated member list": ([{A: _GROWN, B: reply()}], False),
    "a learner that applies what it had": ([{LEARNER: reply(applied=10)}, {LEARNER: reply()}], False),
    "a release that does not tell its last index": ([{LEARNER: reply(last=0)}] * 2, False),
    "new members of this member's own cluster": ([{A: reply(data_id=OWN_DATA), B: reply(data_id=OWN_DATA)}], False),
    "a link to a voter that has just hung": ([{A: linked_to(B)}] * (_LONG - 1) + [{A: linked_to()}], False),
    "a link to a learner": ([{A: linked_to(LEARNER)}] * _LONG, False),
    "an idle majority of which one voter responds": ([{A: linked_to(B)}] * _LONG, True),
    "a majority": ([{A: reply(), B: reply()}], True),
    "a majority that has no leader yet": ([{A: reply(leader=0), B: reply(leader=0)}], True),
    "a majority of a release that does not tell its last index": ([{A: reply(last=0), B: reply(last=0)}], True),
    "a learner that applies new entries, however late": (
        [{LEARNER: reply(applied=applied, last=applied + 5)} for applied in (15, 18, 21)],
        True,
    ),
}


@pytest.mark.sources
@pytest.mark.parametrize("founders", [(ME,), (ME, A, B)], ids=["alone", "with others"])
@pytest.mark.parametrize(("phases", "stops"), _CASES.values(), ids=_CASES)
async def test_only_evidence_of_a_majority_stops_a_member_that_has_founded_alone(
    monkeypatch: pytest.MonkeyPatch, phases: list[dict[int, Reply]], stops: bool, founders: tuple[int, ...]
) -> None:
    """In each phase, those members run, and call one after the other."""
    running: dict[int, Reply] = {}

    async def ask_member(_identity: Identity, member: peer_pb2.MemberRecord, *_rest: object) -> Reply | str:
        return running.get(member.ID, "connection refused")

    monkeypatch.setattr(split_cluster, "ask_member", ask_member)
    asked: list[Any] = []
    ended: list[Exception] = []
    lifecycle = SimpleNamespace(spawn=asked.append, end=ended.append, stopped=asyncio.Future())
    clock = SimpleNamespace(time=float)
    raft: Any = SimpleNamespace(loop=clock, core=SimpleNamespace(lead=ME), lifecycle=lifecycle)
    peers: Any = SimpleNamespace(identity=Identity(cluster_id(founders), ME, OWN_DATA), own_urls=tuple)
    split = split_cluster.SplitCluster(raft, peers, str, None)
    for second, phase in enumerate(phases):
        running, clock.time = phase, partial(float, second)
        for member_id in running:
            split.on_unknown_caller(member_id, ())
            while asked:
                await asked.pop()
    assert bool(ended) == (stops and founders == (ME,))
