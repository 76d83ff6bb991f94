"""Sends audit records to the writer process.

The event loop never waits for that process. If the disk is too slow, records queue here up to a limit; further ones are
dropped, and the audit log reports how many.
"""

from __future__ import annotations

import asyncio
import json
import logging
import marshal
import os
import socket
import subprocess
from collections import deque
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.api.audit.link import FORMAT, Message, SocketEnd
from raftkv.api.audit.subprocesses import EXIT_TIMEOUT_S, python_command, wait_for
from raftkv.api.audit.writer import LOST, RECORDS, STDOUT
from raftkv.errors import StartError
from raftkv.observability.logging.files import backups_of
from raftkv.system.remedies import remedy_for

if TYPE_CHECKING:
    from raftkv.api.audit.calls import Record
    from raftkv.config.model import AuditConfig

_log = logging.getLogger(__name__)

MAX_WAITING: Final = 50_000
"""Records, of a few hundred bytes each."""
MAX_WAITING_BYTES: Final = 64 << 20
RESTART_S: Final = 1.0
LARGE_BYTES: Final = 1 << 30
"""If nothing deletes rotated files, a warning is logged once they are this large together."""
SIZE_CHECK_S: Final = 3600.0


class AuditRecorder:
    def __init__(self, loop: asyncio.AbstractEventLoop, config: AuditConfig) -> None:
        """Raises StartError if the log cannot be written."""
        self._loop = loop
        self._config = config
        self._new: list[Record] = []
        """Records of the current loop iteration."""
        self._waiting: deque[tuple[list[Record], int]] = deque()
        """Batches that the writer has not accepted yet, with their sizes."""
        self._waiting_count = 0
        self._waiting_bytes = 0
        self.records = 0
        self.lost = 0
        self._reported_lost = 0
        """Lost records that the audit log has already reported."""
        self._closed = False
        if config.file != STDOUT:
            _check(config.file)
        self._link: SocketEnd | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._start()
        if config.file != STDOUT and not (config.rotation.max_backups or config.rotation.max_age_days):
            self._check_size()

    def _check_size(self) -> None:
        if not self._closed:
            self._loop.run_in_executor(None, _warn_if_large, Path(self._config.file).absolute())
            self._loop.call_later(SIZE_CHECK_S, self._check_size)

    def add(self, record: Record) -> None:
        if not self._new:
            self._loop.call_soon(self._enqueue)
        self._new.append(record)

    def _enqueue(self) -> None:
        records, self._new = self._new, []
        self.records += len(records)
        # Measured only if there is a backlog, because that costs as much as sending them.
        size_bytes = len(marshal.dumps(records, FORMAT)) if self._waiting else 0
        if self._waiting_count + len(records) > MAX_WAITING or self._waiting_bytes + size_bytes > MAX_WAITING_BYTES:
            self.lost += len(records)
            return
        self._waiting.append((records, size_bytes))
        self._waiting_count += len(records)
        self._waiting_bytes += size_bytes
        self.on_tick(0)

    def on_tick(self, _now_s: float) -> None:
        """Send the queued records, for as long as the writer keeps up."""
        link = self._link
        while link is not None and link.is_drained and self._waiting:
            records, size_bytes = self._waiting.popleft()
            self._waiting_bytes -= size_bytes
            self._waiting_count -= len(records)
            link.send((RECORDS, 0, records))
            link.flush()
        if link is not None and link.is_drained and self.lost != self._reported_lost:
            link.send((LOST, self.lost - self._reported_lost, None))
            self._reported_lost = self.lost

    async def close(self) -> None:
        """Wait a bounded time for the remaining records to be written."""
        self._closed = True
        link, process = self._link, self._process
        if link is None or process is None:
            return
        deadline_s = self._loop.time() + EXIT_TIMEOUT_S
        while self._loop.time() < deadline_s and not link.closed:
            self.on_tick(0)
            link.flush()
            if link.is_drained and not self._waiting:
                break
            await asyncio.sleep(0.01)
        link.close()
        await self._loop.run_in_executor(None, wait_for, process)

    # --- the process

    def _start(self) -> None:
        if self._closed:
            return
        try:
            self._link = self._start_process()
        except OSError as failure:  # too many processes or files, possibly transient
            _log.error("failed to start the audit log writer, retrying", extra={"kv": {"problem": str(failure)}})
            self._loop.call_later(RESTART_S, self._start)

    def _start_process(self) -> SocketEnd:
        config = self._config.file, json.dumps(asdict(self._config.rotation))
        ours, theirs = socket.socketpair()
        with theirs:
            command, environment = python_command("raftkv.api.audit.writer", str(theirs.fileno()), *config)
            try:
                self._process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, pass_fds=(theirs.fileno(),), env=environment
                )
            except OSError:
                ours.close()
                raise
        return SocketEnd(self._loop, ours, self._on_batch, self._on_lost, may_block=False)

    def _on_batch(self, batch: list[Message]) -> None:
        """The writer reports lines that it failed to write."""
        for _, count, _ in batch:
            self.lost += count
            self._reported_lost += count  # the writer logs the loss itself, as soon as it can write again

    def _on_lost(self) -> None:
        self._link = None
        if not self._closed:
            _log.warning("audit log writer exited, restarting; the last records may be missing")
            self._loop.call_later(RESTART_S, self._start)


def _check(file: str) -> None:
    """Fail at startup if the audit log is not writable."""
    try:
        os.close(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600))
    except OSError as failure:
        raise StartError(f"cannot write the audit log {file}: {failure.strerror}", remedy_for(failure)) from failure


def _warn_if_large(path: Path) -> None:
    with suppress(OSError):
        sizes = [each.stat().st_size for each in backups_of(path)]
        if sum(sizes) >= LARGE_BYTES:
            _log.warning(
                "rotated audit logs are never deleted, and may fill the disk. Archive them, or set maxbackups or "
                "maxage in --audit-log-rotation-config-json",
                extra={"kv": {"directory": str(path.parent), "files": len(sizes), "size_bytes": sum(sizes)}},
            )
