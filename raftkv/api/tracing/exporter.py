"""The process that exports spans. `tracer` starts it, and it exits when the member does.

It reads nothing while an export is in flight, so the member's queue is the only one, and it bounds the memory.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

from raftkv.config.model import TracingConfig
from raftkv.system.child_link import LOST, RECORDS, Message, SocketEnd

if TYPE_CHECKING:
    from raftkv.api.tracing.spans import Record

Export: TypeAlias = "Callable[[Sequence[Record]], str | None]"
"""Returns why it has failed, or None."""

BATCH_SPANS: Final = 256
"""With the longest keys, that many fit into the 4 MiB that a collector accepts."""
BATCH_DELAY_S: Final = 0.5
NICENESS: Final = 10
EXIT_TIMEOUT_S: Final = 1.0


def _load(config: TracingConfig) -> Export:
    """If OpenTelemetry cannot be set up, each export says why. An exit would only restart this process."""
    try:
        from raftkv.api.tracing.otlp import Collector

        return Collector(config).export
    except Exception as failure:
        problem = f"cannot set up OpenTelemetry: {type(failure).__name__}: {failure}"
        return lambda _: problem


def _exit_after_member(descriptor: int) -> None:
    """Runs in a thread. After a crash, systemd restarts the member only once this process has exited too."""
    hangup = select.poll()
    hangup.register(descriptor, select.POLLHUP)
    hangup.poll()
    time.sleep(EXIT_TIMEOUT_S)
    os._exit(0)


def main(descriptor: str, config: str) -> None:
    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, signal.SIG_IGN)  # the member still sends spans while it shuts down
    threading.Thread(target=_exit_after_member, args=(os.dup(int(descriptor)),), daemon=True).start()
    os.nice(NICENESS)
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # its lines would be among the member's logs
    export = _load(TracingConfig(**json.loads(config)))
    records: list[Record] = []

    def flush() -> None:
        while records:
            if (problem := export(records[:BATCH_SPANS])) is not None:
                link.send((LOST, len(records), problem))
                records.clear()
            del records[:BATCH_SPANS]

    def on_batch(batch: list[Message]) -> None:
        if not records:
            loop.call_later(BATCH_DELAY_S, flush)
        records.extend(record for kind, _, content in batch if kind == RECORDS for record in content)
        if len(records) >= BATCH_SPANS:
            loop.call_soon(flush)

    loop = asyncio.new_event_loop()
    link = SocketEnd(loop, socket.socket(fileno=int(descriptor)), on_batch, loop.stop, may_block=True)
    loop.run_forever()
    flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
