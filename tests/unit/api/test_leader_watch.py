"""Streams that want a leader end when it has been gone for long (G-21)."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.leader_watch import LeaderWatch
from tests.unit.api.support import FakeCall


def watch(leader: int, **metadata: str) -> tuple[Any, LeaderWatch]:
    node: Any = SimpleNamespace(leader_id=leader)
    call: Any = FakeCall(None, **metadata)
    return node, LeaderWatch(node, 1.0, call)


def test_three_election_timeouts_without_a_leader_are_too_many() -> None:
    """G-21: in one piece; counted from the first look at which there was none."""
    node, seen = watch(1, hasleader="true")
    assert not seen.is_lost(0.0)
    node.leader_id = 0
    assert [seen.is_lost(now) for now in (10.0, 11.0, 12.9)] == [False, False, False]
    node.leader_id = 2
    assert not seen.is_lost(13.0)
    node.leader_id = 0
    assert [seen.is_lost(now) for now in (14.0, 16.9, 17.0, 18.0)] == [False, False, True, True]


@pytest.mark.parametrize("metadata", [{}, {"hasleader": "false"}, {"hasleader": "True"}, {"hasLeader": "true"}])
def test_streams_that_did_not_ask_for_a_leader_stay(metadata: dict[str, str]) -> None:
    """G-22, G-20: the exact words."""
    _, seen = watch(0, **metadata)
    assert not any(seen.is_lost(float(now)) for now in range(100))
