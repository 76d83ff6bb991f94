"""Routes plain HTTP requests, and enforces the host whitelist and CORS.

/version and /members are served here, the others by their own modules. Paths of the JSON gateway are passed to it;
every other path is 404.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api.gateway.gateway import PREFIXES
from raftkv.api.http import debug_vars, member_page
from raftkv.api.http.health import HealthPages
from raftkv.api.http.request import JSON, TEXT, Request, not_found
from raftkv.version import ETCD_VERSION

if TYPE_CHECKING:
    from raftkv.api.gateway.gateway import Gateway
    from raftkv.api.http.request import Headers, Page
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.server import Node

_log = logging.getLogger(__name__)

MAX_QUERY_CHARS: Final = 2048
_LONG_QUERY: Final = f"The query of a URL may have at most {MAX_QUERY_CHARS} characters.\n".encode()

_CORS: Final = [
    ("access-control-allow-methods", "POST, GET, OPTIONS, PUT, DELETE"),
    ("access-control-allow-headers", "accept, content-type, authorization"),
]
_MISDIRECTED: Final = (
    b"The Host header of this request names a host that this server does not serve.\n"
    b"Use a name that --host-whitelist allows, or add this one to it.\n"
)

_FORBIDDEN_ORIGIN: Final = b"Web pages of this origin may not open a WebSocket here. Add the origin to --cors.\n"


class Guard:
    """Checks browser requests: which hosts a request may name, against DNS rebinding, and which origins
    may read the response."""

    def __init__(self, hosts: Iterable[str], origins: Iterable[str]) -> None:
        self._hosts = frozenset(host.lower() for host in hosts)
        self._origins = frozenset(origins)

    def admits(self, exchange: HttpExchange) -> bool:
        """Over TLS every host is fine, because the browser has checked the certificate."""
        return exchange.is_tls or "*" in self._hosts or _host_name(exchange.header("host") or "") in self._hosts

    def admits_socket(self, exchange: HttpExchange) -> bool:
        """Browsers let every page open a WebSocket and read from it, so the server must check the origin."""
        origin = exchange.header("origin")
        if origin is None or "*" in self._origins or origin in self._origins:
            return True
        return origin.partition("://")[2] == exchange.header("host")

    def cors(self, exchange: HttpExchange) -> Headers:
        """The CORS headers for any response to this request."""
        origin = "*" if "*" in self._origins else exchange.header("origin")
        if origin is None or origin not in self._origins:
            return ()
        return [*_CORS, ("access-control-allow-origin", origin)]


def _host_name(host: str) -> str:
    """The host without its port. An IPv6 address loses its brackets."""
    if host.startswith("["):
        return host[1:].partition("]")[0].lower()
    return host.partition(":")[0].lower()


def health_pages(node: Node) -> HealthPages:
    timeout_s = node.config.request_timeout_s
    return HealthPages(
        node, node.alarms, node.store, node.backend, node.linearizable, node.loop, timeout_s, node.conditions
    )


class Pages:
    """`handle` serves all pages to clients. `handle_probe` serves those for probes and Prometheus on the metrics URLs,
    and `handle_peer` those for peers."""

    def __init__(self, node: Node, guard: Guard, probes: Mapping[str, Page]) -> None:
        """`probes`: by path, the pages that are served on the metrics URLs, too."""
        self._node = node
        self._guard = guard
        self._probes: dict[str, Page] = {**probes, member_page.PATH: partial(member_page.serve, node)}
        self._pages: dict[str, Page] = {
            **self._probes,
            "/version": self._version,
            debug_vars.PATH: partial(debug_vars.serve, node),
        }
        if node.config.console != "off":
            # Imported here, because it reads the files of the console.
            from raftkv.api.http.console.pages import console_pages

            may_write, has_gateway = node.config.console == "read-write", node.config.enable_grpc_gateway
            self._pages |= console_pages(may_write=may_write, has_gateway=has_gateway)
        self._peer_pages: dict[str, Page] = {"/members": self._members, "/version": self._version}

    def handle(self, exchange: HttpExchange, gateway: Gateway | None = None) -> None:
        """Without a gateway its paths are 404."""
        if not self._guard.admits(exchange):
            _log.warning("rejected HTTP request for an unknown host", extra={"kv": {"host": exchange.header("host")}})
            exchange.respond(421, TEXT, _MISDIRECTED)
            return
        if exchange.wants_socket and not self._guard.admits_socket(exchange):
            exchange.respond(403, TEXT, _FORBIDDEN_ORIGIN)
            return
        cors = self._guard.cors(exchange)
        if exchange.method == "OPTIONS":
            exchange.respond(200, cors)
        elif gateway is not None and exchange.path.startswith(PREFIXES) and len(exchange.query) <= MAX_QUERY_CHARS:
            gateway.handle(exchange, cors)
        else:
            _dispatch(self._pages, exchange, cors)

    def handle_probe(self, exchange: HttpExchange) -> None:
        """Does not check the Host header: a kubelet may send any, and browsers do not use these URLs."""
        _dispatch(self._probes, exchange, ())

    def handle_peer(self, exchange: HttpExchange) -> None:
        """On the peer URLs. Browsers do not use them either."""
        _dispatch(self._peer_pages, exchange, ())

    def _members(self, request: Request) -> None:
        """The list of members, as etcd serves it to joining members."""
        members = [
            {
                "id": each.id,
                "name": each.name,
                "peerURLs": each.peer_urls,
                "clientURLs": each.client_urls,
                "isLearner": each.is_learner,
            }
            for each in self._node.members
        ]
        cluster = ("x-etcd-cluster-id", f"{self._node.cluster_id:x}")
        request.respond(200, [*JSON, cluster], json.dumps(members).encode())

    def _version(self, request: Request) -> None:
        """The etcd versions that this member and its cluster advertise."""
        agreed = self._node.applier.cluster_version
        versions = {
            "etcdserver": ETCD_VERSION,
            "etcdcluster": agreed or "not_decided",
            "storage": agreed or "unknown",  # members store what the oldest of them can read
        }
        request.respond(200, JSON, json.dumps(versions, separators=(",", ":")).encode())


def _dispatch(pages: Mapping[str, Page], exchange: HttpExchange, common_headers: Headers) -> None:
    if len(exchange.query) > MAX_QUERY_CHARS:
        exchange.respond(414, [*TEXT, *common_headers], _LONG_QUERY)
        return
    request = Request(exchange, common_headers)
    page = pages.get(request.path)
    is_read = exchange.method in ("GET", "HEAD")  # the HTTP server leaves out the body for HEAD
    if page is None or (request.path == "/" and not is_read):
        not_found(request)
    elif not is_read:
        request.respond(405, [*TEXT, ("allow", "GET")], b"Method Not Allowed\n")
    else:
        page(request)
