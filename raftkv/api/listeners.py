"""The listen URLs of a member, and the servers behind them.

    --listen-client-urls         gRPC and pages on one port, or gRPC alone when the pages are elsewhere
    --listen-client-http-urls    the pages and no gRPC
    --listen-metrics-urls        metrics and probes, also while the member is joining
    --listen-peer-urls           calls from peers, also while the member is joining

The first two accept connections from the start, and hold them until the member serves. They may be closed and opened
again while it runs.

This module owns the sockets, and the order in which they are opened and closed. The caller supplies routes and
handlers. No HTTP request reaches a handler without passing the `Entrance`.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import resource
import socket
import stat
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from raftkv.api.entrance import Entrance
from raftkv.config.lookup import look_up
from raftkv.config.urls import Url, is_wildcard
from raftkv.errors import StartError
from raftkv.observability.metrics.tables import bounds
from raftkv.rpc.limits import DEFAULT_LIMITS, Limits
from raftkv.rpc.listener import BACKLOG, Listener
from raftkv.rpc.service import build_routes
from raftkv.rpc.stats import Stats
from raftkv.scheduler import Scheduler
from raftkv.server.transport.link import PEER_LIMITS
from raftkv.system.remedies import FULL_ERRNOS, remedy_for

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.rpc.http_exchange import HttpHandler
    from raftkv.rpc.opening import Opening
    from raftkv.rpc.service import Routes, Service
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.security.tls import MemberTls

_log = logging.getLogger(__name__)

_LOOPBACK: Final = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}
"""Wildcard address -> an address at which it can be reached."""

MAX_PEER_MESSAGE_BYTES: Final = 1 << 30
"""For calls between members. An append holds at least one entry, whose requests may be as large as clients may send."""
PROBE_PATHS: Final = ("/livez", "/readyz", "/health", "/metrics")
UNLIMITED_STREAMS: Final = 2**32 - 1
"""etcd's default for --max-concurrent-streams. Here it stands for the default of `Limits`."""
JSON_FACTOR: Final = 2
"""A gateway request may be this much longer than the message in it: base64 takes four bytes for three."""
REQUEST_BUDGET_DIVISOR: Final = 4
"""Large writes are delayed at --max-waiting-bytes divided by this: long before a queue rejects them, and with room for
their parsed copies and their log entries."""
RESERVED_FDS: Final = 150
"""File descriptors that clients cannot use up, so that the WAL can always open its next segment."""
PEER_DRAIN_S: Final = 0.5
"""How long a stopping member waits for calls from peers to finish. Their streams never close on their own."""
BRIEF_DRAIN_S: Final = 0.2


class Purpose(Enum):
    """The value is the flag with these URLs."""

    CLIENT = "--listen-client-urls"
    HTTP = "--listen-client-http-urls"
    PROBES = "--listen-metrics-urls"
    PEER = "--listen-peer-urls"


_FOR_CLIENTS: Final = (Purpose.CLIENT, Purpose.HTTP)


class BoundUrl(NamedTuple):
    """A listen URL with its bound socket, which accepts no connections yet."""

    purpose: Purpose
    url: Url
    """If port 0 was asked for, it has the port that the kernel chose."""
    sock: socket.socket
    allow_plaintext: bool = False
    """The address is listed with http and with https: the first byte of each connection decides which.
    `url` is the https one."""

    @property
    def urls(self) -> list[Url]:
        return [self.url, *([replace(self.url, scheme=_PLAIN[self.url.scheme])] if self.allow_plaintext else [])]


_PLAIN: Final = {"https": "http", "unixs": "unix"}


def bind(config: Config) -> list[BoundUrl]:
    """Bind every listen URL. Done before any data is opened, so that a port in use is reported immediately.

    As in etcd, 0.0.0.0 and [::] both mean every address of IPv4 and of IPv6.

    Raises StartError.
    """
    listed = (
        (Purpose.CLIENT, config.listen_client_urls),
        (Purpose.HTTP, config.listen_client_http_urls),
        (Purpose.PROBES, config.listen_metrics_urls),
        (Purpose.PEER, config.listen_peer_urls),
    )
    wanted = [(purpose, *merged) for purpose, urls in listed for merged in _merged(urls)]
    return _bind(wanted, (), config.socket_reuse_port)


