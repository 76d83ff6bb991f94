"""The encoding of requests in a log entry."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.state.apply.batch import HEAD_BYTES, ITEM_BYTES, Kind, count_requests, decode_batch, encode_batch
from raftkv.state.apply.errors import MalformedEntry

U64 = st.integers(0, 2**64 - 1)
REQUESTS = st.lists(st.tuples(st.integers(0, 255), st.binary(max_size=40)), max_size=8)

TWO_PUTS = encode_batch(7, 9, [(Kind.PUT, b"first"), (Kind.PUT, b"")])


@given(proposer=U64, number=U64, requests=REQUESTS, batch_format=st.integers(1, 2))
def test_round_trip(proposer: int, number: int, requests: list[tuple[int, bytes]], batch_format: int) -> None:
    data = encode_batch(proposer, number, requests, batch_format)
    assert decode_batch(data) == (proposer, number, requests, batch_format, {})
    assert count_requests(data) == len(requests)
    assert len(data) == HEAD_BYTES + sum(ITEM_BYTES + len(message) for _, message in requests)


@given(st.binary(max_size=80) | st.binary(max_size=60).map(lambda tail: TWO_PUTS[:HEAD_BYTES] + tail))
@example(b"")
def test_random_bytes_are_a_batch_or_rejected(data: bytes) -> None:
    """Every batch has only one encoding: accepted bytes are encoded to the same bytes again."""
    try:
        batch = decode_batch(data)
    except MalformedEntry:
        return
    assert encode_batch(*batch[:4]) == data


@pytest.mark.parametrize("length", range(len(TWO_PUTS)))
def test_incomplete_batch_is_rejected(length: int) -> None:
    with pytest.raises(MalformedEntry):
        decode_batch(TWO_PUTS[:length])


def test_bytes_after_the_last_request_are_rejected() -> None:
    with pytest.raises(MalformedEntry, match="the requests of an entry have"):
        decode_batch(TWO_PUTS + b"\x00")


def test_error_for_a_newer_format_asks_for_an_upgrade() -> None:
    with pytest.raises(MalformedEntry, match="has format 6; this raftkv reads up to 5: upgrade it"):
        decode_batch(b"\x06" + TWO_PUTS[1:])


def test_impossible_count_is_rejected() -> None:
    with pytest.raises(MalformedEntry):
        decode_batch(TWO_PUTS[: HEAD_BYTES - 4] + b"\xff" * 4 + TWO_PUTS[HEAD_BYTES:])


@pytest.mark.parametrize("data", [b"", TWO_PUTS[: HEAD_BYTES - 1]])
def test_empty_entry_has_no_requests(data: bytes) -> None:
    assert count_requests(data) == 0


def test_numbers_of_kinds_never_change() -> None:
    assert {kind.name: kind.value for kind in Kind} == {
        "PUT": 1,
        "DELETE_RANGE": 2,
        "TXN": 3,
        "COMPACT": 4,
        "LEASE_GRANT": 5,
        "LEASE_REVOKE": 6,
        "ALARM": 7,
        "PUBLISH": 8,
        "CLUSTER_VERSION": 9,
        "MEMBER_UPDATE": 10,
        "LEASE_EXPIRE": 11,
        "LEASE_CHECKPOINT": 25,
        "AS_USER": 12,
        "AUTH_ENABLE": 13,
        "AUTH_DISABLE": 14,
        "AUTHENTICATE": 15,
        "USER_ADD": 16,
        "USER_DELETE": 17,
        "USER_CHANGE_PASSWORD": 18,
        "USER_GRANT_ROLE": 19,
        "USER_REVOKE_ROLE": 20,
        "ROLE_ADD": 21,
        "ROLE_DELETE": 22,
        "ROLE_GRANT_PERMISSION": 23,
        "ROLE_REVOKE_PERMISSION": 24,
        "QUOTA_SET": 26,
        "QUOTA_REMOVE": 27,
        "INITIAL_ROOT": 28,
        "REVISION_JUMP": 29,
    }
