"""Proxies between the members of a cluster, which a test can cut to simulate a partition.

With `Links`, each member dials its peers at Unix sockets in its own directory. A link listens on each of them and
forwards to the peer, so every ordered pair of members has its own link.

A cut link forwards nothing and reports no error: new connections hang, and data on existing ones is held back. It is
delivered when the link is restored, as with TCP after a network outage.

The links run in a separate process, which executes this file as a script, so they work while the tests are busy.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

_CHUNK_BYTES = 1 << 18
_MAX_DELAYED_CHUNKS = 256
_POLL_S = 0.05

Connect = Callable[[], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]


class Links:
    """Controls the links from the test process."""

    def __init__(self, directory: Path, names: Sequence[str], directory_flag: str) -> None:
        """`directory` has a subdirectory for each member. The reaper identifies the script by the flag."""
        self._closing = threading.Lock()
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", __file__, f"{directory_flag}{directory}", *names],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=directory,
            start_new_session=True,
        )
        self._wait_for_ack()  # the links are listening

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Cut these links, and restore all others. Each pair is (dialing member, listening member)."""
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(sorted(pairs)).encode() + b"\n")
        self._process.stdin.flush()
        self._wait_for_ack()

    def close(self) -> None:
        """Idempotent and thread-safe."""
        with self._closing:
            self._process.kill()
            self._process.wait()
            for pipe in (self._process.stdin, self._process.stdout):
                assert pipe is not None
                with suppress(BrokenPipeError):  # from flushing unsent data
                    pipe.close()

    def _wait_for_ack(self) -> None:
        assert self._process.stdout is not None
        if not self._process.stdout.readline():
            raise RuntimeError(f"the proxy process of the cluster exited with code {self._process.wait()}")


class Link:
    """Carries the connections that one member opens to another."""

    def __init__(self) -> None:
        self._connected = asyncio.Event()
        self._connected.set()
        self._delay_s = 0.0

    def configure(self, is_cut: bool, delay_s: float = 0.0) -> None:
        (self._connected.clear if is_cut else self._connected.set)()
        self._delay_s = delay_s

    async def relay(self, connect: Connect, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forwards an accepted connection until it is closed."""
        try:
            # Reading on notices a dialer that gives up, whose sockets would pile up during a long partition.
            first = b""
            while not self._connected.is_set() and len(first) < _CHUNK_BYTES:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_POLL_S):
                        first += await reader.read(_CHUNK_BYTES)
                if reader.at_eof():
                    raise ConnectionResetError
            await self._connected.wait()
            peer_reader, peer_writer = await connect()
        except OSError:
            writer.close()  # either end is gone
            return
        peer_writer.write(first)
        await asyncio.gather(self._forward(reader, peer_writer), self._forward(peer_reader, writer))

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Reads ahead, so that the delays of consecutive chunks overlap as they do on a long wire."""
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_MAX_DELAYED_CHUNKS)

        async def read() -> None:
            with suppress(OSError):
                while data := await reader.read(_CHUNK_BYTES):
                    await self._connected.wait()
                    await chunks.put((time.monotonic(), data))
                    await writer.drain()
            await chunks.put((time.monotonic(), b""))

        reading = asyncio.create_task(read())
        while True:
            read_s, data = await chunks.get()
            while (left_s := read_s + self._delay_s - time.monotonic()) > 0:
                await asyncio.sleep(min(left_s, _POLL_S))
            await self._connected.wait()
            if not data or writer.is_closing():
                break
            writer.write(data)
        reading.cancel()
        writer.close()


async def _main(names: Sequence[str]) -> None:
    links = {(source, target): Link() for source in names for target in names if source != target}
    servers = []
    for (source, target), link in links.items():
        connect = partial(asyncio.open_unix_connection, f"{target}/{target}.sock")
        servers.append(await asyncio.start_unix_server(partial(link.relay, connect), f"{source}/{target}.sock"))
    commands = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    os.write(1, b"\n")
    while line := await commands.readline():
        cut = {tuple(pair) for pair in json.loads(line)}
        for ends, link in links.items():
            link.configure(ends in cut)
        os.write(1, b"\n")


if __name__ == "__main__":
    asyncio.run(_main(sys.argv[2:]))
