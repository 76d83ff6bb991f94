"""Installs the JavaScript client program, once per session, if Node.js and npm are installed.

The scenarios are in node/clients.js.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

_SOURCES: Final = Path(__file__).parent / "node"
_FILES: Final = ("package.json", "package-lock.json", "clients.js")
MIN_NODE: Final = 18
_INSTALL_LIMIT_S: Final = 120
_CONFIG_ERRORS: Final = ("EUSAGE", "EINTEGRITY", "EJSONPARSE")
"""npm's error codes for an invalid lock file: a failure, not a reason to skip."""


def client_version() -> str:
    """The version that package.json pins."""
    version: str = json.loads((_SOURCES / "package.json").read_text())["dependencies"]["etcd3"]
    return version


def install(directory: Path) -> list[str]:
    """The command that runs the program. Skips the test if it cannot be installed."""
    node, npm = shutil.which("node"), shutil.which("npm")
    if node is None or npm is None:
        pytest.skip("the JavaScript client needs Node.js and npm, which are not installed")
    version = subprocess.run([node, "--version"], capture_output=True, text=True, check=True).stdout.strip()
    if int(version.removeprefix("v").partition(".")[0]) < MIN_NODE:
        pytest.skip(f"the JavaScript client needs Node.js {MIN_NODE} or newer, this is {version}")
    for name in _FILES:
        shutil.copyfile(_SOURCES / name, directory / name)
    try:
        installed = subprocess.run(
            [npm, "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline", "--fetch-retries=1"],
            cwd=directory,
            env={**os.environ, "NO_UPDATE_NOTIFIER": "1"},
            capture_output=True,
            text=True,
            timeout=_INSTALL_LIMIT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        pytest.skip(f"the JavaScript client's packages were not downloaded within {_INSTALL_LIMIT_S} s")
    if installed.returncode != 0:
        assert not any(mistake in installed.stderr for mistake in _CONFIG_ERRORS), installed.stderr
        pytest.skip(
            f"the JavaScript client's packages cannot be downloaded: {installed.stderr.strip().splitlines()[0]}"
        )
    return [node, str(directory / "clients.js")]
