"""Inspect.Changes and Value: they run in steps, and hide compacted revisions."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftkv.api.inspect import keys as module
from raftkv.api.inspect.keys import Keys
from raftkv.pb import inspect_pb2 as pb
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.scheduler import Scheduler
from raftkv.state.apply.batch import Kind
from tests.support.async_waiting import until
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw


def keys_of(node: FakeNode, loop: Any = None) -> Keys:
    """`loop`: only Inspect.Value decodes in a thread."""
    if loop is not None:
        node.loop, node.scheduler = loop, Scheduler(loop, lambda failure: pytest.fail(str(failure)))
    return Keys(node.context())


def changes_of(node: FakeNode, key: bytes, **more: Any) -> pb.ChangesResponse:
    call: Any = FakeCall()
    keys_of(node).changes(call, pb.ChangesRequest(key=key, **more), b"")
    node.run_steps()
    return pb.ChangesResponse.FromString(call.replies[0])


def delete(node: FakeNode, key: bytes, end: bytes = b"") -> None:
    node.apply((Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=key, range_end=end))))


def compact(node: FakeNode, revision: int) -> None:
    node.apply((Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=revision))))


def test_changes_are_the_newest_first(fake_node: FakeNode) -> None:
    fake_node.put(b"k", b"other", b"k")
    delete(fake_node, b"k")
    fake_node.put(b"k")
    found = changes_of(fake_node, b"k")
    assert [(each.revision, each.is_delete, each.version) for each in found.changes] == [
        (6, False, 1),
        (5, True, 0),
        (4, False, 2),
        (2, False, 1),
    ]
    assert not found.more
    few = changes_of(fake_node, b"k", limit=2)
    assert (len(few.changes), few.more) == (2, True)
    assert not changes_of(fake_node, b"nothing").changes


def test_large_values_are_parsed_one_per_step(fake_node: FakeNode) -> None:
    """The member does nothing else during a step, and parsing a large object takes tens of milliseconds."""
    for _ in range(5):
        fake_node.put(b"k", value=b'{"a": "' + bytes(100_000) + b'"}')
    call: Any = FakeCall()
    keys_of(fake_node).changes(call, pb.ChangesRequest(key=b"k"), b"")
    [task] = fake_node.tasks
    steps = 1
    while fake_node.scheduler.step(task):
        steps += 1
    assert steps == 5
    assert len(pb.ChangesResponse.FromString(call.replies[0]).changes) == 5


def test_changes_survive_a_defragmentation_between_steps(fake_node: FakeNode) -> None:
    for _ in range(3):
        fake_node.put(b"k", value=bytes(100_000))
    call: Any = FakeCall()
    keys_of(fake_node).changes(call, pb.ChangesRequest(key=b"k"), b"")
    [task] = fake_node.tasks
    assert fake_node.scheduler.step(task)

    job = fake_node.backend.begin_defragment()
    job.run()
    fake_node.backend.finish_defragment(job)

    fake_node.run_steps()
    assert len(pb.ChangesResponse.FromString(call.replies[0]).changes) == 3


@pytest.mark.parametrize(("revision", "left"), [(2, [6, 5, 4, 2]), (4, [6, 5, 4]), (5, [6]), (6, [6])])
def test_what_was_compacted_is_not_shown(fake_node: FakeNode, revision: int, left: list[int]) -> None:
    """Even before it is removed from disk."""
    fake_node.put(b"k", b"other", b"k")
    delete(fake_node, b"k")
    fake_node.put(b"k")
    compact(fake_node, revision)
    assert [each.revision for each in changes_of(fake_node, b"k").changes] == left


async def test_every_listed_change_can_be_read(fake_node: FakeNode) -> None:
    """Also the newest one from before a compaction."""
    for key, value in ((b"k", b"1"), (b"k", b"2"), (b"other", b""), (b"other", b""), (b"k", b"3")):
        fake_node.put(key, value=value)
    compact(fake_node, 5)

    async def read(revision: int) -> Any:
        call: Any = FakeCall()
        request = pb.ValueRequest(key=b"k", revision=revision)
        keys_of(fake_node, asyncio.get_running_loop()).value(call, request, b"")
        await until(lambda: call.replies or call.failure)
        return call.failure[0] if call.failure else pb.ValueResponse.FromString(call.replies[0]).text

    assert [each.revision for each in changes_of(fake_node, b"k").changes] == [6, 3]
    assert [await read(revision) for revision in (6, 3)] == ["3", "2"]
    assert [await read(revision) for revision in (2, 7)] == [Code.OUT_OF_RANGE] * 2


def test_raw_value_is_complete_and_survives_a_compaction(fake_node: FakeNode) -> None:
    value = b"\xff" * (module.MAX_DECODED_BYTES + 1)
    fake_node.put(b"k", b"other", value=value)
    compact(fake_node, 3)
    call: Any = FakeCall()
    keys_of(fake_node).value(call, pb.ValueRequest(key=b"k", revision=2, raw=True), b"")
    fake_node.run_steps()
    assert pb.ValueResponse.FromString(call.replies[0]).kv.value == value


async def test_masked_secret_still_shows_that_it_changed(fake_node: FakeNode) -> None:
    """The console asks for each revision alone, and compares the texts."""
    for password in (b"horse", b"zebra", b"horse"):
        fake_node.put(b"k", value=b'{"apiVersion": "v1", "kind": "Secret", "data": {"password": "%s"}}' % password)

    async def read(revision: int) -> str:
        call: Any = FakeCall()
        request = pb.ValueRequest(key=b"k", revision=revision)
        keys_of(fake_node, asyncio.get_running_loop()).value(call, request, b"")
        await until(lambda: call.replies)
        return pb.ValueResponse.FromString(call.replies[0]).text

    first, second, third = [await read(revision) for revision in (2, 3, 4)]
    assert first == third != second
    assert "horse" not in first


@pytest.mark.parametrize("shows_secrets", [False, True])
async def test_a_secret_is_flagged_if_there_is_something_to_reveal(fake_node: FakeNode, shows_secrets: bool) -> None:
    secret = b'{"kind": "Secret", "apiVersion": "v1", "data": {"password": "horse%s"}}'

    async def is_secret(value: bytes, is_raw: bool = False) -> bool:
        fake_node.put(b"/secrets/a/b", value=value)
        call: Any = FakeCall()
        request = pb.ValueRequest(key=b"/secrets/a/b", show_secrets=shows_secrets, raw=is_raw)
        keys_of(fake_node, asyncio.get_running_loop()).value(call, request, b"")
        await until(lambda: call.replies)
        response = pb.ValueResponse.FromString(call.replies[0])
        assert shows_secrets or not response.is_secret or "horse" not in response.text
        return response.is_secret

    assert await is_secret(secret % b"")
    assert await is_secret(secret % (b"x" * module.MAX_DECODED_BYTES))
    assert not await is_secret(secret % b"", is_raw=True)
    assert not await is_secret(b"horse")
    assert not await is_secret(b"k8s:enc:aescbc:v1:key1:horse")


def test_internal_error_fails_only_the_call(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_node.put(b"k")
    monkeypatch.setattr(module, "parse_event", lambda _: 1 / 0)
    call: Any = FakeCall()
    keys_of(fake_node).changes(call, pb.ChangesRequest(key=b"k"), b"")
    fake_node.run_steps()
    assert "division by zero" in call.failure[1]


async def test_a_value_that_cannot_be_decoded_is_rejected(fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is decoded in a thread. The client must not wait forever."""
    fake_node.put(b"k")
    monkeypatch.setattr(module, "readable", lambda *_: 1 / 0)
    call: Any = FakeCall()

    keys_of(fake_node, asyncio.get_running_loop()).value(call, pb.ValueRequest(key=b"k"), b"")
    await until(lambda: call.failure)
    assert "division by zero" in call.failure[1]


def test_a_value_that_is_too_long_for_an_object_is_not_parsed(fake_node: FakeNode) -> None:
    """The member does nothing else meanwhile."""
    managed = b'{"metadata": {"managedFields": [{"manager": "m"}]}, "a": "%s"}'
    fake_node.put(b"k", value=managed % b"")
    fake_node.put(b"k", value=managed % (b"x" * module.MAX_DECODED_BYTES))
    assert [each.manager for each in changes_of(fake_node, b"k").changes] == ["", "m"]
