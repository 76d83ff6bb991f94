"""Users and permissions on the streams of the JSON gateway."""

from contextlib import closing
from json import dumps
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.contract.gateway import Gateway, Socket, b64
from tests.support.processes import Program, Server


@pytest.mark.beyond_etcd("etcd accepts the cookie, and checks a watcher only when it is created")
def test_streams_ignore_cookies_and_end_when_their_user_is_deleted(subject_program: Program, tmp_path: Path) -> None:
    """H-28, W-25."""
    server = Server(subject_program, tmp_path, ["--bcrypt-cost=4"])
    try:
        gateway = Gateway(server.start())
        for name in ("root", "ann"):
            gateway("auth/user/add", {"name": name, "password": "pass"})
            gateway("auth/user/grant", {"user": name, "role": "root"})
        gateway("auth/enable")
        token = gateway("auth/authenticate", {"name": "ann", "password": "pass"})["token"]
        create = {"create_request": {"key": b64(b"k")}}
        with (
            closing(Socket(server, "watch", cookie=f"token={token}")) as with_cookie,
            closing(Socket(server, "watch", authorization=token)) as socket,
            closing(gateway.stream("watch", dumps(create), authorization=token)) as lines,
            Client(server.endpoint, user="root:pass", timeout=60) as root,
        ):
            with_cookie.send(create)
            assert "user name is empty" in with_cookie.message()["result"]["cancel_reason"]
            socket.send(create)
            assert "canceled" not in socket.message()["result"] | lines.result()
            root.auth.delete_user("ann")
            root.put("k", "secret")
            errors = [each["error"]["message"] for each in (socket.message(), *lines.rest())]
            assert errors == ["etcdserver: permission denied"] * 2
    finally:
        server.stop()
