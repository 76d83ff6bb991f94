"""The header blocks of a client's requests to one server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.rpc.grpc.protocol import CONTENT_TYPE, format_timeout
from raftkv.rpc.http2.headers import literal

if TYPE_CHECKING:
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.http2.headers import HeaderWriter

MAX_CACHED_TIMEOUTS: Final = 256
"""Size of the cache of encoded `grpc-timeout` fields. It is cleared when full."""


class RequestHeads:
    __slots__ = ("_first", "_last", "_timeouts")

    def __init__(self, authority: str, user_agent: str, *, is_tls: bool) -> None:
        self._first: Final = (
            (b":method", b"POST"),
            (b":scheme", b"https" if is_tls else b"http"),
            (b":authority", authority.encode("ascii")),
        )
        self._last: Final = (
            (b"content-type", CONTENT_TYPE),
            (b"te", b"trailers"),
            (b"user-agent", user_agent.encode("ascii")),
        )
        self._timeouts: dict[float, bytes] = {}

    def block(self, writer: HeaderWriter, path: bytes, metadata: Metadata, timeout_s: float | None) -> bytes:
        """The blocks must be sent on `writer`'s connection, in the order in which they were built."""
        key = (path, metadata)
        block = writer.cache.get(key)
        if block is None:
            block = writer.encode(key, self._fields(path, metadata))
        if timeout_s is not None:
            # A literal, which does not enter the HPACK tables: a timeout is seldom the same twice.
            block += self._timeouts.get(timeout_s) or self._encode_timeout(timeout_s)
        return block

    def _fields(self, path: bytes, metadata: Metadata) -> list[tuple[bytes, bytes]]:
        encoded = [(key.encode("ascii"), value.encode("utf-8")) for key, value in metadata]
        return [*self._first, (b":path", path), *self._last, *encoded]

    def _encode_timeout(self, timeout_s: float) -> bytes:
        if len(self._timeouts) >= MAX_CACHED_TIMEOUTS:
            self._timeouts.clear()
        encoded = self._timeouts[timeout_s] = literal(b"grpc-timeout", format_timeout(timeout_s))
        return encoded
