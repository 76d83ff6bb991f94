"""Members know each other by name, and the addresses behind the names change as those of containers do."""

import asyncio
import socket

import pytest

from raftkv.rpc.listener import Listener
from tests.support.async_waiting import until
from tests.unit.server.peers_support import bound_socket


@pytest.fixture
def ports(monkeypatch):
    """The name server. A port on loopback stands for an address."""
    ports, look_up = {}, socket.getaddrinfo

    def found(host, port, *rest, **options):
        host = host.decode() if isinstance(host, bytes) else host
        if not host.endswith(".test"):
            return look_up(host, port, *rest, **options)
        if host not in ports:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return look_up("127.0.0.1", ports[host], *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", found)
    return ports


@pytest.fixture
async def cluster(ports, make_cluster):
    cluster = make_cluster()
    listed = ",".join(f"{each.name}=http://{each.name}.test:2380" for each in cluster.members)
    for each in cluster.members:
        ports[f"{each.name}.test"] = each.port
        each.settings = (f"--initial-cluster={listed}", f"--initial-advertise-peer-urls=http://{each.name}.test:2380")
    return await cluster.start()


async def restart_at(cluster, ports, member, port):
    member.port = ports[f"{member.name}.test"] = port
    await cluster.restart(member)


async def test_members_that_swap_addresses_find_each_other(cluster, ports):
    a, b, c = cluster.members
    port_of_b, port_of_c = ports.pop("b.test"), ports.pop("c.test")
    await b.stop()
    await c.stop()
    await restart_at(cluster, ports, c, port_of_b)
    await until(lambda: all(b.id in each.node.peer_manager._reported_s for each in (a, c)), "both were rejected")
    await restart_at(cluster, ports, b, port_of_c)
    await b.put(b"key")
    assert await a.get(b"key") == b"v"


async def test_a_member_is_found_although_another_program_has_its_old_address(cluster, ports):
    a, b, _ = cluster.members
    await b.stop()
    stranger = Listener(asyncio.get_running_loop(), {})
    await stranger.start(bound_socket(ports.pop("b.test")))
    try:
        await until(lambda: stranger.stats.calls_rejected >= 6)
        b._sock = bound_socket()
        await restart_at(cluster, ports, b, b._sock.getsockname()[1])
        await until(lambda: a.node.peer_manager.links.reaches(b.id))
    finally:
        stranger.close()


async def test_members_reconnect_while_the_name_server_is_down(cluster, ports):
    a, b, _ = cluster.members
    await until(lambda: all(link.up for each in cluster.members for link in each.node.peer_manager.links))
    ports.clear()
    await b.stop()
    await cluster.restart(b)
    await b.put(b"key")
    assert await a.get(b"key") == b"v"
