"""Bugs in the read and write paths."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raftkv.api.grpc import long_read
from raftkv.raft.raft import Raft
from raftkv.raft.rawnode import RawNode
from raftkv.raft.types import Message, MessageType, SoftState
from raftkv.server.cluster.inbox import ForwardedProposals
from raftkv.server.cluster.leader_changes import LeaderChanges
from raftkv.server.consensus.proposals import Proposals
from raftkv.server.consensus.raft_node import RaftNode
from raftkv.server.consensus.reads import Reads
from raftkv.server.errors import RequestTimedOut
from raftkv.state.auth.errors import PermissionDenied
from raftkv.state.auth.identity import Identity
from raftkv.state.auth.store import AuthStore
from tests.sim.bugs import Replacement, bug


@bug("a leader serves reads without confirming its leadership", workloads="register", faults="partition freeze suspend")
def read_after_losing_leadership() -> Iterator[Replacement]:
    linearizable = RaftNode.linearizable

    def read_as_leader(node: RaftNode, read: Any, context: Any) -> None:
        if node.core.is_leader and node._applier.term == node.core.term:
            read(context, None)
        else:
            linearizable(node, read, context)

    yield RaftNode, "linearizable", read_as_leader


@bug("every member serves linearizable reads from its local store", workloads="register")
def read_from_any_member() -> Iterator[Replacement]:
    yield RaftNode, "linearizable", lambda _node, read, context: read(context, None)


@bug("a confirmed read does not wait until its index is applied", workloads="register", faults="slow_down freeze")
def read_before_applied() -> Iterator[Replacement]:
    on_read_states = Reads.on_read_states
    yield Reads, "on_read_states", lambda reads, states, _applied, now: on_read_states(reads, states, 1 << 62, now)


@bug("a new leader serves reads before its first commit", workloads="register", faults="crash_after_commit")
def read_before_first_commit() -> Iterator[Replacement]:
    yield Raft, "committed_in_term", property(lambda _raft: True)


@bug(
    "the last voter reads without the entries that a removed member has applied",
    operations="shrink",
    symptom="reads at entry",
)
def read_after_shrinking() -> Iterator[Replacement]:
    yield RaftNode, "on_members_changed", lambda _node: None


@bug("a read joins a round that was sent before it began", workloads="register", faults="slow_down")
def read_joins_round_in_flight() -> Iterator[Replacement]:
    def add(reads: Reads, read: Any, context: Any) -> None:
        (reads._in_flight[-1].reads if reads._in_flight else reads._pending).append((read, context))

    yield Reads, "add", add


@bug("a response confirms later read rounds too", workloads="register", faults="slow_down")
def later_rounds_confirmed() -> Iterator[Replacement]:
    take = Reads._take_confirmed

    def take_all(reads: Reads, context: bytes) -> Any:
        return take(reads, reads._in_flight[-1].context if reads._in_flight else context)

    yield Reads, "_take_confirmed", take_all


@bug("a follower forwards some proposals twice", workloads="append or register")
def proposal_forwarded_twice() -> Iterator[Replacement]:
    propose = RawNode._propose_as_follower

    def propose_twice(node: RawNode, entries: Any) -> None:
        propose(node, entries)
        if sum(entries[0].data) % 8 == 0:
            propose(node, entries)

    yield RawNode, "_propose_as_follower", propose_twice


_TWICE = "applies a write twice"


@bug("a forwarded proposal is valid in later terms too", operations="move_leader", faults="depose", symptom=_TWICE)
def proposal_without_term() -> Iterator[Replacement]:
    try_propose = ForwardedProposals._try_propose

    def propose_in_this_term(forwarded: ForwardedProposals, message: Message) -> bool:
        message.term = max(message.term, forwarded._raft.core.term)
        return try_propose(forwarded, message)

    yield ForwardedProposals, "_try_propose", propose_in_this_term


@bug(
    "writes in flight are retried as soon as a new leader is known",
    workloads="append or register",
    faults="crash_after_commit",
    symptom=_TWICE,
)
def write_retried_too_early() -> Iterator[Replacement]:
    on_soft_state = LeaderChanges.on_soft_state

    def retry_at_once(changes: LeaderChanges, soft_state: SoftState) -> None:
        on_soft_state(changes, soft_state)
        if soft_state.lead:
            changes._reconfiguration._proposals.retry_lost(changes._rawnode.term)

    yield LeaderChanges, "on_soft_state", retry_at_once


@bug(
    "a member that installs a snapshot retries all its writes in flight",
    workloads="append or register",
    faults="cut_one_way",
    symptom=_TWICE,
)
def write_retried_after_snapshot() -> Iterator[Replacement]:
    fail_in_flight = Proposals.fail_in_flight

    def retry_unless_stopped(proposals: Proposals, error: Exception) -> None:
        if isinstance(error, RequestTimedOut):
            proposals.retry_lost(1 << 62)
        else:
            fail_in_flight(proposals, error)

    yield Proposals, "fail_in_flight", retry_unless_stopped
    yield Proposals, "drop_abandoned", lambda _proposals: None  # few clients wait as long as a snapshot takes


@bug(
    "a write that was lost with its leader waits for its timeout",
    workloads="append or register",
    faults="depose",
    symptom="a write of term .* still waits",
)
def lost_write_not_retried() -> Iterator[Replacement]:
    yield Proposals, "retry_lost", lambda _proposals, _term: None


@bug(
    "a member reuses proposal ids after a restart",
    workloads="append or register",
    faults="kill slow_down",
)
def proposal_id_reused() -> Iterator[Replacement]:
    yield from _counted_from_one(Proposals)


@bug("a member reuses read ids after a restart", workloads="register", faults="kill slow_down")
def read_id_reused() -> Iterator[Replacement]:
    yield from _counted_from_one(Reads)


def _counted_from_one(part: Any) -> Iterator[Replacement]:
    init = part.__init__
    yield part, "__init__", lambda self, owner, _first, *more, **named: init(self, owner, 1, *more, **named)


@bug("a user who was once allowed to write a key may write it forever", workloads="permission")
def revocation_ignored() -> Iterator[Replacement]:
    check_write = AuthStore.check_write
    allowed: set[tuple[str, bytes]] = set()

    def check_first_write(store: AuthStore, identity: Identity, key: bytes, range_end: bytes = b"") -> None:
        try:
            check_write(store, identity, key, range_end)
        except PermissionDenied:
            if (identity[0], key) not in allowed:
                raise
        else:
            allowed.add((identity[0], key))

    yield AuthStore, "check_write", check_first_write


@bug("a cancelled long read never releases its read transaction", operations="bulk_changes", faults="freeze partition")
def snapshot_never_unpinned() -> Iterator[Replacement]:
    def on_snapshot(backend: Any, scan: Any, steps: Iterator[None]) -> Iterator[None]:
        if not scan.is_done:
            pin = backend.pin()
            scan.txn = pin.txn
            yield
            yield from steps
            pin.close()

    yield long_read, "on_snapshot", on_snapshot


@bug("a leadership transfer never sends TimeoutNow", operations="move_leader", faults="none")
def timeout_now_dropped() -> Iterator[Replacement]:
    send = Raft._send

    def send_others(raft: Raft, message: Message) -> None:
        if message.type is not MessageType.TIMEOUT_NOW:
            send(raft, message)

    yield Raft, "_send", send_others
