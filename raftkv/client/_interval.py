"""Converts keys, prefixes and ranges into the two byte strings that etcd expects."""

from __future__ import annotations

from typing import Final, Protocol


class HasId(Protocol):
    """A lease object."""

    @property
    def id(self) -> int: ...


Data = bytes | str
"""A key or a value. Text is encoded as UTF-8."""
LeaseLike = HasId | int
"""A lease, or its id. 0: none."""

TO_THE_END: Final = b"\0"
"""As the end of a range: no upper bound. As its start: the first possible key."""


def encoded(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes):
        return data
    raise TypeError(f"keys and values are bytes or str, not {type(data).__name__}")


def lease_id(lease: LeaseLike) -> int:
    return lease if isinstance(lease, int) else lease.id


def after_prefix(prefix: bytes) -> bytes:
    """The first key after all keys with this prefix."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,)) if kept else TO_THE_END


def is_before(key: bytes, end: bytes) -> bool:
    """Whether `key` comes before the end of a range."""
    return end == TO_THE_END or key < end


def earlier_end(one: bytes, other: bytes) -> bytes:
    """The earlier of the ends of two ranges."""
    return one if one != TO_THE_END and is_before(one, other) else other


def interval(
    key: Data | None, prefix: Data | None, start: Data | None, end: Data | None, *, everything: bool = False
) -> tuple[bytes, bytes]:
    """The fields `key` and `range_end` of a request. `everything`: no argument at all means all keys.

    Raises TypeError for an invalid combination.
    """
    if key is not None:
        if prefix is not None or start is not None or end is not None:
            raise TypeError("specify only one of key, prefix, or start and end")
        return encoded(key), b""
    if prefix is not None:
        if start is not None or end is not None:
            raise TypeError("specify either prefix, or start and end, but not both")
        first = encoded(prefix)
        return first or TO_THE_END, after_prefix(first)
    if start is None and end is None and not everything:
        raise TypeError('specify a key, a prefix, or start and end; prefix="" means all keys')
    last = TO_THE_END if end is None else encoded(end)
    if not last:
        raise ValueError("end is empty, so no key can match; omit it to include all keys from start")
    return (encoded(start) if start else TO_THE_END), last
