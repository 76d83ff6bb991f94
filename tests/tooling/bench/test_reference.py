"""The reference benchmark: its arithmetic, its parsing, what it publishes, and one short run."""

import argparse
import itertools
import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from xml.etree import ElementTree

import pytest

from bench import etcd, pods
from bench.cli import main
from bench.harness import slow, subjects
from bench.harness.errors import BenchError, LoadError
from bench.harness.machine import Machine
from bench.harness.servers import REPOSITORY, raftkv_program, running
from bench.harness.status import connect, wait_leader
from bench.reference import report
from bench.reference.alternation import alternate
from bench.reference.chart import chart
from bench.reference.generators import go_client, parse_tool_output
from bench.reference.metrics import series_of
from bench.reference.results import Measurement, Results, Subject, load
from bench.reference.rows import ROWS, Plan

ROW = {row.name: row for row in ROWS}
READINGS = {
    "operations": 1000,
    "seconds": 10,
    "p50_ms": 1,
    "p99_ms": 5,
    "pages": 50,
    "outage_s": 1,
    "bytes": 5e8,
    "written_bytes": 2e6,
    "cpu_s": 6,
    "busiest_cpu_s": 3,
    "p99_so_far_ms": 5,
    "worst_ms": 20,
    "start_s": 2,
    "list_s": 9,
    "busiest_loop_cpu_s": 2,
    "peak_anonymous_bytes": 1e8,
    "anonymous_bytes": 1e8,
    "peak_resident_bytes": 1e9,
}


def run_with(*changes: Measurement) -> Results:
    """A complete run in which all subjects are equal, except for `changes`."""
    measurements = {
        (row.name, subject, number): Measurement(row.name, subject, number, READINGS)
        for number in (1, 2)
        for subject in subjects.BUILT_IN
        for row in ROWS
    }
    for change in changes:
        measurements[change[:3]] = change if change.error else change._replace(values=READINGS | change.values)
    return Results(
        commit="abc1234",
        date="2026-01-01",
        machine=Machine(2, "a CPU", 2**34, "6.1", "3.11.7", "ext4", 0.2, 0.0),
        generators={"benchmark": "3.7.3"},
        plan=Plan(),
        subjects=[Subject(name, "3.7.4", name in ("etcd", "control")) for name in subjects.BUILT_IN],
        measurements=list(measurements.values()),
        complete=True,
    )


def cells(results: Results, row: str, subject: str) -> dict[str, str]:
    return {series.metric: series.cell(subject, "etcd") for series in series_of(results, ROW[row])}


def test_results_are_medians_with_the_range_of_the_ratios() -> None:
    results = run_with(
        Measurement("put", "pure", 1, {"operations": 2000, "p99_ms": 2}),
        Measurement("put", "pure", 2, {"operations": 3000, "p99_ms": 2}),
    )
    assert cells(results, "put", "pure") == {
        "rate": "250/s (2.50x, 2.00-3.00)",
        "p99": "2.00 ms (0.40x, 0.40-0.40)",
        "CPU per operation": "2,500 µs (0.42x, 0.33-0.50)",
        # etcd's busiest member takes 3 ms for an operation, our busiest event loop 1 ms and 2/3 ms.
        "break-even cores": "3.75",
    }
    assert [cells(results, "put", name)["break-even cores"] for name in ("etcd", "control")] == ["", ""]


def test_the_range_compares_slices_of_the_same_round() -> None:
    results = run_with(
        Measurement("put", "pure", 1, {"operations": 2000}),
        Measurement("put", "etcd", 2, {"operations": 500}),  # the machine is half as fast
    )
    assert cells(results, "put", "pure")["rate"] == "150/s (2.00x, 2.00-2.00)"


def test_a_ratio_is_that_of_the_values_shown() -> None:
    results = run_with(Measurement("put", "etcd", 2, {"operations": 250}))
    assert [cells(results, "put", name)["rate"] for name in ("etcd", "pure")] == ["62.5/s", "100/s (1.60x, 1.00-4.00)"]


