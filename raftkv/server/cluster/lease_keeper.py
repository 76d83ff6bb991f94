"""As leader, renews leases and revokes those that have expired.

An expired lease is revoked through the log, as a client would do it; no member drops a lease by its own clock. This
part limits how many are revoked at a time; the lessor knows the deadlines.
"""

from __future__ import annotations

import math
import secrets
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

from raftkv.pb import peer_pb2
from raftkv.server.callbacks import Context
from raftkv.server.cluster.ending_leases import EndingLeases, lease_ended_by
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response, Result
from raftkv.state.lease.errors import LeaseError
from raftkv.system.garbage import detached

if TYPE_CHECKING:
    from raftkv.server.callbacks import Propose
    from raftkv.server.cluster.lease_checkpoints import LeaseCheckpoints
    from raftkv.server.consensus.proposals import Proposals
    from raftkv.state.lease.lessor import Lessor

SCAN_INTERVAL_S: Final = 0.5
MAX_IN_FLIGHT: Final = 500
"""Revokes that are proposed and not applied yet. With two scans a second this limits expiry to 1000 leases a second, as
in etcd. etcd has at most 16 in flight because each needs a log entry; here they share one."""

Renewed: TypeAlias = Callable[[Context, int | Exception], None]
"""Gets the TTL in seconds."""


