"""Notifies the parts of this member when the leader, or this member's role, has changed."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from raftkv.raft.types import NOBODY, Role
from raftkv.server.errors import LeaderChanged

if TYPE_CHECKING:
    from raftkv.raft.types import SoftState
    from raftkv.server.cluster.leadership import Leadership
    from raftkv.server.cluster.lease_keeper import LeaseKeeper
    from raftkv.server.cluster.reconfiguration import Reconfiguration
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.consensus.timeout_errors import TimeoutErrors
    from raftkv.server.counters import Counters
    from raftkv.state.apply.applier import Applier

_log = logging.getLogger(__name__)


class LeaderChanges:
    def __init__(
        self,
        raft: RaftNode,
        applier: Applier,
        timeout_errors: TimeoutErrors,
        leases: LeaseKeeper,
        leadership: Leadership,
        reconfiguration: Reconfiguration,
        counters: Counters,
    ) -> None:
        self._clock = raft.loop.time
        self._rawnode = raft.core
        self._member_id = raft.member_id
        self._applier = applier
        self._timeout_errors = timeout_errors
        self._leases = leases
        self._reads = raft.reads
        self._leadership = leadership
        self._reconfiguration = reconfiguration
        self._counters = counters
        self.leader_id = NOBODY
        """As of the last Ready."""

    def on_soft_state(self, soft_state: SoftState) -> None:
        now = self._clock()
        is_new = soft_state.lead not in (NOBODY, self.leader_id)
        self.leader_id = soft_state.lead
        self._timeout_errors.on_leader(soft_state.lead, now)
        if soft_state.role is not Role.LEADER and self._leases.primary:
            self._leases.demote()
        if is_new:
            self._counters.leader_changes += 1
            if soft_state.role is Role.LEADER and not self._rawnode.is_transferee:
                self._counters.failovers += 1
            self._reads.on_leader_changed(LeaderChanged(), now)
            self._leadership.on_leader(soft_state.lead)
        self._reconfiguration.on_leader_changed()
        fields = {"role": soft_state.role.value, "leader": f"{soft_state.lead:x}", "term": self._rawnode.term}
        _log.info("leadership changed", extra={"kv": fields})
        if is_new:  # in etcd's words, which scripts search for
            _log.info(
                "raft.node: %x elected leader %x at term %d", self._member_id, soft_state.lead, self._rawnode.term
            )

    def on_applied(self, _index: int) -> None:
        """A new leader knows all leases once it has applied the first entry of its term."""
        if self._rawnode.is_leader and not self._leases.primary and self._applier.term == self._rawnode.term:
            self._leases.promote(self._clock())