def test_the_p99_of_all_slices_is_that_of_the_last_round() -> None:
    results = run_with(Measurement("put-1ms", "pure", 2, {"p99_so_far_ms": 50}))
    assert cells(results, "put-1ms", "pure")["p99 of all slices"] == "50.0 ms (10.00x)"


def test_subjects_alternate_until_they_fail() -> None:
    turns = itertools.count()

    def readings(count):
        yield from ({"turn": next(turns)} for _ in range(count))
        raise LoadError("no response")

    measurements = alternate({"a": readings(4), "b": readings(1), "c": readings(4)}, "put", 4)
    assert " ".join(f"{each.subject}{each.round}" for each in measurements) == "a1 b1 c1 c2 b2 a2 a3 c3 c4 a4"
    assert [each.values["turn"] for each in measurements if not each.error] == list(range(9))
    assert [each for each in measurements if each.error] == [Measurement("put", "b", 2, {}, "no response")]


def test_a_control_that_differs_from_etcd_is_reported() -> None:
    assert "against itself" not in report.full_report(run_with())
    results = run_with(*(Measurement("get", "control", number, {"operations": 800}) for number in (1, 2)))
    assert "etcd against itself is outside 0.9 to 1.1 in get (0.80x)." in report.full_report(results)


def test_one_failed_round_fails_the_row() -> None:
    results = run_with(Measurement("update", "pure", 2, {}, "a watch was closed"))
    assert set(cells(results, "update", "pure").values()) == {"failed"}
    assert "Failed: update, pure, round 2: a watch was closed" in report.full_report(results)


def test_an_unfinished_run_can_be_read_and_reported(tmp_path: Path) -> None:
    results = run_with()
    for count in (0, 3, len(ROWS) + 1, 4 * len(ROWS)):
        unfinished = results._replace(measurements=results.measurements[:count], complete=False)
        unfinished.save(tmp_path / "run.json")
        assert load(tmp_path / "run.json") == unfinished
        assert "did not finish" in report.full_report(unfinished)


def summary_of(*changes: tuple[str, str, dict[str, float]]) -> dict[str, list[str]]:
    """The cells of each label, in a run where these rows and subjects have these readings."""
    results = run_with(*(Measurement(row, name, number, each) for row, name, each in changes for number in (1, 2)))
    rows = (line.split("|")[1:-1] for line in report.summary(results).splitlines() if line.startswith("|"))
    return {label.strip(): [cell.strip() for cell in rest] for label, *rest in rows}


@pytest.mark.parametrize(
    ("row", "readings", "label"),
    [
        ("lease", {"p99_ms": 50}, "lease grant + put: p99"),
        ("restart", {"start_s": 3}, "first list after a restart, one member, slow disk: time until it serves"),
        ("failover", {"outage_s": 2}, "kill -9 of the leader: time without writes"),
    ],
)
def test_the_summary_shows_the_worst_rate_and_time_of_each_subject(
    row: str, readings: dict[str, float], label: str
) -> None:
    labels = summary_of(
        (row, "pure", readings),
        ("keepalive", "compiled", {"p99_ms": 6}),
        ("fill", "pure", {"seconds": 20}),
        ("fill", "compiled", {"seconds": 11}),
        ("stm", "control", {"p99_ms": 900}),
        ("keys-busy", "pure", {"written_bytes": 2e9, "cpu_s": 6000}),
    )
    assert {each for each in labels if "weakest" in each} == {
        "fill with 10 KB objects: rate (pure's and compiled's **weakest rate**)",
        f"{label} (pure's **weakest time**)",
        "benchmark lease-keepalive, one member: p99 (compiled's **weakest time**)",
    }


@pytest.mark.parametrize("faster", ["etcd", "control"])
def test_the_summary_compares_with_the_faster_etcd(faster: str) -> None:
    rows = summary_of(
        ("get", faster, {"operations": 2000}),
        ("failover", faster, {"outage_s": 0.5}),
        ("lease", faster, {"operations": 4000, "p99_ms": 1}),
    )
    assert rows["get 256 B, 1,000 clients: rate"] == ["200/s", "100/s", "100/s"]
    assert rows["kill -9 of the leader: time without writes"] == ["0.500 s", "1.00 s", "1.00 s"]
    assert rows["lease grant + put: rate (pure's and compiled's **weakest rate**)"] == ["400/s", "100/s", "100/s"]
    assert rows["lease grant + put: p99 (pure's and compiled's **weakest time**)"] == ["1.00 ms", "5.00 ms", "5.00 ms"]


