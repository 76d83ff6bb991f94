"""State shared by all connections of one listener: routes, limits, deadlines, and parsed request heads.

Turns a header list into a `CallHead`. Independent of connections and streams.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.deadlines import Deadlines
from raftkv.rpc.grpc.protocol import (
    is_grpc_content_type,
    metadata_text,
    parse_timeout,
    unsupported_encoding_trailers,
)
from raftkv.rpc.http2.headers import Header, HeaderFields, MalformedHeadersError, check_request, is_request_trailers
from raftkv.rpc.http_exchange import HttpHandler
from raftkv.rpc.limits import Limits
from raftkv.rpc.request_budget import RequestBudget
from raftkv.rpc.service import Method, MethodKind, Routes, unimplemented_text
from raftkv.rpc.stats import MethodStats, Stats

MAX_CACHED_HEADS: Final = 1024
"""Size of the cache of request heads, shared by all connections. It is cleared when full."""
MAX_CACHED_HEAD_BYTES: Final = 2048
"""Larger header lists are parsed each time."""

Rejection = tuple[Code, str, bytes]
"""Code, text and extra trailers for a call that is rejected because of its head."""


class CallHead:
    """A parsed request head, shared by all calls with the same header fields."""

    __slots__ = ("_metadata", "fast", "fields", "gzip", "is_trailers", "method", "rejection", "stats")

    def __init__(self) -> None:
        self.fields: HeaderFields | None = None
        """None: the list is not the head of a request (malformed, or trailers)."""
        self.is_trailers = False
        """The list is not a request head, but valid trailers."""
        self.method: Method | None = None
        """None: not a gRPC call, or rejected."""
        self.rejection: Rejection | None = None
        self.stats: MethodStats = _NO_STATS
        self.gzip = False
        self.fast = False
        """A unary method and no content-length to check: a single DATA frame can be the whole request."""
        self._metadata: dict[str, str] | None = None

    def metadata(self, key: str) -> str | None:
        if self._metadata is None:
            assert self.fields is not None, "only a call has metadata"
            self._metadata = metadata_text(self.fields.fields)
        return self._metadata.get(key)


_NO_STATS: Final = MethodStats()
"""Discards the counts of calls for paths that are not served: Stats.calls_rejected counts those."""


class ServerContext:
    def __init__(
        self,
        routes: Routes,
        http_handler: HttpHandler | None,
        limits: Limits,
        stats: Stats,
        request_sweep: Callable[[], None],
    ) -> None:
        self.routes: Final = routes
        self.http_handler: Final = http_handler
        self.limits: Final = limits
        self.stats: Final = stats
        self.deadlines: Final = Deadlines(request_sweep)
        self.request_budget: Final = RequestBudget(limits.request_budget_bytes)
        self._heads: dict[tuple[Header, ...], CallHead] = {}

    def interpret(self, headers: list[Header]) -> tuple[CallHead, float | None]:
        """The head and the timeout in seconds.

        Clients send a new timeout with almost every call and leave the other fields unchanged, so those are looked up
        as a whole.
        """
        rest = tuple([header for header in headers if header[0] != b"grpc-timeout"])
        head = self._heads.get(rest)
        if head is None:
            head = self._build(rest)
            # The reason may change, such as what a starting member waits for.
            is_unavailable = head.rejection is not None and head.rejection[0] is Code.UNAVAILABLE
            if not is_unavailable and sum(len(name) + len(value) for name, value, _ in rest) <= MAX_CACHED_HEAD_BYTES:
                if len(self._heads) >= MAX_CACHED_HEADS:
                    self._heads.clear()
                self._heads[rest] = head
        if len(rest) == len(headers):
            return head, None
        return self._with_timeout(head, headers)

    def _with_timeout(self, head: CallHead, headers: list[Header]) -> tuple[CallHead, float | None]:
        if head.method is None and head.rejection is None:
            return self._build(tuple(headers)), None  # not gRPC: the HTTP handler reads the timeout itself
        at = len(headers) - 1
        while headers[at][0] != b"grpc-timeout":
            at -= 1
        if at + 1 < len(headers) and headers[at + 1][0].startswith(b":"):
            return CallHead(), None
        try:
            return head, parse_timeout(headers[at][1])
        except RpcError as error:
            rejected = CallHead()
            rejected.fields = head.fields
            rejected.is_trailers = head.is_trailers
            rejected.rejection = (error.code, error.text, b"")
            return rejected, None

    def _build(self, headers: tuple[Header, ...]) -> CallHead:
        head = CallHead()
        try:
            head.fields = check_request(list(headers))
        except MalformedHeadersError:
            head.is_trailers = is_request_trailers(list(headers))
            return head
        fields = dict(reversed(head.fields.fields))
        if not is_grpc_content_type(fields.get(b"content-type", b"")):
            return head
        path = head.fields.pseudo[b":path"]
        encoding = fields.get(b"grpc-encoding", b"identity")
        method = self.routes.get(path)
        if head.fields.pseudo[b":method"] != b"POST":
            head.rejection = (Code.INTERNAL, "gRPC requires the method POST", b"")
        elif method is None:
            head.rejection = (Code.UNIMPLEMENTED, unimplemented_text(self.routes, path), b"")
        elif encoding not in (b"identity", b"gzip"):
            head.rejection = (Code.UNIMPLEMENTED, *unsupported_encoding_trailers(encoding))
        elif method.admit is not None and (rejected := method.admit(head.metadata)) is not None:
            head.rejection = (*rejected, b"")
        else:
            head.method = method
            head.stats = self.stats.of_method(path, head.metadata("client-api-version"))
            head.gzip = encoding == b"gzip"
            head.fast = method.kind is MethodKind.UNARY and head.fields.content_length is None
        return head


class ConnectionInfo:
    """Connection details that calls need beyond HTTP/2: the server context and the client's identity."""

    __slots__ = ("context", "is_tls", "peer", "tls_common_name")

    def __init__(self, context: ServerContext, peer: str, is_tls: bool, tls_common_name: str | None) -> None:
        self.context = context
        self.peer = peer
        self.is_tls = is_tls
        self.tls_common_name = tls_common_name
