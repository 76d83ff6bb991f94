"""Routes plain HTTP requests, once their port has admitted them.

/version and /members are served here, the others by their own modules. Paths of the JSON gateway are passed to it;
every other path is 404.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.api.gateway.gateway import PREFIXES
from raftkv.api.http import debug_vars, member_page
from raftkv.api.http.request import JSON, TEXT, Request, not_found
from raftkv.rpc.http_guard import Guard
from raftkv.version import ETCD_VERSION

if TYPE_CHECKING:
    from raftkv.api.gateway.gateway import Gateway
    from raftkv.api.http.request import Headers, Page
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.server.node import Node

MAX_QUERY_CHARS: Final = 2048
_LONG_QUERY: Final = f"The query of a URL may have at most {MAX_QUERY_CHARS} characters.\n".encode()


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
        cors = self._guard.cors(exchange.header)
        if exchange.method == "OPTIONS":
            exchange.respond(200, cors)
        elif gateway is not None and exchange.path.startswith(PREFIXES) and len(exchange.query) <= MAX_QUERY_CHARS:
            gateway.handle(exchange, cors)
        else:
            _dispatch(self._pages, exchange, cors)

    def handle_probe(self, exchange: HttpExchange) -> None:
        _dispatch(self._probes, exchange, ())

    def handle_peer(self, exchange: HttpExchange) -> None:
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
