"""Measures the network to other members: the time to connect, and the round trips of small requests.

It requests GET /version, because raftkv and etcd serve that on peer URLs too, where the client API is not available.
"""

from __future__ import annotations

import math
import socket
import ssl
import time
from collections.abc import Iterator
from http.client import BadStatusLine
from time import perf_counter
from typing import Final, NamedTuple

from raftkv.config.urls import Url
from raftkv.tools.doctor.latency import FEW_SAMPLES, Finding, Latencies, Progress, milliseconds
from raftkv.tools.http_client import HTTP_ERRORS, HttpClient

SLOW_P99_S: Final = 0.010
"""Below this, the default timeouts, 100 ms and 1 s, leave enough margin."""
HEARTBEAT_MS: Final = 100
"""The default of --heartbeat-interval."""
TIMEOUT_S: Final = 5.0
_PAUSE_S: Final = 0.02
"""Between requests, so that the test measures the network and not the member's throughput."""
_PAGE: Final = "/version"
_CHECK_ADDRESS: Final = (
    "Check that the member is running, that it listens on this address, and that no firewall blocks the port"
)


class RoundTrips(NamedTuple):
    url: Url
    connect_s: float
    """From the first packet to a connection, TLS included."""
    round_trip: Latencies


class NoResponse(NamedTuple):
    url: Url
    why: str
    advice: str = _CHECK_ADDRESS


def measure(
    url: Url, duration_s: float, context: ssl.SSLContext | None, progress: Progress | None = None
) -> RoundTrips | NoResponse:
    """`context` is for https. Blocks for `duration_s`, and up to TIMEOUT_S more if the other side stops responding."""
    try:
        started = perf_counter()
        with HttpClient(url.host, url.port, TIMEOUT_S, context) as http:
            connect_s = perf_counter() - started
            return RoundTrips(url, connect_s, Latencies.of(list(_round_trips(http, duration_s, progress))))
    except HTTP_ERRORS as failure:
        return NoResponse(url, _reason(failure), _advice(url, failure))


def _round_trips(http: HttpClient, duration_s: float, progress: Progress | None) -> Iterator[float]:
    """The duration of each round trip in seconds; at least one."""
    started = perf_counter()
    while True:
        sent = perf_counter()
        http.get(_PAGE)
        received = perf_counter()
        yield received - sent
        if progress is not None:
            progress(round(1000 * (received - started)), round(1000 * duration_s))
        if received + _PAUSE_S - started >= duration_s:
            return
        time.sleep(_PAUSE_S)


def _reason(failure: Exception) -> str:
    if isinstance(failure, ssl.SSLCertVerificationError):
        return f"its certificate cannot be verified: {failure.verify_message}"
    if isinstance(failure, TimeoutError):
        return f"no response within {TIMEOUT_S:.0f} s"
    if isinstance(failure, socket.gaierror):
        return f"the name does not resolve: {failure.strerror}"
    if isinstance(failure, UnicodeError):
        return "invalid host name: a label is empty or too long"
    if isinstance(failure, BadStatusLine):  # includes RemoteDisconnected
        return "it closed the connection or uses another protocol (http instead of https?)"
    return getattr(failure, "strerror", None) or str(failure) or type(failure).__name__


def _advice(url: Url, failure: Exception) -> str:
    """After a TLS failure something listens there, so the address and the firewall are not the cause."""
    if isinstance(failure, ssl.SSLCertVerificationError):
        if "expired" in failure.verify_message or "not yet valid" in failure.verify_message:
            return "Check this machine's clock, and renew that member's certificate"
        if "mismatch" in failure.verify_message:
            return "Use an address listed in its certificate"
        return "Pass the CA that signed it with --cacert. For a peer URL that is the member's --peer-trusted-ca-file"
    certificate = "pass one that it trusts with --cert and --key; for a peer URL, that of a member"
    if isinstance(failure, ssl.SSLError) and failure.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return "It does not use TLS: use http://, and omit --cacert, --cert and --key"
    if isinstance(failure, ssl.SSLError) and "ALERT" in (failure.reason or ""):
        return f"It requires a client certificate: {certificate}"
    if isinstance(failure, ssl.SSLError | ConnectionResetError | BrokenPipeError | BadStatusLine):
        # A proxy in front of a stopped member closes connections too.
        if url.is_tls:
            return f"Check that the member is running and uses TLS. If it requires a client certificate, {certificate}"
        return "Check that the member is running. If it uses TLS, use https://, and pass its CA with --cacert"
    return _CHECK_ADDRESS


def findings(measured: list[RoundTrips | NoResponse]) -> list[Finding]:
    """Problems first. If there is none, the default timeouts are suitable."""
    found = [finding for each in measured for finding in _of_one(each)]
    return sorted(found, key=lambda finding: not finding.problem)


def _of_one(measured: RoundTrips | NoResponse) -> Iterator[Finding]:
    if isinstance(measured, NoResponse):
        yield Finding(True, f"{measured.url}: {measured.why}", measured.advice)
        return
    trips = measured.round_trip
    if trips.p99_s >= SLOW_P99_S:
        yield Finding(
            True,
            f"{measured.url}: round-trip p99 is {milliseconds(trips.p99_s)}, but should be less than "
            f"{milliseconds(SLOW_P99_S)}: every write waits for the nearest majority",
            f"Move the members closer together, or look for other load on both sides. {_timeouts(trips.p99_s)}",
        )
    if trips.samples < FEW_SAMPLES:
        yield Finding(
            False,
            f"{measured.url}: {trips.samples} round trips are too few for a p99",
            "Measure for longer: --duration=30s",
        )


def _timeouts(round_trip_s: float) -> str:
    """etcd recommends a heartbeat interval of about one round trip, and an election timeout of ten."""
    heartbeat_ms = math.ceil(round_trip_s * 1000 / 50) * 50
    if heartbeat_ms <= HEARTBEAT_MS:
        return "The default timeouts are still adequate"
    flags = f"--heartbeat-interval={heartbeat_ms} --election-timeout={10 * heartbeat_ms}"
    return f"If that is not possible, start all members with {flags}"
