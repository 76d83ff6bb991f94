"""The service outlives a change of its password and of its certificates, and stores no token."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.pb.rpc_pb2 import AuthenticateRequest, AuthenticateResponse
from raftkv.tools.backup import logfile
from tests.support.backup_service import Backup, hashes_of
from tests.support.certificates import Authority, write
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.secure import SecureServer, ctl_flags
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_a_changed_password_file_is_read_at_the_next_login(tmp_path: Path) -> None:
    """The file changes last, as a mounted Secret does."""
    file = tmp_path / "password"
    file.write_text("first\n")
    (tmp_path / "target").mkdir()
    server = Server(RAFTKV, tmp_path / "member").start()
    backup = Backup(str(tmp_path / "target"), server.endpoint, tmp_path)
    try:
        with Client(server.endpoint, user="root", password=lambda: file.read_text().strip(), timeout=60) as client:
            client.auth.add_user("root", "first")
            client.auth.grant_role("root", "root")
            client.auth.enable()
            backup.start("--user=root", f"--password-file={file}")
            backup.wait_for(client.put("k", "before").revision)
            client.auth.change_password("root", "second")
            server.terminate()
            server.spawn()
            with Client(server.endpoint, user="root:second", timeout=60, wait_for_ready=True) as other:
                other.get("k")
            failures = backup.metrics()["raftkv_backup_failures_total"]
            wait_until("it is rejected", lambda: backup.metrics()["raftkv_backup_failures_total"] > failures + 1)
            file.write_text("second\n")
            backup.wait_for(client.put("k", "after").revision)
    finally:
        backup.kill()
        server.kill9()


def test_a_backup_holds_no_token_unless_a_client_has_stored_it(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "target").mkdir()
    server = Server(RAFTKV, tmp_path / "member", [f"--initial-root-password-file={tmp_path / 'password'}"]).start()
    backup = Backup(str(tmp_path / "target"), server.endpoint, tmp_path)
    try:
        with Client(server.endpoint, user="root:secret", timeout=PATIENCE_S) as client:
            backup.start("--user=root", f"--password-file={tmp_path / 'password'}")
            backup.wait_for(client.put("k", "before").revision)
            login = AuthenticateRequest(name="root", password="secret")
            secret, stored = (
                client.call("etcdserverpb.Auth/Authenticate", login, AuthenticateResponse).token[:16] for _ in range(2)
            )
            revision = client.put("k", f"\x1a\x10{stored}").revision
            backup.wait_for(revision)
            backup.kill()
            assert backup.hash_at(str(revision), tmp_path / "s.db") == hashes_of(client, (revision,))[revision]
    finally:
        backup.kill()
        server.kill9()
    files = (tmp_path / "target").glob("*/log-*")
    log = b"".join(piece.entries for each in files for piece in logfile.decode(each.read_bytes(), each.name))
    assert (log.count(secret.encode()), log.count(stored.encode())) == (0, 1)


def test_certificates_of_a_new_ca_are_used_for_the_next_connection(tmp_path: Path) -> None:
    (tmp_path / "target").mkdir()
    server, successor = SecureServer(RAFTKV, tmp_path / "member"), Authority(tmp_path / "next")
    backup = Backup(str(tmp_path / "target"), server.client_url, tmp_path)
    try:
        server.start()
        backup.start(*ctl_flags(server.authority, server.admin))
        backup.wait_for(1)
        server.terminate()
        for old, new in ((server.pair, successor.server()), (server.admin, successor.client("admin"))):
            write(old.key, new.key.read_bytes())
            write(old.cert, new.cert.read_bytes())
        write(server.authority.ca, successor.ca.read_bytes())
        server.become(server.admin)
        server.start()
        files = {"ca": str(successor.ca), "cert": str(server.admin.cert), "key": str(server.admin.key)}
        with Client(server.client_url, timeout=PATIENCE_S, **files) as client:
            backup.wait_for(client.put("k", "v").revision)
    finally:
        backup.kill()
        server.kill9()
