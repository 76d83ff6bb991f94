"""Users, tokens and TLS with raftkv's client."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Client, PermissionDenied, Refused, Unavailable
from tests.support.processes import Program, Server
from tests.support.secure import SecureServer


@pytest.fixture(scope="module")
def auth_server(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A member with the users root and ann. Ann may read and write under `ann/`."""
    server = Server(subject_program, tmp_path_factory.mktemp("auth_server"), ["--bcrypt-cost=4"])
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


def test_permissions_are_enforced(auth_server: Server) -> None:
    with Client(auth_server.endpoint, user="ann:secret", timeout=60) as ann:
        with ann.watch(prefix="ann/") as events:
            ann.put("ann/a", "1")
            assert next(events).text == "1"
        with pytest.raises(PermissionDenied, match="permission denied"):
            ann.put("other", "1")
        with pytest.raises(PermissionDenied), ann.watch("other") as events:
            next(events)


@pytest.mark.parametrize("who", [{}, {"user": "ann:wrong"}, {"user": "bob", "password": "secret"}])
def test_missing_or_wrong_credentials_are_rejected(auth_server: Server, who: dict[str, str]) -> None:
    with Client(auth_server.endpoint, timeout=60, **who) as client, pytest.raises(PermissionDenied):
        client.get("ann/a")


async def test_empty_user_name_in_a_request_is_not_mistaken_for_a_missing_login(auth_server: Server) -> None:
    async with AsyncClient(auth_server.endpoint, user="root:secret", timeout=60) as root:
        with pytest.raises(Refused, match="user name is empty"):
            await root.auth.add_user("", "secret")


def test_invalid_token_is_renewed(auth_server: Server) -> None:
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as client, client.watch("a") as events:
        client.put("a", "1")
        auth_server.kill9()
        auth_server.start()
        client.put("a", "2")
        client.auth.add_role("other")  # invalidates older tokens
        client.put("a", "3")
        assert [next(events).text for _ in range(3)] == ["1", "2", "3"]


def test_a_snapshot_renews_the_token_too(auth_server: Server, tmp_path: Path) -> None:
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as client:
        client._calls.cluster.set_token("expired")
        assert client.maintenance.snapshot(tmp_path / "backup.db") > 0


def test_a_snapshot_renews_a_token_that_expires_at_the_last_moment(auth_server: Server, tmp_path: Path) -> None:
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as client:
        calls, call = client._calls, client._calls.call
        calls.call = lambda *arguments: (call(*arguments), calls.cluster.set_token("expired"))[0]
        assert client.maintenance.snapshot(tmp_path / "backup.db") > 0


def test_the_log_stream_renews_the_token_too(auth_server: Server) -> None:
    """The backup service opens one after each download, and discards the snapshot if that fails."""
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as client:
        client._calls.cluster.set_token("expired")
        assert next(client.maintenance.log()).index


def test_only_root_may_take_a_snapshot(auth_server: Server, tmp_path: Path) -> None:
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as root:
        root.auth.add_role("reader")
        root.auth.grant_permission("reader", "read", prefix="")
        root.auth.add_user("bea", "secret")
        root.auth.grant_role("bea", "reader")
    with Client(auth_server.endpoint, user="bea:secret", timeout=60) as bea, pytest.raises(PermissionDenied):
        bea.maintenance.snapshot(tmp_path / "backup.db")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("who", [{}, {"user": "ann:secret"}])
def test_only_root_may_read_the_log(auth_server: Server, who: dict[str, str]) -> None:
    with Client(auth_server.endpoint, timeout=60, **who) as client, pytest.raises(PermissionDenied):
        next(client.maintenance.log())


def test_a_new_user_needs_a_name(auth_server: Server) -> None:
    """The server's error text is the same as for a call without a token."""
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as root, pytest.raises(Refused, match="is empty"):
        root.auth.add_user("", "secret")


def test_credentials_are_ignored_if_authentication_is_disabled(closed_endpoint: str, endpoint: str) -> None:
    for endpoints in ([endpoint], [closed_endpoint, endpoint]):
        with Client(endpoints, user="ann:secret", timeout=60) as client:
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


def test_lock_is_watched_with_a_renewed_token(auth_server: Server) -> None:
    with Client(auth_server.endpoint, user="ann:secret", timeout=60) as ann:
        lock = ann.namespace("ann/").lock("l", ttl=3600)
        lock.acquire()
        auth_server.kill9()
        auth_server.start()
        with Client(auth_server.endpoint, user="root:secret", timeout=60) as root:
            assert root.delete(prefix="ann/l/")
        assert lock.wait_lost(60)


def test_cache_that_may_no_longer_read_raises(auth_server: Server) -> None:
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as root:
        root.auth.add_user("cai", "secret")
        root.auth.grant_role("cai", "ann")
        with Client(auth_server.endpoint, user="cai:secret", timeout=60) as cai, cai.cache("ann/") as cache:
            root.auth.revoke_role("cai", "ann")
            auth_server.kill9()  # a running watch keeps its permission
            auth_server.start()
            with pytest.raises(PermissionDenied):
                cache.wait_for(lambda: False, 60)


def test_watch_raises_once_its_permission_is_revoked(auth_server: Server) -> None:
    """W-25: a new password does not end it."""
    with Client(auth_server.endpoint, user="root:secret", timeout=60) as root:
        root.auth.add_role("eve")
        root.auth.grant_permission("eve", "read", prefix="eve/")
        root.auth.add_user("eve", "secret")
        root.auth.grant_role("eve", "eve")
        with Client(auth_server.endpoint, user="eve:secret", timeout=60) as eve, eve.watch(prefix="eve/") as events:
            root.put("eve/a", "1")
            assert next(events).text == "1"
            root.auth.change_password("eve", "other")
            root.put("eve/a", "2")
            assert next(events).text == "2"
            root.auth.revoke_role("eve", "eve")
            root.put("eve/a", "3")
            with pytest.raises(PermissionDenied, match="permission denied"):
                next(events)
