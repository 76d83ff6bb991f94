"""KeyValues and events that are encoded by hand equal those of protobuf."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb import kv_pb2
from raftkv.pb.splice import varint
from raftkv.state.mvcc.codec import (
    delete_event,
    encode_kv,
    event_key,
    is_creation,
    key_value,
    live_change,
    locate_key,
    locate_value,
    number,
    parse_event,
    put_head_bytes,
    wrap_kv,
)
from raftkv.storage.backend.errors import SchemaError

revisions = st.integers(1, (1 << 63) - 1)
leases = st.integers(-(1 << 63), (1 << 63) - 1)
sizes = st.sampled_from([0, 1, 127, 128, 1990, 2005, 2006, 2007, 2008, 2009, 2010, 2047, 2048, 16383, 16384, 300_000])


@given(revisions, revisions, revisions, sizes, sizes, leases | st.just(0))
def test_encoded_kv_equals_protobuf(create: int, mod: int, version: int, key: int, value: int, lease: int) -> None:
    fields = (b"k" * max(key, 1), create, mod, version, b"v" * value, lease)
    made = encode_kv(*fields)
    kv = kv_pb2.KeyValue(
        key=fields[0], create_revision=create, mod_revision=mod, version=version, value=fields[4], lease=lease
    )
    assert made == kv_pb2.Event(kv=kv).SerializeToString()
    assert key_value(made) == kv.SerializeToString()
    assert parse_event(made) == fields


@given(revisions, sizes, sizes, leases | st.just(0))
def test_only_a_value_among_known_fields_is_located(mod: int, key_bytes: int, value_bytes: int, lease: int) -> None:
    key, value = b"k" * max(key_bytes, 1), b"v" * value_bytes
    event = encode_kv(key, 1, mod, mod, value, lease)
    assert locate_value(event) == (put_head_bytes(event, value, lease) if value else 0)
    for other in (wrap_kv(key_value(event) + b"\x78\x01"), event[:-1], delete_event(key, mod)):
        assert locate_value(other) == 0


@given(sizes, revisions)
def test_a_delete_event_has_only_key_and_mod_revision(size: int, mod: int) -> None:
    """W-52."""
    key = b"k" * max(size, 1)
    event = kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=kv_pb2.KeyValue(key=key, mod_revision=mod))
    assert delete_event(key, mod) == event.SerializeToString()
    assert event_key(delete_event(key, mod)) == key
    assert live_change(delete_event(key, mod)) == (key, -1)


@given(st.integers(0, 1 << 40) | st.sampled_from([2**n + d for n in range(6, 41) for d in (-1, 0, 1)]))
def test_numbers_are_varints(n: int) -> None:
    assert number(n) == varint(n)


@pytest.mark.parametrize("corrupt", [b"\x12\x7f\x0a", b"\xff\xff", b"\x12\x02\x0a\x05"])
def test_corrupt_events_are_rejected(corrupt: bytes) -> None:
    for read in (parse_event, event_key, live_change):
        with pytest.raises(SchemaError):
            read(corrupt)


def test_an_event_without_a_key_is_rejected() -> None:
    with pytest.raises(SchemaError):
        event_key(b"\x12\x00")


def test_an_event_that_starts_with_another_field_is_rejected() -> None:
    with pytest.raises(SchemaError, match="where the key begins"):
        locate_key(b"\x12\x02\x10\x01")


def test_an_event_that_ends_inside_its_revisions_is_rejected() -> None:
    event = encode_kv(b"k", 300, 300, 1, b"", 0)
    key_end = locate_key(event)[1]
    with pytest.raises(SchemaError, match="ends inside its revisions"):
        is_creation(event[: key_end + 2], key_end)