def _bind(wanted: Sequence[tuple[Purpose, Url, bool]], bound: Iterable[BoundUrl], reuse_port: bool) -> list[BoundUrl]:
    """`wanted`: the fields of each `BoundUrl` but its socket. `bound`: this member's other URLs."""
    all_urls = [*(url for _, url, _ in wanted), *(each.url for each in bound)]
    bound_urls: list[BoundUrl] = []
    for purpose, url, allow_plaintext in wanted:
        try:
            sock = _bound_socket(url, all_urls, reuse_port)
        except OSError as failure:
            close(bound_urls)
            raise _listen_error(purpose, url, failure) from failure
        bound_urls.append(BoundUrl(purpose, _real_url(url, sock), sock, allow_plaintext))
    return bound_urls


def _listen_error(purpose: Purpose, url: Url, failure: OSError) -> StartError:
    hint = f"Choose another address with {purpose.value}"
    if failure.errno == errno.EADDRINUSE:
        hint = f"Is another server running there? {hint}"
    elif failure.errno in (errno.EMFILE, errno.ENFILE, *FULL_ERRNOS):
        hint = remedy_for(failure)
    # A path that is too long has no errno, and so no strerror.
    return StartError(f"cannot listen on {url}: {failure.strerror or failure}", hint)


def _merged(urls: Iterable[Url]) -> list[tuple[Url, bool]]:
    """(URL, whether it also takes plain connections), one for each address. Of two URLs the one with TLS."""
    by_address: dict[tuple[bool, str], list[Url]] = {}
    for url in urls:
        # Port 0 asks the kernel for a port each time.
        key = f"{url}" if not url.is_unix and not url.port else url.address
        by_address.setdefault((url.is_unix, key), []).append(url)
    return [(max(same, key=lambda each: each.is_tls), len(same) > 1) for same in by_address.values()]


def close(bound_urls: Iterable[BoundUrl]) -> None:
    """Close the sockets and remove their files. Does nothing to those that are closed already."""
    for bound in bound_urls:
        bound.sock.close()
        if bound.url.is_unix:
            Path(bound.url.path).unlink(missing_ok=True)


def _bound_socket(url: Url, all_urls: Sequence[Url], reuse_port: bool) -> socket.socket:
    if url.is_unix:
        _remove_stale_socket(url.path)
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        with _closed_on_error(sock):
            sock.bind(url.path)
        return sock
    # A dual-stack socket would take the port from a URL of the other address family, as in 0.0.0.0:2379,[::1]:2379.
    shares_port = any(url.port == each.port != 0 and (":" in each.host) != (":" in url.host) for each in all_urls)
    if is_wildcard(url) and not shares_port:
        try:
            return _tcp_socket(socket.AF_INET6, ("::", url.port), reuse_port, dual_stack=True)
        except OSError as failure:  # the kernel has no IPv6, or another program has the port in one family
            sock = _one_family_socket(url, reuse_port)
            fields = {"url": str(url), "reason": failure.strerror}
            _log.info("cannot listen on both IPv4 and IPv6", extra={"kv": fields})
            return sock
    return _one_family_socket(url, reuse_port)


def _one_family_socket(url: Url, reuse_port: bool) -> socket.socket:
    # `localhost` may have an IPv4 and an IPv6 address. Many tools use 127.0.0.1, so IPv4 comes first.
    *preferred, last = sorted(look_up(url.host, url.port), key=lambda each: each[0] != socket.AF_INET)
    for family, *_, address in preferred:
        try:
            return _tcp_socket(family, address, reuse_port)
        except OSError as failure:
            if failure.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                raise
    return _tcp_socket(last[0], last[-1], reuse_port)


def _tcp_socket(family: int, address: tuple[Any, ...], reuse_port: bool, *, dual_stack: bool = False) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    with _closed_on_error(sock):
        # Without it a restart fails until the connections of the last run have timed out.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if reuse_port:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if address[0] == "::":  # the default depends on net.ipv6.bindv6only
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
        sock.bind(address)
    return sock


@contextmanager
def _closed_on_error(sock: socket.socket) -> Iterator[None]:
    try:
        yield
    except OSError:
        sock.close()
        raise


