"""Follows sampled calls through Raft. Times are taken only for the batches that have such a call.

queue        from the request until its batch is proposed
wal_fsync    from when this member has the entry until it is on its disk, in parallel with:
quorum       from the proposal until this member knows that the entry is committed
apply        from the end of both until the response, including the wait for earlier entries
read_index   a linearizable read waits until the leader has confirmed an index, and that index is applied
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from raftkv.api.forwarded_call import ForwardedCall
from raftkv.api.tracing.calls import APPLY, TracedCall
from raftkv.rpc.grpc.server_call import ServerCall
from raftkv.rpc.service import CallContext
from raftkv.state.apply.batch import origin_of

if TYPE_CHECKING:
    from raftkv.api.context import OfCall
    from raftkv.raft.types import Entry, Ready
    from raftkv.server.callbacks import Context, Read
    from raftkv.server.consensus.proposals import Waiter
    from raftkv.server.node import Node

WAL_FSYNC: Final = "wal_fsync"
QUORUM: Final = "quorum"
READ_INDEX: Final = "read_index"


def _traced_call(context: object) -> TracedCall | None:
    """The wrapper that traces the call of this context, which other wrappers may cover."""
    call: object = context.call if isinstance(context, CallContext) else context
    if isinstance(call, ServerCall):  # the common case, and faster to rule out
        return None
    while isinstance(call, ForwardedCall):
        if isinstance(call, TracedCall):
            return call
        call = call.wrapped
    return None


class Stages:
    def __init__(self, node: Node) -> None:
        self._raft = node.raft
        self._batches: dict[int, list[TracedCall]] = {}
        """By batch number: the sampled writes that are proposed. Each tick removes the batches that are done."""
        self._uncommitted: deque[tuple[int, int, TracedCall]] = deque()
        """The index and term of each one's entry, once this member has it."""
        node.proposals.proposed.subscribe(self._on_proposed)
        node.ready_loop.took.subscribe(self._on_ready)
        node.ready_loop.saved.subscribe(self._on_saved)
        node.ready_loop.ran.subscribe(self._note_commits)
        node.on_tick(self._forget_done)

    def linearizable(self, read: Read[OfCall], context: OfCall) -> None:
        if (traced := _traced_call(context)) is not None:
            read = _timed(traced, read)
        self._raft.linearizable(read, context)

    def _on_proposed(self, number: int, waiters: Sequence[Waiter]) -> None:
        for _, context in waiters:
            if (traced := _traced_call(context)) is not None:
                traced.on_proposed()
                traced.begin(QUORUM)
                self._batches.setdefault(number, []).append(traced)

    def _on_ready(self, ready: Ready) -> None:
        if self._batches:
            for entry, call in self._calls_in(ready.entries):
                call.begin(WAL_FSYNC)
                self._uncommitted.append((entry.index, entry.term, call))
            for _, call in self._calls_in(ready.committed_entries):
                call.end(QUORUM)
                call.begin(APPLY)

    def _on_saved(self, ready: Ready) -> None:
        if self._batches:
            for _, call in self._calls_in(ready.entries):
                call.end(WAL_FSYNC)

    def _note_commits(self) -> None:
        """A Ready has a committed entry only once it is on this disk too, which is not the quorum's time."""
        core = self._raft.core
        while self._uncommitted and self._uncommitted[0][0] <= core.committed:
            _, term, call = self._uncommitted.popleft()
            if term == core.term:  # otherwise another entry may have replaced it
                call.end(QUORUM)

    def _calls_in(self, entries: Iterable[Entry]) -> Iterator[tuple[Entry, TracedCall]]:
        for entry in entries:
            proposer, number = origin_of(entry)
            if proposer == self._raft.member_id:
                for call in self._batches.get(number, []):
                    yield entry, call

    def _forget_done(self, _now_s: float) -> None:
        is_waiting = self._raft.proposals.is_waiting
        self._batches = {number: calls for number, calls in self._batches.items() if is_waiting(number)}


def _timed(call: TracedCall, read: Read[Context]) -> Read[Context]:
    def on_confirmed(context: Context, error: Exception | None) -> None:
        if error is None:
            call.end(READ_INDEX)
        read(context, error)

    call.begin(READ_INDEX)
    return on_confirmed
