"""The backup service as a process."""

from __future__ import annotations

import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from pathlib import Path

from bench.harness.ports import free_port
from raftkv.client import Client
from raftkv.tools.snapshot.save import snapshot_hash
from tests.support.patience import PATIENCE_S
from tests.support.processes import clean_environment
from tests.support.waiting import wait_until

# Without credentials the S3 library would look for them on the network, so every process gets dummy ones.
S3_KEYS = {"AWS_ACCESS_KEY_ID": "test-key", "AWS_SECRET_ACCESS_KEY": "test-secret-7261", "AWS_REGION": "us-east-1"}


class Backup:
    """`raftkv backup` for one target."""

    def __init__(self, target: str, endpoints: str, directory: Path, environ: Mapping[str, str] | None = None) -> None:
        self.target = target
        self.log = directory / "backup.log"
        self._endpoints = endpoints
        self._environ = clean_environment() | S3_KEYS | dict(environ or {})
        self.address = f"127.0.0.1:{free_port()}"
        """The address of its metrics endpoint."""
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, *flags: str) -> None:
        command = [sys.executable, "-m", "raftkv", "backup", "run", self.target, f"--endpoints={self._endpoints}"]
        command += ["--every=100ms", f"--listen-metrics={self.address}", *flags]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stderr=log, stdout=log, env=self._environ)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def metrics(self) -> dict[str, float]:
        with urllib.request.urlopen(f"http://{self.address}/metrics", timeout=PATIENCE_S) as response:
            lines = response.read().decode().splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return {name: float(value) for name, value in samples}

    def wait_for(self, revision: int, timeout_s: float = 60.0) -> None:
        def has_it() -> bool:
            try:
                return self.metrics()["raftkv_backup_revision"] >= revision
            except (urllib.error.URLError, ConnectionError, TimeoutError):
                return False

        wait_until(f"revision {revision} is in the backup", has_it, timeout_s)

    def run(self, subcommand: str, *flags: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "raftkv", "backup", subcommand, self.target, *flags]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120, env=self._environ)

    def hash_at(self, to: str, path: Path) -> list[int]:
        """[hash, revision] of the snapshot restored to that point in time."""
        made = self.run("restore", f"--to={to}", f"--snapshot={path}")
        assert made.returncode == 0, made.stderr
        found = snapshot_hash(path)
        return [found.hash, found.hash_revision]


def hashes_of(client: Client, revisions: Sequence[int]) -> dict[int, list[int]]:
    return {revision: [client.maintenance.hash_kv(revision).hash, revision] for revision in revisions}