def _remove_stale_socket(path: str) -> None:
    """A killed process leaves its socket file behind. A file that a server has bound stays, and `bind` fails."""
    try:
        is_socket = stat.S_ISSOCK(os.stat(path).st_mode)
    except FileNotFoundError:
        return
    if not is_socket:
        return
    # A member that is waiting for peers has bound its socket but is not listening yet. A stream socket cannot tell that
    # from a stale file, but a datagram socket gets a different error for each.
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)
        except OSError as failure:
            if failure.errno != errno.EPROTOTYPE:  # else a process has it
                raise


def _real_url(url: Url, sock: socket.socket) -> Url:
    return url if url.is_unix else replace(url, port=sock.getsockname()[1])


class _Server(Protocol):
    """raftkv's own listener, or grpcio's server."""

    def drain(self) -> Awaitable[None]: ...

    def close(self) -> Awaitable[None] | None: ...


class Serving:
    """The servers of one member. Call `hold_clients`, `open_probes` and `open_peers`, then `open_clients`, and `drain`
    at the end. Opening URLs again replaces what they serve."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, config: Config, bound_urls: list[BoundUrl], tls: MemberTls
    ) -> None:
        self._loop = loop
        self.scheduler: Scheduler | None = None
        """Shares the event loop between client connections of the URLs that are opened later. Peers never wait."""
        self.entrance: Final = Entrance(config)
        self._config = config
        self._bound_urls = bound_urls
        self._tls = tls
        self._limits = _limits(config)
        self._closed_urls: list[BoundUrl] = []
        """The client URLs, from `close_clients` until `hold_clients` has bound them."""
        self.bind_failures: list[str] = []
        """Why the last attempt has left some of them closed."""
        self._socket_files: dict[str, os.stat_result] = {}
        """The Unix sockets among them, by path. An operator may have changed their owners and modes."""
        self._listeners: dict[Purpose, Listener] = {}
        self._grpcio: list[_Server] = []
        """At most one."""
        self.serves_clients = False
        self.stats = Stats(bounds("grpc_server_handling_seconds") if config.metrics == "extensive" else ())
        """For all client connections, on any URL."""
        self.peer_stats = Stats()
        """For peer connections."""

    def tls_sides(self) -> dict[str, Tls]:
        """The TLS settings in use, by name."""
        named = {"client": self._tls.clients, "peer": self._tls.peers, "to_peers": self._tls.to_peers}
        return {name: tls for name, tls in named.items() if tls is not None}

    def urls(self, purpose: Purpose) -> list[str]:
        return [str(url) for bound in self._bound_urls if bound.purpose is purpose for url in bound.urls]

    async def hold_clients(self, must_wait: Callable[[Opening], bool], routes: Routes, handler: HttpHandler) -> None:
        """Accept connections of clients. Those that `must_wait` names wait for `open_clients`, and the others get
        `routes` and `handler`. Connections that are being served are closed first. Does nothing if clients are held
        already. A closed URL that cannot be bound again stays closed: see `bind_failures`. This and the `open_` methods
        raise StartError if another server has taken a port that was bound."""
        if self.serves_clients:
            await self.close_clients()
        if Purpose.CLIENT in self._listeners:
            return
        self._bind_closed()
        await self._open_listener(Purpose.CLIENT, routes, handler, must_wait=must_wait)
        await self._open_listener(Purpose.HTTP, {}, handler, must_wait=must_wait)

    async def retry_bind(self) -> None:
        """If one of the URLs in `bind_failures` can be bound now, close the others, so that `hold_clients` opens all.
        grpcio's server cannot add one."""
        if self.bind_failures and self._bind_closed():
            await self.close_clients()

    def _bind_closed(self) -> bool:
        """Whether any was bound."""
        closed, self._closed_urls, self.bind_failures = self._closed_urls, [], []
        for each in closed:
            wanted = [(each.purpose, each.url, each.allow_plaintext)]
            try:
                self._bound_urls += _bind(wanted, [*self._bound_urls, *closed], self._config.socket_reuse_port)
            except StartError as failure:
                self._closed_urls.append(each)
                self.bind_failures.append(failure.text)
                continue
            if each.url.is_unix and (before := self._socket_files.pop(each.url.path, None)):
                with suppress(OSError):  # only root may give a file away
                    os.chmod(each.url.path, stat.S_IMODE(before.st_mode))
                    os.chown(each.url.path, before.st_uid, before.st_gid)
        return len(self._closed_urls) < len(closed)

    async def open_probes(self, handler: HttpHandler) -> None:
        is_first = Purpose.PROBES not in self._listeners
        await self._open_listener(Purpose.PROBES, {}, handler)
        if is_first:
            self._log_addresses("serving metrics", Purpose.PROBES)

    async def open_peers(self, service: Service, handler: HttpHandler) -> None:
        """Always with raftkv's own server, even if clients get grpcio's."""
        limits = PEER_LIMITS._replace(
            max_message_bytes=MAX_PEER_MESSAGE_BYTES,
            max_partial_bytes=MAX_PEER_MESSAGE_BYTES,
            keepalive_min_time_s=0.0,
            drain_timeout_s=PEER_DRAIN_S,
        )
        is_first = Purpose.PEER not in self._listeners
        await self._open_listener(Purpose.PEER, build_routes((service,)), handler, limits)
        if is_first:
            self._log_addresses("serving peer traffic", Purpose.PEER)

    async def open_clients(self, routes: Routes, handler: HttpHandler) -> None:
        is_grpcio = self._config.rpc_server == "grpcio"
        if is_grpcio:
            await self._open_grpcio(routes)
        # With grpcio this serves only the connections that were held: grpcio cannot take them over.
        await self._open_listener(Purpose.CLIENT, routes, None if is_grpcio or self.urls(Purpose.HTTP) else handler)
        await self._open_listener(Purpose.HTTP, {}, handler)
        self.serves_clients = True
        if not self.bind_failures:
            self._log_ready()

    async def close_clients(self) -> None:
        """Close the client URLs and their connections, as an exit would. `hold_clients` binds them again."""
        listeners = [self._listeners.pop(each) for each in _FOR_CLIENTS if each in self._listeners]
        servers = [*listeners, *self._grpcio]
        self._grpcio, self.serves_clients, self.bind_failures = [], False, []
        closing = [each for each in self._bound_urls if each.purpose in _FOR_CLIENTS]
        for path in (each.url.path for each in closing if each.url.is_unix):
            with suppress(OSError):
                self._socket_files[path] = os.stat(path)
        await _drain(servers, briefly=True)
        close(closing)
        self._closed_urls += closing
        self._bound_urls = [each for each in self._bound_urls if each not in closing]

    def _log_addresses(self, message: str, purpose: Purpose) -> None:
        for url in map(Url.parse, self.urls(purpose)):
            _log.info(message, extra={"kv": {"address": url.address}})

    def _log_ready(self) -> None:
        """Launchers and test harnesses wait for these messages, so they are etcd's, to the letter."""
        names = ("client_urls", Purpose.CLIENT), ("http_urls", Purpose.HTTP), ("metrics_urls", Purpose.PROBES)
        fields = {name: urls for name, purpose in names if (urls := self.urls(purpose))}
        _log.info("grpc service status changed", extra={"kv": {"service": "", "status": "SERVING"}})
        _log.info("ready to serve client requests", extra={"kv": fields})
        for url in map(Url.parse, self.urls(Purpose.CLIENT) + self.urls(Purpose.HTTP)):
            how = "securely" if url.is_tls else "insecurely; this is strongly discouraged!"
            _log.info(f"serving client traffic {how}", extra={"kv": {"address": url.address}})
        _log.info("now serving peer/client/metrics")
        if console_url := self._console_url():
            _log.info("serving the web console", extra={"kv": {"url": console_url}})

    def _console_url(self) -> str:
        """A URL for a browser on this machine. Empty if the console is disabled, or no TCP port serves HTTP pages."""
        config = self._config
        urls = self.urls(Purpose.HTTP) or ([] if config.rpc_server == "grpcio" else self.urls(Purpose.CLIENT))
        url = next((each for each in map(Url.parse, urls) if not each.is_unix), None)
        if url is None or config.console == "off" or not config.enable_grpc_gateway:
            return ""
        return f"{replace(url, host=_LOOPBACK.get(url.host, url.host))}/console"

    async def drain(self, *, briefly: bool = False) -> None:
        """Stop accepting, wait for the calls in flight, then close. `briefly`: those calls cannot succeed, so wait only
        until their errors are sent."""
        await _drain([*self._listeners.values(), *self._grpcio], briefly=briefly)
        close(self._bound_urls)

    async def _open_listener(
        self,
        purpose: Purpose,
        routes: Routes,
        handler: HttpHandler | None,
        limits: Limits | None = None,
        must_wait: Callable[[Opening], bool] | None = None,
    ) -> None:
        stats = self.stats if purpose is not Purpose.PEER else self.peer_stats
        scheduler = None if purpose is Purpose.PEER else self.scheduler
        if handler is not None:
            handler = self.entrance.guarded(handler, is_for_clients=purpose in _FOR_CLIENTS)
        if purpose in self._listeners:
            self._listeners[purpose].switch(routes, handler, scheduler)
            return
        endpoint = "peer" if purpose is Purpose.PEER else "client"
        listener = Listener(self._loop, routes, handler, limits or self._limits, stats, scheduler, endpoint, must_wait)
        self._listeners[purpose] = listener
        for bound in self._bound_urls:
            if bound.purpose is not purpose:
                continue
            try:
                # Another server may have taken the port since `bind`. uvloop listens too, but hides the error.
                bound.sock.listen(BACKLOG)
            except OSError as failure:
                raise _listen_error(purpose, bound.url, failure) from failure
            await listener.start(bound.sock, self._tls_of(bound), allow_plaintext=bound.allow_plaintext)

    def _tls_of(self, bound: BoundUrl) -> Tls | None:
        if not bound.url.is_tls:
            return None
        return self._tls.peers if bound.purpose is Purpose.PEER else self._tls.clients

    async def _open_grpcio(self, routes: Routes) -> None:
        from raftkv.rpc.grpcio.server import GrpcioServer  # an optional dependency

        server = GrpcioServer(routes, self._limits, self.stats, reuse_port=self._config.socket_reuse_port)
        self._grpcio.append(server)
        bound_urls = [each for each in self._bound_urls if each.purpose is Purpose.CLIENT]
        # grpcio binds its own sockets, and the addresses refuse connections until then: nothing slow may come between.
        self._listeners[Purpose.CLIENT].retire()
        close(bound_urls)
        for bound in bound_urls:
            address = f"unix:{bound.url.path}" if bound.url.is_unix else bound.url.address
            try:
                server.add_port(address, self._tls_of(bound))
            except RuntimeError as failure:
                await server.start()  # otherwise closing it would not release its other ports
                raise _listen_error(Purpose.CLIENT, bound.url, OSError(failure)) from failure
        await server.start()


