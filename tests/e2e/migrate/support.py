"""`raftkv import` as a process of its own, and a comparison of two clusters that does not use it."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from raftkv.client import Client
from tests.support.processes import clean_environment
from tests.support.waiting import WAIT_TIMEOUT_S, WaitTimeoutError, wait_until

RESERVED = b"~raftkv-import"


class Import:
    """Use it in `with`: at the end the process is gone."""

    def __init__(self, directory: Path, *argv: str, environ: Mapping[str, str] | None = None) -> None:
        self._log = directory / "import.log"
        with self._log.open("ab") as log:
            self._begin = log.tell()
            self.process = subprocess.Popen(
                (sys.executable, "-m", "raftkv", "import", "--command-timeout=60s", *argv),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=clean_environment() | dict(environ or {}),
            )

    def __enter__(self) -> Import:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.process.kill()
        self.process.wait()

    @property
    def text(self) -> str:
        return self._log.read_bytes()[self._begin :].decode()

    def wait_says(self, text: str, timeout_s: float = 4 * WAIT_TIMEOUT_S) -> None:
        def look() -> bool:
            assert text in self.text or self.process.poll() is None, self.text
            return text in self.text

        try:
            wait_until(f"the import says {text!r}", look, timeout_s)
        except WaitTimeoutError as late:
            raise WaitTimeoutError(f"{late}\n{self.text}") from late

    def wait_follows(self) -> None:
        self.wait_says("Both sides are equal")

    def wait_end(self, timeout_s: float = 120.0) -> int:
        return self.process.wait(timeout_s)


def run_import(directory: Path, *argv: str, environ: Mapping[str, str] | None = None) -> tuple[int, str]:
    """Exit code and output."""
    with Import(directory, *argv, environ=environ) as running:
        return running.wait_end(), running.text


def content(client: Client, prefix: bytes = b"") -> dict[bytes, tuple[bytes, int]]:
    """Key without the prefix -> value and lease."""
    return {
        kv.key[len(prefix) :]: (kv.value, kv.lease)
        for kv in client.scan(prefix=prefix)
        if not kv.key.endswith(RESERVED)
    }
