"""The bytes of events, as stored and as sent to watchers, compared with protobuf."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.pb import kv_pb2
from raftkv.state.mvcc.codec import is_creation, locate_key
from raftkv.storage.backend.errors import SchemaError

REVISIONS = st.integers(1, 2**63 - 1)


def put_event(key: bytes, create: int, mod: int, value: bytes = b"v") -> bytes:
    kv = kv_pb2.KeyValue(key=key, create_revision=create, mod_revision=mod, version=1, value=value)
    return bytes(kv_pb2.Event(kv=kv).SerializeToString())


def delete_event(key: bytes, mod: int) -> bytes:
    kv = kv_pb2.KeyValue(key=key, mod_revision=mod)
    return bytes(kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=kv).SerializeToString())


@given(st.binary(min_size=1, max_size=300), REVISIONS, REVISIONS)
@example(b"k" * 127, 1, 127)
@example(b"k" * 128, 128, 128)
@example(b"k" * 20_000, 1 << 62, 1 << 62)
def test_key_and_creation_are_found_in_stored_bytes(key: bytes, create: int, mod: int) -> None:
    event = put_event(key, create, mod)
    begin, end = locate_key(event)
    assert event[begin:end] == key
    assert is_creation(event, end) == (create == mod)
    event = delete_event(key, mod)
    begin, end = locate_key(event)
    assert event[begin:end] == key
    assert not is_creation(event, end)


@given(st.binary(max_size=40))
def test_corrupt_event_is_a_typed_error(raw: bytes) -> None:
    try:
        begin, end = locate_key(raw)
        is_creation(raw, end)
    except SchemaError:
        return
    assert 0 <= begin <= end <= len(raw)


@pytest.mark.parametrize("cut", range(14))
def test_truncated_event_is_a_typed_error(cut: int) -> None:
    event = put_event(b"0123456789", 300, 400)
    with pytest.raises(SchemaError):
        locate_key(event[:cut])
