"""KV.RangeStream of etcd 3.7 (RNG-23, K8-25): a Range in chunks."""

from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from tests.contract.support import EMPTY_KEY, FUTURE, Client, Code, prefix_end, rejected
from tests.support.patience import PATIENCE_S

pytestmark = [pytest.mark.all_rpc_servers, pytest.mark.beyond_etcd("RangeStream is new in 3.7")]


def chunks(client: Client, key: bytes, range_end: bytes = b"", **fields: Any) -> list[rpc_pb2.RangeResponse]:
    request = rpc_pb2.RangeRequest(key=key, range_end=range_end, **fields)
    return [each.range_response for each in client.calls.KV.RangeStream(request, timeout=PATIENCE_S)]


def merged(parts: list[rpc_pb2.RangeResponse]) -> rpc_pb2.RangeResponse:
    whole = rpc_pb2.RangeResponse()
    for part in parts:
        whole.MergeFrom(part)
    return whole


@pytest.fixture(scope="module")
def filled(shared_client: Client) -> Iterator[tuple[bytes, bytes]]:
    """An interval of 60 keys, of which every tenth was put twice and every seventh deleted; 5 MB, in several chunks."""
    start = b"range-stream/"
    for number in range(60):
        shared_client.put(start + b"%03d" % number, bytes(100_000))
    for number in range(0, 60, 10):
        shared_client.put(start + b"%03d" % number, b"again")
    for number in range(0, 60, 7):
        shared_client.delete(start + b"%03d" % number)
    yield start, prefix_end(start)
    shared_client.delete(start, prefix_end(start))


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"limit": 1},
        {"limit": 17},
        {"limit": 51},
        {"limit": 1000},
        {"limit": -1},
        {"keys_only": True},
        {"keys_only": True, "limit": 5},
        {"count_only": True},
        {"count_only": True, "limit": 5},
        {"serializable": True},
        {"sort_order": rpc_pb2.RangeRequest.ASCEND},
    ],
    ids=str,
)
@pytest.mark.parametrize("back", [0, 12], ids=["now", "12 revisions ago"])
def test_merged_chunks_equal_the_range_response(
    client: Client, filled: tuple[bytes, bytes], fields: dict[str, Any], back: int
) -> None:
    """Header, more and count come with the last chunk only; every other has keys."""
    revision = client.revision() - back if back else 0
    parts = chunks(client, *filled, revision=revision, **fields)
    assert merged(parts) == client.range(*filled, revision=revision, **fields)
    *first, last = parts
    assert last.HasField("header")
    for part in first:
        assert part.kvs
        assert not part.HasField("header")
        assert (part.more, part.count) == (False, 0)


def test_large_range_is_sent_in_chunks(client: Client, filled: tuple[bytes, bytes]) -> None:
    """Each is about as large as a request may be."""
    parts = chunks(client, *filled)
    assert len(parts) >= 4
    assert max(part.ByteSize() for part in parts) < 4 << 20


@pytest.mark.parametrize(
    "key", [b"range-stream/001", b"range-stream/000", b"range-stream"], ids=["there", "gone", "never"]
)
def test_a_single_key(client: Client, filled: tuple[bytes, bytes], key: bytes) -> None:
    assert merged(chunks(client, key)) == client.range(key)


def test_an_empty_interval(client: Client) -> None:
    """RNG-18."""
    (only,) = chunks(client, b"b", b"a")
    assert (only.header.revision, only.count, only.more) == (client.revision(), 0, False)


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        ({"key": b""}, EMPTY_KEY),
        ({"revision": 1 << 40}, FUTURE),
        ({"revision": 1 << 40, "sort_target": 1}, FUTURE),
        ({"revision": 1 << 40, "count_only": True}, FUTURE),
        ({"sort_order": 3}, (Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")),
        ({"sort_target": 5}, (Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")),
        ({"sort_order": 2}, (Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")),
        (
            {"sort_order": 1, "sort_target": 1},
            (Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders"),
        ),
        ({"min_mod_revision": 2}, (Code.UNIMPLEMENTED, "RangeStream does not support revision filters")),
        ({"max_create_revision": 2}, (Code.UNIMPLEMENTED, "RangeStream does not support revision filters")),
    ],
    ids=str,
)
def test_invalid_request_is_rejected(client: Client, fields: dict[str, Any], status: tuple[Any, str]) -> None:
    """RNG-01, RNG-04, KV-20. UNIMPLEMENTED sends clients back to Range (K8-25)."""
    request = {"key": b"a", "range_end": b"z"} | fields
    with rejected(status):
        chunks(client, **request)


def test_stalled_streams_do_not_block_defragmentation(
    client: Client, slow_client: Client, filled: tuple[bytes, bytes]
) -> None:
    """RNG-20, PY-04: a stalled stream holds nothing that would block a defragmentation."""
    streams = [
        slow_client.calls.KV.RangeStream(rpc_pb2.RangeRequest(key=filled[0], range_end=filled[1]), timeout=PATIENCE_S)
        for _ in range(10)
    ]
    for stream in streams:
        next(stream)
    client.calls.Maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=PATIENCE_S)
    # A client that resumes reading continues in the defragmented store.
    assert merged([each.range_response for each in streams[0]]).count == client.range(*filled, count_only=True).count
    for stream in streams:
        stream.cancel()
    assert client.range(*filled, count_only=True).count
