"""The comparison with etcd: what it measures, its verdict, and that a fault hits both subjects alike."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.compare import cli, faults, load
from chaos.compare.results import Measurement, Row, table, time_without_writes
from chaos.compare.subject import Subject
from chaos.harness.cluster import Cluster
from chaos.harness.member import Member
from chaos.harness.programs import REPOSITORY
from chaos.report import record
from raftkv.client import Compacted, Unavailable

QUIET = Measurement(0.0, 0, 0, 0, 0, {})
FAILOVER = Measurement(1.5, 1, 10, 0, 0, {})


@pytest.mark.parametrize(
    ("acknowledged_s", "expected_s"),
    [
        ([0.2 * step for step in range(20)], 0.0),
        ([2.25, 0.25, 2.5], 3.0),  # in any order, and the gap at the end counts
        ([-5.0, 2.0, 9.0], 3.5),
        ([], 3.8),
    ],
)
def test_time_without_writes_adds_up_all_long_gaps(acknowledged_s: list[float], expected_s: float) -> None:
    assert time_without_writes(acknowledged_s, 0.0, 4.0) == expected_s


@pytest.mark.parametrize(
    ("etcd", "timers", "raftkv", "worse"),
    [
        (FAILOVER, 1, {"without_writes_s": 0.1, "elections": 0, "failed_calls": 0}, []),
        (FAILOVER, 1, {"without_writes_s": 2.5, "failed_calls": 30}, []),
        (FAILOVER, 1, {"without_writes_s": 2.6, "failed_calls": 31}, ["without_writes_s", "failed_calls"]),
        (FAILOVER, 2, {"without_writes_s": 3.5}, []),
        (FAILOVER, 1, {"without_writes_s": 4.5, "elections": 2}, []),
        (FAILOVER, 1, {"elections": 3}, ["elections"]),
        (QUIET, 1, {"elections": 1}, ["elections"]),
        (QUIET, 1, {"lost_leases": 1, "lost_watches": 1}, ["lost_leases", "lost_watches"]),
    ],
)
def test_only_random_timeouts_excuse_a_difference(etcd: Measurement, timers: int, raftkv: dict, worse: list) -> None:
    row = Row("pause", 3, timers, etcd._replace(**raftkv), etcd)
    assert row.worse == worse
    assert table([row]).count("** worse") == len(worse)


def test_the_table_has_a_column_only_for_losses_that_occurred() -> None:
    assert table([Row("pause", 3, 1, QUIET, QUIET)]).endswith("|\n\nNeither had lost leases or lost watches.")
    header, *_, note = table([Row("pause", 3, 1, QUIET, QUIET._replace(lost_leases=1))]).splitlines()
    assert (header.endswith("| lost leases |"), note) == (True, "Neither had lost watches.")


class FakeClient:
    """Its reads fail, one lease is left, and its watch delivers the given revisions or errors."""

    def __init__(self, events: list) -> None:
        self.events = events
        self.maintenance = self.leases = self
        self.has_read = asyncio.Event()

    async def put(self, *_arguments, **_options):
        return SimpleNamespace(id=1, revision=2, header=SimpleNamespace(revision=1))

    status = grant = keep_alive = close = put

    async def get(self, _key):
        self.has_read.set()
        raise Unavailable("no leader")

    async def count(self, prefix):
        return 1

    @asynccontextmanager
    async def watch(self, _key, revision):
        yield self._deliver()

    async def _deliver(self):
        for event in self.events:
            if isinstance(event, Exception):
                raise event
            yield SimpleNamespace(revision=event)
        await asyncio.Future()


@pytest.mark.parametrize(
    ("events", "lost"), [([2], 0), ([2, 3], 0), ([], 1), ([2, 2], 1), ([3, 2], 1), ([2, Compacted("gone")], 1)]
)
async def test_load_counts_what_failed_or_was_lost(events: list, lost: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load, "SETTLE_TIMEOUT_S", 0.0)
    monkeypatch.setattr(load, "CALL_INTERVAL_S", 3600.0)
    clients = [FakeClient([2]), FakeClient(events)]
    running = load.Load(clients, "")
    await running.start()
    await clients[0].has_read.wait()
    measured = await running.finish(0.0, 0.0, elections=4)
    await running.close()
    assert measured == Measurement(0.0, 4, 1, 1, lost, {"no leader": 1})


@pytest.mark.parametrize(
    ("fault", "directions"),
    [("mute", [(2, 1), (6, 4), (2, 3), (6, 5)]), ("deafen", [(1, 2), (4, 6), (3, 2), (5, 6)])],
)
async def test_a_one_way_fault_hits_both_leaders_in_turns(
    fault: str, directions: list, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(faults, "FAULT_S", 0.0)
    members = [Member(number, tmp_path) for number in range(1, 7)]
    subjects = [Subject("raftkv", Cluster(members[:3], 3)), Subject("etcd", Cluster(members[3:], 3))]
    subjects[0].members, subjects[1].members = [members[1]], [members[5]]
    calls = []
    links = SimpleNamespace(put=lambda _label, _toxic, on: calls.append(on), lift=lambda _label: calls.append("lift"))
    await faults.FAULTS[fault].play(faults.Scene(links, subjects, []))
    assert calls == [directions, "lift"]


@pytest.mark.parametrize(("raftkv", "code"), [(QUIET, 0), (FAILOVER, 1)])
def test_the_verdict_is_recorded_and_decides_the_exit_code(
    raftkv: Measurement, code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run(_programs, size, _faults, _directory, _log, publish) -> None:
        publish(Row("flap", size, 1, raftkv, QUIET))

    monkeypatch.setattr(cli, "run", run)
    monkeypatch.setattr(cli, "etcd_program", lambda _path: SimpleNamespace(command=["etcd"]))
    monkeypatch.setattr(cli, "program_of", lambda name, _path=None: SimpleNamespace(subject=name, version="1"))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    page = tmp_path / "page.md"
    page.write_text((REPOSITORY / "docs" / "internals" / "reliability.md").read_text())
    around = record.split(page, cli.BEGIN)
    assert cli.main(["--compare", f"--write={page}"]) == code
    assert f"**{2 * code} of 2 rows are worse than etcd's.**" in page.read_text()
    assert record.split(page, cli.BEGIN) == around


@pytest.mark.parametrize("flags", ["--faults=flood", "--members=4", "--write=page.md --members=3"])
def test_unknown_choices_and_partial_records_are_rejected(flags: str) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        cli.main(["--compare", *flags.split()])
