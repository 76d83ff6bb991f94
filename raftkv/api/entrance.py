"""Applies the guard to the HTTP requests of a member, and says how to allow those that it rejects."""

from __future__ import annotations

import logging
import time
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.rpc.http_guard import Guard, Objection

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.config.model import Config
    from raftkv.rpc.http_exchange import HttpExchange, HttpHandler

_log = logging.getLogger(__name__)

_TEXT: Final = [("content-type", "text/plain; charset=utf-8")]
_LOG_EVERY_S: Final = 10.0
"""Any page can cause rejections as fast as it likes."""


class _Rejection(NamedTuple):
    status: HTTPStatus
    logged: str
    reason: str
    remedy: str


_REJECTIONS: Final = {
    Objection.FOREIGN_ORIGIN: _Rejection(
        HTTPStatus.FORBIDDEN,
        "rejected HTTP request from a foreign origin",
        "This request comes from a web page of another origin, which may not call this member.",
        "To allow the page, add its origin to --cors. If it is the console behind a proxy, let the proxy pass on the "
        "Host header unchanged.",
    ),
    Objection.UNKNOWN_HOST: _Rejection(
        HTTPStatus.MISDIRECTED_REQUEST,
        "rejected HTTP request for an unknown host",
        "The Host header of this request is not a name of this member, so it may come from a page of another site.",
        "Use an IP address, localhost or an advertised name. To allow other names, list them in --host-whitelist, "
        "together with those that programs use for plaintext HTTP.",
    ),
}


class Entrance:
    def __init__(self, config: Config) -> None:
        urls = (
            *config.advertise_client_urls,
            *config.initial_advertise_peer_urls,
            *config.listen_client_urls,
            *config.listen_client_http_urls,
            *config.listen_metrics_urls,
        )
        own_names = [url.host for url in urls if url.host and not url.is_unix]
        self.guard: Final = Guard(config.host_whitelist, config.cors, own_names)
        self._has_whitelist = bool(config.host_whitelist)
        self._quiet_until: dict[Objection, float] = {}
        self.needs_login: Callable[[], bool] = lambda: False
        """Whether authentication is on. That is not known until the store is open."""

    def guarded(self, handler: HttpHandler, *, is_for_clients: bool) -> HttpHandler:
        """As in etcd, a whitelist binds programs too, but only on the client URLs: a probe may name any host."""
        is_strict = is_for_clients and self._has_whitelist

        def handle(exchange: HttpExchange) -> None:
            header, needs_login = exchange.header, self.needs_login()
            objection = self.guard.objection(
                exchange.method, header, is_tls=exchange.is_tls, needs_login=needs_login, is_strict=is_strict
            )
            if objection is None:
                handler(exchange)
            else:
                self._reject(exchange, objection)

        return handle

    def _reject(self, exchange: HttpExchange, objection: Objection) -> None:
        """The log has the remedy too, because a browser hides the response from a foreign page."""
        rejection, now = _REJECTIONS[objection], time.monotonic()
        if now >= self._quiet_until.get(objection, now):
            self._quiet_until[objection] = now + _LOG_EVERY_S
            named = {name: value for name in ("host", "origin") if (value := exchange.header(name)) is not None}
            _log.warning(rejection.logged, extra={"kv": {**named, "hint": rejection.remedy}})
        exchange.respond(rejection.status, _TEXT, f"{rejection.reason}\n{rejection.remedy}\n".encode())
