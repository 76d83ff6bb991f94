"""The examples of docs/guide/testing.md work, and its tests find the mistakes that they are written for."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.testing.support import blocks

PAGE = (Path(__file__).parents[3] / "docs" / "guide" / "testing.md").read_text()
REFERENCE, MISTAKES = PAGE.split("## Three mistakes")

SCRIPTS = [each for each in blocks("python", REFERENCE) if "raftkv.testing" in each]
TESTS, CONFTEST = (each for each in blocks("python", REFERENCE) if each not in SCRIPTS)
IMPORTS, *MISTAKE_TESTS = blocks("python", MISTAKES)
APPLICATIONS = dict(
    zip(("lock", "write", "watch"), zip(blocks("diff", MISTAKES), MISTAKE_TESTS, strict=True), strict=True)
)


@pytest.mark.parametrize(
    "script", [pytest.param(each, marks=pytest.mark.slow) if "Cluster" in each else each for each in SCRIPTS]
)
def test_scripts(script, tmp_path):
    run("-c", script, cwd=tmp_path)


def test_fixtures(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_greeting.py").write_text(TESTS)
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
