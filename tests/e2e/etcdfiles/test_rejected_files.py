"""Input that cannot be restored is rejected with advice on what to do, and nothing is written."""

from __future__ import annotations

import fcntl
import gzip
import hashlib
import lzma
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import zstandard

from raftkv.errors import StartError
from raftkv.server.bootstrap.data_dir import boot
from raftkv.state.etcdfiles.bbolt.layout import PAGE_BYTES
from raftkv.state.etcdfiles.bbolt.reader import BboltReader
from raftkv.storage.backend.errors import BackendError, CorruptionError
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import save_offline, snapshot_hash, snapshot_status
from tests.e2e.etcdfiles.support import EtcdFiles, copied, settings
from tests.support.archives import tar_of
from tests.support.permissions import UNPRIVILEGED


def rejected(path: Path, tmp_path: Path, text: str, **options: object) -> None:
    target = tmp_path / "new"
    with pytest.raises((StartError, BackendError), match=text):
        restore(settings(target), path, **options)
    assert not target.exists()


def _flipped(raw: bytes) -> bytes:
    changed = bytearray(raw)
    changed[len(raw) // 2] ^= 1
    return bytes(changed)


def _signed(raw: bytes) -> bytes:
    return raw + hashlib.sha256(raw).digest()


def _of_a_newer_etcd(raw: bytes) -> bytes:
    return _signed(raw[:-32].replace(b"storageVersion3.7.0", b"storageVersion3.8.0"))


def _torn(snapshot: Path) -> bytes:
    """As if the root page had moved between the copying of the meta page and of the rest."""
    with BboltReader(snapshot) as file:
        root = file.meta.root * PAGE_BYTES
    raw = snapshot.read_bytes()[:-32]
    return raw[:root] + bytes(PAGE_BYTES) + raw[root + PAGE_BYTES :]


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda raw: raw[:-5000], "truncated.* the file ends after .* of .* bytes; take a new snapshot"),
        (lambda raw: raw[:100], "truncated"),
        (lambda raw: raw[:-32], "has no trailing checksum.*add --skip-hash-check"),
        (_flipped, "expected sha256"),
        (gzip.compress, "compressed .gzip.; unpack it first: gunzip"),
        (lzma.compress, "compressed .xz.; unpack it first: unxz"),
        (zstandard.compress, "compressed .zstd.; unpack it first: unzstd"),
        (tar_of, "an archive .tar.; unpack it first: tar -xf"),
        (lambda raw: b"SQLite format 3\0" + raw, "not a raftkv or etcd snapshot"),
        (lambda _: b"", "the file is empty"),
        (lambda raw: _signed(raw[:-32].replace(b"meta", b"metb")), "not an etcd database"),
    ],
)
def test_invalid_snapshot_file(make: Callable[[bytes], bytes], text: str, files: EtcdFiles, tmp_path: Path) -> None:
    path = tmp_path / "snapshot.db"
    path.write_bytes(make(files.snapshot.read_bytes()))
    rejected(path, tmp_path, text)


def test_snapshot_of_a_newer_etcd(files: EtcdFiles, tmp_path: Path) -> None:
    path = tmp_path / "snapshot.db"
    path.write_bytes(_of_a_newer_etcd(files.snapshot.read_bytes()))
    if files.version.startswith("3.5"):
        pytest.skip("not applicable: etcd 3.5 does not store its version")
    rejected(path, tmp_path, "written by etcd 3.8, but this raftkv supports etcd 3.4 to 3.7; upgrade raftkv")


def test_database_copied_while_etcd_was_writing(files: EtcdFiles, tmp_path: Path) -> None:
    path = tmp_path / "db"
    path.write_bytes(_torn(files.snapshot))
    rejected(path, tmp_path, "copied while etcd was writing.*take a new snapshot", skip_hash_check=True)
    for read in (snapshot_status, snapshot_hash):
        with pytest.raises(CorruptionError, match="copied while etcd was writing"):
            read(path)


