"""Reads one watch stream, groups its responses by watcher, and checks the invariants of a single stream.

Events must be in order, complete per revision, and within a watcher's lifetime (W-08, W-30, W-54, W-55, W-56).
`watch_driver` compares the streams of the two targets.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

import grpc.aio

from raftkv.pb import rpc_pb2
from tests.differential.differ.client import Target
from tests.support.patience import PATIENCE_S

NO_WATCH_ID: Final = -1
FRAGMENT_BYTES: Final = 1_572_864 + 524_288
"""Responses of this size are fragmented on request (W-80), with the default --max-request-bytes."""


class WatcherState:
    """The responses of one watcher on one target."""

    __slots__ = ("cancelled", "compared", "events", "in_fragments", "last", "released")

    def __init__(self) -> None:
        self.events: list[Any] = []
        self.compared = 0
        """The number of events that have already been compared."""
        self.last = 0
        """mod_revision of the last event."""
        self.in_fragments = False
        self.cancelled: Any = None
        self.released: Any = None
        """The response to the client's cancel, after a compaction had already cancelled the watcher (W-43)."""


class WatchStream:
    """One watch stream on one target."""

    def __init__(self, target: Target, member: int, user: str) -> None:
        self.target = target
        self.created: list[Any] = []
        self.progress: list[Any] = []
        self.watchers: dict[int, WatcherState] = {}
        self.problems: list[str] = []
        self.ended: tuple[int, str] | None = None
        self._fragmented: set[int] = set()
        self._next_is_fragmented = False
        self._call = target.stub("Watch.Watch", member)(metadata=target.metadata(user))
        self._changed = asyncio.Event()
        self._reader = asyncio.create_task(self._read())

    async def create(self, request: Any) -> None:
        """Request one watcher. The previous request must have been confirmed."""
        self._next_is_fragmented = request.fragment
        await self.send(create_request=request)

    async def send(self, **fields: Any) -> None:
        if self.ended is None:
            try:
                await self._call.write(rpc_pb2.WatchRequest(**fields).SerializeToString())
            except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
                await self.until(lambda: self.ended is not None, PATIENCE_S)

    async def close(self) -> None:
        self._call.cancel()
        await self._reader

    async def until(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Wait until the condition holds, the stream closes or the timeout passes. Returns whether it holds."""
        try:
            async with asyncio.timeout(timeout_s):
                while not condition() and self.ended is None:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            pass
        return condition()

    async def _read(self) -> None:
        try:
            async for body in self._call:
                self.take(rpc_pb2.WatchResponse.FromString(body))
                self._changed.set()
            self.ended = (0, "")
        except grpc.aio.AioRpcError as error:
            self.ended = (error.code().value[0], error.details() or "")
        except asyncio.CancelledError:
            self.ended = (1, "cancelled here")
        self._changed.set()

    def take(self, response: Any) -> None:
        """Record one response."""
        watch_id = response.watch_id
        if response.created:
            self.created.append(response)
            if not response.canceled:
                self.watchers[watch_id] = WatcherState()
                self._fragmented.discard(watch_id)
                if self._next_is_fragmented:
                    self._fragmented.add(watch_id)
            if response.events:
                self.problems.append(f"W-02: events in a created response: {response}")
            return
        watcher_state = self.watchers.get(watch_id)
        if not response.events and not response.canceled:
            self.progress.append(response)
        elif (
            watcher_state is not None
            and response.canceled
            and watcher_state.cancelled is not None
            and watcher_state.cancelled.compact_revision
            and watcher_state.released is None
        ):
            watcher_state.released = response
        elif watcher_state is None or watcher_state.cancelled is not None:
            self.problems.append(f"W-08, W-30: response for watcher {watch_id}, which does not exist: {response}")
        elif response.canceled:
            watcher_state.cancelled = response
        else:
            self._take_events(watcher_state, response)

    def _take_events(self, watcher_state: WatcherState, response: Any) -> None:
        revisions = [event.kv.mod_revision for event in response.events]
        # A revision must arrive in one response, or in the fragments of one (W-55).
        minimum = watcher_state.last if watcher_state.in_fragments else watcher_state.last + 1
        if revisions[0] < minimum or revisions != sorted(revisions):
            self.problems.append(f"W-54, W-55: watcher {response.watch_id} got {revisions} after {watcher_state.last}")
        if response.header.revision < revisions[-1]:
            self.problems.append(f"W-56: header revision {response.header.revision} with events up to {revisions[-1]}")
        self._check_fragments(watcher_state, response)
        watcher_state.events.extend(response.events)
        watcher_state.last = revisions[-1]
        watcher_state.in_fragments = response.fragment

    def _check_fragments(self, watcher_state: WatcherState, response: Any) -> None:
        """Responses are fragmented only on request, and then always if they are too large (W-80, W-81, W-82)."""
        requested = response.watch_id in self._fragmented
        whole_is_too_large = response.ByteSize() >= FRAGMENT_BYTES and len(response.events) > 1
        if response.fragment and not requested:
            self.problems.append(f"W-82: watcher {response.watch_id} did not request fragments")
        if requested and whole_is_too_large:
            self.problems.append(f"W-80: watcher {response.watch_id} got {response.ByteSize()} bytes unfragmented")
