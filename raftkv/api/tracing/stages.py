"""Follows sampled calls through Raft. The times are taken once for each batch, and only if it has such a call.

queue        from the request until its batch is proposed
wal_fsync    from when this member has the entry until it is on its disk, in parallel with:
quorum       from the proposal until this member knows that the entry is committed
apply        from then until the response, including the wait for earlier entries
read_index   a linearizable read waits until the leader has confirmed an index, and that index is applied
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.forwarded_call import ForwardedCall
from raftkv.api.tracing.calls import APPLY, TracedCall
from raftkv.state.apply import origin_of

if TYPE_CHECKING:
    from raftkv.raft import Entry, Ready
    from raftkv.server import Node
    from raftkv.server.callbacks import Context, Read
    from raftkv.server.consensus.proposals import Waiter

WAL_FSYNC: Final = "wal_fsync"
QUORUM: Final = "quorum"
READ_INDEX: Final = "read_index"


def _traced_call(call: Any) -> TracedCall | None:
    """The wrapper that traces `call`, which other wrappers may cover."""
    while isinstance(call, ForwardedCall):
        if isinstance(call, TracedCall):
            return call
        call = call.wrapped
    return None


class Stages:
    def __init__(self, node: Node) -> None:
        self._member_id = node.member_id
        self._proposals = node.proposals
        self._linearizable = node.linearizable
        self._batches: dict[int, list[TracedCall]] = {}
        """By batch number: the sampled writes that are proposed. Each tick removes the batches that are done."""
        node.proposals.proposed.subscribe(self._on_proposed)
        node.ready_loop.took.subscribe(self._on_ready)
        node.ready_loop.saved.subscribe(self._on_saved)
        node.on_tick(self._forget_done)

    def linearizable(self, read: Read[Context], context: Context) -> None:
        """`RaftNode.linearizable`. The context of a call's read is the call, or a tuple that starts with it."""
        call = context[0] if isinstance(context, tuple) else context
        if isinstance(call, ForwardedCall) and (traced := _traced_call(call)) is not None:
            read = _timed(traced, read)
        self._linearizable(read, context)

    def _on_proposed(self, number: int, waiters: Sequence[Waiter]) -> None:
        """The context of a call's write is the call, or has it as an attribute."""
        wrapped = [call for _, each in waiters if isinstance(call := getattr(each, "call", each), ForwardedCall)]
        calls = [traced for call in wrapped if (traced := _traced_call(call)) is not None]
        for call in calls:
            call.on_proposed()
            call.begin(QUORUM)
        if calls:
            self._batches[number] = calls

    def _on_ready(self, ready: Ready) -> None:
        if self._batches:
            for call in self._calls_in(ready.entries):
                call.begin(WAL_FSYNC)
            for call in self._calls_in(ready.committed_entries):
                call.end(QUORUM)
                call.begin(APPLY)

    def _on_saved(self, ready: Ready) -> None:
        if self._batches:
            for call in self._calls_in(ready.entries):
                call.end(WAL_FSYNC)

    def _calls_in(self, entries: Iterable[Entry]) -> Iterator[TracedCall]:
        for proposer, number in map(origin_of, entries):
            if proposer == self._member_id:
                yield from self._batches.get(number, ())

    def _forget_done(self, _now_s: float) -> None:
        self._batches = {number: calls for number, calls in self._batches.items() if self._proposals.is_waiting(number)}


def _timed(call: TracedCall, read: Read[Context]) -> Read[Context]:
    def on_confirmed(context: Context, error: Exception | None) -> None:
        if error is None:
            call.end(READ_INDEX)
        read(context, error)

    call.begin(READ_INDEX)
    return on_confirmed
