"""Builds Go programs for the tests, or skips them if Go or the modules are unavailable."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

_BUILD_LIMIT_S: Final = 280
_MODULE_FILE_ERRORS: Final = ("checksum mismatch", "SECURITY ERROR", "missing go.sum", "updates to go.mod")
"""Errors of `go mod download` that mean that go.mod or go.sum is wrong. They fail the test instead of skipping."""


def build(name: str, sources: Path, package: str, program: Path, lock: Path, *, is_test: bool = False) -> Path:
    """Build `package` of the module in `sources` into `program`, and return that path.

    `name` is used in messages, such as "the Go client". `lock` is a file shared by all test processes, so that only the
    first one has to fill Go's cache. Skips the test if the tools are missing, and fails it on a compile error.
    With `is_test`, the program runs the package's tests.
    """
    if shutil.which("go") is None:
        pytest.skip(f"{name} needs Go, which is not installed")
    with lock.open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        fetched = _go(sources, "mod", "download")
        if fetched.returncode != 0:
            text = fetched.stderr.strip()
            assert not any(error in text for error in _MODULE_FILE_ERRORS), text
            pytest.skip(f"the modules of {name} are unavailable (module proxy or cache): {text.splitlines()[-1]}")
        command = ("test", "-c", "-vet=off") if is_test else ("build",)
        built = _go(sources, *command, "-o", str(program), package)
    assert built.returncode == 0, f"{name} does not build\n{built.stderr}"
    return program


def _go(sources: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {
        **os.environ,
        "GOFLAGS": "-mod=readonly -buildvcs=false",
        "GOTOOLCHAIN": "local",  # never download another toolchain
        "GOWORK": "off",
    }
    return subprocess.run(
        ["go", *arguments],
        cwd=sources,
        env=environment,
        capture_output=True,
        text=True,
        timeout=_BUILD_LIMIT_S,
        check=False,
    )
