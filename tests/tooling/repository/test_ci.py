"""`.ci/run`, with a script in the place of make: what fails a run, and what its summary admits."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.slow_tests import UPGRADE_FOLDERS
from tests.tooling.support import commit_all

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[3]
PAGE = "docs/internals/reliability.md"
SKIPS = "echo 'SKIPPED [2] tests/test_a.py:1: needs Go'"
FAILING_SEED = """case "$2" in
*--save*) touch tests/sim/regressions/seed_7.json ;;
*) echo 'seed 7: a write is lost' ;;
esac; exit 1"""


@pytest.fixture
def ci(tmp_path):
    for folder in ("bin", "tests/sim/regressions"):
        (tmp_path / folder).mkdir(parents=True)
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / ".gitignore").write_text("/bin\n/build\n")
    for name in ("raftkv/a.py", "tests/support/a.py", "tests/sim/test_a.py", "tests/e2e/test_a.py", PAGE):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    commit_all(tmp_path)

    def run(*words, python="python3", make="", **scripts):
        for name, script in (scripts | {"make": f'[ "$*" != "-s setup" ] || exit 0\n{make}'}).items():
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


@pytest.mark.parametrize(
    "change", ["echo x >raftkv/a.py", "touch raftkv/new.py", "rm raftkv/a.py", "git rm raftkv/a.py"]
)
def test_a_strict_run_needs_a_commit(ci, tmp_path, change):
    subprocess.run(change, shell=True, cwd=tmp_path, check=True)
    status, said = ci("--strict", "lint")
    assert status == 2
    assert "uncommitted changes. Commit or stash them: raftkv/" in said


def skipped(summary):
    return re.findall(r"(\w+) passed \d+ s in an earlier run", summary)


def test_a_strict_run_resumes_with_the_stage_that_failed(ci):
    assert ci("--strict", "lint", "test", make='[ "$1" != test ]')[0] == 1
    status, summary = ci("--strict", "lint", "test", make='[ "$1" != lint ]')
    assert (status, skipped(summary)) == (0, ["lint"])


@pytest.mark.parametrize(
    ("changed", "unaffected"),
    [
        ("raftkv/a.py", []),
        ("tests/support/a.py", ["faults"]),
        ("tests/sim/test_a.py", ["seeds", "faults"]),
        ("tests/e2e/test_a.py", ["sim", "seeds", "faults"]),
        (PAGE, ["seeds", "faults"]),
    ],
)
def test_a_change_runs_the_stages_again_that_read_it(ci, tmp_path, changed, unaffected):
    command = ("--strict", "test", "sim", "seeds", "faults")
    ci(*command)
    (tmp_path / changed).write_text("changed")
    commit_all(tmp_path)
    status, summary = ci(*command)
    assert (status, skipped(summary)) == (0, unaffected)


def test_the_run_of_a_change_skips_nothing_and_vouches_for_nothing(ci):
    ci("test")
    assert ci("--strict", "test", make="exit 1")[0] == 1
    ci("--strict", "test")
    assert ci("test", make="exit 1")[0] == 1


def test_a_run_of_some_tests_does_not_vouch_for_all(ci, monkeypatch):
    monkeypatch.setenv("PYTEST", "-k one")
    ci("--strict", "test")
    monkeypatch.delenv("PYTEST")
    assert ci("--strict", "test", make="exit 1")[0] == 1


def test_a_stage_whose_inputs_change_meanwhile_does_not_count(ci, tmp_path):
    assert ci("--strict", "test", make="echo x >raftkv/a.py")[0] == 1
    (tmp_path / "raftkv/a.py").write_text("")
    assert ci("--strict", "test", make="exit 1")[0] == 1


def test_records_resume_before_their_pages_are_committed(ci):
    assert ci("--records", "seeds", make=f"echo x >>{PAGE}")[0] == 0
    status, summary = ci("--records", "seeds", "faults")
    assert (status, skipped(summary)) == (0, ["seeds"])


@pytest.mark.parametrize("stage", ["seeds", "upstream"])
def test_a_record_is_made_unless_the_manual_has_it(ci, tmp_path, stage):
    writes = f"""case "$2" in *--write*) echo '<!-- recorded, {stage}: begin -->' >{PAGE} ;; esac"""
    ci("--strict", stage, make=writes)
    assert (tmp_path / PAGE).read_text() == ""
    assert skipped(ci("--records", stage, make=writes)[1]) == []
    assert skipped(ci("--records", stage, make=writes)[1]) == [stage]
    (tmp_path / PAGE).write_text("")
    assert skipped(ci("--strict", stage, make=writes)[1]) == [stage]
    assert skipped(ci("--records", stage, make=writes)[1]) == []


def test_the_flags_of_an_outer_make_reach_no_stage(ci, monkeypatch):
    monkeypatch.setenv("MAKEFLAGS", "i")
    assert ci("--strict", "lint", make='[ -z "$MAKEFLAGS" ]')[0] == 0


def test_a_comparison_passes_if_it_is_recorded_whoever_was_worse(ci):
    assert ci("--records", "availability", make="exit 1")[0] == 1
    assert ci("--records", "availability", make=f"echo x >>{PAGE}; exit 1")[0] == 0


def test_the_upgrade_stage_collects_every_folder_with_its_mark(ci, tmp_path):
    ci("upgrade", make='echo "$*" >command')
    assert {folder.rstrip("/") for folder in UPGRADE_FOLDERS} <= set((tmp_path / "command").read_text().split())


def test_only_a_strict_run_optimizes(ci, monkeypatch):
    monkeypatch.setenv("MYPYC_OPT_LEVEL", "3")
    assert ci("test", make='[ "$MYPYC_OPT_LEVEL" = 0 ]')[0] == 0
    assert ci("--strict", "test", make='[ -z "$MYPYC_OPT_LEVEL" ]')[0] == 0


def test_no_stage_imports_a_test_module_that_its_stamp_leaves_out():
    stamps = (ROOT / ".ci/stamps.sh").read_text()
    named_lists = re.findall(r"_FOLDERS=\(.*?\)", (ROOT / ".ci/run").read_text())
    for folder in set(re.findall(r"tests/[\w/]+", "".join([stamps, *named_lists]))):
        for file in (ROOT / folder).rglob("*.py"):
            for package in re.findall(r"from (tests[\w.]*)(?:\.| import )test_", file.read_text()):
                assert package.replace(".", "/").startswith(folder), file


@pytest.mark.parametrize(("installed", "chosen"), [("exit 0", "/build/python/bin/python"), ("exit 1", "")])
def test_a_slow_python_is_replaced_if_a_faster_one_can_be_installed(ci, tmp_path, installed, chosen):
    assert ci("lint", python="", python3="echo 3.11", micromamba=installed, make='printf %s "$PYTHON" >chosen')[0] == 0
    assert (tmp_path / "chosen").read_text().removeprefix(str(tmp_path)) == chosen


def test_the_hosted_workflow_runs_every_stage():
    listed = subprocess.run(["bash", ROOT / ".ci/run", "--list"], capture_output=True, text=True, check=True).stdout
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yaml").read_text())["jobs"]
    change, nightly = (jobs[each]["strategy"]["matrix"]["stage"] for each in ("change", "nightly"))
    assert change == [line.split()[0] for line in listed.splitlines() if not line.endswith(")")]
    assert nightly == [line.split()[0] for line in listed.splitlines() if line.endswith("(nightly)")]
