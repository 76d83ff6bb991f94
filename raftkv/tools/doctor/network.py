"""Measures the network to other members: the time to connect, and round trips of small requests on that connection.

It calls GET /version, which members of raftkv and etcd answer on client and peer URLs. Owns the thresholds; prints
nothing.
"""

from __future__ import annotations

import http.client
import math
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from time import perf_counter
from typing import Final, NamedTuple

from raftkv.config.urls import Url
from raftkv.tools.doctor.latency import FEW_SAMPLES, Finding, Latencies, milliseconds

SLOW_P99_S: Final = 0.010
"""Up to here the default timeouts, 100 ms and 1 s, leave enough margin."""
HEARTBEAT_MS: Final = 100
"""The default of --heartbeat-interval."""
TIMEOUT_S: Final = 5.0
_PAUSE_S: Final = 0.02
"""Between two requests, so that the link is measured and not the speed of the member."""
_PAGE: Final = "/version"
_CHECK_ADDRESS: Final = (
    "Check that the member is running, that it listens on this address, and that no firewall blocks the port"
)

Progress = Callable[[int, int], None]
"""Called with (done, total) in milliseconds."""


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
    """`context` is for https. Blocks for `duration_s`, and up to TIMEOUT_S more if the other side stops answering."""
    connection = _connection(url, context)
    try:
        began = perf_counter()
        connection.connect()
        connect_s = perf_counter() - began
        # Without TCP_NODELAY the kernel may hold back small packets, and the delay would be measured too.
        connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return RoundTrips(url, connect_s, Latencies.of(list(_asked(connection, duration_s, progress))))
    except (OSError, http.client.HTTPException, UnicodeError) as failure:
        return NoResponse(url, _reason(failure), _advice(url, failure))
    finally:
        connection.close()


def _connection(url: Url, context: ssl.SSLContext | None) -> http.client.HTTPConnection:
    if context is None:
        return http.client.HTTPConnection(url.host, url.port, timeout=TIMEOUT_S)
    return http.client.HTTPSConnection(url.host, url.port, timeout=TIMEOUT_S, context=context)


def _asked(connection: http.client.HTTPConnection, duration_s: float, progress: Progress | None) -> Iterator[float]:
    """Seconds of each round trip; at least one."""
    started = perf_counter()
    while True:
        asked = perf_counter()
        connection.request("GET", _PAGE)
        response = connection.getresponse()
        response.read()
        answered = perf_counter()
        if response.status != http.HTTPStatus.OK:
            raise http.client.HTTPException(f"GET {_PAGE} returned {response.status} {response.reason}")
        yield answered - asked
        if progress is not None:
            progress(round(1000 * (answered - started)), round(1000 * duration_s))
        if answered + _PAUSE_S - started >= duration_s:
            return
        time.sleep(_PAUSE_S)


def _reason(failure: Exception) -> str:
    if isinstance(failure, ssl.SSLCertVerificationError):
        return f"its certificate cannot be verified: {failure.verify_message}"
    if isinstance(failure, TimeoutError):
        return f"no answer within {TIMEOUT_S:.0f} s"
    if isinstance(failure, socket.gaierror):
        return f"the name does not resolve: {failure.strerror}"
    if isinstance(failure, UnicodeError):
        return "this is no host name: a part of it is empty or too long"
    if isinstance(failure, http.client.RemoteDisconnected | http.client.BadStatusLine):
        return "it closed the connection or uses another protocol (http instead of https?)"
    return getattr(failure, "strerror", None) or str(failure) or type(failure).__name__


def _advice(url: Url, failure: Exception) -> str:
    """After a TLS failure something listens there, so the address and the firewall are not the cause."""
    if isinstance(failure, ssl.SSLCertVerificationError):
        if "expired" in failure.verify_message or "not yet valid" in failure.verify_message:
            return "Check the clock of this machine, and renew the certificate of that member"
        if "mismatch" in failure.verify_message:
            return "Use an address that its certificate names"
        return "Name the CA that signed it with --cacert. For a peer URL that is the member's --peer-trusted-ca-file"
    certificate = "give one that it trusts with --cert and --key; for a peer URL, that of a member"
    if isinstance(failure, ssl.SSLError) and failure.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return "It does not use TLS: write http://, and leave out --cacert, --cert and --key"
    if isinstance(failure, ssl.SSLError) and "ALERT" in (failure.reason or ""):
        return f"It requires a client certificate: {certificate}"
    if isinstance(failure, ssl.SSLError | ConnectionResetError | BrokenPipeError | http.client.BadStatusLine):
        # A proxy in front of a stopped member closes connections too.
        if url.is_tls:
            return f"Check that the member is running and uses TLS. If it requires a client certificate, {certificate}"
        return "Check that the member is running. If it uses TLS, write https://, and name its CA with --cacert"
    return _CHECK_ADDRESS


def findings(measured: list[RoundTrips | NoResponse]) -> list[Finding]:
    """Problems first. Without a problem the default timeouts fit."""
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
            f"{measured.url}: p99 of a round trip is {milliseconds(trips.p99_s)}, but should be less than "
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
        return "The default timeouts still fit"
    flags = f"--heartbeat-interval={heartbeat_ms} --election-timeout={10 * heartbeat_ms}"
    return f"If that is not possible, start all members with {flags}"
