"""The stored form of events: round trips, and errors for corrupt data."""

import random

import pytest

from raftkv.state.mvcc import compression
from raftkv.state.mvcc.codec import encode_put, parse_event, put_head_bytes
from raftkv.storage.backend.errors import SchemaError
from tests.unit.state.mvcc.support import Disk

TEXT = b'{"kind": "Pod", "status": "Running"}, ' * 100


def event_of(value: bytes) -> tuple[bytes, int]:
    disk = Disk()
    try:
        disk.put(b"/registry/pods/default/web", value)
        event = compression.decompress_event(disk.events()[-1][1])
        return event, put_head_bytes(event, value, 0)
    finally:
        disk.close()


def test_compressible_event_round_trips() -> None:
    event, head = event_of(TEXT)
    compressed = compression.compress_event(event, head)
    assert compressed[0] == compression.COMPRESSED
    assert len(compressed) < len(event) / 4
    assert compression.decompress_event(compressed) == event
    assert parse_event(compression.decompress_event(compressed)).value == TEXT
    assert compression.head(compressed) == event[:head]


@pytest.mark.parametrize(
    "value",
    [TEXT[:200], random.Random(1).randbytes(5000), b"", TEXT * 200],
    ids=["short", "random", "empty", "very long"],
)
def test_event_that_gains_nothing_is_stored_uncompressed(value: bytes) -> None:
    event, head = event_of(value)
    assert compression.compress_event(event, head) == event
    assert compression.decompress_event(event) == event


def test_values_are_compressed_and_restored_at_both_levels() -> None:
    rng = random.Random(1)
    words = [rng.randbytes(8).hex().encode() for _ in range(30)]
    sizes = [compression.DENSE_BYTES + 1, 3000, compression.DENSE_BYTES, 40_000, compression.DENSE_BYTES - 1]
    values = [b" ".join(rng.choices(words, k=size))[:size] for size in sizes]
    for value in values:
        compressed = compression.compress_event(b"head" + value, 4)
        assert len(compressed) < len(value)
        assert compression.decompress_event(compressed) == b"head" + value


@pytest.mark.parametrize("value", [b"", b"v", bytes(5000)])
def test_the_head_of_a_put_ends_before_its_value_and_lease(value):
    head = encode_put(b"k", b"\x10\x01\x18\x01\x20\x01", b"", 0)[2:]
    for lease in (0, 5, 1 << 50):
        encoded_kv = encode_put(b"k", b"\x10\x01\x18\x01\x20\x01", value, lease)
        assert encoded_kv[: put_head_bytes(encoded_kv, value, lease)].endswith(head)


def test_corruption_raises_only_schema_error() -> None:
    """A flipped bit or a truncation gives the same event, another event, or SchemaError, but no other error."""
    event, head = event_of(TEXT)
    compressed = compression.compress_event(event, head)
    rng = random.Random(2)
    for _ in range(2000):
        corrupt = bytearray(compressed)
        corrupt[rng.randrange(len(corrupt))] ^= 1 << rng.randrange(8)
        if rng.random() < 0.3:
            del corrupt[rng.randrange(1, len(corrupt)) :]
        for read in (compression.decompress_event, compression.head):
            try:
                read(bytes(corrupt))
            except SchemaError:
                pass


def test_huge_claimed_size_is_rejected_without_allocating() -> None:
    event, head = event_of(TEXT)
    compressed = bytearray(compression.compress_event(event, head))
    compressed[3:7] = (1 << 31).to_bytes(4, "big")
    with pytest.raises(SchemaError, match="claims"):
        compression.decompress_event(bytes(compressed))


@pytest.mark.parametrize("tail_bytes", [0, 1 << 31])
def test_impossible_size_is_rejected_before_the_event_is_queued(tail_bytes: int) -> None:
    """A list would return the event without its value, or have the thread allocate that much."""
    compressed = bytearray(compression.compress_event(*event_of(TEXT)))
    compressed[3:7] = tail_bytes.to_bytes(4, "big")
    with pytest.raises(SchemaError, match="claims"):
        compression.split_event(bytes(compressed))


def test_a_corrupt_frame_has_no_size() -> None:
    before, head, frame = compression.compress_event(b"head" + TEXT, 4).partition(b"head")
    with pytest.raises(SchemaError, match="cannot decompress"):
        compression.compressed_bytes(before + head + bytes(len(frame)))