@pytest.mark.parametrize("faster", ["etcd", "control"])
def test_the_page_and_the_chart_have_the_baseline_of_the_summary(faster: str) -> None:
    results = run_with(*(Measurement("get", faster, number, {"operations": 2000}) for number in (1, 2)))
    line = next(each for each in report.full_report(results, is_brief=True).splitlines() if "`get`" in each)
    assert [cell.strip() for cell in line.split("|")[3:-1]] == ["200/s", *2 * ["100/s (0.50x, 0.50-0.50)"]]
    assert chart(results).count(">0.50<") == 2


def test_the_summary_has_the_values_of_both_stores_with_their_units() -> None:
    changes = (("failover", {"outage_s": 0.25}), ("put", {"operations": 500, "other_cores": 1}))
    results = run_with(*(Measurement(row, "pure", n, each) for row, each in changes for n in (1, 2)))
    lines = [[cell.strip() for cell in line.split("|")[1:-1]] for line in report.summary(results).splitlines()]
    assert lines[0] == ["", "etcd 3.7.4", "raftkv, pure", "raftkv, compiled"]
    assert ["kill -9 of the leader: time without writes", "1.00 s", "0.250 s", "1.00 s"] in lines
    assert lines[2][1:] == ["100/s", "50.0/s", "100/s"]
    assert "more than 0.25 cores in 2 of" in report.full_report(results)


def write_pages(repository: Path) -> None:
    for path in (report.CHART, report.PAGE):
        (repository / path).parent.mkdir(parents=True)
    for page in (report.PAGE, report.README):
        (repository / page).write_text("before\n<!-- bench:begin -->\nstale\n<!-- bench:end -->\nafter\n")


def run_of(*rows: str) -> Results:
    whole = run_with()
    return whole._replace(plan=Plan(rows), measurements=[each for each in whole.measurements if each.row in rows])


def test_rows_that_the_recorded_run_lacks_are_added_once_with_their_origin(tmp_path: Path) -> None:
    write_pages(tmp_path)
    recorded, added = run_of("put", "keepalive"), run_of("lock", "keys-only")._replace(commit="def5678")
    recorded.save(tmp_path / report.PUBLISHED)
    report.publish(recorded, tmp_path)
    with pytest.raises(BenchError, match="same plan"):
        report.publish(added._replace(plan=added.plan._replace(rounds=20)), tmp_path)
    report.publish(added, tmp_path)
    extended, page = load(tmp_path / report.PUBLISHED), (tmp_path / report.PAGE).read_text()
    assert extended.plan.rows == ("put", "lock", "keys-only", "keepalive")
    assert extended.measurements == recorded.measurements + added.measurements
    assert "- Commit abc1234" in page
    assert "- From a later run: lock, keys-only (commit def5678" in page
    assert report.generated_files(extended, tmp_path)[tmp_path / report.PAGE] == page
    with pytest.raises(BenchError, match="lacks them"):
        report.publish(added, tmp_path)


def test_publishing_replaces_only_what_is_between_the_markers(tmp_path: Path) -> None:
    write_pages(tmp_path)
    report.publish(run_with(), tmp_path)
    for page in (report.PAGE, report.README):
        text = (tmp_path / page).read_text()
        assert (text[:7], text[-6:], "stale" in text, "abc1234" in text) == ("before\n", "after\n", False, True)
    assert ElementTree.parse(tmp_path / report.CHART).getroot().tag.endswith("svg")
    assert load(tmp_path / report.PUBLISHED) == run_with()


