"""The ways in which a disk corrupts a file, as functions of bytes. They do no I/O, so simulated disks can use them."""

from __future__ import annotations

import random
from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

SECTOR_BYTES: Final = 512
PAGE_BYTES: Final = 4096
MAX_FLIPPED_BITS: Final = 4
_ATTEMPTS: Final = 20


class Kind(StrEnum):
    FLIPPED_BITS = "flipped bits"
    ZEROED_SECTOR = "zeroed sector"
    MISDIRECTED_WRITE = "misdirected write"
    """A sector or page gets the content of another one, from the same or another file."""
    LOST_WRITE = "lost write"
    """A sector or page reverts to its earlier content."""


class Patch(NamedTuple):
    """The bytes that replace those at `offset`. They never extend the file."""

    offset: int
    data: bytes


def nonzero_sectors(content: bytes) -> list[int]:
    """The offsets of the sectors that are not all zeros."""
    return [at for at in range(0, len(content), SECTOR_BYTES) if content[at : at + SECTOR_BYTES].strip(b"\0")]


def corrupt(
    rng: random.Random,
    kind: Kind,
    content: bytes,
    sectors: Sequence[int],
    earlier: bytes = b"",
    others: Sequence[bytes] = (),
) -> Patch | None:
    """A patch that changes `content` in one of the `sectors`, which are offsets. None if this kind changes none.

    `earlier` is the same file at an earlier time, and `others` are the other files on the disk.
    """
    if kind is Kind.LOST_WRITE:
        earlier = earlier.ljust(len(content), b"\0")
        sectors = [at for at in sectors if not earlier.startswith(content[at : at + SECTOR_BYTES], at)]
    for _ in range(_ATTEMPTS if sectors else 0):
        sector = rng.choice(sectors)
        is_write = kind in (Kind.MISDIRECTED_WRITE, Kind.LOST_WRITE)
        size = rng.choice((SECTOR_BYTES, PAGE_BYTES)) if is_write else SECTOR_BYTES
        offset = sector - sector % size
        old = content[offset : offset + size]
        match kind:
            case Kind.FLIPPED_BITS:
                new = _flip_bits(rng, old)
            case Kind.ZEROED_SECTOR:
                new = b""
            case Kind.MISDIRECTED_WRITE:
                new = _any_block(rng, rng.choice(others) if others and rng.random() < 0.5 else content, size)
            case Kind.LOST_WRITE:
                new = earlier[offset : offset + size]
        new = new[: len(old)].ljust(len(old), b"\0")
        if not content.startswith(new[sector - offset :][:SECTOR_BYTES], sector):
            return Patch(offset, new)
    return None


def _flip_bits(rng: random.Random, block: bytes) -> bytes:
    flipped = bytearray(block)
    for bit in rng.sample(range(8 * len(block)), rng.randint(1, MAX_FLIPPED_BITS)):
        flipped[bit // 8] ^= 1 << bit % 8
    return bytes(flipped)


def _any_block(rng: random.Random, content: bytes, size: int) -> bytes:
    sector = rng.choice(nonzero_sectors(content) or [0])
    offset = sector - sector % size
    return content[offset : offset + size]
