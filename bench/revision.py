"""Names the sources that a recorded result comes from."""

from __future__ import annotations

import subprocess
from pathlib import Path

from raftkv.version import RAFTKV_VERSION


def version_of_checkout() -> str:
    """The version with the commit, such as 0.2.0+f3c2af7. Without git, the version alone."""
    command = ("git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty=.dirty", "--exclude=*")
    try:
        commit = subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL).strip()
    except (OSError, subprocess.CalledProcessError):
        return RAFTKV_VERSION
    return f"{RAFTKV_VERSION}+{commit}"
