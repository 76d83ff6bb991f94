"""Short chaos runs from end to end, and what could make a run pass without proving anything."""

import json
import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from chaos import cli
from chaos.broken import _launch
from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.errors import CannotRunError
from chaos.faults import plan
from chaos.harness import hosts, programs, toxiproxy_server
from chaos.history import Kind, Op
from chaos.report import page, record
from chaos.report.results import MAX_BUCKETS, MAX_EVENTS, Injected, Report


@pytest.fixture
def needs_links(tmp_path: Path) -> None:
    built = toxiproxy_server.default_directory() / "server"
    if shutil.which("toxiproxy-server") is None and not os.access(built, os.X_OK):
        pytest.skip("Toxiproxy is not installed; `make chaos` builds it")
    try:
        hosts.namespace_prefix(tmp_path)
    except CannotRunError as error:
        pytest.skip(str(error).partition("\n")[0])


@pytest.fixture
def run_chaos(needs_links: None, tmp_path: Path):
    def run(arguments: str) -> tuple[int, dict]:
        outputs = ["-o", "json", f"--report={tmp_path}/report.html", f"--keep={tmp_path}/run"]
        command = [sys.executable, "-m", "chaos", "--seed=1", *outputs, *arguments.split()]
        done = subprocess.run(command, cwd=programs.REPOSITORY, capture_output=True, text=True)
        assert done.returncode in (cli.EXIT_PASSED, cli.EXIT_FAILED), done.stderr
        return done.returncode, json.loads(done.stdout)

    return run


def violated(report: dict) -> list[dict]:
    return [verdict for verdict in report["verdicts"] if verdict["result"] == Result.FAILED]


@pytest.mark.slow
@pytest.mark.crash
def test_raftkv_violates_no_rule(run_chaos, tmp_path: Path) -> None:
    code, report = run_chaos("--seconds=6 --faults=kill,backup --workloads=register,watch")
    assert violated(report) == []
    assert (code == cli.EXIT_PASSED) == report["passed"]  # an overloaded machine may leave a rule undecided
    assert "no revision is given out twice" in {each["law"] for each in report["verdicts"]} or not report["passed"]
    assert "kill" in {event["fault"] for event in report["timeline"]}
    assert (tmp_path / "run" / "round-1" / "register.jsonl").exists()
    assert "<svg" in (tmp_path / "report.html").read_text()


@pytest.mark.slow
@pytest.mark.sources
def test_stale_reads_fail_the_run(run_chaos) -> None:
    code, report = run_chaos("--subject=stale_reads --plain --seconds=6 --faults=latency --workloads=register")
    assert code == cli.EXIT_FAILED
    assert {verdict["workload"] for verdict in violated(report)} & {"register", "all"}


@pytest.mark.nightly
@pytest.mark.sources
def test_reused_revisions_fail_the_run(run_chaos) -> None:
    code, report = run_chaos("--subject=reused_revisions --plain --seconds=2 --faults=backup --workloads=register")
    assert code == cli.EXIT_FAILED
    assert "no revision is given out twice" in {verdict["law"] for verdict in violated(report)}


@pytest.mark.nightly
def test_a_short_soak_restores_its_backup_but_does_not_pass(run_chaos) -> None:
    code, report = run_chaos("--soak --seconds=2 --faults=none --workloads=register")
    assert violated(report) == []
    assert code == cli.EXIT_FAILED
    results = {verdict["law"]: verdict["result"] for verdict in report["verdicts"]}
    assert results["the last backup verifies, and restores to the cluster's data"] == Result.PASSED
    assert results["the resource use of m1 levels off"] == Result.UNDECIDED
    assert all(report["features"][what] for what in ("TLS handshakes with peers", "logins", "audit records"))


@pytest.mark.nightly
@pytest.mark.usefixtures("needs_links")
def test_a_comparison_sees_both_subjects_replace_a_killed_leader() -> None:
    command = [sys.executable, "-m", "chaos", "--compare", "--faults=kill", "--members=3", "-o", "json"]
    done = subprocess.run(command, cwd=programs.REPOSITORY, capture_output=True, text=True)
    assert done.returncode in (cli.EXIT_PASSED, cli.EXIT_FAILED), done.stderr  # the verdict depends on the machine
    (row,) = json.loads(done.stdout)["rows"]
    assert (done.returncode == cli.EXIT_FAILED) == bool(row["worse"])
    assert row["raftkv"]["elections"] > 0
    assert row["etcd"]["elections"] > 0
    assert row["etcd"]["without_writes_s"] > 0


@pytest.mark.sources
@pytest.mark.parametrize("name", programs.broken_builds())
def test_broken_build_replaces_an_existing_function(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_launch, "launch", lambda owner, attribute, _defect: 0 if hasattr(owner, attribute) else 1)
    with pytest.raises(SystemExit, match=r"^0$"):
        runpy.run_module(f"chaos.broken.{name}", run_name="__main__")


