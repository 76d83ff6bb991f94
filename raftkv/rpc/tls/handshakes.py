"""TLS handshakes of a listener's new connections, with a limit on their number and their duration.

After its handshake a connection belongs to the listener like any other. A handshake costs a millisecond of CPU, so a
connection storm is handled in steps: other clients and peers need not wait until all handshakes are done.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from itertools import zip_longest
from time import perf_counter
from typing import Final

from raftkv.rpc.addresses import host_of
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats
from raftkv.rpc.tls.contexts import Tls
from raftkv.rpc.tls.layer import TlsLayer
from raftkv.rpc.tls.loading import Loaded

_log = logging.getLogger(__name__)

STEP_S: Final = 0.005
"""Time budget for handshakes in one loop iteration. The last handshake may exceed it."""
RECHECK_BUDGET_S: Final = 0.02
"""Time in each tick for checking open connections against changed files. The rest wait for the next tick."""
REPORT_EVERY_S: Final = 1.0
"""Failed handshakes are logged at most this often, because any client can cause them."""
TEXT_TOO_SLOW: Final = "handshake timed out"


class Handshakes:
    """Owns the TLS layers of one listener until their handshakes are done."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limits: Limits,
        stats: Stats,
        make_protocol: Callable[[], asyncio.Protocol],
        make_room: Callable[[], bool],
        endpoint: str = "client",
    ) -> None:
        self._endpoint = endpoint
        self._loop = loop
        self._limits = limits
        self._stats = stats
        self._make_protocol = make_protocol
        self._make_room = make_room
        self._tls: list[Tls] = []
        self._loaded: list[Loaded] = []
        """What each of `_tls` used at the last tick."""
        self._in_flight: dict[TlsLayer, None] = {}
        """Bounded by Limits.max_connections, each by Limits.handshake_timeout_s."""
        self._due: deque[TlsLayer] = deque()
        self._half_done: deque[TlsLayer] = deque()
        """These go first: if all handshakes of a storm advanced together, none would be done before the time limit."""
        self._scheduled = False
        self._next_report_s = 0.0
        self._unreported = 0
        self._recheck_left_s = RECHECK_BUDGET_S

    def __len__(self) -> int:
        return len(self._in_flight)

    def factory(self, tls: Tls, allow_plaintext: bool) -> Callable[[], TlsLayer]:
        """The protocol factory for a socket: creates a TLS layer for each connection."""
        if tls not in self._tls:
            self._tls.append(tls)
        return lambda: TlsLayer(self._loop, self, self._make_protocol(), tls, allow_plaintext=allow_plaintext)

    def on_tick(self, now: float) -> bool:
        """Ends the handshakes that take too long. Returns whether the files have changed since the last call."""
        for layer in [each for each in self._in_flight if now - each.started_at > self._limits.handshake_timeout_s]:
            self._stats.handshake_timeouts += 1
            layer.reject(TEXT_TOO_SLOW)
        self._recheck_left_s = RECHECK_BUDGET_S
        before = self._loaded
        self._loaded = [tls.current() for tls in self._tls]  # which also logs errors before the next client connects
        return any(old is not new for old, new in zip_longest(before, self._loaded))

    def needs_recheck(self, transport: asyncio.BaseTransport | TlsLayer) -> bool:
        """Whether `is_rejected` has yet to decide about an open connection."""
        return isinstance(transport, TlsLayer) and transport.needs_recheck

    def is_rejected(self, transport: asyncio.BaseTransport | TlsLayer) -> bool:
        """Whether the client of an open connection is no longer accepted. Call it after each tick, until it is true."""
        if not isinstance(transport, TlsLayer) or not transport.needs_recheck or self._recheck_left_s <= 0:
            return False
        started_s = perf_counter()
        why = transport.recheck()
        if why is not None:
            fields = {"remote": host_of(transport.get_extra_info("peername")), "reason": why}
            _log.warning("closing connection whose certificate is no longer accepted", extra={"kv": fields})
        self._recheck_left_s -= perf_counter() - started_s
        return why is not None

    def end(self, why: str) -> None:
        for layer in list(self._in_flight):
            layer.reject(why)

    def end_oldest(self, why: str) -> bool:
        """False if there is no handshake."""
        oldest = next(iter(self._in_flight), None)
        if oldest is not None:
            oldest.reject(why)
        return oldest is not None

    # --- called by the layers

    def on_layer(self, layer: TlsLayer) -> bool:
        if not self._make_room():
            return False
        self._in_flight[layer] = None
        return True

    def on_handshake_due(self, layer: TlsLayer) -> None:
        (self._half_done if layer.is_half_done else self._due).append(layer)
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._run)

    def on_secured(self, layer: TlsLayer) -> None:
        del self._in_flight[layer]
        self._stats.tls_handshakes += 1

    def on_plain(self, layer: TlsLayer) -> None:
        del self._in_flight[layer]

    def on_handshake_failed(self, layer: TlsLayer, why: str) -> None:
        del self._in_flight[layer]
        if not layer.is_silent:
            self._stats.tls_handshakes_failed += 1
            self._report(layer, why)

    # --- internal

    def _run(self) -> None:
        until_s = perf_counter() + STEP_S
        half_done, due = self._half_done, self._due
        try:
            while (half_done or due) and perf_counter() < until_s:
                (half_done or due).popleft().do_handshake()
        finally:  # an error in one handshake must not stop the others
            self._scheduled = bool(half_done or due)
            if self._scheduled:
                self._loop.call_soon(self._run)

    def _report(self, layer: TlsLayer, why: str) -> None:
        now = self._loop.time()
        if now < self._next_report_s:
            self._unreported += 1
            return
        self._next_report_s = now + REPORT_EVERY_S
        fields = {"remote": host_of(layer.get_extra_info("peername")), "reason": why}
        if self._unreported:
            fields["and_others"] = str(self._unreported)
            self._unreported = 0
        _log.warning(f"rejected connection on {self._endpoint} endpoint", extra={"kv": fields})
