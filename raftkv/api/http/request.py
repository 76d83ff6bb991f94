"""A request for a plain HTTP page, as the pages see it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias
from urllib.parse import parse_qs

if TYPE_CHECKING:
    from raftkv.rpc.http_exchange import HttpExchange

Headers: TypeAlias = Sequence[tuple[str, str]]

JSON: Final = [("content-type", "application/json")]
TEXT: Final = [("content-type", "text/plain; charset=utf-8"), ("x-content-type-options", "nosniff")]


class Request:
    """A page may call `respond` later."""

    __slots__ = ("_common_headers", "_exchange", "flow", "path", "query")

    def __init__(self, exchange: HttpExchange, common_headers: Headers) -> None:
        """`common_headers`: added to every response."""
        self._exchange = exchange
        self._common_headers = common_headers
        self.flow = exchange.flow
        self.path = exchange.path
        self.query: Mapping[str, Sequence[str]] = parse_qs(exchange.query, keep_blank_values=True)

    def header(self, name: str) -> str | None:
        """First value of a lower-case name."""
        return self._exchange.header(name)

    def respond(self, status: int, headers: Headers, body: bytes) -> None:
        self._exchange.respond(status, [*headers, *self._common_headers], body)


Page: TypeAlias = Callable[[Request], None]


def not_found(request: Request) -> None:
    request.respond(404, TEXT, b"404 page not found\n")
