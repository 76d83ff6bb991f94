"""Earlier releases, extracted from the repository's history."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from tests.support.archives import extract
from tests.support.processes import Program

Releases = Callable[[str], Program]
"""The fixture `releases`: returns the program of an earlier version."""

FORMAT_1: Final = "0.1.0"
FORMAT_2: Final = "0.1.0.dev"
"""Came after 0.1.0, despite its version. It is the last release whose state hash covers responses."""
_ROOT: Final = Path(__file__).parents[2]
COMMITS: Final = tomllib.loads((_ROOT / "tests/e2e/releases/commits.toml").read_text())
"""Version -> commit, oldest first."""
PREVIOUS: Final = list(COMMITS)[-1]
TOO_OLD: Final = list(COMMITS)[-2]
"""The newest release beside which a member does not run."""


def files_of(commit: str, path: str) -> bytes:
    """A directory of that commit, as a tar file.

    Fails the test if the history is missing: a skip would let a shallow clone pass without any upgrade test.
    """
    if not (_ROOT / ".git").exists():
        why, way_out = "this is no git clone", "Run it in a full clone; `make test` needs no history"
    elif not shutil.which("git"):
        why, way_out = "git is missing", "Install git"
    else:
        done = subprocess.run(["git", "-C", str(_ROOT), "archive", commit, path], capture_output=True, check=False)
        if done.returncode == 0:
            return done.stdout
        why = done.stderr.decode(errors="replace").strip()
        way_out = "In a shallow clone, run `git fetch --unshallow`; in a hosted workflow, set `fetch-depth: 0`"
    pytest.fail(f"this test runs the earlier release {commit}, which is not here: {why}. {way_out}.", pytrace=False)


def extract_release(version: str, directory: Path) -> Program:
    """Extract a release into `directory`, to be run by this interpreter."""
    archive = files_of(COMMITS[version], "raftkv")
    with tarfile.open(fileobj=io.BytesIO(archive)) as sources:
        extract(sources, directory)
    # PYTHONSAFEPATH: in the directory of the repository, `python -m raftkv` would run the sources there.
    python = ("env", "PYTHONSAFEPATH=1", f"PYTHONPATH={directory}", sys.executable)
    locate = [*python, "-c", "import raftkv; print(raftkv.__path__[0])"]
    found = subprocess.run(locate, capture_output=True, check=True, text=True, cwd=directory).stdout.strip()
    assert os.path.samefile(found, directory / "raftkv"), f"{found} would be run instead"
    return Program("raftkv", (*python, "-m", "raftkv", "serve"))
