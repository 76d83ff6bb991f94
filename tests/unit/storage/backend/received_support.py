"""Helpers for snapshot transfers: a sender, a receiver, and a fake WAL that records the install."""

from __future__ import annotations

import os
from pathlib import Path

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import Meta, pack_consistent_index, pack_u64
from raftkv.storage.backend.snapshot.reader import SnapshotReader
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot, resolve_received
from raftkv.storage.backend.snapshot.saved_store import SavedStore, StoreInfo
from raftkv.system.paths import sync_directory
from tests.unit.storage.backend.support import Stores, fill

POSITION = (100, 7)
"""(index, term) of the sender's store."""
OLD_POSITION = (40, 5)
CLUSTER_ID, SENDER_ID, OUR_ID = 0xC1, 0xA1, 0xB2
CONF_STATE = b"\x01voters"
EXPECTED = Expected(*POSITION, CLUSTER_ID, CONF_STATE, OUR_ID)

OLD = {b"%03d" % n: b"old" * 300 for n in range(60)}
OPEN = {b"open": b"not committed"}
NEW = {b"%03d" % n: b"new" * 300 for n in range(50, 90)}
AFTER = {b"after": b"1"}


def identify(backend: Backend, position: tuple[int, int], member_id: int) -> None:
    meta = {
        Meta.CONSISTENT_INDEX: pack_consistent_index(*position),
        Meta.CLUSTER_ID: pack_u64(CLUSTER_ID),
        Meta.MEMBER_ID: pack_u64(member_id),
        Meta.CONF_STATE: CONF_STATE,
    }
    for key, value in meta.items():
        backend.tables.meta.put(backend.begin_write(), key, value)
    backend.commit()


def sender(stores: Stores, directory: Path, items: dict[bytes, bytes] = NEW, map_size_bytes: int = 16 << 20) -> Backend:
    """The store of a peer that is ahead of us. Its file also has free pages with stale data."""
    backend = stores.open(directory, map_size_bytes=map_size_bytes)
    fill(backend, dict.fromkeys(items, b"overwritten" * 90))
    fill(backend, items)
    identify(backend, POSITION, SENDER_ID)
    return backend


def receiver(stores: Stores, directory: Path, map_size_bytes: int = 16 << 20) -> Backend:
    """This member's own store. It holds OLD."""
    backend = stores.open(directory, map_size_bytes=map_size_bytes)
    fill(backend, OLD)
    identify(backend, OLD_POSITION, OUR_ID)
    return backend


def snapshot_bytes(backend: Backend) -> bytes:
    """The bytes of a complete snapshot."""
    copy = backend.begin_snapshot()
    try:
        return read_all_chunks(copy)
    finally:
        copy.close()


def read_all_chunks(copy: SnapshotReader) -> bytes:
    chunks = bytearray()
    while chunk := copy.read(len(chunks), 32 << 10):
        chunks += chunk
    return bytes(chunks)


def store_info(path: Path) -> StoreInfo:
    with SavedStore(path) as saved:
        return saved.info()


def receive(directory: Path, data: bytes, expect: Expected = EXPECTED, chunk_bytes: int = 64 << 10) -> ReceivedSnapshot:
    received = ReceivedSnapshot(directory, len(data))
    for offset in range(0, len(data), chunk_bytes):
        received.write(offset, data[offset : offset + chunk_bytes])
    received.finish(expect)
    return received


# --- the log ------------------------------------------------------------------------------------------------


def record_in_wal(log: Path, position: tuple[int, int]) -> None:
    """Durably records that the log restarts after `position`."""
    fd = os.open(log / "log.tmp", os.O_WRONLY | os.O_CREAT, 0o600)
    os.write(fd, b"%d %d" % position)
    os.fsync(fd)
    os.close(fd)
    os.rename(log / "log.tmp", log / "log")
    sync_directory(log)


def read_log(log: Path) -> tuple[int, int] | None:
    """The position after which the log restarts, synced first; None if it starts with the first entry."""
    sync_directory(log)
    try:
        index, term = (log / "log").read_bytes().split()
    except FileNotFoundError:
        return None
    return int(index), int(term)


def restart(member: Path, stores: Stores, map_size_bytes: int = 16 << 20) -> Backend:
    """The startup sequence: read the WAL, resolve received snapshots, open the store."""
    resolve_received(member / "snap", read_log(member / "wal"))
    return stores.open(member / "snap", map_size_bytes)
