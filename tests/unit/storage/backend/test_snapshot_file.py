"""Snapshot files: what is written, what is accepted, and what is rejected (MT-11, PY-34, CT-22)."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import lzma
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import lmdb
import pytest
import zstandard

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.snapshot.saved_store import SavedStore, check_saved
from raftkv.storage.backend.snapshot.snapshot_file import (
    SnapshotFile,
    SnapshotWriter,
    open_snapshot,
    store_chunks,
    verify_snapshot,
)
from tests.support.archives import tar_of

DIGEST_BYTES = 32


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Path]:
    """The directory of a small store with a few hundred entries."""
    directory = tmp_path / "store"
    backend = Backend.open(directory)
    try:
        txn = backend.begin_write()
        for number in range(300):
            backend.tables.current.put(txn, b"%05d" % number, b"value" * 20)
        backend.commit()
    finally:
        backend.close()
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def snapshot(store: Path, tmp_path: Path) -> Path:
    """A snapshot of it, as every client writes one: blobs of any size, the checksum at the end."""
    path = tmp_path / "snapshot.db"
    backend = Backend.open(store)
    copy = backend.begin_snapshot()
    try:
        writer = SnapshotWriter(path)
        while blob := copy.read(writer.written_bytes, 3000):
            writer.write(blob)
        assert not path.exists()
        writer.write_digest()
        assert writer.finish() == copy.size_bytes
    finally:
        copy.close()
        backend.close()
    return path


def test_layout(snapshot: Path) -> None:
    """MT-11: a multiple of 512, then the SHA-256 of all before it."""
    content = snapshot.read_bytes()
    body, digest = content[:-DIGEST_BYTES], content[-DIGEST_BYTES:]
    assert len(content) % 512 == DIGEST_BYTES
    assert hashlib.sha256(body).digest() == digest
    assert [path.name for path in snapshot.parent.iterdir() if path.is_file()] == [snapshot.name]
    assert snapshot.stat().st_mode & 0o077 == 0  # it may hold secrets
    saved = open_snapshot(snapshot)
    assert (saved.size_bytes, saved.digest) == (len(body), digest)
    reported: list[tuple[int, int]] = []
    assert b"".join(store_chunks(saved, verify=True, progress=lambda *each: reported.append(each))) == body
    assert reported[-1] == (len(body), len(body))
    with SavedStore(snapshot) as opened:
        assert opened.tables.current.get(opened.txn, b"00299") == b"value" * 20


def test_the_same_content_has_the_same_crc(snapshot: Path) -> None:
    copy = snapshot.with_name("copy.db")
    copy.write_bytes(snapshot.read_bytes()[:-DIGEST_BYTES])
    with SavedStore(snapshot) as one, SavedStore(copy) as other:
        assert one.crc() == one.crc() == other.crc()


def test_every_flipped_byte_is_found(snapshot: Path) -> None:
    """CT-22: in the meta pages, the data, the checksum."""
    content = snapshot.read_bytes()
    bad = snapshot.with_name("bad.db")
    places = [
        *range(0, len(content), 997),
        len(content) - DIGEST_BYTES - 1,
        len(content) - DIGEST_BYTES,
        len(content) - 1,
    ]
    for place in places:
        flipped = bytearray(content)
        flipped[place] ^= 0x40
        bad.write_bytes(flipped)
        with pytest.raises(CorruptionError):
            verify_snapshot(open_snapshot(bad))


def test_every_truncation_is_found(snapshot: Path) -> None:
    """At any length. If only the checksum is missing, the file is a plain copy, and the result says so."""
    content = snapshot.read_bytes()
    cut = snapshot.with_name("cut.db")
    lengths = [0, 1, 31, 32, 511, 4096, 8191, *range(512 + DIGEST_BYTES, len(content), 1777)]
    lengths += [len(content) - less for less in (1, 31, 33, 512, 4096)]
    for length in lengths:
        cut.write_bytes(content[:length])
        with pytest.raises(CorruptionError):
            verify_snapshot(open_snapshot(cut))
    cut.write_bytes(content[:-DIGEST_BYTES])
    assert open_snapshot(cut) == (cut, len(content) - DIGEST_BYTES, None)


def test_a_data_file_is_a_plain_copy(store: Path) -> None:
    """Such a file is as long as the map, and most of it is unused."""
    saved = open_snapshot(store / "data.mdb")
    assert saved.digest is None
    assert saved.size_bytes < 1 << 20 < (store / "data.mdb").stat().st_size
    check_saved(store / "data.mdb")


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (gzip.compress, "compressed .gzip.; unpack it first: gunzip"),
        (bz2.compress, "compressed .bzip2.; unpack it first: bunzip2"),
        (lzma.compress, "compressed .xz.; unpack it first: unxz"),
        (zstandard.compress, "compressed .zstd.; unpack it first: unzstd"),
        (tar_of, "an archive .tar.; unpack it first: tar -xf"),
        (lambda snapshot: snapshot[4096:] + snapshot[:4096], "not a raftkv or etcd snapshot"),
        (lambda _: b"SQLite format 3\0" * 99, "not a raftkv or etcd snapshot"),
        (lambda _: b"", "the file is empty"),
        (lambda snapshot: snapshot[:-5000], "truncated"),
        (lambda snapshot: snapshot + b"\n", "are not a store of .* bytes and a checksum"),
        (lambda snapshot: snapshot[:-DIGEST_BYTES] + bytes(512 + DIGEST_BYTES), "are not a store of"),
    ],
)
def test_error_says_what_the_file_is_instead(make: Callable[[bytes], bytes], text: str, snapshot: Path) -> None:
    """CT-20: it also says what to do."""
    other = snapshot.with_name("other")
    other.write_bytes(make(snapshot.read_bytes()))
    with pytest.raises(CorruptionError, match=text):
        open_snapshot(other)


def test_an_lmdb_file_of_another_program(tmp_path: Path) -> None:
    path = tmp_path / "other.mdb"
    with lmdb.open(str(path), subdir=False, lock=False, lib_version=0) as env, env.begin(write=True) as txn:
        txn.put(b"k", b"v")
    with pytest.raises(CorruptionError, match="not a raftkv store"):
        SavedStore(path)


def test_corrupt_pages_do_not_crash_the_caller(snapshot: Path) -> None:
    """Without a checksum, LMDB reads the corrupt pages, and it trusts them."""
    content = bytearray(snapshot.read_bytes()[:-DIGEST_BYTES])
    bad = snapshot.with_name("bad.db")
    content[2 * 4096 :] = os.urandom(len(content) - 2 * 4096)
    bad.write_bytes(content)
    with pytest.raises(CorruptionError, match="corrupt: "):
        check_saved(bad)


# --- writing ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("written", "text"),
    [
        (b"", "not a complete snapshot"),
        (bytes(DIGEST_BYTES), "not a complete snapshot"),
        (bytes(1024), "not a complete snapshot"),
        (bytes(1000) + hashlib.sha256(bytes(1000)).digest(), "not a complete snapshot"),
        (bytes(1024) + hashlib.sha256(bytes(1023)).digest(), "does not match the SHA-256"),
    ],
)
def test_invalid_snapshot_does_not_replace_the_old_file(written: bytes, text: str, tmp_path: Path) -> None:
    """MT-11. An older backup of that name stays."""
    path = tmp_path / "backup.db"
    path.write_bytes(b"older")
    writer = SnapshotWriter(path)
    writer.write(written)
    with pytest.raises(CorruptionError, match=text):
        writer.finish()
    writer.discard()
    writer.discard()
    assert path.read_bytes() == b"older"
    assert list(tmp_path.iterdir()) == [path]


def test_complete_snapshot_replaces_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / "backup.db"
    path.write_bytes(b"older")
    writer = SnapshotWriter(path)
    for _ in range(4):
        writer.write(bytes(256))
    writer.write_digest()
    assert path.read_bytes() == b"older"
    assert writer.finish() == 1024
    writer.discard()  # in a `finally`
    assert path.read_bytes() == bytes(1024) + hashlib.sha256(bytes(1024)).digest()
    assert list(tmp_path.iterdir()) == [path]


def test_concurrent_writers_of_one_path_do_not_interfere(tmp_path: Path) -> None:
    """Such as those of two jobs that overlap."""
    path = tmp_path / "backup.db"
    first = SnapshotWriter(path)
    first.write(b"1" * 1024)
    with pytest.raises(BlockingIOError, match="another snapshot is being written to this file"):
        SnapshotWriter(path)
    first.write_digest()
    first.finish()
    second = SnapshotWriter(path)
    first.discard()  # in a `finally`
    second.write(b"2" * 512)
    verify_snapshot(open_whole(path, 1024))
    second.write_digest()
    second.finish()
    verify_snapshot(open_whole(path, 512))


def open_whole(path: Path, size_bytes: int) -> SnapshotFile:
    content = path.read_bytes()
    assert len(content) == size_bytes + DIGEST_BYTES
    return SnapshotFile(path, size_bytes, content[-DIGEST_BYTES:])


def test_a_snapshot_replaces_only_a_file(tmp_path: Path) -> None:
    """As root, a rename would even replace /dev/null."""
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "directory").mkdir()
    before = sorted(tmp_path.iterdir())
    for path in before:
        with pytest.raises(FileExistsError, match="not a regular file"):
            SnapshotWriter(path)
    assert sorted(tmp_path.iterdir()) == before


def test_a_file_that_shrinks_while_it_is_read_is_rejected(snapshot: Path) -> None:
    saved = open_snapshot(snapshot)
    os.truncate(snapshot, saved.size_bytes - 512)
    with pytest.raises(CorruptionError, match="truncated while being read"):
        list(store_chunks(saved, verify=False))
