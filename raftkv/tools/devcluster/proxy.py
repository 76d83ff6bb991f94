"""The proxy on the peer port of one local member: `python -m raftkv.tools.devcluster.proxy DIRECTORY NAME`.

It applies the cluster's faults to the connections that other members open, and exits with its member. All members dial
the same URL from the same address, so it asks the kernel which process owns the other end.
"""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from raftkv.system.launcher.links import FaultyRoute
from raftkv.system.launcher.ports import HOST
from raftkv.tools.devcluster.directory import BEHIND_PROXY, LocalCluster, LocalMember, read_faults, write_faults
from raftkv.tools.devcluster.faults import pair_of

_POLL_S: Final = 0.05
_TABLE_READS: Final = 3
"""A read of /proc/net/tcp can miss a connection while others are closing."""


async def serve(cluster: LocalCluster, member: LocalMember) -> None:
    links = {each.name: FaultyRoute() for each in cluster.members}
    connect = partial(asyncio.open_connection, BEHIND_PROXY, member.peer_port)

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        address = writer.get_extra_info("peername")
        dialer = await asyncio.to_thread(_dialer, cluster, address[1], member.peer_port) if address else None
        await links[dialer or member.name].relay(connect, reader, writer)  # its link to itself has no faults

    server = await asyncio.start_server(accept, HOST, member.peer_port)
    applied = None
    while member.process.pid is not None:
        faults = read_faults(cluster.faults_file)
        if faults != applied:
            for name, link in links.items():
                pair = pair_of(name, member.name)
                link.configure(pair in faults.cut, faults.delays_ms.get(pair, 0) / 1000)
            with suppress(OSError):  # a full disk must not take the member off the network
                write_faults(member.faults_file, faults)
                applied = faults
        await asyncio.sleep(_POLL_S)
    server.close()


def _dialer(cluster: LocalCluster, from_port: int, to_port: int) -> str | None:
    """The member that has opened this connection. None for any other program."""
    socket = _socket_name(from_port, to_port)
    for member in cluster.members:
        with suppress(OSError):  # it is not running
            for fd in Path(f"/proc/{member.process.pid}/fd").iterdir():
                with suppress(FileNotFoundError):
                    if os.readlink(fd) == socket:
                        return member.name
    return None


def _socket_name(from_port: int, to_port: int) -> str | None:
    host = f"{int.from_bytes(bytes(map(int, HOST.split('.'))), sys.byteorder):08X}"
    wanted = f" {host}:{from_port:04X} {host}:{to_port:04X} "
    for _ in range(_TABLE_READS):
        with open("/proc/net/tcp") as table:
            for line in table:
                if wanted in line:
                    return f"socket:[{line.split()[9]}]"
    return None


def main(directory: str, name: str) -> None:
    cluster = LocalCluster.load(Path(directory))
    if cluster is not None and (member := cluster.member(name)) is not None:
        asyncio.run(serve(cluster, member))


if __name__ == "__main__":
    main(*sys.argv[1:])
