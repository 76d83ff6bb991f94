"""A snapshot arrives in chunks, is verified, and is kept until the WAL records it (RF-45)."""

from __future__ import annotations

import errno
import os
import random
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import lmdb
import pytest

from raftkv.storage.backend.errors import BackendError, CorruptionError, LockedError, NoSpaceError
from raftkv.storage.backend.schema import SCHEMA_VERSION, Meta
from raftkv.storage.backend.snapshot import received as received_module
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot, received_name, resolve_received
from raftkv.storage.backend.snapshot.saved_store import StoreInfo
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.support.tables import pose_as_format
from tests.unit.storage.backend.received_support import (
    CLUSTER_ID,
    CONF_STATE,
    EXPECTED,
    NEW,
    OLD,
    OUR_ID,
    POSITION,
    SENDER_ID,
    receive,
    receiver,
    sender,
    snapshot_bytes,
    store_info,
)
from tests.unit.storage.backend.support import Stores, content

NAME = "received-0000000000000064-0000000000000007.mdb"


@pytest.fixture
def data(tmp_path: Path, stores: Stores) -> bytes:
    """The bytes of the sender's store."""
    return snapshot_bytes(sender(stores, tmp_path / "sender"))


def names(directory: Path) -> set[str]:
    return {path.name for path in directory.iterdir()}


# --- receiving ----------------------------------------------------------------------------------------------


def test_complete_snapshot_gets_its_final_name_and_our_member_id(tmp_path: Path, data: bytes) -> None:
    received = receive(tmp_path / "snap", data)
    assert received.done
    assert (received.consistent_index, received.term) == POSITION
    assert received.path == tmp_path / "snap" / NAME
    assert names(tmp_path / "snap") == {NAME}
    info = store_info(received.path)
    assert info == StoreInfo(info.size_bytes, *POSITION, CLUSTER_ID, OUR_ID, CONF_STATE)
    assert info.size_bytes >= len(data)


