"""Binding the listen URLs, before there is a node."""

import asyncio
import errno
import os
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from raftkv.api import listeners
from raftkv.api.listeners import BoundUrl, Purpose, Serving, _connections, _limits
from raftkv.config.loader import load
from raftkv.errors import StartError
from raftkv.server.security.tls import MemberTls


@pytest.fixture
def bound_urls() -> Iterator[list[BoundUrl]]:
    """Sockets added to this list are closed after the test."""
    bound: list[BoundUrl] = []
    yield bound
    listeners.close(bound)


def bind(*argv: str) -> list[BoundUrl]:
    """Adds a peer URL, which every member needs. It is last in the result."""
    return listeners.bind(load([ADVERTISED, f"--listen-peer-urls={ANY}", *argv], {}))


ADVERTISED = "--advertise-client-urls=http://127.0.0.1:2379"
ANY = "http://127.0.0.1:0"


def test_the_real_port_is_known(bound_urls: list[BoundUrl]) -> None:
    bound_urls += bind(
        f"--listen-client-urls={ANY}", f"--listen-client-http-urls={ANY}", f"--listen-metrics-urls={ANY}"
    )
    assert [bound.purpose for bound in bound_urls] == [Purpose.CLIENT, Purpose.HTTP, Purpose.PROBES, Purpose.PEER]
    for bound in bound_urls:
        assert bound.url.port == bound.sock.getsockname()[1] != 0
        assert str(bound.url) == f"http://127.0.0.1:{bound.url.port}"


def test_a_port_in_use_is_named(bound_urls: list[BoundUrl]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        url = f"http://127.0.0.1:{other.getsockname()[1]}"
        with pytest.raises(StartError) as caught:
            bind(f"--listen-client-urls={ANY}", f"--listen-metrics-urls={url}")
    assert caught.value.text == f"cannot listen on {url}: Address already in use"
    assert caught.value.hint.endswith("--listen-metrics-urls")


def test_a_peer_port_in_use_is_named(bound_urls: list[BoundUrl]) -> None:
    """And what was bound before it is free again."""
    with socket.create_server(("127.0.0.1", 0)) as other, socket.create_server(("127.0.0.1", 0)) as probe:
        url, client_url = (f"http://127.0.0.1:{each.getsockname()[1]}" for each in (other, probe))
        probe.close()
        with pytest.raises(StartError) as caught:
            listeners.bind(load([ADVERTISED, f"--listen-peer-urls={url}", f"--listen-client-urls={client_url}"], {}))
        bound_urls += bind(f"--listen-client-urls={client_url}")
    assert caught.value.text == f"cannot listen on {url}: Address already in use"
    assert caught.value.hint.endswith("--listen-peer-urls")


async def test_port_taken_between_bind_and_listen_is_reported(bound_urls: list[BoundUrl]) -> None:
    """Linux lets several servers bind a port until one listens, and a member may wait long before it does."""
    bound_urls += bind(f"--listen-client-urls={ANY}")
    url = bound_urls[0].url
    argv = [ADVERTISED, f"--listen-peer-urls={ANY}", f"--listen-client-urls={url}"]
    config = load(argv, {})
    late = listeners.bind(config)
    bound_urls += late
    bound_urls[0].sock.listen()

    serving = Serving(asyncio.get_running_loop(), config, late, MemberTls())
    with pytest.raises(StartError) as caught:
        await serving.open_clients({}, lambda _exchange: None)
    assert caught.value.text == f"cannot listen on {url}: Address already in use"
    assert caught.value.hint.endswith("--listen-client-urls")


def test_file_limit_is_not_reported_as_port_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_more(*_arguments: object) -> socket.socket:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(listeners, "_bound_socket", no_more)
    with pytest.raises(StartError, match="Too many open files") as caught:
        bind(f"--listen-client-urls={ANY}")
    assert caught.value.hint.startswith("Raise `ulimit -n`")


def test_localhost_is_127_0_0_1(bound_urls: list[BoundUrl]) -> None:
    """Though a resolver may name ::1 first."""
    bound_urls += bind("--listen-client-urls=http://localhost:0")
    assert bound_urls[0].sock.getsockname()[0] == "127.0.0.1"


def test_a_restart_finds_its_port_free(bound_urls: list[BoundUrl]) -> None:
    """Whether --socket-reuse-address is given or not."""
    bound_urls += bind(f"--listen-client-urls={ANY}")
    assert bound_urls[0].sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR) == 1
    assert bound_urls[0].sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT) == 0


def test_two_processes_may_share_a_port(bound_urls: list[BoundUrl]) -> None:
    bound_urls += bind(f"--listen-client-urls={ANY}", "--socket-reuse-port")
    bound_urls += bind(f"--listen-client-urls={bound_urls[0].url}", "--socket-reuse-port")
    clients = [bound.url for bound in bound_urls if bound.purpose is Purpose.CLIENT]
    assert clients[0] == clients[1]


def test_unix_sockets(tmp_path: Path, bound_urls: list[BoundUrl]) -> None:
    """H-06. A killed process's socket file is replaced; one that is in use is not."""
    path = tmp_path / "kv.sock"
    argv = (f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{path}")
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(path))
    bound_urls += bind(*argv)
    bound_urls[1].sock.listen()
    with pytest.raises(StartError, match="Address already in use"):
        bind(*argv)
    assert path.is_socket(), "the one that failed leaves the other's file alone"
    listeners.close(bound_urls)
    assert not path.exists()


