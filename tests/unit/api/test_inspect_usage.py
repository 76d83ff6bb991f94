"""Inspect.Usage counts the whole store in steps, and releases its pinned transaction."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.inspect.usage import usage as handle_usage
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc import usage
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw

LONG = b"long" * 1000


def query(node: FakeNode, prefix: bytes = b"", depth: int = 1, **more: Any) -> Any:
    call: Any = FakeCall()
    handle_usage(node.context(), call, inspect_pb2.UsageRequest(prefix=prefix, depth=depth, **more), b"")
    node.run_steps()
    assert node.backend.pin_count == 0
    return call


def found(call: Any) -> dict[bytes, tuple[int, int]]:
    """Prefix -> keys and revisions."""
    response = inspect_pb2.UsageResponse.FromString(call.replies[0])
    return {each.prefix: (each.keys, each.revisions) for each in response.prefixes}


@pytest.mark.parametrize("step_keys", [1, 2, 2000])
def test_usage_by_prefix(fake_node: FakeNode, step_keys: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(usage, "KEYS_PER_STEP", step_keys)
    fake_node.put(b"/a/x/1", b"/a/x/1", b"/a/2", b"b", b"c/1", b"/a/" + LONG)
    fake_node.apply((Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=b"c/1"))))
    assert found(query(fake_node)) == {b"/a/": (3, 4), b"": (1, 1), b"c/": (0, 2)}
    assert found(query(fake_node, depth=2)) == {b"/a/x/": (1, 2), b"/a/": (2, 2), b"": (1, 1), b"c/": (0, 2)}
    assert found(query(fake_node, b"/a/")) == {b"/a/x/": (1, 2), b"/a/": (2, 2)}
    assert found(query(fake_node, b"nothing")) == {}


def test_bytes_are_counted_as_they_were_before_compression(fake_node: FakeNode) -> None:
    fake_node.apply((Kind.PUT, raw(rpc_pb2.PutRequest(key=b"k", value=bytes(100_000)))))
    (only,) = inspect_pb2.UsageResponse.FromString(query(fake_node).replies[0]).prefixes
    assert 100_000 < only.bytes < 100_100


def test_few_large_values_are_read_in_a_step(fake_node: FakeNode) -> None:
    """The member does nothing else during a step, and the values may have to come from the disk."""
    for _ in range(4):
        fake_node.put(b"k", value=bytes(600_000))  # too large to be compressed
    call: Any = FakeCall()
    handle_usage(fake_node.context(), call, inspect_pb2.UsageRequest(depth=1), b"")
    [task] = fake_node.tasks
    steps = 1
    while fake_node.scheduler.step(task):
        steps += 1
    assert steps == 3, "one for every two values, and one for the response"
    assert found(call) == {b"": (1, 4)}


def test_invalid_request_is_rejected(fake_node: FakeNode) -> None:
    assert query(fake_node, depth=0).failure[1] == "the depth must be at least 1"
    assert query(fake_node, measure=-1).failure[1] == "the measure must be BYTES, KEYS or REVISIONS"


def test_smallest_prefixes_are_counted_in_their_parent(fake_node: FakeNode) -> None:
    fake_node.put(b"busy/1", b"busy/1", b"busy/1", b"many/1", b"many/2")
    fake_node.put(b"large/1", value=bytes(1000))
    assert found(query(fake_node, limit=1)) == {b"large/": (1, 1), b"": (3, 5)}
    assert found(query(fake_node, limit=1, measure="KEYS")) == {b"many/": (2, 2), b"": (2, 4)}
    assert found(query(fake_node, limit=1, measure="REVISIONS")) == {b"busy/": (1, 3), b"": (3, 3)}


def test_compacted_revisions_are_not_counted(fake_node: FakeNode) -> None:
    fake_node.put(b"old/1", b"old/1", b"new/1", b"new/1", b"gone/1")
    fake_node.apply((Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=b"gone/1"))))
    fake_node.put(b"new/1", b"new/1", b"gone/1")
    fake_node.apply((Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=8))))
    left = found(query(fake_node))
    assert (left[b"old/"], left[b"new/"]) == ((1, 1), (1, 2))
