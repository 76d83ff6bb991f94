"""The environment of a run: simulated channels, small limits, and logs with simulated timestamps."""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

from chaos.workloads import base, watch
from raftkv import scheduler
from raftkv.api import write_window
from raftkv.client._io import dial
from raftkv.server.cluster import leader_priority
from raftkv.server.consensus import apply_queue
from raftkv.server.maintenance import disk_stall, free_memory, scrubber, store_checkpoints, watch_catchup
from raftkv.server.transport import link
from raftkv.state.apply import prefix_quotas
from raftkv.state.membership import checks
from raftkv.state.mvcc import blocks, loader, pages, scan, writer
from raftkv.state.mvcc.watch import catchup
from raftkv.storage.backend import caching
from raftkv.storage.backend.space import map_size, reservation
from raftkv.storage.wal import files, wal
from raftkv.storage.wal.wal import Wal
from raftkv.system import sparse
from tests.sim.network import Channel
from tests.sim.replacement import replaced
from tests.sim.system import running
from tests.support import decompression

if TYPE_CHECKING:
    from tests.sim.network import Network
    from tests.sim.world import World

MAP_BYTES: Final = 16 << 20
"""LMDB briefly extends its file to this size when it opens it."""

LogSink = Callable[[str], None]


def network_of(network: Network) -> dict[object, object]:
    """Replacements for real connections, and for the probes of the address space and the volume."""

    def peer_channel(
        loop: Any, url: str, connect_timeout_s: float = 2.0, allow_stale: bool = True, **_: Any
    ) -> Channel:
        address = url.removeprefix("http://")
        return Channel(network, running(network.world), address, connect_timeout_s, allow_stale=allow_stale)

    def client_channel(_loop: Any, endpoint: Any, _tls: Any) -> Channel:
        return Channel(network, running(network.world), f"{endpoint.host}:{endpoint.port}")

    return {
        link.peer_channel: peer_channel,
        dial.open_channel: client_channel,
        map_size.choose_map_size: lambda *_: MAP_BYTES,
        sparse.can_be_sparse: lambda _fd: True,  # its calls would count as writes of the simulated disk
    }


def _without_device(_scrubber: object) -> Generator[float, None, bool]:
    """The simulated disk has no direct I/O."""
    yield from ()
    return True


def small_limits(*, is_ordinary: bool, has_long_transactions: bool) -> AbstractContextManager[None]:
    """Small files and few calls, so that runs are fast. Correctness does not depend on these values.

    Compiled modules declare them as `int` or `float` rather than `Final`, which mypyc would inline.
    """
    return replaced(
        [
            (files, "FIRST_SEGMENT_BYTES", 16 << 10),
            (files, "ZERO_STEP_BYTES", 16 << 10),
            (Wal, "create", partial(Wal.create, segment_bytes=64 << 10)),
            (Wal, "open", partial(Wal.open, segment_bytes=64 << 10)),
            (wal, "RESERVE_BYTES", 4 << 10),
            (reservation, "SPARE_BYTES", 256 << 10),
            (reservation, "MIN_STEP_BYTES", 64 << 10),
            (reservation, "SPLITS_BYTES", 128 << 10),
            (reservation, "MAX_OPEN_PAGES", 400 if has_long_transactions else 20),
            (reservation, "MEASURE_PAGES", 1 if has_long_transactions else reservation.MEASURE_PAGES),
            (base, "THINK_S", (0.05, 0.3)),
            (watch, "PROGRESS_EVERY_S", 0.2),
            (store_checkpoints, "INTERVAL_S", 1.0),
            (store_checkpoints, "MAX_INTERVAL_S", 3.0),
            (caching, "SMALL_BYTES", 1 << 60),  # a run must not depend on the real page cache
            (disk_stall, "REQUEST_TIMEOUTS", 0.3),
            (leader_priority, "STABLE_ELECTION_TIMEOUTS", 1),
            (leader_priority, "MIN_STABLE_S", 1.5),
            (scrubber.Scrubber, "_check_device", _without_device),
            (free_memory, "INTERVAL_S", inf),
            (watch_catchup, "EVENTS_PER_STEP", 5),
            (catchup, "LONG_REVISION", 10),
            (apply_queue, "MAX_WORK", 20),
            (scheduler, "FLOW_SHARE_S", 1e-6),
            (scheduler, "ITERATION_SHARE_S", 5e-6),
            (scheduler, "APPLY_SHARE", scheduler.APPLY_SHARE / 100),  # a simulated batch takes only microseconds
            (scheduler, "BURST_S", scheduler.BURST_S if is_ordinary else 0.0),
            (write_window, "WINDOW", 1),
            (prefix_quotas, "STEP_WORK", 5),
            (checks, "STEADY_S", 0.5),  # otherwise few members could be added during faults
            (blocks, "SPARSE", 2),
            (loader, "ThreadPoolExecutor", decompression.Inline),
            *((module, "KEYS_PER_STEP", 5) for module in (writer, scan, pages)),
            *decompression.replacements(decompression.Late()),
        ]
    )


class _Logs(logging.Handler):
    """The logs of the members, with the simulated time."""

    def __init__(self, world: World, log_sink: LogSink) -> None:
        super().__init__()
        self._world = world
        self._log_sink = log_sink

    def emit(self, record: logging.LogRecord) -> None:
        name = self._world.process.name if self._world.process is not None else "-"
        fields = " ".join(f"{key}={value}" for key, value in getattr(record, "kv", {}).items())
        self._log_sink(f"{self._world.now_s:7.3f} s  {name} {record.levelname.lower()}: {record.getMessage()} {fields}")


@contextmanager
def capture_logs(world: World, log_sink: LogSink | None) -> Iterator[None]:
    log = logging.getLogger("raftkv")
    before = log.level, log.propagate
    log.propagate = False
    handler = _Logs(world, log_sink or (lambda _line: None))
    log.setLevel(logging.CRITICAL + 1 if log_sink is None else logging.INFO)
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)
        log.level, log.propagate = before