@pytest.mark.parametrize(
    "results",
    [
        run_with(Measurement("put", "etcd", 1, {}, "timed out")),
        run_with()._replace(complete=False),
        run_of("put"),
        run_with()._replace(commit="abc1234.dirty"),
        run_with()._replace(plan=Plan(seconds=0.5)),
        run_with()._replace(plan=Plan(restart_objects=1000)),
        run_with()._replace(plan=Plan(tls=False)),
        run_with()._replace(subjects=run_with().subjects[:2]),
    ],
)
def test_only_the_whole_reference_benchmark_is_published(results: Results, tmp_path: Path) -> None:
    with pytest.raises(BenchError, match="cannot publish"):
        report.publish(results, tmp_path)


def test_the_docs_match_the_recorded_run() -> None:
    recorded = REPOSITORY / report.PUBLISHED
    assert recorded.exists(), "record a run: make bench BENCH=--publish"
    for path, text in report.generated_files(load(recorded), REPOSITORY).items():
        assert path.read_text() == text, f'{path} is outdated: make bench BENCH="report --publish"'


TOOL_OUTPUT = """
Summary:
  Total:\t2.5 secs.
  Requests/sec:\t400

Latency distribution:
  50% in 9.5e-05 secs.
  99% in 0.25 secs.
  99.9% in 0.5 secs.
"""


def test_the_output_of_the_benchmark_tool_is_parsed() -> None:
    expected = {"operations": 1000, "seconds": 2.5, "p50_ms": 0.095, "p99_ms": 250}
    assert parse_tool_output(TOOL_OUTPUT, 1000) == pytest.approx(expected)


@pytest.mark.parametrize(
    ("output", "operations", "message"),
    [
        (TOOL_OUTPUT + "\nError distribution:\n  [3]\tetcdserver: too many requests\n", 1003, "too many requests"),
        (TOOL_OUTPUT, 1001, "1000 of 1001"),
        ("", 1000, "did not print"),
    ],
)
def test_a_run_of_the_tool_with_errors_fails(output: str, operations: int, message: str) -> None:
    with pytest.raises(LoadError, match=message):
        parse_tool_output(output, operations)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--rows=put,put-1ms,restart"], "cannot measure put-1ms, restart: a slow disk needs root"),
        (["--publish"], "restart: a slow disk needs root"),
        (["--rows=get-10ms", "--members=1"], "cannot measure get-10ms: at least three members are needed"),
        (["--rows=fill", "--objects=2"], "each round of the fill needs an object"),
    ],
)
def test_impossible_rows_are_rejected_before_anything_starts(words, message, monkeypatch, capsys) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert main(words) == 1
    assert message in capsys.readouterr().err


def choose(*words: str) -> list[subjects.Program]:
    parser = argparse.ArgumentParser()
    subjects.add_options(parser)
    return subjects.chosen(parser.parse_args(words))


def test_subjects_are_directories_or_commands() -> None:
    other, tuned = choose(
        "--subjects=other", f"--subject=tuned=A=1 '{REPOSITORY}' --list-cache-bytes=0", "--subject=other=B='x y' srv -v"
    )
    assert (other.name, other.command, other.environment) == ("other", ("srv", "-v"), {"B": "x y"})
    assert tuned.command == (sys.executable, "-P", "-m", "raftkv", "serve", "--list-cache-bytes=0")
    assert (tuned.environment["A"], tuned.environment["PYTHONPATH"]) == ("1", str(REPOSITORY))


def test_a_directory_without_raftkv_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(BenchError, match="does not contain the package"):
        choose("--subjects=", f"--subject=old={tmp_path}")


needs_go = pytest.mark.skipif(shutil.which("go") is None, reason="the reference benchmark needs Go")


@needs_go
@pytest.mark.slow
@pytest.mark.timeout(1500)  # the first run builds the generator
def test_the_generator_rejects_a_corrupt_or_missing_object(tmp_path: Path) -> None:
    binary, plan = etcd.build_own("load"), Plan(objects=30, rounds=1, seconds=0.05)
    with running(raftkv_program(), tmp_path / "cluster", 1) as cluster:
        server = wait_leader(cluster).server

        def operations(arguments):
            with go_client(binary, [server], None, plan, arguments) as load:
                return load.run_slice()["operations"]

        assert operations("fill") == 30
        assert operations("pages") > 0
        assert operations("-rate=200 put") == 10  # however slow the store is
        with connect(cluster, server, 30) as client:
            client.put(pods.key(7), bytes(10_000))
            with pytest.raises(LoadError, match="corrupt value"):
                operations("pages")
            client.delete(pods.key(7))
            with pytest.raises(LoadError, match="has 29 keys"):
                operations("pages")