def test_default_run_injects_every_fault() -> None:
    """Killing all members is one of them. Without it, a member that never syncs its WAL would pass."""
    for seed in range(50):
        steps = plan.generate(seed, 60, plan.DESCRIPTIONS)
        assert {(step.fault, step.target) for step in steps} == {(spec.fault, spec.target) for spec in plan.FAULTS}
        assert steps == plan.generate(seed, 60, plan.DESCRIPTIONS)


@pytest.mark.parametrize("result", [Result.FAILED, Result.UNDECIDED])
def test_run_passes_only_if_every_rule_held_in_every_round(result: Result) -> None:
    report = Report("raftkv", "1.0", 7, 60.0, 3)
    assert not report.passed
    held = Verdict("watch", "no gaps", Result.PASSED, "1,200 events")
    report.add_verdicts([held])
    assert report.passed
    report.add_verdicts([held._replace(result=result)])
    report.add_verdicts([held])
    assert report.verdicts == [held._replace(result=result, checked="3,600 events")]
    assert not report.passed


def test_the_report_of_a_long_run_is_bounded() -> None:
    week_s = 7 * 86_400
    report = Report("raftkv", "1.0", 7, week_s, 3)
    report.timeline += (Injected("cut", "leader", ["m1"], at_s) for at_s in range(MAX_EVENTS + 10))
    report.add_calls(Op(0, "register", "c", "m1", Kind.READ, "key", at_s) for at_s in range(0, week_s, 100))
    report.forget_old_events()
    assert (len(report.timeline), report.injected, report.timeline[0].at_s) == (MAX_EVENTS, MAX_EVENTS + 10, 10)
    assert len(report.buckets) == MAX_BUCKETS
    assert sum(bucket.failed for bucket in report.buckets.values()) == week_s // 100


def test_html_report_escapes_text() -> None:
    script = "</pre><script>alert(1)</script>"
    report = Report("raftkv", "1.0", 7, 60.0, 3, timeline=[Injected("cut", "leader", ["m1"], 3.0, 6.0, script)])
    report.add_verdicts([Verdict("register", "linearizable", Result.FAILED, "1 key", (script,))])
    assert "<script" not in page.html(report, script)


def test_keep_rejects_a_directory_that_is_not_empty(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "precious").touch()
    assert cli.main(["--keep", str(tmp_path)]) == cli.EXIT_USAGE
    assert "not empty" in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["precious"]


def test_docs_have_markers_for_a_recorded_run() -> None:
    record.check(programs.REPOSITORY / "docs" / "internals" / "reliability.md", 3)


def test_a_recorded_run_names_only_the_rules_that_did_not_pass() -> None:
    report = Report("raftkv", "1.0", seed=1, seconds=60, members=3)
    report.add_verdicts([verdict("lock", "exclusive", "2 owners", []), verdict("watch", "in order", "9 events", ["3"])])
    text = record.text(report, "python -m chaos")
    assert "1 of 2 rules passed.\n- **FAILED**: watch: in order (9 events)\n" in text
    assert "exclusive" not in text


@pytest.mark.parametrize("flag", ["--faults=corruption", "--faults=kill,compaction", "--members=5", "--subject=etcd"])
def test_a_compose_cluster_is_not_administered(flag: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        cli.main(["--compose", flag])
    assert "error: --compose" in capsys.readouterr().err


@pytest.mark.parametrize("flag", ["--compose", "--plain", "--subject=etcd"])
def test_a_soak_needs_all_features(flag: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        cli.main(["--soak", flag])
    assert "error: --soak" in capsys.readouterr().err


@pytest.mark.parametrize("etcd", ["/bin/etcd", '/a b/it\'s $HOME/"etcd"'])
def test_the_printed_command_repeats_the_run(tmp_path: Path, etcd: str) -> None:
    (tmp_path / "Makefile").write_text("chaos:\n\t@printf '%s\\n' $(CHAOS)\n")
    arguments = cli._parse(["--subject=etcd", f"--etcd={etcd}", "--seed=7", "--faults=kill"])
    environ = {"PATH": os.environ["PATH"]}  # without the flags of a make that runs this test
    words = subprocess.check_output(cli.repeat_command(arguments, 7), shell=True, cwd=tmp_path, env=environ, text=True)
    assert cli._parse(words.splitlines()) == arguments


@pytest.mark.parametrize("flag", ["--compose", "--plain"])
def test_the_permission_workload_needs_authentication(flag: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert "permission" not in cli._possible_workloads(cli._parse([flag]))
    with pytest.raises(SystemExit):
        cli._parse([flag, "--workloads=permission"])
    assert "needs authentication" in capsys.readouterr().err
