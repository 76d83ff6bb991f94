"""Fetches a snapshot from a peer. The serving side is `snapshot_server`.

The snapshot is requested in chunks, with a few requests in flight at a time. Each chunk is verified and passed to a
receiver that writes it. After a broken connection the transfer resumes where it was. Used by a running follower and by
`raftkv rebuild`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

import google_crc32c
from google.protobuf.message import DecodeError, Message

from raftkv.pb import peer_pb2
from raftkv.rpc.channel import Channel
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.transport.link import peer_channel
from raftkv.server.transport.protocol import CLOSE_COPY, OPEN_COPY, READ_COPY
from raftkv.storage.backend.schema import SCHEMA_VERSION

if TYPE_CHECKING:
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.protocol import Identity

Response = TypeVar("Response", bound=Message)

CHUNK_BYTES: Final = 256 << 10
"""Small enough not to delay the event loop on either side."""
CHUNKS_IN_FLIGHT: Final = 8
CALL_TIMEOUT_S: Final = 10.0
CLOSE_TIMEOUT_S: Final = 1.0
STALL_TIMEOUT_S: Final = 30.0
"""The transfer fails after this long without a chunk."""
RETRY_S: Final = 0.2


class Receiver(Protocol):
    """Writes the chunks."""

    def write(self, offset: int, data: bytes) -> None:
        """Called in a thread. The same chunk may come again. Raises OSError."""


Begin = Callable[[peer_pb2.OpenCopyResponse], Receiver]
"""Called in a thread, because it may have to free disk space."""
Progress = Callable[[int, int], None]
"""progress(bytes written, bytes in total)"""


async def fetch_snapshot(
    identity: Identity,
    peer_id: int,
    url: str,
    min_index: int,
    begin: Begin,
    progress: Progress | None = None,
    tls: Tls | None = None,
    *,
    retry_for_s: float = 0.0,
) -> peer_pb2.OpenCopyResponse:
    """Fetch a whole snapshot from the member at `url` (`tls`: for https), and return once the last chunk is written.

    `retry_for_s`: how long to retry if the peer is unreachable or cannot serve a snapshot now. The peer keeps the
    snapshot open until this returns, and is told whether all of it arrived. Raises RpcError if the transfer fails,
    and whatever `begin` and `write` raise.
    """
    # Its own connection, to not delay heartbeats.
    connect = partial(peer_channel, asyncio.get_running_loop(), url, tls=tls)
    try:
        fetch = _Fetch(connect, identity.metadata(peer_id), progress)
    except ValueError as unknown:
        raise RpcError(Code.UNAVAILABLE, str(unknown)) from unknown
    try:
        return await fetch.run(min_index, begin, retry_for_s)
    finally:
        await fetch.close()


class _Fetch:
    def __init__(self, connect: Callable[[], Channel], metadata: Any, progress: Progress | None) -> None:
        self._connect = connect
        self._channel = connect()
        self._metadata = metadata
        self._progress = progress
        self._loop = asyncio.get_running_loop()
        self._copy_id = 0
        self._written_bytes = 0
        self._size_bytes = 0
        self._progress_s = self._loop.time()
        """When the last chunk arrived."""

    async def run(self, min_index: int, begin: Begin, retry_for_s: float) -> peer_pb2.OpenCopyResponse:
        info = await self._open(min_index, self._loop.time() + retry_for_s)
        self._copy_id, self._size_bytes = info.copy_id, info.size_bytes
        receiver = await self._loop.run_in_executor(None, begin, info)
        self._progress_s = self._loop.time()
        offsets = iter(range(0, info.size_bytes, CHUNK_BYTES))
        # Each worker takes the next offset after it has written its chunk, so this disk sets the pace.
        workers = [asyncio.ensure_future(self._work(offsets, receiver)) for _ in range(CHUNKS_IN_FLIGHT)]
        try:
            await asyncio.gather(*workers)
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)
        return info

    async def _open(self, min_index: int, until_s: float) -> peer_pb2.OpenCopyResponse:
        request = peer_pb2.OpenCopyRequest(min_index=min_index, schema_version=SCHEMA_VERSION).SerializeToString()
        while True:
            try:
                return _parsed(peer_pb2.OpenCopyResponse, await self._call(OPEN_COPY, request))
            except RpcError as failure:
                if failure.code not in (Code.RESOURCE_EXHAUSTED, *_RETRYABLE) or self._loop.time() >= until_s:
                    raise
            await asyncio.sleep(RETRY_S)

    async def _work(self, offsets: Any, receiver: Receiver) -> None:
        for offset in offsets:
            data = await self._fetch_chunk(offset, min(CHUNK_BYTES, self._size_bytes - offset))
            await self._loop.run_in_executor(None, receiver.write, offset, data)
            self._written_bytes += len(data)
            if self._progress is not None:
                self._progress(self._written_bytes, self._size_bytes)

    async def _fetch_chunk(self, offset: int, size: int) -> bytes:
        """Request a chunk until it arrives, or no chunk has arrived for STALL_TIMEOUT_S."""
        request = peer_pb2.ReadCopyRequest(copy_id=self._copy_id, offset=offset, size_bytes=size).SerializeToString()
        while True:
            try:
                response = _parsed(peer_pb2.ReadCopyResponse, await self._call(READ_COPY, request))
                if len(response.data) == size and google_crc32c.value(response.data) == response.crc32c:
                    self._progress_s = self._loop.time()
                    return response.data
                raise RpcError(Code.DATA_LOSS, f"the snapshot chunk at offset {offset} is corrupt")
            except RpcError as failure:
                if failure.code not in _RETRYABLE or self._loop.time() - self._progress_s >= STALL_TIMEOUT_S:
                    raise
            await asyncio.sleep(RETRY_S)

    async def _call(self, path: bytes, request: bytes, timeout_s: float = CALL_TIMEOUT_S) -> bytes:
        channel = self._channel
        try:
            return await channel.unary_future(path, request, timeout_s, self._metadata)
        except RpcError as failure:
            if failure.code is Code.DEADLINE_EXCEEDED and channel is self._channel:
                # Perhaps the connection is dead: after a network outage TCP may not notice for minutes. The other calls
                # on it fail too, and are retried.
                self._channel = self._connect()
                channel.close()
            raise

    async def close(self) -> None:
        received = self._written_bytes == self._size_bytes
        request = peer_pb2.CloseCopyRequest(copy_id=self._copy_id, received=received).SerializeToString()
        try:
            if self._copy_id:
                with suppress(RpcError):  # the peer closes an idle snapshot by itself
                    await self._call(CLOSE_COPY, request, CLOSE_TIMEOUT_S)
        finally:
            self._channel.close()


def _parsed(kind: type[Response], response: bytes) -> Response:
    try:
        return kind.FromString(response)
    except DecodeError as error:
        raise RpcError(Code.DATA_LOSS, f"malformed response: {error}") from error


_RETRYABLE: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL, Code.DATA_LOSS)
