"""Sends records to a child process, which does what would take the event loop too long: see `audit` and `tracing`.

The event loop never waits for that process. If it is too slow, records queue here up to a limit, and further ones are
dropped and counted.
"""

from __future__ import annotations

import asyncio
import logging
import marshal
import socket
import subprocess
from collections import deque
from typing import Any, Final, NamedTuple

from raftkv.system.child_link import FORMAT, LOST, RECORDS, Message, SocketEnd
from raftkv.system.subprocesses import python_command, wait_for

_log = logging.getLogger(__name__)

MAX_WAITING: Final = 50_000
"""Records, of a few hundred bytes each."""
MAX_WAITING_BYTES: Final = 64 << 20
RESTART_S: Final = 1.0


class Child(NamedTuple):
    name: str
    """What the logs call the process."""
    module: str
    arguments: tuple[str, ...]
    """They follow the file descriptor of its link."""
    exit_timeout_s: float
    """How long a stopping member waits for it to take the last records, and then again for it to exit."""


class RecordSender:
    def __init__(self, loop: asyncio.AbstractEventLoop, child: Child) -> None:
        self._loop = loop
        self._child = child
        self._new: list[Any] = []
        """Records of the current loop iteration."""
        self._waiting: deque[tuple[list[Any], int]] = deque()
        """Batches that the child has not accepted yet, with their sizes."""
        self._waiting_count = 0
        self._waiting_bytes = 0
        self.records = 0
        self.lost = 0
        self._reported_lost = 0
        """Lost records that the child knows of."""
        self._closed = False
        self._link: SocketEnd | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._start()

    @property
    def backlog(self) -> int:
        """The records that wait to be sent."""
        return self._waiting_count + len(self._new)

    def add(self, record: Any) -> None:
        """`record`: anything that `marshal` can pack."""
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
        self._send()

    def on_tick(self, _now_s: float) -> None:
        self._send()

    def _send(self) -> None:
        """Send the queued records, for as long as the child keeps up."""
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
        """Wait a bounded time for the child to finish with the remaining records."""
        self._closed = True
        link, process = self._link, self._process
        if link is None or process is None:
            return
        timeout_s = self._child.exit_timeout_s
        deadline_s = self._loop.time() + timeout_s
        while self._loop.time() < deadline_s and not link.closed:
            self._send()
            link.flush()
            if link.is_drained and not self._waiting and not self._new:
                break
            await asyncio.sleep(0.01)
        link.close()
        await self._loop.run_in_executor(None, wait_for, process, timeout_s)

    # --- the process

    def _start(self) -> None:
        if self._closed:
            return
        try:
            self._link = self._start_process()
        except OSError as failure:  # too many processes or files, possibly transient
            _log.error(f"failed to start the {self._child.name}, retrying", extra={"kv": {"problem": str(failure)}})
            self._loop.call_later(RESTART_S, self._start)

    def _start_process(self) -> SocketEnd:
        ours, theirs = socket.socketpair()
        with theirs:
            command, environment = python_command(self._child.module, str(theirs.fileno()), *self._child.arguments)
            try:
                self._process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, pass_fds=(theirs.fileno(),), env=environment
                )
            except OSError:
                ours.close()
                raise
        return SocketEnd(self._loop, ours, self._on_batch, self._on_exited, may_block=False)

    def _on_batch(self, batch: list[Message]) -> None:
        """The child reports records that it has lost."""
        for _, count, _ in batch:
            self.lost += count
            self._reported_lost += count

    def _on_exited(self) -> None:
        self._link = None
        if not self._closed:
            _log.warning(f"{self._child.name} exited, restarting; the last records may be missing")
            self._loop.call_later(RESTART_S, self._start)
