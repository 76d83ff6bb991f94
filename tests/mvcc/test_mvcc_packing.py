"""The stored form of events: the same bytes come back, and damage is named."""

import random

import pytest
from mvcc_support import Disk

from raftkv.backend.errors import SchemaError
from raftkv.mvcc import packing
from raftkv.mvcc.frames import parse_event, put_frame, put_head_bytes

TEXT = b'{"kind": "Pod", "status": "Running"}, ' * 100


def event_of(value: bytes) -> tuple[bytes, int]:
    disk = Disk()
    try:
        disk.put(b"/registry/pods/default/web", value)
        event = packing.unpack(disk.events()[-1][1])
        return event, put_head_bytes(event, value, 0)
    finally:
        disk.close()


def test_what_compresses_is_compressed_and_comes_back() -> None:
    event, head = event_of(TEXT)
    packed = packing.pack(event, head)
    assert packed[0] == packing.PACKED
    assert len(packed) < len(event) / 4
    assert packing.unpack(packed) == event
    assert parse_event(packing.unpack(packed)).value == TEXT
    assert packing.head(packed) == event[:head]


@pytest.mark.parametrize(
    "value",
    [TEXT[:200], random.Random(1).randbytes(5000), b"", TEXT * 200],
    ids=["short", "random", "empty", "very long"],
)
def test_what_gains_nothing_stays_as_it_is(value: bytes) -> None:
    event, head = event_of(value)
    assert packing.pack(event, head) == event
    assert packing.unpack(event) == event


def test_values_are_compressed_and_restored_at_both_levels() -> None:
    chance = random.Random(1)
    words = [chance.randbytes(8).hex().encode() for _ in range(30)]
    sizes = [packing.DENSE_BYTES + 1, 3000, packing.DENSE_BYTES, 40_000, packing.DENSE_BYTES - 1]
    values = [b" ".join(chance.choices(words, k=size))[:size] for size in sizes]
    for value in values:
        packed = packing.pack(b"head" + value, 4)
        assert len(packed) < len(value)
        assert packing.unpack(packed) == b"head" + value


@pytest.mark.parametrize("value", [b"", b"v", bytes(5000)])
def test_the_head_of_a_put_ends_before_its_value_and_lease(value):
    head = put_frame(b"k", b"\x10\x01\x18\x01\x20\x01", b"", 0)[2:]
    for lease in (0, 5, 1 << 50):
        frame = put_frame(b"k", b"\x10\x01\x18\x01\x20\x01", value, lease)
        assert frame[: put_head_bytes(frame, value, lease)].endswith(head)


def test_every_damage_is_an_error_of_its_own() -> None:
    """A flipped bit or a cut gives the same event, another event, or SchemaError, but no other error."""
    event, head = event_of(TEXT)
    packed = packing.pack(event, head)
    rng = random.Random(2)
    for _ in range(2000):
        damaged = bytearray(packed)
        damaged[rng.randrange(len(damaged))] ^= 1 << rng.randrange(8)
        if rng.random() < 0.3:
            del damaged[rng.randrange(1, len(damaged)) :]
        for read in (packing.unpack, packing.head):
            try:
                read(bytes(damaged))
            except SchemaError:
                pass


def test_a_claimed_size_takes_no_memory() -> None:
    event, head = event_of(TEXT)
    packed = bytearray(packing.pack(event, head))
    packed[3:7] = (1 << 31).to_bytes(4, "big")
    with pytest.raises(SchemaError, match="claims"):
        packing.unpack(bytes(packed))
