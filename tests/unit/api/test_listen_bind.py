"""Binding the listen URLs, before there is a node."""

import asyncio
import errno
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import uvloop

from raftkv.api import listeners
from raftkv.api.listeners import BoundUrl, Purpose, Serving
from raftkv.config import load
from raftkv.errors import StartError
from raftkv.server.security.tls import MemberTls
from raftkv.system.launcher.ports import free_port


@pytest.fixture
def doors() -> Iterator[list[BoundUrl]]:
    """What a test binds into this list is closed after it."""
    bound: list[BoundUrl] = []
    yield bound
    listeners.close(bound)


def bind(*argv: str) -> list[BoundUrl]:
    """With a peer URL of its own: the door that a member always has, and the last."""
    return listeners.bind(load([ADVERTISED, f"--listen-peer-urls={ANY}", *argv], {}))


ADVERTISED = "--advertise-client-urls=http://127.0.0.1:2379"
ANY = "http://127.0.0.1:0"


def test_the_real_port_is_known(doors: list[BoundUrl]) -> None:
    doors += bind(f"--listen-client-urls={ANY}", f"--listen-client-http-urls={ANY}", f"--listen-metrics-urls={ANY}")
    assert [door.purpose for door in doors] == [Purpose.CLIENT, Purpose.HTTP, Purpose.PROBES, Purpose.PEER]
    for door in doors:
        assert door.url.port == door.sock.getsockname()[1] != 0
        assert str(door.url) == f"http://127.0.0.1:{door.url.port}"


def test_a_port_in_use_is_named(doors: list[BoundUrl]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        url = f"http://127.0.0.1:{other.getsockname()[1]}"
        with pytest.raises(StartError) as caught:
            bind(f"--listen-client-urls={ANY}", f"--listen-metrics-urls={url}")
    assert caught.value.text == f"cannot listen on {url}: Address already in use"
    assert caught.value.hint.endswith("--listen-metrics-urls")


def test_a_peer_port_in_use_is_named(doors: list[BoundUrl]) -> None:
    """And what was bound before it is free again."""
    with socket.create_server(("127.0.0.1", 0)) as other, socket.create_server(("127.0.0.1", 0)) as probe:
        url, client_url = (f"http://127.0.0.1:{each.getsockname()[1]}" for each in (other, probe))
        probe.close()
        with pytest.raises(StartError) as caught:
            listeners.bind(load([ADVERTISED, f"--listen-peer-urls={url}", f"--listen-client-urls={client_url}"], {}))
        doors += bind(f"--listen-client-urls={client_url}")
    assert caught.value.text == f"cannot listen on {url}: Address already in use"
    assert caught.value.hint.endswith("--listen-peer-urls")


def test_a_port_that_was_taken_after_it_was_bound_is_named(doors: list[BoundUrl]) -> None:
    """Linux lets several servers bind a port until one listens, and a member may wait long before it does."""
    doors += bind(f"--listen-client-urls={ANY}")
    url = doors[0].url
    argv = [ADVERTISED, f"--listen-peer-urls={ANY}", f"--listen-client-urls={url}"]
    config = load(argv, {})
    late = listeners.bind(config)
    doors += late
    doors[0].sock.listen()

    async def serve() -> None:
        await Serving(asyncio.get_running_loop(), config, late, MemberTls()).open_clients({}, lambda _exchange: None)

    with pytest.raises(StartError) as caught:
        uvloop.run(serve())
    assert caught.value.text == f"cannot listen on {url}: Address already in use"
    assert caught.value.hint.endswith("--listen-client-urls")


def test_a_limit_is_not_taken_for_another_server(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_more(*_arguments: object) -> socket.socket:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(listeners, "_bound_socket", no_more)
    with pytest.raises(StartError, match="Too many open files") as caught:
        bind(f"--listen-client-urls={ANY}")
    assert caught.value.hint.startswith("Raise `ulimit -n`")


def test_localhost_is_127_0_0_1(doors: list[BoundUrl]) -> None:
    """Though a resolver may name ::1 first."""
    doors += bind("--listen-client-urls=http://localhost:0")
    assert doors[0].sock.getsockname()[0] == "127.0.0.1"


def test_a_restart_finds_its_port_free(doors: list[BoundUrl]) -> None:
    """Whether --socket-reuse-address is given or not."""
    doors += bind(f"--listen-client-urls={ANY}")
    assert doors[0].sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR) == 1
    assert doors[0].sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT) == 0


def test_two_processes_may_share_a_port(doors: list[BoundUrl]) -> None:
    doors += bind(f"--listen-client-urls={ANY}", "--socket-reuse-port")
    doors += bind(f"--listen-client-urls={doors[0].url}", "--socket-reuse-port")
    clients = [door.url for door in doors if door.purpose is Purpose.CLIENT]
    assert clients[0] == clients[1]


