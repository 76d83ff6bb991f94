"""Counters of the rpc layer: plain integers that are read at each scrape of the metrics.

Counting costs the hot path no more than an increment. Nothing here is ever reset.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.observability.histogram import Histogram
from raftkv.rpc.codes import Code

VERSIONS: Final = frozenset(f"3.{minor}" for minor in range(20))
"""API versions with their own counters. The set is fixed, so a client can neither choose a label nor use labels up."""
UNKNOWN_VERSION: Final = "unknown"
OTHER_VERSION: Final = "other"


class MethodStats:
    """Counters of one method, for clients of one version. `handled[code]` is indexed by gRPC status code."""

    __slots__ = ("client_version", "durations", "handled", "received", "sent", "started")

    def __init__(self, client_version: str = UNKNOWN_VERSION, durations: Histogram | None = None) -> None:
        self.client_version = client_version
        self.durations = durations
        """Seconds from a call's head to its status. None if durations are not measured."""
        self.started = 0
        self.received = 0
        self.sent = 0
        self.handled = [0] * len(Code)


class Stats:
    """Counters of one listener or channel, shared by all its connections."""

    def __init__(self, duration_bounds: Sequence[float] = ()) -> None:
        """`duration_bounds`: buckets for the duration of calls. Empty: durations are not measured."""
        self.duration_bounds: Final = duration_bounds
        self.bytes_received = 0
        self.bytes_sent = 0
        self.connections_accepted = 0
        self.connections_refused = 0
        """Rejected because of Limits.max_connections."""
        self.connections_closed = 0
        self.calls_expired = 0
        self.streams_refused = 0
        """New streams reset with REFUSED_STREAM: too many streams, or too much queued for the connection."""
        self.calls_rejected = 0
        """Rejected because of their head: unknown method or encoding, malformed timeout."""
        self.streams_reset_by_peer = 0
        self.streams_reset_by_us = 0
        self.protocol_errors = 0
        """Connections closed because the peer violated HTTP/2 or HPACK."""
        self.floods = 0
        """Connections closed with ENHANCE_YOUR_CALM for anything but pings."""
        self.ping_strikes = 0
        self.keepalive_timeouts = 0
        self.handshake_timeouts = 0
        self.http_bodies_rejected = 0
        """Requests rejected with 413."""
        self.http_pipelining_closes = 0
        """HTTP/1.1 connections closed because the client sent too much while a request was being served."""
        self.http_idle_closes = 0
        """HTTP/1.1 connections closed because they were idle for too long."""
        self.tls_handshakes = 0
        """Connections whose TLS handshake succeeded and whose certificate was accepted."""
        self.tls_handshakes_failed = 0
        """Connections whose TLS handshake failed or was too slow, or whose certificate was rejected."""
        self.handler_errors = 0
        """Handlers that raised an exception: always a bug."""
        self.methods: Final[dict[bytes, MethodStats]] = {}
        """Counters of clients that do not send their version."""
        self.versions: Final[dict[str, dict[bytes, MethodStats]]] = {}
        """Counters of the other clients, by version. Only VERSIONS and OTHER_VERSION."""

    def of_method(self, path: bytes, client_version: str | None = None) -> MethodStats:
        """The counters of a method. `path` must be one that is served, so that clients cannot add any; `client_version`
        may be anything that a client sends."""
        if client_version is None:
            methods, version = self.methods, UNKNOWN_VERSION
        else:
            version = _version_label(client_version)
            methods = self.versions.setdefault(version, {})
        found = methods.get(path)
        if found is None:
            durations = Histogram(self.duration_bounds) if self.duration_bounds else None
            found = methods[path] = MethodStats(version, durations)
        return found


def _version_label(version: str) -> str:
    minor = ".".join(version.split(".", 2)[:2])
    return minor if minor in VERSIONS else OTHER_VERSION
