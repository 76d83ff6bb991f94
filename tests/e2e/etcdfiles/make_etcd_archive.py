"""Writes the archives of etcd's files that the tests here read. Needs GNU tar, xz, and Go for the newer etcd:

.venv/bin/python -m tests.e2e.etcdfiles.make_etcd_archive
"""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.etcdfiles.workload import disable_auth, first_part, second_part
from tests.support.etcd_tools import VERSION, distro_program, etcd_program
from tests.support.member_client import MemberClient
from tests.support.processes import Program, Server
from tests.support.state_dump import dump_state

HERE = Path(__file__).parent


def make(program: Program, archive: Path, directory: Path) -> None:
    with _etcd(program, directory) as (server, client):
        first_part(client)
        responses = {"snapshot": dump_state(client)}
        _save_snapshot(server, directory / "snapshot.db")
    database = directory / "data" / "member" / "snap" / "db"
    shutil.copy(database, directory / "before")
    with _etcd(program, directory) as (server, client):
        second_part(client)
        server.kill9()
    # As if the database had not been written since the last start, so that everything must come from the WAL.
    shutil.copy(directory / "before", database)
    (directory / "data" / "member" / "wal" / "0.tmp").unlink(missing_ok=True)
    _pack(directory / "killed.tar", directory, "data")
    with _etcd(program, directory) as (server, client):
        disable_auth(client)
        responses["directory"] = dump_state(client)
    shutil.rmtree(directory / "data")
    subprocess.run(["tar", "-C", directory, "-xf", directory / "killed.tar"], check=True)
    (directory / "answers.json").write_text(json.dumps(responses, indent=0))
    _pack(archive, directory, "data", "snapshot.db", "answers.json")


@contextmanager
def _etcd(program: Program, directory: Path) -> Iterator[tuple[Server, MemberClient]]:
    server = Server(program, directory, ["--bcrypt-cost=4"])
    try:
        yield server.start(60.0), MemberClient(server.endpoint)
    finally:
        if server.is_running():
            server.terminate()


def _save_snapshot(server: Server, path: Path) -> None:
    etcdctl = distro_program("etcdctl", path.parent)
    subprocess.run([etcdctl, f"--endpoints={server.endpoint}", "snapshot", "save", path], check=True)


def _pack(archive: Path, directory: Path, *names: str) -> None:
    """WAL files are mostly zeros, so they are stored as sparse files."""
    sparse = ("--sparse", "--hole-detection=raw", "--owner=0", "--group=0")
    subprocess.run(["tar", "-C", directory, *sparse, "-caf", archive, *names], check=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        older = Program("etcd", (str(distro_program("etcd", Path(scratch))),))
        for version, program in (("3.5.1", older), (VERSION, etcd_program(Path(scratch)))):
            made = HERE / f"etcd-{version}.tar.xz"
            (Path(scratch) / version).mkdir()
            make(program, made, Path(scratch) / version)
            print(f"{made}: {made.stat().st_size:,} bytes")