def test_unix_sockets(tmp_path: Path, doors: list[BoundUrl]) -> None:
    """H-06. The file of a process that was killed is no obstacle, one that is served is."""
    path = tmp_path / "kv.sock"
    argv = (f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{path}")
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(path))
    doors += bind(*argv)
    doors[1].sock.listen()
    with pytest.raises(StartError, match="Address already in use"):
        bind(*argv)
    assert path.is_socket(), "the one that failed leaves the other's file alone"
    listeners.close(doors)
    assert not path.exists()


@pytest.mark.parametrize("directory", ["", "."], ids=["absolute", "relative"])
def test_a_second_start_leaves_the_socket_of_a_member_that_waits(
    directory: str, tmp_path: Path, doors: list[BoundUrl], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first one has bound it, and listens only when there is a quorum."""
    monkeypatch.chdir(tmp_path)
    path = Path(directory or tmp_path) / "kv.sock"
    argv = (f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{path}")
    doors += bind(*argv)
    with pytest.raises(StartError, match="Address already in use"):
        bind(*argv)
    assert path.is_socket()


def test_a_connection_that_outlives_its_server_does_not_stop_the_next_start(
    tmp_path: Path, doors: list[BoundUrl]
) -> None:
    path = tmp_path / "kv.sock"
    with socket.socket(socket.AF_UNIX) as client:
        with socket.socket(socket.AF_UNIX) as killed:
            killed.bind(str(path))
            killed.listen()
            client.connect(str(path))
            accepted, _ = killed.accept()
        with accepted:
            doors += bind(f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{path}")


def test_a_socket_of_the_same_name_elsewhere_is_another_one(
    tmp_path: Path, doors: list[BoundUrl], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A relative path names one in the directory of each process."""
    argv = (f"--listen-client-urls={ANY}", "--listen-client-http-urls=unix://kv.sock")
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        with socket.socket(socket.AF_UNIX) as killed:
            killed.bind("kv.sock")
        doors += bind(*argv)


def test_a_socket_that_had_the_same_path_is_another_one(tmp_path: Path, doors: list[BoundUrl]) -> None:
    """Containers may share their network, and so the kernel's list of sockets, but have files of their own."""
    directory = tmp_path / "run"
    argv = (f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{directory}/kv.sock")
    for elsewhere in ("a", "b"):
        directory.mkdir()
        with socket.socket(socket.AF_UNIX) as killed:
            killed.bind(f"{directory}/kv.sock")
        doors += bind(*argv)
        directory.rename(tmp_path / elsewhere)


def test_a_file_in_the_way_is_kept(tmp_path: Path, doors: list[BoundUrl]) -> None:
    path = tmp_path / "notes.txt"
    path.write_text("mine")
    with pytest.raises(StartError, match="cannot listen on"):
        bind(f"--listen-client-urls={ANY}", f"--listen-metrics-urls=unix://{path}")
    assert path.read_text() == "mine"


@pytest.mark.parametrize(
    ("path", "problem"),
    [("/tmp/" + 120 * "x", "AF_UNIX path too long"), ("/nowhere/kv.sock", "No such file or directory")],
    ids=["too long", "no directory"],
)
def test_a_socket_file_that_cannot_be_is_not_taken_for_another_server(path: str, problem: str) -> None:
    with pytest.raises(StartError) as caught:
        bind(f"--listen-client-urls={ANY}", f"--listen-metrics-urls=unix://{path}")
    assert caught.value.text == f"cannot listen on unix://{path}: {problem}"
    assert caught.value.hint == "Choose another address with --listen-metrics-urls"


needs_ipv6 = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this kernel has no IPv6")


def accepts(bound: list[BoundUrl], host: str) -> bool:
    for each in bound:
        each.sock.listen()
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as client:
        return client.connect_ex((host, bound[0].url.port)) == 0


@needs_ipv6
@pytest.mark.parametrize(
    "hosts", [["0.0.0.0"], ["[::]"], ["0.0.0.0", "[::]"], ["0.0.0.0", "[::1]"], ["127.0.0.1", "[::]"]]
)
def test_wildcards_serve_both_families(doors: list[BoundUrl], hosts: list[str]) -> None:
    port = free_port()
    urls = [f"http://{host}:{port}" for host in hosts]
    doors += bind(f"--listen-client-urls={','.join(urls)}")
    assert [str(each.url) for each in doors[:-1]] == urls
    assert accepts(doors, "127.0.0.1")
    assert accepts(doors, "::1")


def test_the_wildcard_is_ipv4_on_a_kernel_without_ipv6(doors: list[BoundUrl], monkeypatch: pytest.MonkeyPatch) -> None:
    class WithoutIpv6(socket.socket):
        def __init__(self, family: int, *more: int) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
            super().__init__(family, *more)

    monkeypatch.setattr(socket, "socket", WithoutIpv6)
    doors += bind("--listen-client-urls=http://0.0.0.0:0")
    assert accepts(doors, "127.0.0.1")


@needs_ipv6
def test_the_wildcard_is_ipv4_if_another_program_has_the_ipv6_port(doors: list[BoundUrl]) -> None:
    port = free_port()
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        doors += bind(f"--listen-client-urls=http://0.0.0.0:{port}")
        assert accepts(doors, "127.0.0.1")
