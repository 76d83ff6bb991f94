"""Identifies the commit that a recorded result comes from."""

from __future__ import annotations

import subprocess
from pathlib import Path

from raftkv.version import RAFTKV_VERSION


def commit_of(directory: Path) -> str:
    """Such as f3c2af7 or f3c2af7.dirty. Empty outside a git checkout."""
    command = ("git", "-C", str(directory), "describe", "--always", "--dirty=.dirty", "--exclude=*")
    try:
        return subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL).strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


def version_of_checkout() -> str:
    """The version with the commit, such as 0.3.0+f3c2af7. Without git, the version alone."""
    commit = commit_of(Path(__file__).parent)
    return f"{RAFTKV_VERSION}+{commit}" if commit else RAFTKV_VERSION
