"""The state of a backup service: `GET /metrics` for Prometheus, and `GET /health` for probes."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Final

from raftkv.observability.metrics.exposition import CONTENT_TYPE, Exposition, Reader
from raftkv.observability.metrics.family import counter, gauge
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.listener import Listener
from raftkv.tools.backup.errors import BackupError

HEALTHY_S: Final = 120.0
"""/health fails if the backup lags by more than this, plus the write interval."""


_FAMILIES: Final = (
    gauge("raftkv_backup_info", "Which cluster is backed up to which target; always 1.", ("cluster_id", "target")),
    gauge("raftkv_backup_confirmed_timestamp_seconds", "The backup is complete up to this time."),
    gauge("raftkv_backup_behind_seconds", "Age of the newest point in time that can be restored."),
    gauge("raftkv_backup_interval_seconds", "Interval between writes to the target (--every)."),
    gauge("raftkv_backup_revision", "Newest revision in the backup."),
    gauge("raftkv_backup_base_timestamp_seconds", "When the last base snapshot was taken."),
    gauge("raftkv_backup_waiting_bytes", "Log entries that are not in the target yet."),
    counter("raftkv_backup_written_bytes_total", "Bytes written to the target."),
    counter("raftkv_backup_failures_total", "Failed attempts to read the cluster or to write the target."),
    gauge("raftkv_backup_verify_interval_seconds", "Interval between restore drills; 0 if none are scheduled."),
    gauge("raftkv_backup_verified_timestamp_seconds", "When the last successful restore drill started; 0 if none did."),
    gauge("raftkv_backup_verify_failed", "1 if the last restore drill failed."),
    gauge("raftkv_backup_expiry_blocked", "1 if old files are kept because their replacement cannot be read back."),
)


class Health:
    """Plain numbers, which the service sets."""

    def __init__(self) -> None:
        readers: dict[str, Reader] = {
            "raftkv_backup_info": lambda: [((self.cluster_id, self.target), 1)] if self.cluster_id else [],
            "raftkv_backup_confirmed_timestamp_seconds": lambda: self.confirmed_s,
            "raftkv_backup_behind_seconds": lambda: round(self.behind_s, 3),
            "raftkv_backup_interval_seconds": lambda: self.every_s,
            "raftkv_backup_revision": lambda: self.revision,
            "raftkv_backup_base_timestamp_seconds": lambda: self.base_s,
            "raftkv_backup_waiting_bytes": lambda: self.waiting_bytes,
            "raftkv_backup_written_bytes_total": lambda: self.written_bytes,
            "raftkv_backup_failures_total": lambda: self.failures,
            "raftkv_backup_verify_interval_seconds": lambda: self.verify_every_s,
            "raftkv_backup_verified_timestamp_seconds": lambda: self.verified_s,
            "raftkv_backup_verify_failed": lambda: int(self.verify_failed),
            "raftkv_backup_expiry_blocked": lambda: int(bool(self.expiry_problem)),
        }
        self._exposition: Final = Exposition(_FAMILIES, readers)
        self.cluster_id = ""
        """In hex. Empty until a member has responded."""
        self.target = ""
        self.confirmed_s = 0
        """The backup is complete up to this time, by the clock of a member."""
        self.heartbeat_s = time.monotonic()
        """When that was confirmed, or the start time. Monotonic, because the members' clocks may differ and jump."""
        self.every_s = 0.0
        """The write interval."""
        self.revision = 0
        self.base_s = 0
        """When the last base snapshot was taken."""
        self.has_unchecked_base = False
        """Whether a base counts although the target forbade reading it back."""
        self.written_bytes = 0
        self.waiting_bytes = 0
        self.failures = 0
        self.verify_every_s = 0.0
        self.verified_s = 0
        """When the last successful restore drill started."""
        self.verify_failed = False
        self.expiry_problem = ""
        """Why old files are kept, and what to do."""

    @property
    def behind_s(self) -> float:
        return time.monotonic() - self.heartbeat_s

    @property
    def is_healthy(self) -> bool:
        return self.behind_s < HEALTHY_S + self.every_s and not self.expiry_problem

    def respond(self, exchange: HttpExchange) -> None:
        if exchange.path == "/metrics":
            status, text = 200, "".join(self._exposition.chunks())
        elif exchange.path == "/health":
            lines = filter(None, (f"the backup is {self.behind_s:.0f} s behind", self.expiry_problem))
            status, text = 200 if self.is_healthy else 503, "".join(f"{each}\n" for each in lines)
        else:
            status, text = 404, "not found; try /metrics or /health\n"
        exchange.respond(status, [("content-type", CONTENT_TYPE)], text.encode())


@asynccontextmanager
async def serving_health(health: Health, address: str) -> AsyncIterator[None]:
    """`address`: HOST:PORT. Raises BackupError."""
    host, colon, port = address.rpartition(":")
    if not colon or not (port.isascii() and port.isdigit() and len(port) <= 5) or int(port) > 65535:
        raise BackupError(f"{address!r} is not an address", "Use HOST:PORT, such as 127.0.0.1:2389")
    is_dual_stack = host in ("0.0.0.0", "[::]") and socket.has_dualstack_ipv6()  # as the listen URLs of a member
    host = "::" if is_dual_stack else host.strip("[]")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        sock = socket.create_server((host, int(port)), family=family, dualstack_ipv6=is_dual_stack)
    except OSError as failure:
        raise BackupError(f"cannot listen on {address}: {failure.strerror}") from failure
    with closing(Listener(asyncio.get_running_loop(), {}, health.respond)) as listener:
        await listener.start(sock)
        yield