class LeaseKeeper:
    def __init__(
        self,
        lessor: Lessor,
        propose: Propose,
        term: Callable[[], int],
        clock: Callable[[], float],
        election_timeout_s: float,
        late_s: float,
        has_space_for: Callable[[int, bytes], bool],
        checkpoints: LeaseCheckpoints,
    ) -> None:
        """`term`: the current term. `late_s`: ticks further apart than this mean that the process was suspended.
        `has_space_for`: see `DiskSpace.fits_request`."""
        self._checkpoints = checkpoints
        self._clock = clock
        self._has_space_for = has_space_for
        self._lessor = lessor
        self._propose = propose
        self._term = term
        self._leader_term = 0
        """The term in which this member became leader. Proposals carry it, and are rejected in a later one. By the time
        of a proposal, the current term may already be that of the next leader."""
        self._extend_s = election_timeout_s
        self._late_s = late_s
        self._last_tick_s = 0.0
        self._last_scan_s = 0.0
        self._suspended_s = math.inf
        """Since when renewals were held up: in the sockets of this process while it was suspended, or behind others
        that waited for a quorum. inf: all were read."""
        self._arrivals_s: deque[float] = deque()
        """Of the renewals that wait for a quorum to confirm this leader, oldest first."""
        self._in_flight = 0
        self._postponed: set[int] = set()
        """Expired leases for whose revocation there was no disk space."""
        self.expired = 0
        """etcd_debugging_server_lease_expired_total"""

    @property
    def primary(self) -> bool:
        """This member leads and has applied the first entry of its term, so it knows every lease."""
        return self._lessor.is_primary

    @property
    def lacks_space(self) -> bool:
        return bool(self._postponed)

    def promote(self, now: float) -> None:
        self._leader_term = self._term()
        self._checkpoints.begin_term(self._leader_term)
        self._last_tick_s = now
        self._suspended_s = math.inf
        self._lessor.promote(now, self._extend_s, checkpoints=self._checkpoints.is_enabled)

    def demote(self) -> None:
        self._lessor.demote()
        self._postponed.clear()

    def on_tick(self, now: float) -> None:
        self._note_suspension(self._last_tick_s, now)
        self._last_tick_s = now
        if not self.primary or now - self._last_scan_s < SCAN_INTERVAL_S:
            return
        self._last_scan_s = now
        self._suspended_s = math.inf
        self._postponed = {each for each in self._postponed if each in self._lessor}
        capacity = MAX_IN_FLIGHT - self._in_flight
        for lease_id in self._lessor.expired(now, capacity, self._handled_until_s) if capacity else ():
            # With the term: if another member leads by the time this is applied, it is ignored (see apply).
            message = peer_pb2.LeaseExpiry(ID=lease_id, term=self._leader_term).SerializeToString()
            if self._has_space_for(Kind.LEASE_EXPIRE, message):
                self._in_flight += 1
                self._propose(Kind.LEASE_EXPIRE, message, self._on_revoked, None)
            else:
                self._postponed.add(lease_id)  # the lessor returns it again later
        self._checkpoints.save_due(min(now, self._handled_until_s))

    def withdraw_outdated(self, proposals: Proposals, ending: EndingLeases) -> None:
        """Call it before the queue enters the log. No expiry may follow the end of its lease (`ending_leases`)."""
        queue = proposals.queue
        if not self._in_flight or all(kind != Kind.LEASE_EXPIRE for kind, _ in queue):
            return
        ended, gone = ending.ids(), []
        until_s = min(self._clock(), self._handled_until_s)
        for kind, message in queue:
            lease_id = lease_ended_by(kind, message)
            is_expiry = kind == Kind.LEASE_EXPIRE
            gone.append(is_expiry and (lease_id in ended or not self._lessor.has_expired(lease_id, until_s)))
            ended.add(lease_id)
        self._in_flight -= len(proposals.withdraw(gone))

    def _note_suspension(self, since_s: float, now: float) -> None:
        """After a suspension, handle the renewals that wait before the next scan. Not twice in a row: otherwise a
        process that is always late would never expire a lease."""
        if now - since_s > self._late_s and self._suspended_s == math.inf:
            self._suspended_s = since_s
            self._last_scan_s = now

    @property
    def _handled_until_s(self) -> float:
        """All renewals that arrived before this time have been handled, so only earlier deadlines have passed."""
        arrival_s = self._arrivals_s[0] if self._arrivals_s else math.inf
        return min(self._suspended_s, arrival_s, self._checkpoints.waiting_since_s)

    def begin_renewal(self, now: float) -> None:
        """A renewal has arrived. No lease that is alive now expires before the matching `end_renewal`."""
        self._arrivals_s.append(now)

    def end_renewal(self, now: float) -> None:
        """The oldest renewal was made, or has failed."""
        self._note_suspension(self._arrivals_s.popleft(), now)

    def new_id(self) -> int:
        """A positive int64 that no lease has now."""
        while (lease_id := secrets.randbits(63)) == 0 or lease_id in self._lessor:
            pass
        return lease_id

    def renew(self, lease_id: int, now: float, finish: Renewed[Context], context: Context) -> None:
        """Raises like `Lessor.renew`. Calls `finish(context, ttl_s)`, possibly synchronously, once every later leader
        will also grant the full TTL; or with an error if that is not certain.

        A remaining TTL that was checkpointed, or is being checkpointed, predates the renewal, so it is reset.
        """
        self._note_suspension(self._last_tick_s, now)
        ttl_s = self._lessor.renew(lease_id, now, self._handled_until_s)
        if lease_id in self._checkpoints:
            self._checkpoints.reset(lease_id, now, partial(self._on_reset, lease_id, now, partial(finish, context)))
        else:
            finish(context, ttl_s)

    def _on_reset(
        self, lease_id: int, since_s: float, finish: Callable[[int | Exception], None], error: Exception | None
    ) -> None:
        """Restart the timer once more. The commit may have taken seconds, in which the holder waited instead of
        renewing, and etcd's clients count the TTL from the response."""
        now = self._clock()
        self._note_suspension(since_s, now)
        try:
            ttl_s = self._lessor.restart_timer(lease_id, now, min(since_s, self._handled_until_s))
        except LeaseError as failure:
            finish(error or detached(failure))
        else:
            finish(error or ttl_s)

    def _on_revoked(self, _context: None, result: Result) -> None:
        self._in_flight -= 1
        if isinstance(result, Response):
            self.expired += 1
