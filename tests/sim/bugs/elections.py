"""Bugs in early elections and leader priorities."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from raftkv.raft.raft import Raft
from raftkv.raft.types import Message, MessageType
from raftkv.server.cluster.failover import Failover
from raftkv.server.cluster.leader_priority import LeaderPriority
from raftkv.server.transport import link as link_module
from raftkv.server.transport.link import Link
from raftkv.server.transport.service import PeerService
from tests.sim.bugs import Replacement, bug

_DEPOSED: Final = "was deposed in term .* although it was healthy"


@bug("a closed connection is taken for the leader's death", faults="reset_connections", symptom=_DEPOSED)
def reset_taken_for_death() -> Iterator[Replacement]:
    on_closed = Link.on_closed

    def on_closed_as_refused(link: Link, *status: Any) -> None:
        on_closed(link, *status)
        link.refused_s = link._loop.time()

    yield Link, "on_closed", on_closed_as_refused


@bug("a leader that refuses connections counts as gone while it still sends", faults="restart_proxy", symptom=_DEPOSED)
def heartbeats_ignored() -> Iterator[Replacement]:
    init = Failover.__init__

    def init_with_outgoing(failover: Failover, *arguments: Any) -> None:
        init(failover, *arguments)
        owner = failover._links._owner
        on_link_down = owner.on_link_down

        def suspect(peer_id: int) -> None:
            on_link_down(peer_id)
            failover.on_disconnected(peer_id)

        owner.on_link_down = suspect

    yield Failover, "__init__", init_with_outgoing
    yield PeerService, "hears_from", lambda _service, _member_id: False


@bug("a voter gives up its leader on a candidate's word", faults="break_link", symptom=_DEPOSED)
def evidence_of_another_trusted() -> Iterator[Replacement]:
    step = Raft.step

    def step_trusting(raft: Raft, message: Message) -> None:
        if message.type in (MessageType.PRE_VOTE, MessageType.VOTE):
            raft.forget_leader()
        step(raft, message)

    yield Raft, "step", step_trusting


@bug("a member that lost all its connections blames the leader", faults="restart_shared_proxy", symptom=_DEPOSED)
def network_failure_taken_for_death() -> Iterator[Replacement]:
    yield Failover, "_has_kept_quorum", lambda _failover, _suspicion: True


@bug(
    "a leader that was restarted at once still counts as the leader",
    faults="kill_leader",
    symptom="waited for the election timeout",
)
def restart_not_noticed() -> Iterator[Replacement]:
    is_gone = Failover._is_gone
    yield Failover, "_is_gone", lambda failover, link, *times: not link.up and is_gone(failover, link, *times)


@bug("heartbeats wait behind large entries", faults="congest congest_catch_up", symptom=_DEPOSED)
def heartbeats_behind_entries() -> Iterator[Replacement]:
    yield link_module, "is_bulk", lambda _message: True


@bug("a leader hands over to a member of the same priority", faults="break_link", symptom=_DEPOSED)
def equal_priority_preferred() -> Iterator[Replacement]:
    yield LeaderPriority, "_is_preferred", lambda own, link, _: link.leader_priority >= own._priority and link.can_lead


@bug("a lower priority is preferred", faults="kill_leader", symptom="no member with the highest priority")
def lower_priority_preferred() -> Iterator[Replacement]:
    yield LeaderPriority, "_is_preferred", lambda own, link, _: link.leader_priority < own._priority and link.can_lead
