"""Paths of the gRPC methods, and the keys and values of plain requests."""

from __future__ import annotations

from typing import Final

PUT_PATH: Final = b"/etcdserverpb.KV/Put"
RANGE_PATH: Final = b"/etcdserverpb.KV/Range"
TXN_PATH: Final = b"/etcdserverpb.KV/Txn"
WATCH_PATH: Final = b"/etcdserverpb.Watch/Watch"


def key_of(prefix: bytes, number: int) -> bytes:
    return b"%b%012d" % (prefix, number)


def prefix_end(prefix: bytes) -> bytes:
    """The first key after all keys with this prefix, whose last byte must not be 0xff."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


def value_of(size_bytes: int) -> bytes:
    """Always the same text."""
    pattern = bytes(range(32, 127))
    return (pattern * (size_bytes // len(pattern) + 1))[:size_bytes]
