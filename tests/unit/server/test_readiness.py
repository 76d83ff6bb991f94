"""A member is ready when it serves clients, or when it can only wait for other members (F-09)."""

from __future__ import annotations

from raftkv.server.bootstrap.readiness import ELECTIONS, Readiness


class Scene:
    def __init__(self) -> None:
        self.leader = 0
        self.told: list[str] = []
        self.readiness = Readiness(100.0, 1.0, lambda: self.leader, self.told.append)

    def tick(self, now: float) -> None:
        self.readiness.on_tick(now)


def test_a_member_that_serves_clients_is_ready() -> None:
    scene = Scene()
    scene.tick(100.1)
    assert scene.told == []
    scene.readiness.serves_clients()
    scene.tick(200.0)
    assert scene.told == ["READY=1\nSTATUS=Serving clients"]


def test_the_first_of_several_machines_does_not_wait_for_the_next() -> None:
    scene = Scene()
    scene.tick(100.0 + ELECTIONS - 0.1)
    assert scene.told == []
    for late in (0.0, 1.0):
        scene.tick(100.0 + ELECTIONS + late)
    assert [each.split("\n")[0] for each in scene.told] == ["READY=1"]
    scene.readiness.serves_clients()
    assert scene.told[1:] == ["READY=1\nSTATUS=Serving clients"]


def test_a_member_that_joins_a_leader_is_waited_for() -> None:
    """A rolling restart must not stop two members at once."""
    scene = Scene()
    scene.leader = 7
    scene.tick(160.0)
    assert scene.told == []
    scene.leader = 0
    scene.tick(160.0 + ELECTIONS)
    assert len(scene.told) == 1