@pytest.mark.parametrize("directory", ["", "."], ids=["absolute", "relative"])
def test_a_second_start_leaves_the_socket_of_a_member_that_waits(
    directory: str, tmp_path: Path, bound_urls: list[BoundUrl], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first one has bound it, and does not listen on it yet."""
    monkeypatch.chdir(tmp_path)
    path = Path(directory or tmp_path) / "kv.sock"
    argv = (f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{path}")
    bound_urls += bind(*argv)
    with pytest.raises(StartError, match="Address already in use"):
        bind(*argv)
    assert path.is_socket()


def test_a_connection_that_outlives_its_server_does_not_stop_the_next_start(
    tmp_path: Path, bound_urls: list[BoundUrl]
) -> None:
    path = tmp_path / "kv.sock"
    with socket.socket(socket.AF_UNIX) as client:
        with socket.socket(socket.AF_UNIX) as killed:
            killed.bind(str(path))
            killed.listen()
            client.connect(str(path))
            accepted, _ = killed.accept()
        with accepted:
            bound_urls += bind(f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{path}")


def test_same_relative_path_in_another_directory_does_not_conflict(
    tmp_path: Path, bound_urls: list[BoundUrl], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A relative path names one in the directory of each process."""
    argv = (f"--listen-client-urls={ANY}", "--listen-client-http-urls=unix://kv.sock")
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        with socket.socket(socket.AF_UNIX) as killed:
            killed.bind("kv.sock")
        bound_urls += bind(*argv)


def test_moved_socket_does_not_block_its_old_path(tmp_path: Path, bound_urls: list[BoundUrl]) -> None:
    """Containers may share their network, and so the kernel's list of sockets, but have files of their own."""
    directory = tmp_path / "run"
    argv = (f"--listen-client-urls={ANY}", f"--listen-client-http-urls=unix://{directory}/kv.sock")
    for elsewhere in ("a", "b"):
        directory.mkdir()
        with socket.socket(socket.AF_UNIX) as killed:
            killed.bind(f"{directory}/kv.sock")
        bound_urls += bind(*argv)
        directory.rename(tmp_path / elsewhere)


def test_regular_file_at_the_socket_path_is_kept(tmp_path: Path, bound_urls: list[BoundUrl]) -> None:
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
def test_invalid_socket_path_is_not_reported_as_in_use(path: str, problem: str) -> None:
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
def test_wildcards_serve_both_families(bound_urls: list[BoundUrl], hosts: list[str]) -> None:
    port = free_port()
    urls = [f"http://{host}:{port}" for host in hosts]
    bound_urls += bind(f"--listen-client-urls={','.join(urls)}")
    assert [str(each.url) for each in bound_urls[:-1]] == urls
    assert accepts(bound_urls, "127.0.0.1")
    assert accepts(bound_urls, "::1")


def test_the_wildcard_is_ipv4_on_a_kernel_without_ipv6(
    bound_urls: list[BoundUrl], monkeypatch: pytest.MonkeyPatch
) -> None:
    class WithoutIpv6(socket.socket):
        def __init__(self, family: int, *more: int) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, os.strerror(errno.EAFNOSUPPORT))
            super().__init__(family, *more)

    monkeypatch.setattr(socket, "socket", WithoutIpv6)
    bound_urls += bind("--listen-client-urls=http://0.0.0.0:0")
    assert accepts(bound_urls, "127.0.0.1")


@needs_ipv6
def test_the_wildcard_is_ipv4_if_another_program_has_the_ipv6_port(bound_urls: list[BoundUrl]) -> None:
    port = free_port()
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        bound_urls += bind(f"--listen-client-urls=http://0.0.0.0:{port}")
        assert accepts(bound_urls, "127.0.0.1")


@pytest.mark.parametrize("size", ["100KiB", "1.5MiB", "300MiB"])
def test_lim_01_several_large_requests_may_be_in_flight(size: str) -> None:
    limits = _limits(load([f"--max-request-bytes={size}"], {}))
    assert limits.max_partial_bytes >= 32 * limits.max_message_bytes
    assert 8 * limits.max_message_bytes <= limits.request_budget_bytes < limits.max_partial_bytes


@pytest.mark.parametrize(
    ("open_files", "connections"), [(resource.RLIM_INFINITY, 16384), (65536, 16384), (1024, 874), (64, 1)]
)
def test_connections_leave_file_descriptors_for_the_wal(open_files: int, connections: int) -> None:
    assert _connections(16384, open_files) == connections


async def test_a_reopened_unix_socket_keeps_its_mode(tmp_path: Path) -> None:
    path = tmp_path / "client.sock"
    config = load([ADVERTISED, f"--listen-peer-urls={ANY}", f"--listen-client-urls=unix://{path}"], {})
    serving = Serving(asyncio.get_running_loop(), config, listeners.bind(config), MemberTls())
    await serving.hold_clients(bool, {}, print)
    path.chmod(0o660)
    await serving.close_clients()
    assert not path.exists()
    await serving.hold_clients(bool, {}, print)
    assert path.stat().st_mode & 0o777 == 0o660
    await serving.drain()
