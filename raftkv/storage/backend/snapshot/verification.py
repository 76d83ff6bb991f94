"""Verifies a snapshot for a process that has other work to do: a large one is read by a child, to spare the GIL."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from raftkv.storage.backend.integrity.check import check_store
from raftkv.storage.backend.lmdb_file import MetaPages, parse_meta
from raftkv.storage.backend.snapshot.child_process import Cancellation, run_in_child

SMALL_BYTES: Final = 4 << 20
"""Up to this size, verifying takes less time than starting a process."""


class Verification:
    """The snapshot of `metas` must be at rest, or pinned until `run` returns."""

    def __init__(self, fd: int, metas: MetaPages, path: Path, cancellation: Cancellation | None = None) -> None:
        """`path`: for the message. Raises OSError."""
        self._file = os.fdopen(os.dup(fd), "rb", buffering=0)  # closed by the garbage collector if `run` never starts
        self._metas = metas
        self._path = path
        self._cancellation = cancellation or Cancellation()
        self.done_bytes = 0
        """How much a child has verified."""

    def _on_line(self, line: bytes) -> None:
        if line.strip().isdigit():
            self.done_bytes = int(line)

    def run(self) -> None:
        """Blocks. Raises CorruptionError, or BackendError or OSError if nothing could be verified."""
        with self._file as file:
            fd = file.fileno()
            if self._metas.size_bytes <= SMALL_BYTES:
                check_store(fd, self._metas, self._path)
                return
            arguments = (str(fd), self._metas.newest_raw.hex(), str(self._path))
            run_in_child(
                "verification",
                check_snapshot,
                *arguments,
                pass_fds=(fd,),
                on_start=self._cancellation.on_start,
                on_line=self._on_line,
            )

    def cancel(self) -> None:
        """From any thread. The outcome of `run` means nothing afterwards."""
        self._cancellation.cancel()


def check_snapshot(fd: str, meta_hex: str, path: str) -> None:
    """Runs in the child process."""
    raw = bytes.fromhex(meta_hex)
    meta = parse_meta(raw)
    assert meta is not None
    metas = MetaPages(raw, meta)
    reported_bytes = 0

    def report(done_bytes: int, size_bytes: int) -> None:
        nonlocal reported_bytes
        if done_bytes >= reported_bytes + size_bytes // 200:
            reported_bytes = done_bytes
            os.write(1, b"%d\n" % done_bytes)

    check_store(int(fd), metas, Path(path), report)
