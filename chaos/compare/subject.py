"""One of the two clusters that are compared."""

from __future__ import annotations

import asyncio
from time import monotonic
from typing import Final

from chaos.faults.nemesis import leader_of
from chaos.harness.access import PLAIN
from chaos.harness.admin import TIMEOUT_S, GaveUpError
from chaos.harness.cluster import Cluster
from chaos.harness.member import Member, State
from raftkv.client import AsyncClient, EtcdError, Status

RECOVERY_TIMEOUT_S: Final = 60.0
_PROBE_TIMEOUT_S: Final = 1.0
_POLL_S: Final = 0.2


class Subject:
    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name: Final = name
        self.cluster: Final = cluster
        self.members = cluster.members
        """The leader first, as of the last `find_leader`."""

    @property
    def leader(self) -> Member:
        return self.members[0]

    def clients(self) -> list[AsyncClient]:
        """One for each member. Their endpoints are ordered by role, so they fail over alike in both clusters."""
        endpoints = [member.endpoint for member in self.members]
        return [PLAIN.client(endpoints[first:] + endpoints[:first], TIMEOUT_S) for first in range(len(endpoints))]

    async def find_leader(self) -> int:
        """Waits for recovery, updates `members`, and returns the term. Raises GaveUpError."""
        leader, term = await self.recover()
        self.members = sorted(self.cluster.members, key=lambda member: member.name != leader)
        return term

    async def recover(self) -> tuple[str, int]:
        """Waits until all members serve linearizable reads in the same term. Returns the leader's name and the term.
        Raises GaveUpError."""
        give_up_s = monotonic() + RECOVERY_TIMEOUT_S
        while monotonic() < give_up_s:
            self.cluster.detect_crashes()
            if self.cluster.crashes:
                raise GaveUpError(f"{self.name}: {self.cluster.crashes[0]}")
            found = await asyncio.gather(*map(_status_if_serving, self.members))
            statuses = {member.name: status for member, status in zip(self.members, found, strict=True) if status}
            terms = {status.raft_term for status in statuses.values()}
            if all(found) and len(terms) == 1 and (leader := leader_of(statuses)):
                return leader, terms.pop()
            await asyncio.sleep(_POLL_S)
        raise GaveUpError(f"{self.name}: not all members serve reads after {RECOVERY_TIMEOUT_S:g} s")

    async def restart(self, member: Member) -> None:
        """Stops it with SIGTERM, starts it, and waits for recovery. Raises GaveUpError."""
        member.state = State.DOWN
        await asyncio.to_thread(member.process.stop)
        member.start()
        await self.recover()


async def _status_if_serving(member: Member) -> Status | None:
    async with PLAIN.client(member.endpoint, _PROBE_TIMEOUT_S) as client:
        try:
            await client.get("probe")
            return await client.maintenance.status()
        except EtcdError:
            return None