def test_wal_segment_instead_of_a_snapshot(files: EtcdFiles, tmp_path: Path) -> None:
    segment = next((files.data_dir / "member" / "wal").glob("*.wal"))
    rejected(segment, tmp_path, "an etcd WAL segment; pass etcd's data directory")


# --- data directories -------------------------------------------------------------------------------------------------


def test_directory_of_a_running_etcd(files: EtcdFiles, tmp_path: Path) -> None:
    database = files.data_dir / "member" / "snap" / "db"
    fd = os.open(database, os.O_RDWR)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        rejected(files.data_dir, tmp_path, "a running etcd uses this directory; stop it first")
        rejected(database, tmp_path, "a running etcd is using this file", skip_hash_check=True)
    finally:
        os.close(fd)


def test_directory_of_etcd_2(files: EtcdFiles, tmp_path: Path) -> None:
    data_dir = copied(files, tmp_path).data_dir
    (data_dir / "member" / "snap" / "db").unlink()
    rejected(data_dir, tmp_path, "this is an etcd 2 data directory.*through the v2 API")


def test_directory_without_its_wal(files: EtcdFiles, tmp_path: Path) -> None:
    data_dir = copied(files, tmp_path).data_dir
    (data_dir / "member" / "wal").rename(tmp_path / "wal")
    rejected(data_dir, tmp_path, "no etcd WAL found; if that etcd uses --wal-dir, pass it as --etcd-wal-dir")
    made = restore(settings(tmp_path / "new"), data_dir, etcd_wal_dir=tmp_path / "wal")
    assert made.revision == files.dumps["directory"]["revision"]


def test_unrelated_directory(tmp_path: Path) -> None:
    (tmp_path / "some").mkdir()
    rejected(tmp_path / "some", tmp_path, "is a directory, but not an etcd data directory")


def test_unreadable_directory(files: EtcdFiles, tmp_path: Path) -> None:
    """etcd's directory often belongs to root, and the new one to the service user."""
    data_dir = copied(files, tmp_path).data_dir
    (data_dir / "member").chmod(0)
    command = (
        *UNPRIVILEGED,
        sys.executable,
        "-m",
        "raftkv",
        "snapshot",
        "restore",
        data_dir,
        f"--data-dir={tmp_path}/new",
    )
    output = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stderr
    (data_dir / "member").chmod(0o700)
    assert "Permission denied" in output
    assert "give this user read and write access" in output


def test_database_without_its_wal_lacks_later_writes(files: EtcdFiles, tmp_path: Path) -> None:
    database = files.data_dir / "member" / "snap" / "db"
    rejected(database, tmp_path, "has no trailing checksum.*pass its data directory instead")
    made = restore(settings(tmp_path / "new"), database, skip_hash_check=True)
    assert made.revision == files.dumps["snapshot"]["revision"]


def test_no_command_writes_into_a_directory_of_etcd(files: EtcdFiles, tmp_path: Path) -> None:
    data_dir = copied(files, tmp_path).data_dir
    before = {path: path.stat().st_mtime_ns for path in data_dir.rglob("*")}
    output = "is an etcd data directory.*convert .*: raftkv snapshot restore .* --data-dir=NEW"
    with pytest.raises(StartError, match=output):
        boot(settings(data_dir))
    with pytest.raises(StartError, match=output):
        save_offline(data_dir, None, tmp_path / "saved.db")
    restore(settings(tmp_path / "new"), data_dir)
    assert {path: path.stat().st_mtime_ns for path in data_dir.rglob("*")} == before
    shutil.rmtree(data_dir / "member" / "snap")
    with pytest.raises(StartError, match="contains an etcd WAL"):
        boot(settings(tmp_path / "other", f"--wal-dir={data_dir / 'member' / 'wal'}"))
    assert not (tmp_path / "other").exists()


def test_lock_is_released_after_the_restore(files: EtcdFiles, tmp_path: Path) -> None:
    restore(settings(tmp_path / "new"), files.data_dir)
    with (files.data_dir / "member" / "snap" / "db").open("rb") as database:
        fcntl.flock(database, fcntl.LOCK_EX | fcntl.LOCK_NB)
