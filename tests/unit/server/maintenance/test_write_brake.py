"""Writers are slowed only for watchers that read and still fall behind."""

import pytest

from raftkv.observability.histogram import Histogram
from raftkv.server.maintenance.write_brake import MAX_DELAY_S, WriteBrake


class Member:
    def __init__(self, backlogs=()):
        self.applied, self.timers = Histogram((1.0,)), []
        self.brake = WriteBrake(self, self.applied, lambda: None)
        for each in backlogs:
            self.tick(each)

    def call_later(self, delay_s, callback):
        self.timers.append((delay_s, callback))

    def tick(self, backlog):
        self.brake.note_backlog(backlog)
        self.brake.on_tick(0.0)

    def delay_after(self, applied_s):
        self.applied.observe(applied_s)
        if not self.brake.delays_batch():
            return 0.0
        assert self.brake.delays_batch()
        delay_s, release = self.timers.pop()
        self.applied.observe(1.0)  # the writes of other members
        release()
        assert not self.brake.delays_batch()
        return delay_s


@pytest.mark.parametrize(
    "backlogs",
    [[0] * 9, range(900, 0, -100), [100, 0, 200, 0, 300, 0, 400], [*range(20), *[0] * 40]],
    ids=["none reads", "one gains ground", "one reads rarely", "one has caught up"],
)
def test_writers_run_freely(backlogs):
    assert Member(backlogs).delay_after(0.05) == 0


def test_the_delay_spares_light_load_and_is_bounded():
    member = Member(range(20))
    assert [member.delay_after(each) for each in (0.0001, 10.0)] == [0, MAX_DELAY_S]


def test_a_watcher_that_costs_twice_as_much_as_the_writes_catches_up():
    member, backlog, seen = Member(), 1000, []
    for _ in range(100):
        backlog = max(backlog + 100 - int(member.delay_after(0.01) / 0.0002), 0)
        member.tick(backlog)
        seen.append(backlog)
    assert max(seen[50:]) < 500
