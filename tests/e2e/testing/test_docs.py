"""The examples of docs/guide/testing.md work, and its tests find the mistakes that they are written for."""

import subprocess
import sys

import pytest

from tests.support.cli import raftkv_script
from tests.support.manual import blocks, section

PAGE = "docs/guide/testing.md"
MISTAKES = section(PAGE, "Two mistakes, and the tests that find them")

SCRIPTS = [each for each in blocks("python", section(PAGE)) if "raftkv.testing" in each]
TESTS, CONFTEST = blocks("python", section(PAGE, "With pytest"))
IMPORTS, *MISTAKE_TESTS = blocks("python", MISTAKES)
APPLICATIONS = dict(zip(("lock", "watch"), zip(blocks("diff", MISTAKES), MISTAKE_TESTS, strict=True), strict=True))


@pytest.mark.parametrize(
    "script", [pytest.param(each, marks=pytest.mark.slow) if "Cluster" in each else each for each in SCRIPTS]
)
def test_scripts(script, tmp_path):
    run("-c", script, cwd=tmp_path)


def test_fixtures(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_greeting.py").write_text(TESTS)
    run("-m", "pytest", "-p", "no:cacheprovider", cwd=tmp_path)


@pytest.mark.slow
def test_another_program_under_a_partition(tmp_path, monkeypatch):
    (test,) = blocks("python", section(PAGE, "Test a Go or Java program"))
    (tmp_path / "test_stock.py").write_text(test)
    raftkv_script(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    run("-m", "pytest", "-p", "no:cacheprovider", cwd=tmp_path)


@pytest.mark.parametrize("mistake", APPLICATIONS)
def test_a_mistake_fails_the_last_assertion(mistake, tmp_path):
    output = run_application(mistake, tmp_path, without="+", code=1)
    last_line = APPLICATIONS[mistake][1].splitlines()[-1]
    assert f">   {last_line}" in output


@pytest.mark.parametrize("mistake", APPLICATIONS)
def test_the_fix_passes(mistake, tmp_path):
    run_application(mistake, tmp_path, without="-", code=0)


def run_application(mistake, directory, without, code):
    diff, test = APPLICATIONS[mistake]
    application = "\n".join(line[1:] for line in diff.splitlines() if not line.startswith(without))
    (directory / "test_application.py").write_text(f"{IMPORTS}\n{application}\n{test}")
    return run("-m", "pytest", "-p", "no:cacheprovider", cwd=directory, code=code)


def run(*arguments, cwd, code=0):
    done = subprocess.run([sys.executable, *arguments], cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout
