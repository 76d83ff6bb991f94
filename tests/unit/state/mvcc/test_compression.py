"""The stored form of events: the same bytes come back, and damage is named."""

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


def test_what_compresses_is_compressed_and_comes_back() -> None:
    event, head = event_of(TEXT)
    packed = compression.compress_event(event, head)
    assert packed[0] == compression.COMPRESSED
    assert len(packed) < len(event) / 4
    assert compression.decompress_event(packed) == event
    assert parse_event(compression.decompress_event(packed)).value == TEXT
    assert compression.head(packed) == event[:head]


@pytest.mark.parametrize(
    "value",
    [TEXT[:200], random.Random(1).randbytes(5000), b"", TEXT * 200],
    ids=["short", "random", "empty", "very long"],
)
def test_what_gains_nothing_stays_as_it_is(value: bytes) -> None:
    event, head = event_of(value)
    assert compression.compress_event(event, head) == event
    assert compression.decompress_event(event) == event


def test_values_are_compressed_and_restored_at_both_levels() -> None:
    chance = random.Random(1)
    words = [chance.randbytes(8).hex().encode() for _ in range(30)]
    sizes = [compression.DENSE_BYTES + 1, 3000, compression.DENSE_BYTES, 40_000, compression.DENSE_BYTES - 1]
    values = [b" ".join(chance.choices(words, k=size))[:size] for size in sizes]
    for value in values:
        packed = compression.compress_event(b"head" + value, 4)
        assert len(packed) < len(value)
        assert compression.decompress_event(packed) == b"head" + value


@pytest.mark.parametrize("value", [b"", b"v", bytes(5000)])
def test_the_head_of_a_put_ends_before_its_value_and_lease(value):
    head = encode_put(b"k", b"\x10\x01\x18\x01\x20\x01", b"", 0)[2:]
    for lease in (0, 5, 1 << 50):
        encoded_kv = encode_put(b"k", b"\x10\x01\x18\x01\x20\x01", value, lease)
        assert encoded_kv[: put_head_bytes(encoded_kv, value, lease)].endswith(head)


def test_every_corruption_is_an_error_of_its_own() -> None:
    """A flipped bit or a cut gives the same event, another event, or SchemaError, but no other error."""
    event, head = event_of(TEXT)
    packed = compression.compress_event(event, head)
    rng = random.Random(2)
    for _ in range(2000):
        damaged = bytearray(packed)
        damaged[rng.randrange(len(damaged))] ^= 1 << rng.randrange(8)
        if rng.random() < 0.3:
            del damaged[rng.randrange(1, len(damaged)) :]
        for read in (compression.decompress_event, compression.head):
            try:
                read(bytes(damaged))
            except SchemaError:
                pass


def test_a_claimed_size_takes_no_memory() -> None:
    event, head = event_of(TEXT)
    packed = bytearray(compression.compress_event(event, head))
    packed[3:7] = (1 << 31).to_bytes(4, "big")
    with pytest.raises(SchemaError, match="claims"):
        compression.decompress_event(bytes(packed))
