"""Identifies the commit that a recorded result comes from."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

from raftkv.version import RAFTKV_VERSION

_SOURCES: Final = (":/", ":/!*.md", ":/!docs/images", ":/!bench/results")
"""Everything but the files that results are written to, so that one record does not make the next one dirty."""


def commit_of(directory: Path) -> str:
    """Returns f3c2af7, say, or f3c2af7.dirty if the sources have changed since. Empty outside a git checkout."""

    def git(*words: str) -> str:
        return subprocess.check_output(("git", "-C", directory, *words), text=True, stderr=subprocess.DEVNULL).strip()

    try:
        commit = git("rev-parse", "--short", "HEAD")
        return f"{commit}.dirty" if git("diff", "--name-only", "HEAD", "--", *_SOURCES) else commit
    except (OSError, subprocess.CalledProcessError):
        return ""


def version_of_checkout() -> str:
    """The version with the commit, such as 0.3.0+f3c2af7. Without git, the version alone."""
    commit = commit_of(Path(__file__).parent)
    return f"{RAFTKV_VERSION}+{commit}" if commit else RAFTKV_VERSION
