"""Connections within one machine do without BBR's pacing. All others keep the machine's congestion control."""

import asyncio
import socket

import pytest
from helpers.async_waiting import until
from rpc_kit import LOOPS, EchoService, bound_socket, run_on

from raftkv.rpc.listener import Listener
from raftkv.rpc.tcp_options import stop_pacing_if_local


class FakeSocket:
    def __init__(self, control: bytes, may_change: bool = True) -> None:
        self.control = control
        self._may_change = may_change

    def getsockopt(self, _level, _option, size):
        return self.control.ljust(size, b"\0")

    def setsockopt(self, _level, _option, control):
        if not self._may_change:
            raise PermissionError
        self.control = control


def control_after(sock, peer, own):
    stop_pacing_if_local(asyncio.BaseTransport({"socket": sock, "peername": peer, "sockname": own}))
    return sock.control


@pytest.mark.parametrize(
    ("peer", "own", "before", "after"),
    [
        ("127.0.0.1", "127.0.0.1", b"bbr", b"reno"),
        ("127.0.0.1", "127.0.0.2", b"bbr2", b"reno"),
        ("::ffff:127.0.0.1", "::ffff:127.0.0.2", b"bbr", b"reno"),
        ("::1", "::1", b"bbr", b"reno"),
        ("192.0.2.1", "192.0.2.1", b"bbr", b"reno"),
        ("192.0.2.2", "192.0.2.1", b"bbr", b"bbr"),
        ("127.0.0.1", "127.0.0.1", b"cubic", b"cubic"),
    ],
)
def test_only_bbr_within_one_machine_is_replaced(peer, own, before, after):
    assert control_after(FakeSocket(before), (peer, 40000), (own, 2379)) == after


@pytest.mark.parametrize("peer", ["", None], ids=["Unix socket", "gone already"])
def test_a_client_without_an_address_is_left_alone(peer):
    assert control_after(FakeSocket(b"bbr"), peer, ("127.0.0.1", 2379)) == b"bbr"


def test_a_closed_transport_raises_nothing():
    stop_pacing_if_local(asyncio.BaseTransport({"peername": ("::1", 40000), "sockname": ("::1", 2379)}))


def test_the_kernel_may_refuse():
    assert control_after(FakeSocket(b"bbr", may_change=False), ("::1", 40000), ("::1", 2379)) == b"bbr"


@LOOPS
def test_a_listener_changes_the_accepted_socket(new_loop):
    sock, port = bound_socket()
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")
    except OSError:
        sock.close()
        pytest.skip("needs a kernel that lets this user choose BBR")

    async def main():
        listener = Listener(asyncio.get_running_loop(), EchoService().routes)
        await listener.start(sock)
        with socket.create_connection(("127.0.0.1", port)):
            await until(lambda: listener.connections == 1)
            accepted = next(iter(listener._protocols))._transport.get_extra_info("socket")
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 4) == b"reno"
        await listener.drain()

    run_on(new_loop, main())
