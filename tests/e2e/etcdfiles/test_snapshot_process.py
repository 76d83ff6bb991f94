"""The snapshot process reads the store while the member modifies it, and frees and reuses its pages."""

from __future__ import annotations

import os
from pathlib import Path

from raftkv.pb import kv_pb2
from raftkv.state.etcdfiles.bbolt.reader import BboltReader
from raftkv.state.etcdfiles.snapshot import SnapshotProcess
from raftkv.state.etcdfiles.snapshot_pipe import SnapshotPipeParser
from raftkv.state.mvcc import Store
from raftkv.state.mvcc.codec import parse_event
from raftkv.state.mvcc.compression import decompress_event
from raftkv.storage.backend import Backend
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
