"""Round trips, corrupt data, and fixed bytes of each type."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.raft.codec.message import decode_message, encode_message, message_parts
from raftkv.raft.codec.records import (
    WireError,
    decode_conf_state,
    decode_entries,
    decode_hard_state,
    decode_snapshot,
    encode_conf_state,
    encode_entries,
    encode_hard_state,
    encode_snapshot,
    entries_parts,
)
from raftkv.raft.types import (
    ENTRY_HEADER_SIZE_BYTES,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
)

U64 = st.integers(0, (1 << 64) - 1)
IDS = st.frozensets(st.integers(1, (1 << 64) - 1), max_size=5).map(lambda ids: tuple(sorted(ids)))
CONFS = st.builds(ConfState, IDS, IDS)
SNAPSHOTS = st.builds(Snapshot, U64, U64, CONFS, st.binary(max_size=40))
HARD_STATES = st.builds(HardState, U64, U64, U64)


@st.composite
def logs(draw: st.DrawFn) -> list[Entry]:
    """Entries of a log: no gaps, and terms that never decrease."""
    index = draw(st.integers(1, 1 << 40))
    terms = sorted(draw(st.lists(st.integers(1, 1 << 40), max_size=6)))
    return [
        Entry(term, index + k, draw(st.sampled_from(EntryType)), draw(st.binary(max_size=40)))
        for k, term in enumerate(terms)
    ]


@st.composite
def messages(draw: st.DrawFn) -> Message:
    kind = draw(st.sampled_from(MessageType))
    entries = draw(logs())
    numbers = [draw(U64) for _ in range(6)]
    return Message(
        kind,
        *numbers[:5],
        entries=entries or (),
        commit=numbers[5],
        reject=draw(st.booleans()),
        hint=draw(U64),
        round=draw(U64),
        transfer=draw(st.booleans()),
        context=draw(st.binary(max_size=20)),
        snapshot=draw(st.none() | SNAPSHOTS),
        state_index=draw(U64),
        state_hash=draw(U64),
    )


CODECS: list[Any] = [
    pytest.param(HARD_STATES, encode_hard_state, decode_hard_state, id="hard state"),
    pytest.param(logs(), encode_entries, decode_entries, id="entries"),
    pytest.param(CONFS, encode_conf_state, decode_conf_state, id="configuration"),
    pytest.param(SNAPSHOTS, encode_snapshot, decode_snapshot, id="snapshot"),
    pytest.param(messages(), encode_message, decode_message, id="message"),
]


@pytest.mark.parametrize(("values", "encode", "decode"), CODECS)
@given(data=st.data())
def test_round_trip(values: Any, encode: Any, decode: Any, data: st.DataObject) -> None:
    value = data.draw(values)
    assert decode(encode(value)) == value


@pytest.mark.parametrize(("values", "encode", "decode"), CODECS)
@given(data=st.data())
def test_corrupt_data_is_rejected_or_has_another_value(
    values: Any, encode: Any, decode: Any, data: st.DataObject
) -> None:
    """There is no other error, and each value has only one encoding: accepted bytes are encoded to the same bytes
    again."""
    good = encode(data.draw(values))
    position = data.draw(st.integers(0, len(good) - 1))
    bad = bytearray(good)
    bad[position] ^= data.draw(st.integers(1, 255))
    cut = bytes(bad[: data.draw(st.integers(0, len(bad)))])
    for corrupt in (bytes(bad), cut, good + b"\0", good[:position]):
        try:
            value = decode(corrupt)
        except WireError:
            continue
        assert encode(value) == corrupt


@pytest.mark.parametrize(("values", "encode", "decode"), CODECS)
@given(data=st.data())
def test_random_bytes(values: Any, encode: Any, decode: Any, data: st.DataObject) -> None:
    noise = data.draw(st.binary(max_size=200))
    for attempt in (noise, b"\x01" + noise):
        try:
            value = decode(attempt)
        except WireError:
            continue
        assert encode(value) == attempt


@pytest.mark.parametrize(("values", "encode", "decode"), CODECS)
def test_error_names_another_version(values: Any, encode: Any, decode: Any) -> None:
    value = {
        encode_hard_state: HardState(),
        encode_entries: [],
        encode_conf_state: ConfState(),
        encode_snapshot: Snapshot(1, 1, ConfState()),
        encode_message: Message(MessageType.APP, 1),
    }[encode]
    with pytest.raises(WireError, match="format 2"):
        decode(b"\x02" + encode(value)[1:])


@pytest.mark.parametrize("offset", [1, 2], ids=["type", "flags"])
def test_message_with_unknown_type_or_flags_is_rejected(offset: int) -> None:
    data = bytearray(encode_message(Message(MessageType.APP, 1)))
    data[offset] = 0xFF
    with pytest.raises(WireError, match="unknown type or flags"):
        decode_message(bytes(data))


def test_entry_with_truncated_data_is_rejected() -> None:
    with pytest.raises(WireError, match="entry 7 has 4 bytes of data, but only 3 follow"):
        decode_entries(encode_entries([Entry(1, 7, data=b"data")])[:-1])


def test_huge_count_is_rejected_immediately() -> None:
    with pytest.raises(WireError):
        decode_entries(b"\x01\xff\xff\xff\xff" + bytes(100))


@pytest.mark.parametrize("positions", [[(1, 5), (1, 7)], [(2, 5), (1, 6)], [(0, 1)]])
def test_entries_with_gaps_or_decreasing_terms_are_rejected(positions: list[tuple[int, int]]) -> None:
    data = encode_entries([Entry(term, index) for term, index in positions])
    with pytest.raises(WireError):
        decode_entries(data)


def test_proposed_entries_need_no_index() -> None:
    proposal = Message(MessageType.PROP, 1, 2, entries=[Entry(0, 0, data=b"a"), Entry(0, 0, data=b"b")])
    assert decode_message(encode_message(proposal)) == proposal


def test_data_of_entries_is_not_copied() -> None:
    payload = bytes(1 << 16)
    entry = Entry(1, 1, data=payload)
    assert any(part is payload for part in entries_parts([entry]))
    assert any(part is payload for part in message_parts(Message(MessageType.APP, 1, entries=[entry])))


def test_size_of_an_entry_matches_the_size_limits() -> None:
    one, two = (len(encode_entries([Entry(1, 1 + k) for k in range(n)])) for n in (1, 2))
    assert two - one == ENTRY_HEADER_SIZE_BYTES


def test_encoding_never_changes() -> None:
    """Data on disk and older members must stay readable. A new layout needs a new version number."""
    assert encode_hard_state(HardState(2, 3, 4)).hex() == ("01000000000000000200000000000000030000000000000004")
    assert encode_entries([Entry(2, 3, EntryType.CONF_CHANGE, b"ab")]).hex() == (
        "01000000010000000000000002000000000000000301000000026162"
    )
    assert encode_conf_state(ConfState((7,), (9,))).hex() == "0100000100010000000000000000000000070000000000000009"


def test_the_flag_for_entries_needs_entries() -> None:
    entries = [Entry(1, 1)]
    head = encode_message(Message(MessageType.PROP, 1, 2, entries=entries)).removesuffix(encode_entries(entries))
    with pytest.raises(WireError, match="but no entries"):
        decode_message(head + encode_entries([]))
