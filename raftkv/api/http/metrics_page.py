"""GET /metrics, for Prometheus.

The page is rendered in steps, so that requests do not wait for it, however long it is. Scrapes that arrive
meanwhile share the next rendering, so a flood of them neither multiplies the work nor delays Prometheus.
"""

from __future__ import annotations

import logging
from time import perf_counter
from typing import TYPE_CHECKING, Final

from raftkv.api.http.metric_readers import readers
from raftkv.observability.metrics.exposition import CONTENT_TYPE, Exposition
from raftkv.observability.metrics.process import Descriptors, process_text
from raftkv.observability.metrics.tables import ALL_FAMILIES, EXTENSIVE, new_histogram

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable, Iterator

    from raftkv.api.audit.recorder import AuditRecorder
    from raftkv.api.http.health import HealthPages
    from raftkv.api.http.request import Request
    from raftkv.api.listeners import Serving
    from raftkv.api.registry_counts import RegistryCounts
    from raftkv.scheduler import Flow
    from raftkv.server.node import Node
    from raftkv.steps import Steps

_log = logging.getLogger(__name__)

STEP_S: Final = 0.001
"""Time limit per loop iteration. One metric family may exceed it."""
MAX_SCRAPES: Final = 16
"""Waiting scrapes of one connection. More are rejected: Prometheus never needs that many."""
RESPONSES_PER_STEP: Final = 32
_TEXT: Final = [("content-type", "text/plain; charset=utf-8")]


class MetricsPage:
    PATH: Final = "/metrics"

    def __init__(
        self,
        node: Node,
        server: Serving,
        health: HealthPages,
        registry: RegistryCounts,
        recorder: AuditRecorder | None,
    ) -> None:
        self._node = node
        self._waiting: dict[Flow | None, list[Request]] = {}
        """For the next rendering."""
        self._is_rendering = False
        self._durations = new_histogram("raftkv_scrape_duration_seconds")
        descriptors = Descriptors(node.loop)
        node.on_tick(descriptors.on_tick)
        families = [
            family for family in ALL_FAMILIES if family.name not in EXTENSIVE or node.config.metrics == "extensive"
        ]
        metric_readers = readers(node, server, health, registry, recorder, descriptors, self._durations)
        self._exposition = Exposition(families, metric_readers)

    def excerpt(self, names: Iterable[str]) -> str:
        """Render only these families, synchronously."""
        return self._exposition.excerpt(frozenset(names))

    def serve(self, request: Request) -> None:
        waiting = self._waiting.setdefault(request.flow, [])
        if len(waiting) >= MAX_SCRAPES:
            request.respond(503, _TEXT, b"too many concurrent scrapes on this connection\n")
            return
        waiting.append(request)
        if not self._is_rendering:
            self._start()

    def _start(self) -> None:
        self._is_rendering = True
        requests = [request for waiting in self._waiting.values() for request in waiting]
        self._waiting = {}
        reading = self._node.loop.run_in_executor(None, process_text)
        reading.add_done_callback(lambda reading: self._node.scheduler.add(self._render(requests, reading)))

    def _chunks(self, reading: asyncio.Future[str]) -> Iterator[str]:
        yield from self._exposition.chunks()
        yield reading.result()

    def _render(self, requests: list[Request], reading: asyncio.Future[str]) -> Steps[None]:
        yield from _scrape(requests, self._chunks(reading), self._durations.observe)
        self._is_rendering = False
        if self._waiting:
            self._start()


def _scrape(requests: list[Request], chunks: Iterator[str], observe: Callable[[float], None]) -> Steps[None]:
    """`observe` gets the time that the rendering took."""
    parts: list[str] = []
    took_s, started_s = 0.0, perf_counter()
    try:
        for chunk in chunks:
            parts.append(chunk)
            if (step_s := perf_counter() - started_s) >= STEP_S:
                took_s += step_s
                yield
                started_s = perf_counter()
    except Exception:  # a bug here must not stop the member, as an exception in a job would
        _log.exception("failed to collect metrics")
        status, headers, body = 500, _TEXT, b"failed to collect metrics; see the member's logs\n"
    else:
        status, headers, body = 200, [("content-type", CONTENT_TYPE)], "".join(parts).encode()
    observe(took_s + perf_counter() - started_s)
    for count, request in enumerate(requests, 1):
        request.respond(status, headers, body)
        if not count % RESPONSES_PER_STEP:
            yield
