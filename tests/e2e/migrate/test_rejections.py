"""The errors of `raftkv import` for unusable clusters and flags. It writes nothing to the target then."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.tools.migrate.journal import State
from tests.e2e.migrate.support import RESERVED, RunImport, content
from tests.support.http_server import serving
from tests.support.processes import RAFTKV, Server, clean_environment, free_port


class _Web(BaseHTTPRequestHandler):
    pages: dict[str, bytes]

    def do_GET(self) -> None:
        body = self.pages.get(self.path, b"")
        self.send_response(200 if body else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def web(request: pytest.FixtureRequest) -> Iterator[str]:
    """The address of an HTTP server with these pages."""
    handler = type("Web", (_Web,), {"pages": request.param})
    with serving(handler) as address:
        yield address


@pytest.mark.parametrize(
    ("web", "reason"),
    [
        ({"/": b"<html>"}, "is a web server, not etcd 3"),
        ({"/version": b'{"etcdserver":"2.3.8","etcdcluster":"2.3.0"}'}, "is etcd 2.3.8, which has only the v2 API"),
        ({"/version": b'["etcdserver"]'}, "is a web server, not etcd 3"),
        ({"/version": b"[" * 9000}, "is a web server, not etcd 3"),
    ],
    ids=["no-etcd", "etcd-2", "nonsense", "deep"],
    indirect=["web"],
)
def test_a_web_server_is_rejected_as_source(web: str, reason: str, target: Client, run_import: RunImport) -> None:
    code, text = run_import("--from", web, "--endpoints", target.endpoints[0])
    assert code == 1
    assert f"the source {web} {reason}" in text
    assert len(text.splitlines()) == 2


def test_a_closed_stdout_fails_the_import(sides: tuple[str, ...]) -> None:
    """As with `| head -n 1`. Exit code 0 would let a script switch its clients to half a copy."""
    reader, writer = os.pipe()
    os.close(reader)
    argv = (sys.executable, "-m", "raftkv", "import", "--until-synced", *sides)
    try:
        done = subprocess.run(
            argv, stdin=subprocess.DEVNULL, stdout=writer, stderr=subprocess.PIPE, env=clean_environment(), check=False
        )
    finally:
        os.close(writer)
    assert done.returncode == 1
    assert b"the output was closed" in done.stderr


@pytest.mark.parametrize("data", [b"", b"[" * 100_000, b"7", b'{"format": 1, "source_id": 5}', b'{"format": 2}'])
def test_a_journal_that_cannot_be_read(data: bytes) -> None:
    with pytest.raises(ValueError):
        State.decode(data)
    valid = State(7, b"a", 5, None).encode(1, "me")
    with pytest.raises(ValueError, match="infinity"):
        State.decode(valid.replace(b'"revision":5', b'"revision":1e999'))


@pytest.mark.parametrize(("prefix", "what"), [(b"", "all keys"), (b"jobs/", "the keys below jobs/")])
def test_another_import_is_not_complete(
    prefix: bytes, what: str, target: Client, sides: tuple[str, ...], run_import: RunImport
) -> None:
    target.put(RESERVED, State(7, prefix, 5, None).encode(1, "me"))
    code, text = run_import(*sides, "--until-synced")
    assert code == 1
    assert f"another import into the target is not complete: it copies {what} of the cluster 7\n" in text


def test_an_address_where_nothing_listens(source: Client, target: Client, run_import: RunImport) -> None:
    nothing = f"127.0.0.1:{free_port()}"
    code, text = run_import("--from", nothing, "--endpoints", target.endpoints[0])
    assert code == 1
    assert text.startswith(f"raftkv: the source http://{nothing} cannot be reached: ")
    assert "--from" in text
    code, text = run_import("--from", source.endpoints[0], "--endpoints", nothing)
    assert code == 1
    assert text.startswith(f"raftkv: the target http://{nothing} cannot be reached: ")
    assert "--endpoints" in text


def test_source_and_target_are_one_cluster(source: Client, run_import: RunImport) -> None:
    source.put("a", "1")
    endpoint = source.endpoints[0]
    code, text = run_import("--from", endpoint, "--endpoints", endpoint.replace("127.0.0.1", "localhost"))
    assert code == 1
    assert "source and target are the same cluster" in text
    assert content(source) == {b"a": (b"1", 0)}


def test_a_target_without_space(source: Client, target: Client, sides: tuple[str, ...], run_import: RunImport) -> None:
    source.put("a", "1")
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, alarm=rpc_pb2.NOSPACE)
    target.call("etcdserverpb.Maintenance/Alarm", alarm, rpc_pb2.AlarmResponse)
    try:
        code, text = run_import(*sides)
        assert code == 1
        assert "the target has no space left" in text
        assert "--quota-backend-bytes" in text
    finally:
        target.maintenance.disarm()
    assert content(target) == {}


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ((), "--from is missing"),
        (("--from", "ftp://a"), "must start with http://"),
        (("--from", "127.0.0.1:1", "--from-password-file", "/nowhere"), "cannot read the password from /nowhere"),
        (("--from", "127.0.0.1:1", "--from-user", "ann"), "the password is missing"),
        (("--from", "127.0.0.1:1", "--dest-prefix", "a", "--no-dest-prefix"), "are mutually exclusive"),
        (("--from", "127.0.0.1:1", "--max-txn-ops", "1"), "--max-txn-ops"),
    ],
)
def test_a_wrong_command_line(flags: tuple[str, ...], reason: str, run_import: RunImport) -> None:
    code, text = run_import(*flags)
    assert code in (1, 128)
    assert reason in text


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[Server]:
    """A member where ann may only read and write below jobs/, and bob nothing."""
    server = Server(RAFTKV, tmp_path / "secured", ("--bcrypt-cost=4",)).start()
    try:
        with Client(server.endpoint, timeout=60) as client:
            client.put("jobs/1", "1")
            client.put("other", "1")
            for user in ("root", "ann", "bob"):
                client.auth.add_user(user, f"{user}-secret")
            client.auth.add_role("jobs")
            client.auth.grant_permission("jobs", "readwrite", prefix="jobs/")
            client.auth.grant_role("ann", "jobs")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        yield server
    finally:
        server.stop()


def test_permissions_and_passwords(
    secured: Server, source: Client, target: Client, run_import: RunImport, tmp_path: Path
) -> None:
    flags = ("--from", secured.endpoint, "--endpoints", target.endpoints[0], "--until-synced")
    code, text = run_import(*flags, "--from-user", "ann:wrong")
    assert code != 0
    assert "authentication failed" in text
    code, text = run_import(*flags, "--from-user", "bob:bob-secret", "--prefix=jobs/")
    assert code == 1
    assert "the source denied access" in text
    assert "--from-user account must be allowed to read all keys that begin with jobs/\n" in text
    assert content(target) == {}

    environ = {"RAFTKV_FROM_PASSWORD": "ann-secret"}
    code, text = run_import(*flags, "--from-user", "ann", "--prefix=jobs/", "--allow-unprotected", environ=environ)
    assert code == 0, text
    assert "ann-secret" not in text
    assert content(target) == {b"jobs/1": (b"1", 0)}

    source.put("jobs/2", "2")
    file = tmp_path / "password"
    file.write_text("bob-secret\n")
    back = ("--from", source.endpoints[0], "--endpoints", secured.endpoint, "--until-synced", "--prefix=jobs/")
    code, text = run_import(*back, "--user", "bob", "--password-file", str(file), "--dest-prefix=new/")
    assert code == 1
    assert "the target denied access" in text
    file.write_text("ann-secret")
    code, text = run_import(*back, "--user=ann", "--password-file", str(file), "--dest-prefix=jobs/new/")
    assert code == 0, text
    with Client(secured.endpoint, user="root", password="root-secret") as client:
        assert content(client) == {b"jobs/1": (b"1", 0), b"jobs/new/2": (b"2", 0), b"other": (b"1", 0)}
