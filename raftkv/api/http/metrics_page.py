"""GET /metrics, for Prometheus.

The page is rendered in steps, so that requests do not wait for it, however long it is.
"""

from __future__ import annotations

import logging
from time import perf_counter
from typing import TYPE_CHECKING, Final

from raftkv.api.http.metric_readers import readers
from raftkv.observability.metrics import (
    ALL_FAMILIES,
    CONTENT_TYPE,
    EXTENSIVE,
    Descriptors,
    Exposition,
    new_histogram,
    process_text,
)

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable, Iterator

    from raftkv.api.audit.recorder import AuditRecorder
    from raftkv.api.http.health import HealthPages
    from raftkv.api.http.request import Request
    from raftkv.api.listeners import Serving
    from raftkv.api.registry_counts import RegistryCounts
    from raftkv.server import Node
    from raftkv.steps import Steps

_log = logging.getLogger(__name__)

STEP_S: Final = 0.001
"""Time limit per loop iteration. One metric family may exceed it."""
MAX_SCRAPES: Final = 16
"""Concurrent scrapes. More are rejected: Prometheus never needs that many."""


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
        self._in_flight = 0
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
        if self._in_flight >= MAX_SCRAPES:
            request.respond(503, [("content-type", "text/plain; charset=utf-8")], b"too many concurrent scrapes\n")
            return
        self._in_flight += 1
        reading = self._node.loop.run_in_executor(None, process_text)
        reading.add_done_callback(lambda reading: self._on_process_read(request, reading))

    def _on_process_read(self, request: Request, reading: asyncio.Future[str]) -> None:
        self._node.scheduler.add(_scrape(request, self._chunks(reading), self._end))

    def _chunks(self, reading: asyncio.Future[str]) -> Iterator[str]:
        yield from self._exposition.chunks()
        yield reading.result()

    def _end(self, took_s: float) -> None:
        self._in_flight -= 1
        self._durations.observe(took_s)


def _scrape(request: Request, chunks: Iterator[str], end: Callable[[float], None]) -> Steps[None]:
    """`end` gets the time that the steps took."""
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
        body = b"failed to collect metrics; see the member's logs\n"
        request.respond(500, [("content-type", "text/plain; charset=utf-8")], body)
    else:
        request.respond(200, [("content-type", CONTENT_TYPE)], "".join(parts).encode())
    end(took_s + perf_counter() - started_s)
