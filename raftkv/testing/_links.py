"""Proxies between the members of a cluster, which a test can cut to simulate a partition.

Each member dials its peers at Unix sockets in its own directory. A link listens on each of them and forwards to the
peer, so every ordered pair of members has its own link.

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
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

_CHUNK_BYTES = 1 << 18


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


class _Link:
    def __init__(self, source: str, target: str) -> None:
        self.ends = (source, target)
        self.connected = asyncio.Event()
        self.connected.set()
        self._server: asyncio.Server | None = None

    async def listen(self) -> None:
        source, target = self.ends
        self._server = await asyncio.start_unix_server(self._accept, f"{source}/{target}.sock")

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        _, target = self.ends
        await self.connected.wait()
        try:
            peer_reader, peer_writer = await asyncio.open_unix_connection(f"{target}/{target}.sock")
        except OSError:
            writer.close()  # the member is not running
            return
        await asyncio.gather(self._forward(reader, peer_writer), self._forward(peer_reader, writer))

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(_CHUNK_BYTES):
                await self.connected.wait()
                writer.write(data)
                await writer.drain()
        await self.connected.wait()
        writer.close()


async def _main(names: Sequence[str]) -> None:
    links = [_Link(source, target) for source in names for target in names if source != target]
    for link in links:
        await link.listen()
    commands = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    os.write(1, b"\n")
    while line := await commands.readline():
        cut = {tuple(pair) for pair in json.loads(line)}
        for link in links:
            (link.connected.clear if link.ends in cut else link.connected.set)()
        os.write(1, b"\n")


if __name__ == "__main__":
    asyncio.run(_main(sys.argv[2:]))
