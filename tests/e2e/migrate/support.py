"""`raftkv import` in the background, and an independent comparison of two clusters."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from raftkv.client import Client
from tests.support.patience import PATIENCE_S
from tests.support.processes import clean_environment
from tests.support.waiting import WaitTimeoutError, wait_until

RESERVED = b"~raftkv-import"
RunImport = Callable[..., tuple[int, str]]
"""Runs the command with these flags, and returns its exit code and output."""


class Import:
    """A context manager that kills the process on exit."""

    def __init__(self, directory: Path, *argv: str) -> None:
        self._log = directory / "import.log"
        with self._log.open("ab") as log:
            self._offset = log.tell()
            self.process = subprocess.Popen(
                (sys.executable, "-m", "raftkv", "import", "--command-timeout=60s", *argv),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=clean_environment(),
            )

    def __enter__(self) -> Import:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.process.kill()
        self.process.wait()

    @property
    def text(self) -> str:
        return self._log.read_bytes()[self._offset :].decode()

    def wait_for_output(self, text: str, timeout_s: float = 4 * PATIENCE_S) -> None:
        def has_text() -> bool:
            assert text in self.text or self.process.poll() is None, self.text
            return text in self.text

        try:
            wait_until(f"the import prints {text!r}", has_text, timeout_s)
        except WaitTimeoutError as late:
            raise WaitTimeoutError(f"{late}\n{self.text}") from late

    def wait_follows(self) -> None:
        self.wait_for_output("Both sides are in sync")

    def wait_exit(self, timeout_s: float = 120.0) -> int:
        return self.process.wait(timeout_s)


def content(client: Client, prefix: bytes = b"") -> dict[bytes, tuple[bytes, int]]:
    """Key without the prefix -> value and lease."""
    return {
        kv.key[len(prefix) :]: (kv.value, kv.lease)
        for kv in client.scan(prefix=prefix)
        if not kv.key.endswith(RESERVED)
    }
