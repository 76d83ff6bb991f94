"""Users, tokens and TLS with raftkv's client."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, PermissionDenied, Refused, Unavailable
from tests.support.processes import Program, Server
from tests.support.secure import SecureServer


@pytest.fixture(scope="module")
def guarded(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A member with the users root and ann. Ann may read and write below `ann/`."""
    server = Server(subject_program, tmp_path_factory.mktemp("guarded"), ["--bcrypt-cost=4"])
    try:
        server.start()
        with Client(server.endpoint, timeout=60) as client:
            auth = client.auth
            auth.add_role("ann")
            auth.grant_permission("ann", "readwrite", prefix="ann/")
            for name, role in (("root", "root"), ("ann", "ann")):
                auth.add_user(name, "secret")
                auth.grant_role(name, role)
            auth.enable()
        yield server
    finally:
        server.stop()


def test_a_user_may_do_what_the_roles_allow(guarded: Server) -> None:
    with Client(guarded.endpoint, user="ann:secret", timeout=60) as ann:
        with ann.watch(prefix="ann/") as events:
            ann.put("ann/a", "1")
            assert next(events).text == "1"
        with pytest.raises(PermissionDenied, match="permission denied"):
            ann.put("other", "1")
        with pytest.raises(PermissionDenied), ann.watch("other") as events:
            next(events)


@pytest.mark.parametrize("who", [{}, {"user": "ann:wrong"}, {"user": "bob", "password": "secret"}])
def test_others_are_rejected(guarded: Server, who: dict[str, str]) -> None:
    with Client(guarded.endpoint, timeout=60, **who) as client, pytest.raises(PermissionDenied):
        client.get("ann/a")


def test_a_token_that_the_server_has_forgotten_is_renewed(guarded: Server) -> None:
    with Client(guarded.endpoint, user="root:secret", timeout=60) as client, client.watch("a") as events:
        client.put("a", "1")
        guarded.kill9()
        guarded.start()
        client.put("a", "2")
        client.auth.add_role("other")  # a token that is older than this change is too old
        client.put("a", "3")
        assert [next(events).text for _ in range(3)] == ["1", "2", "3"]


def test_a_snapshot_renews_the_token_too(guarded: Server, tmp_path: Path) -> None:
    with Client(guarded.endpoint, user="root:secret", timeout=60) as client:
        client._calls.cluster.set_token("ended")
        assert client.maintenance.snapshot(tmp_path / "backup.db") > 0


def test_only_root_may_take_a_snapshot(guarded: Server, tmp_path: Path) -> None:
    with Client(guarded.endpoint, user="root:secret", timeout=60) as root:
        root.auth.add_role("reader")
        root.auth.grant_permission("reader", "read", prefix="")
        root.auth.add_user("bea", "secret")
        root.auth.grant_role("bea", "reader")
    with Client(guarded.endpoint, user="bea:secret", timeout=60) as bea, pytest.raises(PermissionDenied):
        bea.maintenance.snapshot(tmp_path / "backup.db")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("who", [{}, {"user": "ann:secret"}])
def test_only_root_may_read_the_log(guarded: Server, who: dict[str, str]) -> None:
    with Client(guarded.endpoint, timeout=60, **who) as client, pytest.raises(PermissionDenied):
        next(client.maintenance.log())


def test_a_new_user_needs_a_name(guarded: Server) -> None:
    """The server's text is the one for a call without a token."""
    with Client(guarded.endpoint, user="root:secret", timeout=60) as root, pytest.raises(Refused, match="is empty"):
        root.auth.add_user("", "secret")


def test_a_user_is_no_hindrance_where_authentication_is_off(endpoint: str) -> None:
    with Client(endpoint, user="ann:secret", timeout=60) as client:
        client.put("a", "1")


def test_nor_if_the_first_member_is_down(endpoint: str) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # it does not listen, and no other process gets the port
        with Client([f"127.0.0.1:{closed.getsockname()[1]}", endpoint], user="ann:secret", timeout=60) as client:
            client.put("a", "1")


def test_tls(subject_program: Program, tmp_path: Path) -> None:
    server = SecureServer(subject_program, tmp_path)
    try:
        server.start()
        ca, cert, key = str(server.authority.ca), str(server.admin.cert), str(server.admin.key)
        with Client(server.endpoint, ca=ca, cert=cert, key=key, timeout=60) as client:
            client.put("a", "x" * 1_000_000)
            assert len(client.get("a").value) == 1_000_000
            with client.watch("a") as events:
                client.put("a", "2")
                assert next(events).text == "2"
        stranger = Client(f"https://{server.endpoint}", cert=cert, key=key)
        with pytest.raises(Unavailable, match=r"TLS: .*certificate"):
            stranger.get("a")
    finally:
        server.stop()
