"""What is done to a large store, and what is told of it. The stores are small here."""

import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bench import comparing, large, upkeep
from bench.cases import DEFAULT, LARGE_STORE_CASES, QUICK
from bench.disk import check_free
from bench.etcd import etcd_program, packaged
from bench.filling import Mixture
from bench.large import RESTORE, STEPS, Findings, LargeStore, Step, step_rows
from bench.load import LoadError
from bench.peaks import Peaks, Watch
from bench.servers import raftkv_program, running
from bench.suite import LARGE


def _findings(factor: float) -> Findings:
    step = Step(2.0 * factor, Peaks(int(3e6 * factor), int(4e6 * factor), int(5e6 * factor)))
    return Findings(dict.fromkeys(STEPS, step), int(6e6 * factor), [])


def test_a_row_for_each_figure_of_each_step() -> None:
    rows = step_rows({"etcd": _findings(1), "raftkv": _findings(2)})
    assert len(rows) == 4 * len(STEPS) + 1
    assert [row.etcd for row in rows[:4]] == ["2.00 s", "3 MB", "4 MB", "5 MB"]
    assert (rows[-1].etcd, rows[-1].raftkv) == ("6 MB", "12 MB")
    assert {row.ratio for row in rows} == {2.0}
    assert [row.title for row in rows if row.metric == "time" and row.target] == ["restart", "restart after kill -9"]
    assert {row.met for row in rows if row.target} == {False}


def test_each_size_has_its_own_keys() -> None:
    """Otherwise a list of one size would read the values of another."""
    sizes = {case.prefix: case.value_bytes for case in LARGE_STORE_CASES}
    for case in LARGE_STORE_CASES:
        assert {size for prefix, size in sizes.items() if prefix.startswith(case.prefix)} == {case.value_bytes}


def test_the_store_is_as_large_as_asked() -> None:
    assert large.stock_of(DEFAULT) == Mixture(1_000_000)
    asked = QUICK._replace(large_bytes=7_000_000)
    assert sum(len(value) for _, value in large.stock_of(asked).pairs()) == pytest.approx(7_000_000, rel=0.01)


def test_room_is_asked_for_beforehand(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    plan = QUICK._replace(large_bytes=10**18)
    with pytest.raises(OSError, match=r"^large needs about .* GB of disk in .*; .* GB are free$"):
        comparing.run(comparing.CompareOptions(plan, (LARGE,), "python -m bench large", root=tmp_path))
    assert list(tmp_path.iterdir()) == []
    assert "large needs about 0.0 GB of disk" in check_free("large", tmp_path, 0)
    assert capsys.readouterr().out == ""


def test_the_most_is_kept(tmp_path: Path) -> None:
    told: list[int] = []
    pids = iter([None, 1 << 30])  # nobody, then one that has ended
    with Watch(tmp_path, lambda: next(pids, None), told.append) as watch:
        (tmp_path / "file").write_bytes(b"x" * 100_000)
        while max(told) == 0:
            time.sleep(0.01)
        (tmp_path / "file").unlink()
    assert watch.peaks.disk_bytes >= 100_000
    assert told[-1] == 0
    assert watch.peaks.anon_bytes == 0


def test_a_tool_that_fails_says_why(tmp_path: Path) -> None:
    tool = upkeep.Tool(["/bin/sh", "-c", "echo no room >&2; exit 3"], tmp_path / "log")
    with pytest.raises(LoadError, match="exit code 3: no room"):
        tool.run()


def test_a_step_that_fails_is_named(tmp_path: Path) -> None:
    server: Any = SimpleNamespace(
        program=SimpleNamespace(name="raftkv"), data_dir=tmp_path / "n1", running=False, check_running=lambda: None
    )
    cluster: Any = SimpleNamespace(servers=[server])
    trial = large._Trial(cluster, QUICK._replace(large_bytes=1), upkeep.BackupTool((), ()), _Lines())

    def fail() -> None:
        raise LoadError("no room")

    with pytest.raises(LoadError, match="raftkv: snapshot restore: no room"):
        trial._do(RESTORE, fail)
    with pytest.raises(LoadError, match="raftkv has 9 of 10 objects"):
        trial._check_whole(9)


class _Lines:
    """A Report, kept."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.working_lines: list[str] = []

    def __call__(self, line: str) -> None:
        self.lines.append(line)

    def working(self, line: str) -> None:
        self.working_lines.append(line)


@pytest.mark.slow
@pytest.mark.differential
def test_all_steps_on_both(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cases = tuple(case for case in LARGE_STORE_CASES if case.title in ("put new keys, 1 KB", "list, 256 bytes"))
    monkeypatch.setattr(large, "LARGE_STORE_CASES", cases)
    stage, report = LargeStore(), _Lines()
    plan = QUICK._replace(large_bytes=6_000_000, seconds=0.3, read_keys=500)
    with running([etcd_program(packaged("etcd")), raftkv_program()], tmp_path, 1, stage.flags) as clusters:
        outcome = stage.run(plan, clusters, report)
        assert not any(cluster.running for cluster in clusters)
    assert len(report.lines) == stage.measurement_count(plan)
    assert any("fill, " in line and "objects" in line for line in report.working_lines)
    assert all(row.ratio for row in outcome.rows if row.metric in ("time", "disk", "length of the file"))
    assert [row.title for row in outcome.rows if row.metric == "per second"] == [case.title for case in cases]
    assert not list(tmp_path.glob("*/n1")), "what has been measured is removed"
    assert not list(tmp_path.glob("*/backup.db"))
