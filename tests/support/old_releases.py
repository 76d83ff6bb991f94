"""Earlier releases, extracted from the repository's history."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Final

import pytest

from tests.support.archives import extract
from tests.support.processes import Program

COMMIT: Final = "fa5b51d4768e2b9f62e3fb7d1698d40589ae7cec"
"""Wrote format 1 of the store."""
SECOND_COMMIT: Final = "f3c2af7cfe3faa2bb30329e667066ca2c314558d"
"""Wrote format 2, and is the last one whose state hash covers responses."""
THIRD_COMMIT: Final = "7a886dadcbbfb00b84b769011f4e0c5a20e1a82d"
"""Wrote format 3, and is the last one whose read requests have no term."""
FOURTH_COMMIT: Final = "36d82fa527b29a3cff4bd6693259b14c419019bd"
"""0.3.0, which trusts a lineage that an earlier release has not maintained."""
_ROOT: Final = Path(__file__).parents[2]


def _sources(commit: str) -> bytes:
    """Fails the test if the history is missing: a skip would let a shallow clone pass without any upgrade test."""
    if not (_ROOT / ".git").exists():
        why, way_out = "this is no git clone", "Run it in a full clone; `make test` needs no history"
    elif not shutil.which("git"):
        why, way_out = "git is missing", "Install git"
    else:
        done = subprocess.run(["git", "-C", str(_ROOT), "archive", commit, "raftkv"], capture_output=True, check=False)
        if done.returncode == 0:
            return done.stdout
        why = done.stderr.decode(errors="replace").strip()
        way_out = "In a shallow clone, run `git fetch --unshallow`; in a hosted workflow, set `fetch-depth: 0`"
    pytest.fail(f"this test runs the earlier release {commit}, which is not here: {why}. {way_out}.", pytrace=False)


def first_release(directory: Path, commit: str = COMMIT) -> Program:
    """Extract a release into `directory`, to be run by this interpreter."""
    archive = _sources(commit)
    with tarfile.open(fileobj=io.BytesIO(archive)) as sources:
        extract(sources, directory)
    # PYTHONSAFEPATH: in the directory of the repository, `python -m raftkv` would run the sources there.
    python = ("env", "PYTHONSAFEPATH=1", f"PYTHONPATH={directory}", sys.executable)
    locate = [*python, "-c", "import raftkv; print(raftkv.__path__[0])"]
    found = subprocess.run(locate, capture_output=True, check=True, text=True, cwd=directory).stdout.strip()
    assert os.path.samefile(found, directory / "raftkv"), f"{found} would be run instead"
    return Program("raftkv", (*python, "-m", "raftkv", "serve"))
