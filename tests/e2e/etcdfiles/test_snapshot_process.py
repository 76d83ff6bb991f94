"""The snapshot process reads the store while the member modifies it, and while the disk corrupts it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from raftkv.pb import auth_pb2, kv_pb2
from raftkv.state.etcdfiles.bbolt.reader import BboltReader
from raftkv.state.etcdfiles.snapshot import SnapshotProcess
from raftkv.state.etcdfiles.snapshot_pipe import SnapshotPipeParser
from raftkv.state.mvcc.codec import parse_event
from raftkv.state.mvcc.compression import decompress_event
from raftkv.state.mvcc.store import Store
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.schema import Meta, pack_lease, pack_lease_id, pack_u64
from tests.support.store_writes import new_writer

KEYS = 300
VALUE_BYTES = 9000
"""Together more than the pipe holds, so the process is still reading while the test writes."""

State = list[tuple[int, bytes, bytes]]
"""mod revision, key, value."""


class Member:
    """A store that overwrites keys, and compacts all that was overwritten."""

    def __init__(self, directory: Path) -> None:
        self.backend = Backend.open(directory, map_size_bytes=256 << 20)
        self.store = Store(self.backend.tables)
        self.store.load(self.backend.read())
        self.states: dict[int, State] = {}
        """LMDB transaction id -> its contents."""

    def overwrite(self, first: int, count: int) -> None:
        self.backend.reserve(4 * count * VALUE_BYTES + (4 << 20))
        txn = self.backend.begin_write()
        writer = new_writer(self.store, txn)
        for number in range(first, first + count):
            writer.begin()
            writer.put(b"%d" % (number % KEYS), os.urandom(VALUE_BYTES))
            writer.end()
        writer.finish()
        self.store.schedule_compaction(txn, self.store.current_revision)
        while self.store.compaction.pending:
            self.store.compaction.remove_batch(txn)
        self.store.flush(txn)
        self.backend.make_durable()  # commits, and releases the pages of the last checkpoint
        txn = self.backend.read()
        events = [parse_event(decompress_event(event)) for _, event in self.backend.tables.events.items(txn)]
        self.states[txn.id()] = [(each.mod, each.key, each.value) for each in events]


def test_snapshot_is_consistent_while_pages_are_reused(tmp_path: Path) -> None:
    """MT-13."""
    member = Member(tmp_path / "store")
    member.overwrite(0, KEYS)
    for round_number in range(3):
        copy = member.backend.begin_snapshot()
        process, arriving = SnapshotProcess(copy), SnapshotPipeParser()
        path = tmp_path / f"{round_number}.db"
        first = 0
        with path.open("wb") as file:
            while chunk := os.read(process.fd, 64 << 10):
                file.write(arriving.add(chunk))
                member.overwrite(first, 20)
                first += 20
        process.finish()
        copy.close()
        assert first > KEYS, "the store must change completely meanwhile"
        with BboltReader(path) as snapshot:
            bucket = snapshot.bucket(b"key")
            assert bucket is not None
            items = [kv_pb2.KeyValue.FromString(value) for _, value in bucket.items()]
        assert [(kv.mod_revision, kv.key, kv.value) for kv in items] == member.states[arriving.txn_id]
    member.backend.close()


def assert_noticed(backend: Backend, table: str, overwritten: bytes, source: bytes) -> None:
    """After the snapshot was verified, the pages that contain the first bytes get the content of one with the second.
    All their records keep their checksums."""
    copy = backend.begin_snapshot()
    copy.verification().run()
    with (backend.directory / "data.mdb").open("r+b") as file:
        pages = [file.read(backend.page_size) for _ in range(backend.size_bytes // backend.page_size)]
        for number, page in enumerate(pages):
            if overwritten in page:
                file.seek(number * backend.page_size)
                file.write(next(each for each in pages if source in each and overwritten not in each))
    process = SnapshotProcess(copy)
    while os.read(process.fd, 1 << 20):
        pass
    with pytest.raises(CorruptionError, match=f"table {table}: its records do not match its digest"):
        process.finish()
    copy.close()
    backend.abort()


@pytest.mark.parametrize("earlier_keys", [1, 1000], ids=["an inline bucket", "a tree"])
def test_events_that_a_lost_write_hides_fail_the_snapshot(tmp_path: Path, earlier_keys: int) -> None:
    backend = Backend.open(tmp_path, map_size_bytes=16 << 20)
    store = Store(backend.tables)
    store.load(backend.read())
    for values in ([b"value"] * earlier_keys, [b"the value before"], [b"the lost value"]):
        backend.reserve(1 << 20)
        writer = new_writer(store, backend.begin_write())
        for value in values:
            writer.begin()
            writer.put(b"key", value)
            writer.end()
        writer.finish()
        store.flush(backend.begin_write())
        backend.commit()
    assert_noticed(backend, "events", b"the lost value", b"the value before")


@pytest.mark.parametrize(
    ("table", "key", "values"),
    [
        ("meta", Meta.AUTH_REVISION, [pack_u64(0xA1A2A3A4), pack_u64(0xB1B2B3B4)]),
        ("leases", pack_lease_id(7), [pack_lease(0xA1A2A3A4, 0), pack_lease(0xB1B2B3B4, 0)]),
        ("auth_users", b"u", [auth_pb2.User(name=b"u", password=each).SerializeToString() for each in (b"1", b"2")]),
    ],
    ids=["meta", "leases", "users"],
)
def test_a_record_that_a_lost_write_reverts_fails_the_snapshot(
    tmp_path: Path, table: str, key: bytes, values: list[bytes]
) -> None:
    backend = Backend.open(tmp_path, map_size_bytes=16 << 20)
    for value in values:
        backend.reserve(1 << 20)
        getattr(backend.tables, table).put(backend.begin_write(), key, value)
        backend.commit()
    assert_noticed(backend, table, values[1], values[0])
