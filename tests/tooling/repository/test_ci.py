"""`.ci/run`, with a script in the place of make: what fails a run, and what its summary admits."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).parents[3]
SKIPS = "echo 'SKIPPED [2] tests/test_a.py:1: needs Go'"
FAILING_SEED = """case "$2" in
*--save*) touch tests/sim/regressions/seed_7.json ;;
*) echo 'seed 7: a write is lost' ;;
esac; exit 1"""


@pytest.fixture
def ci(tmp_path):
    for folder in (".ci", "bin", "tests/sim/regressions"):
        (tmp_path / folder).mkdir(parents=True)
    shutil.copy(ROOT / ".ci/run", tmp_path / ".ci")

    def run(*words, python="python3", **scripts):
        for name, script in ({"make": "", "git": ""} | scripts).items():
            (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / "bin" / name).chmod(0o755)
        environment = os.environ | {"PATH": f"{tmp_path / 'bin'}:{os.environ['PATH']}", "PYTHON": python}
        done = subprocess.run(["bash", tmp_path / ".ci/run", *words], env=environment, capture_output=True, text=True)
        return done.returncode, " ".join((done.stdout.rpartition("== summary")[2] + done.stderr).split())

    return run


def test_a_failed_stage_fails_the_run_and_hides_no_other(ci):
    status, summary = ci("lint", "sim", make='[ "$1" != lint ]')
    assert status == 1
    assert "lint FAILED" in summary
    assert "sim passed" in summary
    assert "kubeadm not run" in summary


@pytest.mark.parametrize("script", ["echo 'FAILED a lost write'; seq 50", "seq 50; echo 'smoke: a lost write'"])
def test_the_summary_says_why_a_stage_failed(ci, script):
    assert "a lost write" in ci("test", make=f"{script}; exit 1")[1]


def test_a_stage_ends_at_its_first_failing_command(ci):
    assert ci("bugs", make='[ "$1" != sim ] && echo "FAILED: x: every key is linearizable"')[0] == 1


def test_skipped_tests_are_listed_and_fail_a_strict_run(ci):
    status, summary = ci("test", make=SKIPS)
    assert status == 0
    assert "test incomplete" in summary
    assert "tests/test_a.py:1: needs Go" in summary
    assert ci("--strict", "test", make=SKIPS)[0] == 1


def test_a_test_that_does_not_apply_is_no_omission(ci):
    status, summary = ci("--strict", "test", make="echo 'SKIPPED [1] tests/test_a.py:1: not applicable to etcd'")
    assert status == 0
    assert "test passed" in summary


def test_a_failing_seed_is_saved_and_fails_a_strict_run(ci, tmp_path):
    status, summary = ci("seeds", make=FAILING_SEED)
    assert status == 0
    assert "seeds FOUND A FAULT" in summary
    assert 'make sim SIM="--seed 7"' in summary
    assert (tmp_path / "build/ci/seed_7.json").exists()
    assert ci("--strict", "seeds", make=FAILING_SEED)[0] == 1


def test_a_simulator_that_cannot_run_fails_any_run(ci):
    assert ci("seeds", make="exit 2")[0] == 1


@pytest.mark.parametrize("word", ["tset", "", "--strikt"])
def test_an_unknown_stage_is_rejected_before_any_runs(ci, tmp_path, word):
    assert ci("lint", word) == (2, f"there is no stage '{word}': see .ci/run --list")
    assert not (tmp_path / "build").exists()


def test_a_strict_run_needs_a_commit(ci):
    status, said = ci("--strict", git="echo ' M README.md'")
    assert status == 2
    assert "uncommitted changes" in said


@pytest.mark.parametrize(("installed", "chosen"), [("exit 0", "/build/python/bin/python"), ("exit 1", "")])
def test_a_slow_python_is_replaced_if_a_faster_one_can_be_installed(ci, tmp_path, installed, chosen):
    assert ci("lint", python="", python3="echo 3.11", micromamba=installed, make='printf %s "$PYTHON" >chosen')[0] == 0
    assert (tmp_path / "chosen").read_text().removeprefix(str(tmp_path)) == chosen


def test_the_hosted_workflow_runs_every_stage():
    listed = subprocess.run(["bash", ROOT / ".ci/run", "--list"], capture_output=True, text=True, check=True).stdout
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yaml").read_text())["jobs"]
    change, nightly = (jobs[each]["strategy"]["matrix"]["stage"] for each in ("change", "nightly"))
    assert change == [line.split()[0] for line in listed.splitlines() if not line.endswith(("(nightly)", "(release)"))]
    assert nightly == [line.split()[0] for line in listed.splitlines() if line.endswith("(nightly)")]