@needs_go
@pytest.mark.slow
@pytest.mark.timeout(1500)  # the first run builds the generator
def test_the_generator_uses_an_old_lock_and_verifies_lists_of_keys(tmp_path: Path) -> None:
    binary, plan = etcd.build_own("load"), Plan(rounds=1, seconds=0.05)
    with running(raftkv_program(), tmp_path / "cluster", 1) as cluster:
        server = wait_leader(cluster).server
        with connect(cluster, server, 30) as client:
            with go_client(binary, [server], None, plan, "-count=50 lock") as load:
                before = client.maintenance.status().header.revision
                uses = load.run_slice()["operations"]
                assert before > 2 * 50
                assert client.maintenance.status().header.revision == before + 2 * uses
                client.put("other", "")
                with pytest.raises(LoadError, match="the lock was taken at revision"):
                    load.run_slice()
            with go_client(binary, [server], None, plan, "-count=50 keys-only") as load:
                assert load.run_slice()["operations"] > 0
                client.delete("/bench/names/00000049")  # which every list has
                with pytest.raises(LoadError, match="has 49 keys"):
                    load.run_slice()


@pytest.mark.nightly
@needs_go
@pytest.mark.timeout(1500)  # the first run builds etcd and the generators
def test_a_short_run_measures_every_row_and_survives_a_broken_subject(tmp_path: Path) -> None:
    output = tmp_path / "run.json"
    sizes = ["--rounds=2", "--seconds=0.1", "--objects=600", "--kills=1", "--restarts=1", "--restart-objects=600"]
    chosen = ["--subjects=etcd,broken,pure", "--subject=broken=false"]
    assert main([*sizes, "--keys=950", *chosen, f"--data-root={tmp_path}", f"--output={output}"]) == 1
    results = load(output)
    assert results.complete
    rows = [row for row in ROWS if not (row.site.has_slow_disk and slow.missing_for_disks())]
    assert ("Not measured" in report.full_report(results)) == (len(rows) < len(ROWS))
    assert [each.row for each in results.measurements if each.error] == [row.name for row in rows]
    assert {each.subject for each in results.measurements if each.error} == {"broken"}
    for row in rows:
        assert len(series_of(results, row)[0].ratios("pure", "etcd")) == results.plan.rounds_of(row)
    for each in results.measurements:
        if each.row == "put-10ms" and not each.error:
            assert each.values["p50_ms"] >= 10  # no commit without a round trip
    assert list(tmp_path.iterdir()) == [output]


@needs_go
@pytest.mark.slow
@pytest.mark.skipif(bool(slow.missing_for_disks()), reason=f"a slow disk needs {slow.missing_for_disks()}")
@pytest.mark.timeout(1500)  # the first run builds the program
def test_a_slow_disk_keeps_its_data_and_is_removed_after_ctrl_c(tmp_path: Path) -> None:
    def leftovers():
        backing_files = (path.read_text() for path in Path("/sys/block").glob("loop*/loop/backing_file"))
        lines = [*Path("/proc/self/mounts").read_text().splitlines(), *backing_files]
        # A loop device that outlives the mount of its file shows that file's name alone.
        return [line for line in lines if str(tmp_path) in line or line == "/disk\n"]

    data = os.urandom(100_000)
    with (
        suppress(KeyboardInterrupt),
        slow.disk(slow.Slowness(etcd.build_own("slow"), 0, 2**28), tmp_path / "d") as disk,
    ):
        (disk.directory / "file").write_bytes(data)
        disk.drop_cache()
        assert (disk.directory / "file").read_bytes() == data
        assert len(leftovers()) == 3
        raise KeyboardInterrupt
    assert not leftovers()
