"""Deleting an interval has the same result as deleting its keys one by one."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.state.mvcc import writer
from raftkv.state.mvcc.writer import Writer
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.schema import Tables, pack_revision
from tests.support.examples import examples
from tests.support.store_writes import delete_range
from tests.unit.state.mvcc.support import Disk

KEYS = [b"%c%d" % (letter, number) for letter in b"ab" for number in range(6)]
LONG_KEYS = [b"a3" + b"l" * 600, b"a3" + b"l" * 601]
PUTS = st.tuples(st.sampled_from([*KEYS, *LONG_KEYS]), st.sampled_from([b"", b"v"]), st.integers(0, 2))
SCRIPTS = st.lists(
    st.tuples(st.lists(PUTS, max_size=12), st.sampled_from(KEYS), st.sampled_from([b"\x00", *KEYS])), max_size=4
)


def one_by_one(batch: Writer, start: bytes, end: bytes) -> list[bytes]:
    keys = [state.key for state in batch.states(start, end, with_value=False) if state.version]
    return [revision for key in keys for revision in delete_range(batch, key)]


@settings(max_examples=examples(60))
@given(script=SCRIPTS, step_keys=st.sampled_from([1, 2, 5, 1000]))
def test_range_delete_equals_single_deletes(
    script: list[tuple[list[tuple[bytes, bytes, int]], bytes, bytes]], step_keys: int
) -> None:
    """Each request puts some keys and deletes an interval that may contain some of them."""
    disks = [Disk(block_entries=2), Disk(block_entries=2)]
    observed = []
    for disk, delete in zip(disks, (delete_range, one_by_one), strict=True):
        batches = []
        for puts, start, end in script:
            with disk.batch() as batch:
                batch.begin()
                for put in puts:
                    batch.put(*put)
                with pytest.MonkeyPatch.context() as patch:
                    patch.setattr(writer, "KEYS_PER_STEP", step_keys)
                    deleted = delete(batch, start, end)
                batches.append((deleted, batch.end(), batch.events, batch.lease_moves))
        assert disk.problems() == []
        observed.append((batches, content(disk)))
        disk.close()
    assert observed[0] == observed[1]


def content(disk: Disk) -> dict[str, list[tuple[bytes, bytes]]]:
    """Everything except the block counters, because blocks may be divided differently."""
    with disk.read() as txn:
        return {name: list(getattr(disk.tables, name).items(txn)) for name in Tables._fields if name != "blocks"}


@pytest.mark.parametrize(
    ("table", "key", "value", "found"),
    [
        ("history", b"b", pack_revision(3, 0), "a revision that is not superseded"),
        ("events", pack_revision(9, 0), b"?", "is not before the new revision"),
    ],
)
def test_a_delete_notices_a_record_that_is_in_its_way(disk, table, key, value, found):
    for each in (b"a", b"b"):
        disk.put(each)
    with disk.write() as txn:
        getattr(disk.tables, table).put(txn, key, value)
    with pytest.raises(CorruptionError, match=found):
        disk.delete(b"a", b"c")