async def _drain(servers: Sequence[_Server], *, briefly: bool) -> None:
    drained = asyncio.gather(*(server.drain() for server in servers))
    if briefly:
        await asyncio.wait((drained,), timeout=BRIEF_DRAIN_S)
        for server in servers:
            if (closed := server.close()) is not None:
                await closed
    await drained


def _connections(wanted: int, open_files: int) -> int:
    """How many clients may connect if the process may open this many files."""
    if open_files == resource.RLIM_INFINITY:
        return wanted
    return max(min(wanted, open_files - RESERVED_FDS), 1)


def _limits(config: Config) -> Limits:
    streams = config.max_concurrent_streams
    return Limits(
        max_connections=_connections(config.max_client_connections, resource.getrlimit(resource.RLIMIT_NOFILE)[0]),
        probe_paths=PROBE_PATHS,
        max_message_bytes=config.max_recv_bytes,
        max_concurrent_streams=DEFAULT_LIMITS.max_concurrent_streams if streams == UNLIMITED_STREAMS else streams,
        max_partial_bytes=config.max_queue_bytes,
        request_budget_bytes=config.max_queue_bytes // REQUEST_BUDGET_DIVISOR,
        max_queued_bytes=config.max_queue_bytes,
        max_http_body_bytes=JSON_FACTOR * config.max_recv_bytes,
        keepalive_min_time_s=config.grpc_keepalive_min_time_s,
        keepalive_interval_s=config.grpc_keepalive_interval_s,
        keepalive_timeout_s=config.grpc_keepalive_timeout_s,
    )
