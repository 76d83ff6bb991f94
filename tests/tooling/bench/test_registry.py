"""The Kubernetes-scale scenario: its schedule, its verdicts, the search for a size that fits, and a short run."""

import asyncio
import math
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from bench.cli import main
from bench.harness import subjects
from bench.harness.servers import Program
from bench.load import pacing
from bench.load.meter import LoadResult
from bench.scenarios.registry import command
from bench.scenarios.registry.driver import Result
from bench.scenarios.registry.scale import Scale

FULL = Scale(5_000, 150_000, 10_000)
WINDOW = LoadResult(60, 180_000, 1, 10, {}, generator_cores=0.3, server_cores=0.9, loop_cores=0.6)
GOOD = Result(30, WINDOW, 0, 125, 1500, paged_list_s=15, streamed_list_s=15, compaction_s=5, skipped=0, error="")


def table(output: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in output.splitlines() if line.startswith("|")]


def test_a_delayed_generator_makes_every_call_with_its_scheduled_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing, "perf_counter", iter([10.0, 10.0, 11.1]).__next__)
    loop = Mock(asyncio.AbstractEventLoop)
    due: list[float] = []
    pacing.Pacer(loop, 4, due.append, max_burst_s=math.inf).start()
    _delay_s, tick = loop.call_later.call_args.args
    tick()
    assert due == [10.0, 10.25, 10.5, 10.75, 11.0]


@pytest.mark.parametrize(
    ("change", "misses"),
    [
        ({}, []),
        ({"error": "UNAVAILABLE: no leader", "paged_list_s": None}, ["errors"]),
        ({"skipped": 1}, ["rate"]),
        ({"call_p99_ms": 126}, ["calls"]),
        ({"watch_p99_ms": 1501}, ["watches"]),
        ({"paged_list_s": 15.1}, ["lists"]),
        ({"streamed_list_s": 15.1}, ["lists"]),
    ],
)
def test_every_bound_counts(change: dict[str, Any], misses: list[str]) -> None:
    assert GOOD._replace(**change).misses(FULL) == misses


def test_each_subject_stops_at_the_largest_size_that_fits(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    quick = GOOD._replace(paged_list_s=1, streamed_list_s=1)
    busy = quick._replace(window=WINDOW._replace(loop_cores=0.8))
    outcomes = {
        ("etcd", FULL): "it has exited",
        ("ours", FULL): quick._replace(call_p99_ms=200),
        ("etcd", Scale(4_000, 120_000, 8_000)): quick._replace(paged_list_s=13),
        ("ours", Scale(4_000, 120_000, 8_000)): busy,
        ("etcd", Scale(3_000, 90_000, 6_000)): quick,
    }
    monkeypatch.setattr(
        subjects, "chosen", lambda _: [Program("etcd", "1", (), is_etcd=True), Program("ours", "2", ())]
    )
    monkeypatch.setattr(command, "_run_round", lambda program, size, *_: outcomes.pop((program.name, size)))
    assert main(["registry", "--nodes=2000,3000,5000,4000"]) == 0
    assert not outcomes
    output = capsys.readouterr().out
    lines = table(output)
    assert [line for line in lines if line[1] == "in time"] == [
        ["5,000", "in time", "no (errors)", "no (calls)"],
        ["4,000", "in time", "no (lists)", "yes"],
    ]
    assert (
        "A list may take 9 s. etcd in time: yes; p99 of calls 125 ms, p99 of watch events 1,500 ms, list in" in output
    )
    assert ["", "event loop busy", "", "80.0 %"] in lines
    assert ["", "CPU per call", "300 µs", "300 µs (1.00x)"] in lines
    assert "- etcd at 5,000 nodes: it has exited" in output
    assert "- The most nodes in time: etcd 3,000; ours 4,000." in output


@pytest.mark.parametrize("nodes", ["0", "5000,", "many"])
def test_bad_sizes_are_rejected(nodes: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["registry", f"--nodes={nodes}"])
    assert "argument --nodes" in capsys.readouterr().err


@pytest.mark.nightly
def test_a_short_run_measures_everything_without_errors(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    sizes = ["--nodes=100", "--pods=600", "--bindings=1200", "--seconds=0.5"]
    code = main(["registry", *sizes, "--subjects=pure", f"--data-root={tmp_path}"])
    output = capsys.readouterr().out
    assert code == 0, output  # latency does not decide it
    cells = {metric: cell for _, metric, cell in table(output)}
    for metric in ("list in pages", "list as a stream", "compaction"):
        assert cells[metric].endswith(" s"), output
    assert cells["p99 of calls"].endswith(" ms")
    assert list(tmp_path.iterdir()) == []
