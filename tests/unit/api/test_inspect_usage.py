"""Inspect.Usage counts the whole store in steps, and releases its pinned transaction."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.api.inspect.usage import Usage
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.state.apply import Kind
from raftkv.state.mvcc import usage
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw

LONG = b"long" * 1000


def query(node: FakeNode, prefix: bytes = b"", depth: int = 1) -> Any:
    call: Any = FakeCall()
    Usage(node.context(), node.store, node.backend, node.scheduler).usage(
        call, inspect_pb2.UsageRequest(prefix=prefix, depth=depth), b""
    )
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
    Usage(fake_node.context(), fake_node.store, fake_node.backend, fake_node.scheduler).usage(
        call, inspect_pb2.UsageRequest(depth=1), b""
    )
    [task] = fake_node.tasks
    steps = 1
    while fake_node.scheduler.step(task):
        steps += 1
    assert steps == 3, "one for the keys, and one for every two values"
    assert found(call) == {b"": (1, 4)}


def test_invalid_depth_is_rejected(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    assert query(fake_node, depth=0).failure[1] == "the depth must be at least 1"
    monkeypatch.setattr(usage, "MAX_PREFIXES", 2)
    fake_node.put(b"a/1", b"b/1", b"c/1")
    assert "use a smaller depth" in query(fake_node).failure[1]


@given(st.binary(max_size=12), st.integers(0, 12), st.integers(1, 5))
def test_prefix_of_returns_a_prefix_of_the_key(key: bytes, begin: int, depth: int) -> None:
    begin = min(begin, len(key))
    prefix = usage.prefix_of(key, begin, depth)
    assert key.startswith(prefix)
    assert prefix == key[:begin] or prefix.endswith(b"/")
