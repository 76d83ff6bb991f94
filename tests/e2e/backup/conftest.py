"""A member, the backup service as a process, and an S3 server on this machine."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from raftkv.client import Client
from tests.e2e.backup.support import LocalBackup
from tests.support.backup_service import S3_KEYS, Backup
from tests.support.patience import PATIENCE_S
from tests.support.processes import Server
from tests.support.waiting import wait_until


@pytest.fixture
def client(raftkv_server: Server) -> Iterator[Client]:
    if raftkv_server.program.kind == "etcd":
        pytest.skip("etcd cannot be backed up this way")
    with Client(raftkv_server.endpoint, timeout=PATIENCE_S) as made:
        yield made


@pytest.fixture
def backup(raftkv_server: Server, client: Client, tmp_path: Path) -> Iterator[Backup]:
    (tmp_path / "target").mkdir()
    made = Backup(str(tmp_path / "target"), raftkv_server.endpoint, tmp_path)
    yield made
    made.kill()


@pytest.fixture
def local_backup(
    raftkv_server: Server, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[LocalBackup]:
    monkeypatch.setattr("raftkv.tools.backup.service.FIRST_PAUSE_S", 0.05)
    monkeypatch.setattr("raftkv.tools.backup.service.MERGE_FILES", 3)
    monkeypatch.setattr("raftkv.system.scratch.remove_on_signal", lambda: None)  # it would take pytest's signals
    made = LocalBackup(tmp_path, raftkv_server.endpoint)
    yield made
    made.kill()


@pytest.fixture(scope="session")
def s3_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a server with the bucket `backups`."""
    for module, package in (("boto3", "raftkv[s3]"), ("moto", "moto[server]"), ("flask", "moto[server]")):
        if importlib.util.find_spec(module) is None:
            pytest.skip(f"no S3 server to test with: pip install '{package}'")
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    log = (tmp_path_factory.mktemp("s3") / "log").open("wb")
    process = subprocess.Popen(
        [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)],
        stdout=log,
        stderr=log,
        env=os.environ | S3_KEYS,
    )

    def creates_bucket() -> bool:
        try:
            request = urllib.request.Request(f"{url}/backups", method="PUT")
            with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
                return response.status == 200
        except (urllib.error.URLError, ConnectionError):
            return False

    try:
        wait_until("the S3 server has a bucket", creates_bucket, 60)
        yield url
    finally:
        process.kill()
        process.wait()
        log.close()
