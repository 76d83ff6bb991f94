"""The examples of docs/guide/testing.md work, and its tests find the mistakes that they are written for."""

import subprocess
import sys

import pytest

from tests.e2e.testing.support import build_go_example
from tests.support.manual import blocks, examples, section

PAGE = "docs/guide/testing.md"
MISTAKES = section(PAGE, "Three mistakes, and the tests that find them")

SCRIPTS = [each for each in blocks("python", section(PAGE)) if "raftkv.testing" in each]
TESTS, CONFTEST = blocks("python", section(PAGE, "With pytest"))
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


@pytest.mark.timeout(600)  # it may wait for another Go build, and compile with an empty cache
def test_a_go_program_under_a_partition(tmp_path, tmp_path_factory):
    text = section(PAGE, "Test a Go or Java program")
    (program,) = blocks("go", text)
    (test,) = blocks("python", text)
    (tmp_path / "main.go").write_text(program)
    (tmp_path / "test_stock.py").write_text(test)
    # The page's `go mod tidy` would fetch whichever client is the newest.
    build_go_example(tmp_path / "stock", tmp_path_factory)

    example = examples(text)[-1]
    printed = run("-m", *example.command.split(), cwd=tmp_path)
    assert example.shows(printed), printed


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
