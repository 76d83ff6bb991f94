"""Limits how many writes one connection has in the Raft pipeline, so that those of others do not queue behind them.

A connection's further writes wait here, in order, and are proposed as its earlier ones complete.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from raftkv.observability.limit_hits import HITS, Limit
from raftkv.rpc.service import CallContext
from raftkv.server.consensus.proposals import MAX_ABANDONED_BYTES
from raftkv.server.errors import NodeError, TooManyRequests

if TYPE_CHECKING:
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Flow
    from raftkv.server.callbacks import Finish, Propose
    from raftkv.state.apply.results import Result

WINDOW: int = 1024
"""Operations in flight for one connection, which take about 20 ms to apply. One request may exceed it."""
BYTES_PER_OPERATION: Final = 4096


class _Write(CallContext):
    __slots__ = ("finish", "kind", "message", "weight", "window")

    def __init__(
        self, window: _Window, call: Call, finish: Finish[Call], kind: int, message: bytes, weight: int
    ) -> None:
        self.window = window
        self.call = call
        self.finish = finish
        self.kind = kind
        self.message = message
        self.weight = weight


class _Window:
    __slots__ = ("flow", "in_flight", "waiting")

    def __init__(self, flow: Flow) -> None:
        self.flow = flow
        self.in_flight = 0
        self.waiting: deque[_Write] | None = None


class WriteWindows:
    __slots__ = (
        "_added_bytes",
        "_propose",
        "_waiting",
        "_waiting_bytes",
        "_windows",
        "max_waiting",
        "max_waiting_bytes",
    )

    def __init__(self, propose: Propose, max_waiting: int, max_waiting_bytes: int) -> None:
        self._propose = propose
        self.max_waiting = max_waiting
        self.max_waiting_bytes = max_waiting_bytes
        """For all connections together. Beyond either, a write that would have to wait is rejected."""
        self._windows: dict[Flow, _Window] = {}
        """Of the flows with writes in flight."""
        self._waiting = 0
        self._waiting_bytes = 0
        self._added_bytes = 0
        """Of the writes that have begun to wait since `_drop_abandoned`."""

    def propose(self, kind: int, message: bytes, finish: Finish[Call], call: Call, operations: int) -> None:
        """Like `RaftNode.propose`: `finish(call, result)` is called exactly once."""
        flow = call.flow
        if flow is None:
            self._propose(kind, message, finish, call)
            return
        window = self._windows.get(flow)
        if window is None:
            window = self._windows[flow] = _Window(flow)
        write = _Write(window, call, finish, kind, message, operations + len(message) // BYTES_PER_OPERATION)
        if window.in_flight < WINDOW and not window.waiting:
            self._start(write)
        elif self._waiting >= self.max_waiting or self._waiting_bytes + len(message) > self.max_waiting_bytes:
            HITS.add(Limit.WRITES if self._waiting >= self.max_waiting else Limit.WRITE_BYTES)
            finish(call, TooManyRequests())
        else:
            if window.waiting is None:
                window.waiting = deque()
            window.waiting.append(write)
            self._waiting += 1
            self._waiting_bytes += len(message)
            self._added_bytes += len(message)
            if self._added_bytes > MAX_ABANDONED_BYTES:
                self._drop_abandoned()

    def _drop_abandoned(self) -> None:
        """Without a quorum no window advances, while clients time out and send their writes again."""
        self._added_bytes = 0
        abandoned: list[_Write] = []
        for window in self._windows.values():
            waiting = window.waiting
            if waiting is None:
                continue
            for _ in range(len(waiting)):
                write = waiting.popleft()
                if write.cancelled:
                    abandoned.append(write)
                else:
                    waiting.append(write)
        for write in abandoned:
            self._waiting -= 1
            self._waiting_bytes -= len(write.message)
            write.finish(write.call, TooManyRequests())

    def _start(self, write: _Write) -> None:
        message, write.message = write.message, b""
        write.window.in_flight += write.weight
        self._propose(write.kind, message, self._on_finished, write)

    def _on_finished(self, write: _Write, result: Result) -> None:
        window = write.window
        window.in_flight -= write.weight
        if window.waiting:
            # An abandoned write fails because it is dropped, which says nothing about the others.
            error = result if isinstance(result, NodeError) and not write.cancelled else None
            self._advance(window, window.waiting, error)
        if not window.in_flight and self._windows.get(window.flow) is window:
            del self._windows[window.flow]
        write.finish(write.call, result)

    def _advance(self, window: _Window, waiting: deque[_Write], error: NodeError | None) -> None:
        """If an earlier write has failed, the waiting ones fail with it. Otherwise they would time out one window after
        another."""
        while waiting and (error is not None or window.in_flight < WINDOW):
            write = waiting.popleft()
            self._waiting -= 1
            self._waiting_bytes -= len(write.message)
            if error is None and not write.cancelled:
                self._start(write)
            else:
                write.finish(write.call, error or TooManyRequests())