def test_chunks_may_be_reordered_repeated_and_concurrent(tmp_path: Path, data: bytes) -> None:
    chunks = [(offset, data[offset : offset + 1000]) for offset in range(0, len(data), 1000)]
    chunks += random.Random(1).choices(chunks, k=len(chunks) // 2)
    random.Random(2).shuffle(chunks)
    received = ReceivedSnapshot(tmp_path, len(data))
    threads = [
        threading.Thread(target=lambda mine=chunks[at::4]: [received.write(*each) for each in mine]) for at in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert received.received_bytes == len(data)
    received.finish(EXPECTED)
    assert store_info(received.path).member_id == OUR_ID


def test_one_missing_byte_is_detected(tmp_path: Path, data: bytes) -> None:
    """The file alone would not show it, because its blocks are reserved."""
    for missing in (0, 4096, len(data) - 1):
        received = ReceivedSnapshot(tmp_path, len(data))
        received.write(0, data[:missing])
        received.write(missing + 1, data[missing + 1 :])
        assert received.received_bytes == len(data) - 1
        with pytest.raises(CorruptionError, match=f"{len(data) - 1} bytes of {len(data)}"):
            received.finish(EXPECTED)
        received.discard()
        assert names(tmp_path) == {"sender"}


@pytest.mark.parametrize("offset", [-1, 1, 1 << 62])
def test_chunk_out_of_bounds_is_rejected(tmp_path: Path, data: bytes, offset: int) -> None:
    received = ReceivedSnapshot(tmp_path, len(data))
    with pytest.raises(CorruptionError, match="got bytes"):
        received.write(offset, data)
    received.write(0, data)
    received.finish(EXPECTED)


@pytest.mark.parametrize("size_bytes", [-4096, 0, 1, 4095])
def test_invalid_size_is_rejected(tmp_path: Path, size_bytes: int) -> None:
    with pytest.raises(CorruptionError, match=f"{size_bytes} bytes is not a valid store size"):
        ReceivedSnapshot(tmp_path / "snap", size_bytes)
    assert not (tmp_path / "snap").exists()


@pytest.mark.parametrize(
    ("changed", "found"),
    [
        ({"consistent_index": 101}, "its consistent index is 100, not 101"),
        ({"term": 8}, "its term is 7, not 8"),
        ({"cluster_id": 0xC2}, "its cluster id is c1, not c2"),
        ({"conf_state": b""}, f"its conf_state is {CONF_STATE.hex()}, not empty"),
        ({"term": 9, "cluster_id": 1}, "its term is 7, not 9; its cluster id is c1, not 1"),
    ],
)
def test_another_store_than_announced_is_rejected(
    tmp_path: Path, data: bytes, changed: dict[str, int | bytes], found: str
) -> None:
    with pytest.raises(CorruptionError) as caught:
        receive(tmp_path / "snap", data, Expected(**{**EXPECTED._asdict(), **changed}))
    assert caught.value.found == found
    assert "fetch" in caught.value.remedy
    assert names(tmp_path / "snap") == {"incoming.tmp"}


def test_a_longer_or_shorter_store_than_announced_is_rejected(tmp_path: Path, data: bytes) -> None:
    with pytest.raises(CorruptionError, match=f"its size_bytes is {len(data)}, not {len(data) + 4096}"):
        receive(tmp_path / "longer", data + bytes(4096))
    with pytest.raises(CorruptionError, match=f"truncated to {len(data) - 4096} bytes; {len(data)} are in use"):
        receive(tmp_path / "shorter", data[:-4096])


def test_file_that_is_not_a_store_is_rejected(tmp_path: Path, stores: Stores) -> None:
    with pytest.raises(CorruptionError, match="not an LMDB"):
        receive(tmp_path / "garbage", random.Random(3).randbytes(8192))
    env = lmdb.open(str(tmp_path / "foreign"), lib_version=0)
    with env.begin(write=True) as txn:
        txn.put(b"a", b"b")
    env.close()
    with pytest.raises(CorruptionError, match="the list of tables"):
        receive(tmp_path / "snap", (tmp_path / "foreign" / "data.mdb").read_bytes())
    newer = sender(stores, tmp_path / "newer")
    pose_as_format(newer, SCHEMA_VERSION + 1)
    with pytest.raises(CorruptionError, match=f"schema version {SCHEMA_VERSION + 1}"):
        receive(tmp_path / "snap", snapshot_bytes(newer))
    nameless = stores.open(tmp_path / "nameless")
    with pytest.raises(CorruptionError, match="its cluster id is missing, not c1; its conf_state is missing"):
        receive(tmp_path / "snap", snapshot_bytes(nameless))


def test_discard_leaves_nothing(tmp_path: Path, data: bytes) -> None:
    half = ReceivedSnapshot(tmp_path / "snap", len(data))
    half.write(0, data[:4096])
    half.discard()
    half.discard()
    assert names(tmp_path / "snap") == set()
    with pytest.raises(BackendError, match="was cancelled"):
        half.write(4096, data[4096:])
    whole = receive(tmp_path / "snap", data)
    whole.discard()
    assert (whole.done, names(tmp_path / "snap")) == (False, set())


def test_discard_waits_for_writes_in_progress(tmp_path: Path, data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the descriptor were closed during a write, another file could have its number by then."""
    received = ReceivedSnapshot(tmp_path, len(data))
    in_write, resume, real, written = threading.Event(), threading.Event(), os.pwrite, []

    def slow(fd: int, chunk: bytes, offset: int) -> int:
        in_write.set()
        assert resume.wait(PATIENCE_S)
        written.append(os.fstat(fd).st_ino)
        return real(fd, chunk, offset)

    inode = os.stat(tmp_path / "incoming.tmp" / "data.mdb").st_ino
    monkeypatch.setattr(os, "pwrite", slow)
    writer = threading.Thread(target=received.write, args=(0, data))
    writer.start()
    assert in_write.wait(PATIENCE_S)
    discarder = threading.Thread(target=received.discard)
    discarder.start()
    discarder.join(EXPIRES_S)
    assert discarder.is_alive()
    resume.set()
    for thread in (writer, discarder):
        thread.join(PATIENCE_S)
    assert (written, (tmp_path / "incoming.tmp").exists()) == ([inode], False)


@pytest.mark.parametrize("call", ["pwrite", "fdatasync", "fsync"])
def test_a_failed_write_or_sync_is_not_forgotten(
    tmp_path: Path, data: bytes, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel reports lost pages only once, so a second `finish` would succeed."""
    monkeypatch.setattr(received_module, "SYNC_STEP_BYTES", 1)
    received = ReceivedSnapshot(tmp_path / "snap", len(data))

    def broken(*_: object) -> None:
        raise OSError(errno.EIO, "input/output error")

    if call == "fsync":
        received.write(0, data)
    with monkeypatch.context() as patch:
        patch.setattr(os, call, broken)
        with pytest.raises(OSError, match="input/output"):
            received.finish(EXPECTED) if call == "fsync" else received.write(0, data)
    if call != "fsync":
        received.write(0, data)
    with pytest.raises(BackendError, match="writing it failed"):
        received.finish(EXPECTED)
    received.discard()
    assert names(tmp_path / "snap") == set()


def test_snapshot_is_synced_incrementally(tmp_path: Path, data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(received_module, "SYNC_STEP_BYTES", 8192)
    synced, real = [], os.fdatasync
    monkeypatch.setattr(os, "fdatasync", lambda fd: (synced.append(fd), real(fd)))
    receive(tmp_path / "snap", data, chunk_bytes=4096)
    assert len(synced) == len(data) // 8192


def test_leftovers_of_an_earlier_transfer_are_removed(tmp_path: Path, stores: Stores, data: bytes) -> None:
    """The next transfer or open removes an incomplete snapshot. Only `resolve_received` removes a complete one."""
    snap = tmp_path / "snap"
    ReceivedSnapshot(snap, 1 << 20)
    received = receive(snap, data)
    assert names(snap) == {NAME}
    ReceivedSnapshot(snap, 1 << 20).write(0, b"x" * 4096)
    assert names(snap) == {NAME, "incoming.tmp"}
    stores.open(snap)
    assert names(snap) == {NAME, "data.mdb", "checkpoint", "checkpoint.tmp", "backend.lock"}
    assert store_info(received.path).consistent_index == POSITION[0]


def test_full_disk_is_reported_before_the_first_byte(small_disk: Path) -> None:
    snap = small_disk / "snap"
    snap.mkdir()
    (small_disk / "filler").write_bytes(bytes(8 << 20))
    with pytest.raises(NoSpaceError, match="not enough disk space for a snapshot of 8388608 bytes"):
        ReceivedSnapshot(snap, 8 << 20)
    assert names(snap) == set()
    ReceivedSnapshot(snap, 2 << 20).discard()


FINISH_ON_A_FULL_DISK = """
import os
import sys
from pathlib import Path
sys.path[:0] = sys.argv[4:]
from tests.unit.storage.backend.received_support import EXPECTED
from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.snapshot.received import ReceivedSnapshot
data = Path(sys.argv[2]).read_bytes()
received = ReceivedSnapshot(Path(sys.argv[1]) / "snap", len(data))
received.write(0, data)
try:
    with open(sys.argv[1] + "/filler", "wb", buffering=0) as file:
        while file.write(bytes(4096)):
            pass
except OSError:
    os.truncate(sys.argv[1] + "/filler", os.path.getsize(sys.argv[1] + "/filler") - int(sys.argv[3]))
try:
    received.finish(EXPECTED)
except NoSpaceError:
    received.discard()
    print(list((Path(sys.argv[1]) / "snap").iterdir()))
"""


@pytest.mark.slow
@pytest.mark.parametrize("left_bytes", [0, 4096, 8192])
def test_full_disk_in_finish_is_an_error_not_a_signal(
    small_disk: Path, tmp_path: Path, stores: Stores, left_bytes: int
) -> None:
    """Writing the member id needs a few more pages, and a defragmented file has no free ones."""
    source = sender(stores, tmp_path / "sender")
    job = source.begin_defragment()
    job.run()
    source.finish_defragment(job)
    (tmp_path / "copy").write_bytes(snapshot_bytes(source))
    arguments = [str(small_disk), str(tmp_path / "copy"), str(left_bytes), *sys.path]
    done = subprocess.run([sys.executable, "-c", FINISH_ON_A_FULL_DISK, *arguments], capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "[]\n", "")


# --- store_info ---------------------------------------------------------------------------------------------


def test_store_info_reads_any_data_file(tmp_path: Path, stores: Stores) -> None:
    backend = sender(stores, tmp_path / "snap")
    size_bytes = backend.size_bytes
    stores.close(backend)
    before = names(tmp_path / "snap")
    info = store_info(tmp_path / "snap" / "data.mdb")
    assert info == StoreInfo(size_bytes, *POSITION, CLUSTER_ID, SENDER_ID, CONF_STATE)
    assert names(tmp_path / "snap") == before
    empty = stores.open(tmp_path / "empty")
    size_bytes = empty.size_bytes
    stores.close(empty)
    assert store_info(tmp_path / "empty" / "data.mdb") == StoreInfo(size_bytes, 0, 0, None, None, None)


def test_store_info_rejects_unreadable_files(tmp_path: Path, stores: Stores, data: bytes) -> None:
    with pytest.raises(FileNotFoundError):
        store_info(tmp_path / "nothing")
    (tmp_path / "cut").write_bytes(data[:-4096])
    with pytest.raises(CorruptionError, match=f"{len(data) - 4096:,} of {len(data):,} bytes"):
        store_info(tmp_path / "cut")
    for key, found in ((Meta.MEMBER_ID, "an id in it"), (Meta.CONSISTENT_INDEX, "consistent index: expected")):
        odd = sender(stores, tmp_path / found)
        odd.tables.meta.put(odd.begin_write(), key, b"odd")
        odd.commit()
        shutil.copy(tmp_path / found / "data.mdb", tmp_path / "copy")
        with pytest.raises(CorruptionError, match=found):
            store_info(tmp_path / "copy")


# --- the next startup ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("recorded", [None, (0, 0), (99, 7), (100, 8), (101, 7)])
def test_snapshot_not_recorded_in_the_wal_is_deleted(
    tmp_path: Path, stores: Stores, data: bytes, recorded: tuple[int, int] | None
) -> None:
    """RF-46: the old store is used."""
    snap = tmp_path / "snap"
    stores.close(receiver(stores, snap))
    receive(snap, data)
    assert not resolve_received(snap, recorded)
    assert NAME not in names(snap)
    assert content(stores.open(snap)) == OLD


def test_snapshot_recorded_in_the_wal_is_installed_by_the_next_open(
    tmp_path: Path, stores: Stores, data: bytes
) -> None:
    """RF-46: whatever else has been received, and however often a start is interrupted."""
    snap = tmp_path / "snap"
    stores.close(receiver(stores, snap))
    receive(snap, data)
    for other in (received_name(99, 7), received_name(101, 7), "received-odd.mdb"):
        (snap / other).write_bytes(b"another")
    assert resolve_received(snap, POSITION)
    assert not resolve_received(snap, POSITION)
    assert not [name for name in names(snap) if name.startswith("received")]
    backend = stores.open(snap)
    assert (backend.recovered.swapped, backend.recovered[-2:]) == (True, POSITION)
    assert content(backend) == NEW
    stores.close(backend)
    assert not resolve_received(snap, POSITION)
    assert content(stores.open(snap)) == NEW


def test_a_member_without_a_store_gets_one(tmp_path: Path, stores: Stores, data: bytes) -> None:
    """As the offline command does it: there is no store, or none that can be opened."""
    assert not resolve_received(tmp_path / "none", POSITION)
    assert not (tmp_path / "none").exists()
    receive(tmp_path / "none", data)
    stores.close(receiver(stores, tmp_path / "corrupt"))
    (tmp_path / "corrupt" / "data.mdb").write_bytes(b"corrupt")
    (tmp_path / "corrupt" / "checkpoint").write_bytes(b"corrupt")
    receive(tmp_path / "corrupt", data)
    for name in ("none", "corrupt"):
        assert resolve_received(tmp_path / name, POSITION)
        assert content(stores.open(tmp_path / name)) == NEW


def test_resolve_received_fails_while_the_store_is_open(tmp_path: Path, stores: Stores, data: bytes) -> None:
    receiver(stores, tmp_path / "snap")
    receive(tmp_path / "snap", data)
    with pytest.raises(LockedError):
        resolve_received(tmp_path / "snap", POSITION)
    assert NAME in names(tmp_path / "snap")
