"""A member is ready when it serves clients, or when it can only wait for other members (F-09)."""

from __future__ import annotations

from raftkv.server.bootstrap.readiness import ELECTIONS, Readiness


class Harness:
    def __init__(self) -> None:
        self.leader = 0
        self.notified: list[str] = []
        self.readiness = Readiness(100.0, 1.0, lambda: self.leader, self.notified.append)

    def tick(self, now: float) -> None:
        self.readiness.on_tick(now)


def test_member_serving_clients_is_ready() -> None:
    harness = Harness()
    harness.tick(100.1)
    assert harness.notified == []
    harness.readiness.serves_clients()
    harness.tick(200.0)
    assert harness.notified == ["READY=1\nSTATUS=Serving clients"]


def test_member_without_leader_becomes_ready_after_timeout() -> None:
    harness = Harness()
    harness.tick(100.0 + ELECTIONS - 0.1)
    assert harness.notified == []
    for late in (0.0, 1.0):
        harness.tick(100.0 + ELECTIONS + late)
    assert [each.split("\n")[0] for each in harness.notified] == ["READY=1"]
    harness.readiness.serves_clients()
    assert harness.notified[1:] == ["READY=1\nSTATUS=Serving clients"]


def test_member_with_leader_is_not_ready_until_it_serves() -> None:
    """A rolling restart must not stop two members immediately."""
    harness = Harness()
    harness.leader = 7
    harness.tick(160.0)
    assert harness.notified == []
    harness.leader = 0
    harness.tick(160.0 + ELECTIONS)
    assert len(harness.notified) == 1
