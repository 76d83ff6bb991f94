"""The self-check finds corruption in every table that it checks."""

from __future__ import annotations

import pytest

from raftkv.state.mvcc.codec import delete_event, encode_kv
from raftkv.storage.backend.schema import CURRENT_HEADER, LIVE, LONGER, Meta, pack_revision
from tests.support.tables import overwrite
from tests.unit.state.mvcc.support import Disk

LONG = b"l" * 500


@pytest.fixture
def filled(small_blocks: Disk) -> Disk:
    """Overwrites, a tombstone, a long key, some blocks, and a finished compaction."""
    for key in (b"a", b"b", b"c", b"d", b"e", b"f", LONG):
        small_blocks.put(key)
    small_blocks.compact(8)
    small_blocks.put(b"a")
    small_blocks.delete(b"b")
    assert small_blocks.problems() == []
    return small_blocks


CORRUPTIONS: dict[str, tuple[str, bytes, bytes | None]] = {
    "missing event": ("events", pack_revision(4, 0), None),
    "extra event": ("events", pack_revision(20, 0), delete_event(b"a", 20)),
    "changed event": ("events", pack_revision(4, 0), encode_kv(b"c", 4, 4, 2, b"other", 0)),
    "missing history": ("history", b"a", None),
    "extra history": ("history", b"x", pack_revision(4, 0)),
    "history above the newest revision": ("history", b"a", pack_revision(30, 0)),
    "missing record": ("current", b"c", None),
    "record differs from its event": ("current", b"c", CURRENT_HEADER.pack(4, 0, 3, 2, 0) + LIVE),
    "truncated record": ("current", b"c", b"short"),
    "missing branch": ("current", LONG[:480] + LONGER, None),
    "missing next node id": ("meta", Meta.NEXT_NODE_ID, None),
    "wrong compact revision": ("meta", Meta.COMPACT_SCHEDULED, (9).to_bytes(8, "big")),
}
"""(table, key, new value or None to delete it)."""


@pytest.mark.parametrize(("table", "key", "value"), CORRUPTIONS.values(), ids=CORRUPTIONS)
def test_corruption_is_found(filled: Disk, table: str, key: bytes, value: bytes | None) -> None:
    with filled.write() as txn:
        records = getattr(filled.tables, table)
        if value is None:
            assert records.delete(txn, key, records.get(txn, key))
        else:
            overwrite(records, txn, key, value)
    assert filled.problems() != []


def test_wrong_block_counter_is_found(filled: Disk) -> None:
    with filled.write() as txn:
        start = next(iter(filled.tables.blocks.items(txn)))[0]
        filled.tables.blocks.put(txn, start, (1).to_bytes(8, "big"))
    assert filled.problems() != []


def test_leftovers_of_a_finished_compaction_are_found(filled: Disk) -> None:
    filled.store.compaction.finished = filled.store.compacted_revision = 10
    with filled.write() as txn:
        filled.tables.meta.put(txn, Meta.COMPACT_SCHEDULED, (10).to_bytes(8, "big"))
    assert "compaction left superseded revisions of b'a'" in filled.problems()
