"""As leader, writes the remaining time of leases to the log, and takes it back when they are renewed after all.

Each round begins with a checkpoint of no lease. Once that is applied, the leader knows that it had a quorum and could
write when the round began, and saves what was due then. So time without a working leader is never saved, and a leader
whose writes are held up does not make renewals depend on them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.state.apply import Kind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from raftkv.server.callbacks import Context, Finish, Propose
    from raftkv.state.apply import Result
    from raftkv.state.lease import Lessor

LEASES_PER_ROUND: Final = 500
"""With two rounds a second, leases are saved as fast as they can expire."""


class LeaseCheckpoints:
    """Serves one term. What it proposes is rejected in any other."""

    __slots__ = ("_clock", "_has_space_for", "_is_in_round", "_lessor", "_propose", "_term", "_unapplied")

    def __init__(
        self,
        lessor: Lessor,
        propose: Propose,
        term: int,
        clock: Callable[[], float],
        has_space_for: Callable[[int, bytes], bool],
    ) -> None:
        self._lessor = lessor
        self._propose = propose
        self._term = term
        self._clock = clock
        self._has_space_for = has_space_for
        self._is_in_round = False
        self._unapplied: set[int] = set()
        """Leases whose checkpoints were proposed and may still be applied."""

    def __contains__(self, lease_id: int) -> bool:
        """Whether the next leader might give this lease less than its TTL. Raises LeaseNotFound."""
        return lease_id in self._unapplied or self._lessor.has_checkpoint(lease_id)

    def reset(self, lease_id: int, finish: Finish[Context], context: Context) -> None:
        """Give the lease its whole TTL under the next leader. In the log this follows all its checkpoints."""
        self._propose(Kind.LEASE_CHECKPOINT, self._encode([(lease_id, 0)]), finish, context)

    def save_due(self, heard_s: float) -> None:
        """Begin a round if one is needed. `heard_s`: all renewals that arrived before this time have been handled."""
        if not self._is_in_round and (self._unapplied or self._lessor.has_due_checkpoints(heard_s)):
            self._is_in_round = True
            self._propose(Kind.LEASE_CHECKPOINT, self._encode(()), self._on_confirmed, heard_s)

    def _on_confirmed(self, heard_s: float, result: Result) -> None:
        self._is_in_round = False
        if isinstance(result, Exception):
            return
        self._settle()  # a round that timed out has been applied by now, or never will be
        due = self._lessor.due_checkpoints(heard_s, LEASES_PER_ROUND)
        message = self._encode(due)
        # Without these checkpoints, the next leader only gives the leases more time.
        if due and self._has_space_for(Kind.LEASE_CHECKPOINT, message):
            self._is_in_round = True
            self._unapplied = {lease_id for lease_id, _ in due}
            self._propose(Kind.LEASE_CHECKPOINT, message, self._on_saved, None)

    def _on_saved(self, _context: None, result: Result) -> None:
        self._is_in_round = False
        if not isinstance(result, Exception):
            self._settle()

    def _settle(self) -> None:
        """Forget the last round, and take back what it got wrong: a checkpoint names only an id, which may have been
        revoked and granted again just before it in the log."""
        now = self._clock()
        for lease_id in self._unapplied:
            if self._lessor.is_checkpoint_too_short(lease_id, now):
                self.reset(lease_id, lambda _context, _result: None, None)
        self._unapplied.clear()

    def _encode(self, leases: Iterable[tuple[int, int]]) -> bytes:
        message = peer_pb2.LeaseCheckpoints(term=self._term)
        for lease_id, remaining_s in leases:
            message.leases.add(ID=lease_id, remaining_s=remaining_s)
        return message.SerializeToString()
