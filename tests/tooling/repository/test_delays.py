"""The delays that make races in tests fail."""

from types import SimpleNamespace

import pytest

from tests.support import delays
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import NO_TIMEOUT, InProcessCluster


@pytest.mark.parametrize(
    ("choice", "run", "delayed"), [("half", "a0", [1, 3]), ("half", "a1", [0, 2]), ("off", "a0", [])]
)
def test_the_half_of_the_workers_changes_with_the_run(choice, run, delayed):
    inputs = [{"workerid": f"gw{number}", "testrunuid": run} for number in range(4)]
    configs = [SimpleNamespace(getoption=lambda _name: choice, workerinput=each) for each in inputs]
    assert [number for number, config in enumerate(configs) if delays._is_chosen(config)] == delayed


async def test_only_a_follower_applies_late(tmp_path, monkeypatch):
    delays.switch(True)  # until the next test begins
    cluster = InProcessCluster(tmp_path, *NO_TIMEOUT, size=2)
    leader, follower = cluster.members
    try:
        await cluster.start_with_priorities(0, 0)
        monkeypatch.setattr(delays, "APPLY_S", 3600)
        await leader.put(b"k")
        await until(lambda: follower.node.committed == leader.node.committed)
        assert follower.read_local(b"k") is None
    finally:
        await cluster.stop()
