"""Values are compressed while their entries are written, and what is stored does not depend on it."""

from __future__ import annotations

import random
import threading

import pytest
from apply_support import Machine, entry, put
from helpers.waiting import wait_until

from raftkv.apply import Kind, Policy
from raftkv.mvcc import Compressor
from raftkv.pb import rpc_pb2
from raftkv.raft import Entry, EntryType
from raftkv.server.consensus import early_compression
from raftkv.server.consensus.early_compression import PART_BYTES, EarlyCompression

TEXT = b'{"kind": "Pod", "status": "Running"}, ' * 300


@pytest.fixture
def early():
    compression = EarlyCompression()
    yield compression
    compression.stop()


def wait_for(compression: EarlyCompression) -> None:
    """Until the thread has done everything that it was given."""
    for job in list(compression._jobs.values()):
        wait_until("the thread has begun all parts", lambda job=job: not job.parts)
        with job.in_thread:
            pass


def history() -> list[Entry]:
    rng = random.Random(4)
    entries = []
    for index in range(1, 30):
        requests = []
        for _ in range(rng.randrange(1, 6)):
            key, value = b"k%d" % rng.randrange(3), TEXT[rng.randrange(5000) :]
            if rng.random() < 0.3:
                txn = rpc_pb2.TxnRequest()
                txn.success.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=key, value=value))
                txn.failure.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=key, value=value[1:]))
                requests.append((Kind.TXN, txn.SerializeToString()))
            elif rng.random() < 0.2:
                requests.append(
                    (Kind.PUT, rpc_pb2.PutRequest(key=key, ignore_value=True).SerializeToString())
                    if index > 20
                    else put(key, b"")
                )
            else:
                requests.append(put(key, value))
        entries.append(entry(index, requests))
    return entries


def stored(entries: list[Entry], compression: EarlyCompression | None, *, wait: bool) -> tuple[list, int]:
    """The rows of `events`, and the state hash."""
    machine, policy = Machine(), Policy(take_prepared=None if compression is None else compression.take)
    try:
        if compression is not None:
            compression.begin(entries)
            if wait:
                wait_for(compression)
        for each in entries:
            machine.applier.apply([each], policy)
        txn = machine.backend.begin_write()
        return list(txn.cursor(machine.backend.tables.events)), machine.applier.state_hash
    finally:
        machine.close()


@pytest.mark.parametrize("wait", [True, False], ids=["the thread was first", "both at once"])
def test_the_store_is_the_same_to_the_byte(early: EarlyCompression, wait: bool) -> None:
    entries = history()
    assert stored(entries, early, wait=wait) == stored(entries, None, wait=False)
    assert early._jobs == {}
    assert early._bytes == 0


def entry_in_parts(index: int, key_count: int) -> Entry:
    """Has at least three parts. All values differ."""
    numbers = range(3 * PART_BYTES // len(TEXT) + 1)
    return entry(index, [put(b"k%d" % (number % key_count), b"%d %d" % (index, number) + TEXT) for number in numbers])


@pytest.mark.parametrize("wait", [True, False], ids=["the thread was first", "both at once"])
def test_a_key_may_be_in_several_parts(early: EarlyCompression, wait: bool) -> None:
    entries = [entry_in_parts(index, key_count=7) for index in range(1, 6)]
    assert stored(entries, early, wait=wait) == stored(entries, None, wait=False)


@pytest.mark.sources
def test_the_loop_takes_the_parts_that_the_thread_has_not_begun(
    early: EarlyCompression, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, helped = threading.Event(), threading.Event()

    class Held(Compressor):
        def compress(self, values):
            begun.set()
            assert helped.wait(60)
            return super().compress(values)

    class Helping(Compressor):
        def compress(self, values):
            helped.set()
            return super().compress(values)

    monkeypatch.setattr(early_compression, "Compressor", Held)
    early._compressor = Helping()
    large = entry_in_parts(1, key_count=1000)
    early.begin([large])
    assert begun.wait(60)
    prepared = early.take(large)
    assert helped.is_set()
    assert len(prepared.compressed) == len(prepared.batch.requests), "the part of the thread too"
    assert all([packed] == Compressor().compress([end]) for end, packed in prepared.compressed.values())


def test_entries_that_were_replaced_are_not_used(early: EarlyCompression) -> None:
    """A new leader has overwritten the end of the log. The same key has another value of the same length there."""
    old, new = entry(1, [put(b"k", TEXT)]), Entry(9, 1, EntryType.NORMAL, entry(1, [put(b"k", TEXT.upper())]).data)
    early.begin([old])
    wait_for(early)
    assert early.take(new) is None
    early.begin([old])
    early.begin([new])
    wait_for(early)
    prepared = early.take(new)
    assert prepared is not None
    assert prepared.compressed[b"k"][0].endswith(TEXT.upper())
    assert early._bytes == 0


def test_what_a_snapshot_has_overtaken_is_forgotten(early: EarlyCompression) -> None:
    entries = [entry(index, [put(b"k", TEXT)]) for index in range(1, 6)]
    early.begin(entries)
    assert early.take(entries[4]) is not None
    assert early._jobs == {}
    assert early._bytes == 0


@pytest.mark.sources
def test_memory_is_bounded(early: EarlyCompression, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a majority, entries are written but never applied."""
    monkeypatch.setattr(early_compression, "MOST_BYTES", 5 * len(TEXT))
    entries = [entry(index, [put(b"k", TEXT)]) for index in range(1, 100)]
    early.begin(entries)
    assert len(early._jobs) == 4
    assert early.take(entries[50]) is None
    early.begin(entries[60:61])
    assert early.take(entries[60]) is not None


def test_damaged_entries_are_left_to_the_applier(early: EarlyCompression) -> None:
    good = entry(1, [put(b"k", TEXT)])
    for data in (good.data[:-1], b"\x02" + good.data[1:], bytes(10_000), good.data.replace(b"\x0a\x01k", b"\xff\x01k")):
        early.begin([Entry(good.term, 1, EntryType.NORMAL, data)])
        prepared = early.take(good)
        assert prepared is None or prepared.compressed == {} or prepared.batch.requests


@pytest.mark.sources
def test_without_memory_the_loop_compresses(early: EarlyCompression, monkeypatch: pytest.MonkeyPatch) -> None:
    class Broken:
        def compress(self, _values: list[bytes]) -> list[bytes]:
            raise MemoryError

    monkeypatch.setattr(early_compression, "Compressor", Broken)
    entries = history()
    assert stored(entries, early, wait=True) == stored(entries, None, wait=False)


def test_small_values_need_no_thread(early: EarlyCompression) -> None:
    before = threading.active_count()
    early.begin([entry(1, [put(b"k", bytes(200))] * 100)])
    assert threading.active_count() == before
    early.stop()
