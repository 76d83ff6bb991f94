"""The order in which committed entries are applied and their clients get responses (docs/internals/design.md)."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.errors import status_of
from raftkv.config.loader import load
from raftkv.pb import rpc_pb2
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.consensus import log_writer
from raftkv.server.node import Node
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response, Result
from raftkv.state.mvcc.watch import hub as hub_module
from raftkv.state.mvcc.watch.events import EventBatch
from raftkv.state.mvcc.watch.watchers import Watcher
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.sources


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    """A single-node cluster that fsyncs in a thread."""
    monkeypatch.setattr(log_writer, "KernelSync", SimpleNamespace(open=lambda: None))
    config = load([f"--data-dir={tmp_path}"], {})
    node = Node(asyncio.get_running_loop(), config, boot(config), status_of)
    await node.start()
    yield node
    await node.stop()


class Client:
    """Records the store's revision at the time of each response."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.revisions: list[int] = []

    async def request(self, kind: Kind, request: Any) -> Any:
        """Its result, or the rejection."""
        done: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

        def finish(_context: None, result: Any) -> None:
            self.revisions.append(self.node.store.current_revision)
            done.set_result(result)

        self.node.propose(kind, request.SerializeToString(), finish, None)
        return await done


def value_of(node: Node, key: bytes) -> bytes | None:
    state = node.store.get(node.backend.read(), key)
    return None if state is None else state.value


async def test_client_gets_response_only_after_store_has_its_write(node: Node) -> None:
    """A response may start the client's next request immediately, from within the callback."""
    seen: asyncio.Queue[tuple[Result, int, bytes | None]] = asyncio.Queue()

    def finish(_context: None, result: Result) -> None:
        seen.put_nowait((result, node.store.current_revision, value_of(node, b"k")))

    first = node.store.current_revision + 1
    for revision in range(first, first + 100):
        value = b"%d" % revision
        node.propose(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=value).SerializeToString(), finish, None)
        assert await seen.get() == (Response(revision), revision, value)


async def test_batch_gets_responses_after_all_of_it_is_applied(node: Node) -> None:
    client = Client(node)
    puts = [rpc_pb2.PutRequest(key=b"%d" % number) for number in range(5)]
    results = await asyncio.gather(*(client.request(Kind.PUT, each) for each in puts))
    revision = node.store.current_revision
    assert results == [Response(at) for at in range(revision - 4, revision + 1)]
    assert client.revisions == [revision] * 5


async def test_member_with_hung_fsync_keeps_running_and_acknowledges_nothing(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop must keep running to report the stall, and to end the watches."""
    loop_thread = threading.current_thread()
    is_stuck, is_released = threading.Event(), threading.Event()
    fdatasync = os.fdatasync

    def hang(descriptor: int) -> None:
        assert threading.current_thread() is not loop_thread
        is_stuck.set()
        is_released.wait()
        fdatasync(descriptor)

    client = Client(node)
    ticks: asyncio.Queue[bool] = asyncio.Queue()
    node.on_tick(lambda _now: ticks.put_nowait(is_stuck.is_set()))
    await client.request(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=b"old"))
    monkeypatch.setattr(os, "fdatasync", hang)
    try:
        write = asyncio.ensure_future(client.request(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=b"new")))
        ticks_while_stuck = 0
        while ticks_while_stuck < 3:
            ticks_while_stuck += await ticks.get()
        assert node.log_writer.is_syncing
        assert not write.done()
        assert value_of(node, b"k") == b"old"
    finally:
        monkeypatch.setattr(os, "fdatasync", fdatasync)
        is_released.set()
    assert await write == Response(node.store.current_revision)
    assert value_of(node, b"k") == b"new"


async def test_watchers_get_events_that_were_too_large_to_publish(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """No later write wakes them."""
    monkeypatch.setattr(hub_module, "LIVE_PREV_BYTES", 10)

    class Sink:
        def __init__(self) -> None:
            self.seen: asyncio.Future[EventBatch] = asyncio.get_running_loop().create_future()

        def deliver(self, _watcher: Watcher, batch: EventBatch) -> bool:
            self.seen.set_result(batch)
            return True

        def cancelled(self, _watcher: Watcher, _compact_revision: int) -> None: ...

    client, sink = Client(node), Sink()
    await client.request(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=b"v" * 100))
    node.hub.watch(sink, 0, b"k", b"", prev_kv=True)
    await client.request(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k"))
    batch = await asyncio.wait_for(sink.seen, PATIENCE_S)
    assert b"v" * 100 in batch.body
