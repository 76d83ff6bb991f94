"""The life of a member on an imitated Windows folder, and on a small volume without sparse files (volumes.c)."""

import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import Cluster
from tests.support.backup_service import Backup
from tests.support.cli import run_cli
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

VALUES = {b"key/%02d" % number: os.urandom(200_000) for number in range(30)}
"""Enough for child processes to verify and copy the store."""


@pytest.fixture(params=["windows", "not sparse"])
def volume(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory that behaves like that in all new processes. It holds their temporary files too."""
    if shutil.which("cc") is None:
        pytest.skip("needs a C compiler")
    volume, library = tmp_path.resolve() / "volume", tmp_path / "volumes.so"
    volume.mkdir()
    settings = (f'-DVOLUME="{volume}"', f"-DWINDOWS={int(request.param == 'windows')}")
    source = Path(__file__).with_name("volumes.c")
    subprocess.run(["cc", "-shared", "-fPIC", *settings, "-o", library, source, "-ldl"], check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    monkeypatch.setenv("TMPDIR", str(volume))
    monkeypatch.setattr(tempfile, "tempdir", str(volume))
    return volume


def succeed(volume: Path, line: str, stdin: bytes = b"") -> None:
    done = run_cli(line.split(), stdin, cwd=volume)
    assert done.returncode == 0, done.stdout + done.stderr


def write(client: Client) -> int:
    """Returns the last revision."""
    return max(client.put(key, value).header.revision for key, value in VALUES.items())


def stored(client: Client) -> dict[bytes, bytes]:
    return {key: client.get(key).value for key in VALUES}


def test_a_member_catches_up_by_snapshot_is_defragmented_and_survives_a_crash(volume: Path) -> None:
    with Cluster(3, flags=("--snapshot-count=5", "--snapshot-catchup-entries=5")) as cluster:
        behind = next(each for each in cluster.members if each is not cluster.wait_for_leader())
        behind.kill()
        with cluster.client(timeout=60) as client:
            write(client)
        cluster.restart(*(each for each in cluster.members if each is not behind))  # their logs begin at a checkpoint
        behind.start()
        wait_until("it has a snapshot", lambda: "replaced database with received snapshot" in behind.log)
        assert "writing the store with system calls" in behind.log
        succeed(volume, f"defrag --endpoints={behind.endpoint} --command-timeout=120s")
        behind.kill()
        with behind.start().client(timeout=60) as client:
            assert stored(client) == VALUES


def test_a_backup_and_a_piped_snapshot_are_restored(volume: Path) -> None:
    with ExitStack() as stack:

        def serving(name: str) -> tuple[Server, Client]:
            server = Server(RAFTKV, volume, data_dir=volume / name).start()
            stack.callback(server.stop)
            return server, stack.enter_context(Client(server.endpoint, timeout=60))

        server, client = serving("original")
        (volume / "backup").mkdir()
        backup = Backup(str(volume / "backup"), server.endpoint, volume)
        backup.start()
        stack.callback(backup.kill)
        backup.wait_for(write(client))
        backup.kill()
        succeed(volume, "backup restore backup --snapshot=saved.db")
        (volume / "restored").mkdir()  # like a mount point, so that it gets the temporary file
        succeed(volume, "snapshot restore - --data-dir=restored", (volume / "saved.db").read_bytes())
        assert os.listdir(volume / "restored") == ["member"]
        assert stored(serving("restored")[1]) == VALUES


def test_a_snapshot_is_saved_across_a_defragmentation(volume: Path) -> None:
    """Its reader holds the old data file, which is deleted by then."""
    server = Server(RAFTKV, volume).start()
    try:
        with Client(server.endpoint, timeout=60) as client:
            for _ in range(4):  # more than the connection buffers
                write(client)
            chunks = client.maintenance.snapshot_chunks(own_format=True)
            first = next(chunks).blob
            succeed(volume, f"defrag --endpoints={server.endpoint} --command-timeout=120s")
            (volume / "saved.db").write_bytes(first + b"".join(each.blob for each in chunks))
        succeed(volume, "check saved.db")
        assert server.terminate() == 0
        assert "FileNotFoundError" not in server.log_text()
    finally:
        server.stop()
