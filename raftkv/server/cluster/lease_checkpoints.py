"""As leader, writes the remaining time of leases to the log, and resets it when they are renewed after all.

A *round* of checkpoints begins with an empty one, which takes the route of any write. Once that is applied, the leader
knows that it had a quorum when the round began, and saves what was due then. So time without a working leader is never
saved. If the empty one was slow, the round saves nothing: a late renewal would have to wait for two such writes.

A renewal waits for its reset, and must not wait for a long delete or a defragmentation. So resets go straight into the
log, and count once they are committed: every later leader applies them before it starts any timer. Checkpoints go the
same way, or a reset could overtake them.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.raft.errors import ProposalDropped
from raftkv.server.consensus.log_writer import FRAME_BYTES
from raftkv.server.consensus.time_marks import NO_PROPOSER
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.state.lease.errors import NotPrimaryLessor

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from raftkv.server.cluster.ending_leases import EndingLeases
    from raftkv.server.consensus.log_writer import LogWriter
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.maintenance.disk_space import DiskSpace
    from raftkv.state.apply.results import Result
    from raftkv.state.lease.lessor import Lessor

LEASES_PER_ENTRY: Final = 500
"""Checkpoints or resets in one entry. With two rounds a second, leases are saved as fast as they can expire."""
MAX_WRITE_S: Final = 1.0
"""A write is slow if it takes longer than the unit in which holders count their TTL."""


@dataclass(slots=True)
class _Reset:
    """Undoes the checkpoint of a lease, by saving a remaining time of 0."""

    lease_id: int
    since_s: float
    finish: Callable[[Exception | None], None]
    index: int | None = None
    """The index of the entry with this reset. None until that is appended."""


class LeaseCheckpoints:
    def __init__(
        self,
        raft: RaftNode,
        lessor: Lessor,
        log: LogWriter,
        space: DiskSpace,
        ending: EndingLeases,
        *,
        timeout_s: float,
        is_enabled: bool,
    ) -> None:
        """`timeout_s`: how long a reset may take. `is_enabled`: the feature gate. Without it, the checkpoints of an
        earlier leader are still reset."""
        self._raft = raft
        self._core = raft.core
        self._lessor = lessor
        self._log = log
        self._space = space
        self._ending = ending
        self._timeout_s = timeout_s
        self.is_enabled: Final = is_enabled
        self.lacked_space = False
        """The last entry was not appended for that reason."""
        self._term = 0
        self._is_confirming = False
        """The empty checkpoint that begins a round is not applied yet."""
        self._unapplied: set[int] = set()
        """Leases whose checkpoints are in the entry at `_saved_index`, until that is applied."""
        self._saved_index = 0
        self._resets: deque[_Reset] = deque()
        """The resets that have not finished, oldest first."""

    def begin_term(self, term: int) -> None:
        """This member leads, and has applied all that remains of earlier terms."""
        self.fail_all(NotPrimaryLessor())
        self._term = term
        self._unapplied.clear()

    def __contains__(self, lease_id: int) -> bool:
        """Whether the next leader might give this lease less than its TTL. Raises LeaseNotFound."""
        return lease_id in self._unapplied or self._lessor.has_checkpoint(lease_id)

    # --- saving -------------------------------------------------------------------------------------------------------

    def save_due(self, handled_until_s: float) -> None:
        """Begin a round if one is needed. All renewals that arrived before `handled_until_s` have been handled."""
        if not self._is_confirming and not self._unapplied and self._lessor.has_due_checkpoints(handled_until_s):
            self._is_confirming = True
            self._raft.propose(Kind.LEASE_CHECKPOINT, self._encode(()), self._on_confirmed, handled_until_s)

    def _on_confirmed(self, handled_until_s: float, result: Result) -> None:
        """Save the checkpoints that were due. If that fails, the next leader only gives these leases more time."""
        self._is_confirming = False
        if isinstance(result, Exception):
            return
        due = self._lessor.due_checkpoints(handled_until_s, LEASES_PER_ENTRY)
        # Slow or not, these are no longer due. Otherwise a slow disk would get one empty checkpoint after the other.
        is_slow = self._raft.loop.time() - handled_until_s > MAX_WRITE_S
        if not due or is_slow or not self._leads:
            return
        ending = self._ending.ids()
        due = [(lease_id, remaining_s) for lease_id, remaining_s in due if lease_id not in ending]
        message = self._encode(due)
        self.lacked_space = not self._space.fits_request(Kind.LEASE_CHECKPOINT, message)
        index = None if self.lacked_space else self._append(message)
        if index is not None:
            self._saved_index = index
            self._unapplied = {lease_id for lease_id, _ in due}

    def on_applied(self, index: int) -> None:
        if index >= self._saved_index:
            self._unapplied.clear()

    # --- resetting ----------------------------------------------------------------------------------------------------

    def reset(self, lease_id: int, now: float, finish: Callable[[Exception | None], None]) -> None:
        """Call `finish(None)` once every later leader will give the lease its whole TTL, or `finish(error)`."""
        self._resets.append(_Reset(lease_id, now, finish))
        self._raft.wake()

    @property
    def waiting_since_s(self) -> float:
        """When the oldest reset began that has not finished; inf if there is none."""
        return self._resets[0].since_s if self._resets else math.inf

    def advance(self) -> None:
        """Finish the resets that are committed or too old, and append the next ones. Call it after the Ready loop."""
        resets = self._resets
        if not resets:
            return
        if not self._leads:  # the commit index may now stand for another leader's entries
            self.fail_all(NotPrimaryLessor())
            return
        while resets and resets[0].index is not None and resets[0].index <= self._core.committed:
            resets.popleft().finish(None)
        while self._raft.loop.time() - self.waiting_since_s > self._timeout_s:
            resets.popleft().finish(RequestTimedOut())
        if resets and resets[0].index is None:
            batch = list(islice(resets, LEASES_PER_ENTRY))
            index = self._append(self._encode((each.lease_id, 0) for each in batch))
            for each in batch:
                each.index = index

    def fail_all(self, error: Exception) -> None:
        failed, self._resets = self._resets, deque()
        for each in failed:
            each.finish(error)

    # --- the log ------------------------------------------------------------------------------------------------------

    @property
    def _leads(self) -> bool:
        return self._core.is_leader and self._core.term == self._term

    def _encode(self, leases: Iterable[tuple[int, int]]) -> bytes:
        message = peer_pb2.LeaseCheckpoints(term=self._term)
        for lease_id, remaining_s in leases:
            message.leases.add(ID=lease_id, remaining_s=remaining_s)
        return message.SerializeToString()

    def _append(self, message: bytes) -> int | None:
        """Append an entry to this leader's log, and return its index. None if that is not possible now."""
        data = encode_batch(NO_PROPOSER, 0, [(Kind.LEASE_CHECKPOINT, message)])
        self.lacked_space = not self._log.has_space_for(len(data) + FRAME_BYTES)
        if not self._leads or self.lacked_space:
            return None
        try:
            self._core.propose([data])
        except ProposalDropped:
            return None
        self._raft.wake()
        return self._core.last_index
