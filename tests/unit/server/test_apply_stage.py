"""The order in which committed entries are applied and their clients answered (docs/internals/design.md)."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.errors import status_of
from raftkv.config import load
from raftkv.pb import rpc_pb2
from raftkv.server import Node, boot
from raftkv.server.consensus import log_writer
from raftkv.state.apply import Kind, Response, Result
from raftkv.state.mvcc.watch import EventBatch, Watcher
from raftkv.state.mvcc.watch import hub as hub_module

pytestmark = pytest.mark.sources


def play(directory: Path, story: Callable[[Node], Awaitable[None]], *, fsync: bool = False) -> None:
    async def scenario() -> None:
        config = load([f"--data-dir={directory}", *([] if fsync else ["--unsafe-no-fsync"])], {})
        node = Node(asyncio.get_running_loop(), config, boot(config), status_of)
        await node.start()
        try:
            await story(node)
        finally:
            await node.stop()

    asyncio.run(scenario())


class Witness:
    """Notes the store's revision at the moment of each response."""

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


def test_a_client_gets_its_response_only_when_the_store_has_its_write(tmp_path: Path) -> None:
    """A response may start the client's next request at once, from within the callback."""

    async def story(node: Node) -> None:
        seen: asyncio.Queue[tuple[Result, int, bytes | None]] = asyncio.Queue()

        def finish(_context: None, result: Result) -> None:
            seen.put_nowait((result, node.store.current_revision, value_of(node, b"k")))

        first = node.store.current_revision + 1
        for revision in range(first, first + 100):
            value = b"%d" % revision
            node.propose(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=value).SerializeToString(), finish, None)
            assert await seen.get() == (Response(revision), revision, value)

    play(tmp_path, story)


@pytest.mark.parametrize(
    ("kind", "request_"),
    [
        (Kind.PUT, rpc_pb2.PutRequest(key=b"k", prev_kv=True)),
        (Kind.PUT, rpc_pb2.PutRequest(key=b"k", lease=404)),
        (Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k")),
    ],
    ids=["previous value", "lease", "delete"],
)
def test_what_the_store_has_to_say_is_awaited(tmp_path: Path, kind: Kind, request_: Any) -> None:
    async def story(node: Node) -> None:
        await Witness(node).request(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=b"old"))
        witness = Witness(node)
        await witness.request(kind, request_)
        assert witness.revisions == [node.store.current_revision]

    play(tmp_path, story)


def test_a_batch_gets_its_responses_when_the_store_has_all_of_it(tmp_path: Path) -> None:
    async def story(node: Node) -> None:
        witness = Witness(node)
        puts = [rpc_pb2.PutRequest(key=b"%d" % number) for number in range(5)]
        results = await asyncio.gather(*(witness.request(Kind.PUT, each) for each in puts))
        revision = node.store.current_revision
        assert results == [Response(at) for at in range(revision - 4, revision + 1)]
        assert witness.revisions == [revision] * 5

    play(tmp_path, story)


def test_a_single_member_whose_fsync_hangs_keeps_running_and_acknowledges_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop also serves /livez. A probe that hung with the disk would have the member killed."""
    monkeypatch.setattr(log_writer, "KernelSync", SimpleNamespace(open=lambda: None))
    loop_thread = threading.current_thread()
    is_stuck, is_released = threading.Event(), threading.Event()
    fdatasync = os.fdatasync

    def hang(descriptor: int) -> None:
        assert threading.current_thread() is not loop_thread
        is_stuck.set()
        is_released.wait()
        fdatasync(descriptor)

    async def story(node: Node) -> None:
        witness = Witness(node)
        ticks: asyncio.Queue[bool] = asyncio.Queue()
        node.on_tick(lambda _now: ticks.put_nowait(is_stuck.is_set()))
        await witness.request(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=b"old"))
        monkeypatch.setattr(os, "fdatasync", hang)
        try:
            write = asyncio.ensure_future(witness.request(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=b"new")))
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

    play(tmp_path, story, fsync=True)


def test_watchers_get_what_was_too_large_to_publish(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Though nothing else wakes them."""
    monkeypatch.setattr(hub_module, "LIVE_PREV_BYTES", 10)

    class Sink:
        def __init__(self) -> None:
            self.seen: asyncio.Future[EventBatch] = asyncio.get_running_loop().create_future()

        def deliver(self, _watcher: Watcher, batch: EventBatch) -> bool:
            self.seen.set_result(batch)
            return True

        def cancelled(self, _watcher: Watcher, _compact_revision: int) -> None: ...

    async def story(node: Node) -> None:
        witness, sink = Witness(node), Sink()
        await witness.request(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=b"v" * 100))
        node.hub.watch(sink, 0, b"k", b"", prev_kv=True)
        await witness.request(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"k"))
        batch = await asyncio.wait_for(sink.seen, 5)
        assert b"v" * 100 in batch.body

    play(tmp_path, story)
