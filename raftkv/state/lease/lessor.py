"""The lessor: all leases, the keys attached to them, and on the leader, when they expire.

There are two kinds of methods. Granting, revoking, attaching and checkpointing apply log entries: they do the same on
every member, are stored with the transaction, and do not depend on time. Renewing and expiring happen on the leader
only, in memory; `now_s` is the time in seconds of a monotonic clock. They never change what is stored: an expired lease
is revoked by a log entry like any other.

If a transaction that was passed in is aborted, call `load` again.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from heapq import merge
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from raftkv.state.lease.deadlines import Lease
from raftkv.state.lease.errors import (
    LeaseExists,
    LeaseExpired,
    LeaseNotFound,
    LeaseTTLTooLarge,
    NotPrimaryLessor,
)
from raftkv.state.lease.expiry import ExpiryClock
from raftkv.state.lease.lease_checkpoint_schedule import CheckpointSchedule
from raftkv.state.lease.ttl import MAX_TTL_S
from raftkv.steps import Steps
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.schema import (
    KEY_CHUNK,
    LEASE_ID,
    SHORT_KEY_PREFIX_BYTES,
    Tables,
    pack_lease,
    pack_lease_id,
    pack_lease_key,
    unpack_lease,
    unpack_lease_id,
    unpack_lease_key,
)

if TYPE_CHECKING:
    from raftkv.observability.histogram import Histogram

KEYS_PER_STEP: Final = 500
"""Keys that are detached in one step when a lease is revoked."""
_ORDERED_BYTES: Final = LEASE_ID.size + SHORT_KEY_PREFIX_BYTES
"""The first bytes of a key in `lease_keys`. Up to here, the table has the order of the user keys."""
LISTED_KEYS: Final = 2000
"""Keys that are listed in one step: a few milliseconds."""
EXPIRED_LIMIT: Final = 500
"""Maximum leases that one `expired` call returns."""


class Lessor:
    """Counters are plain integers; the metrics read them."""

    def __init__(self, tables: Tables, granted_ttls: Histogram | None = None) -> None:
        self._tables = tables
        self._leases: dict[int, Lease] = {}
        self._clock: ExpiryClock | None = None
        """Set on the leader only."""
        self.granted = 0
        self.granted_ttls: Final = granted_ttls
        """In seconds."""
        self.revoked = 0
        self.renewed = 0

    def load(self, txn: ReadTxn) -> None:
        """Read all leases from disk, at start and after a snapshot was installed. Stops their timers.

        Attached keys stay on disk, so the time depends on the number of leases, not of keys. Raises SchemaError.
        """
        self._clock = None
        self._leases = {}
        for key, value in self._tables.leases.items(txn):
            lease_id = unpack_lease_id(key)
            self._leases[lease_id] = Lease(lease_id, *unpack_lease(value))

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._leases

    # --- applied on every member ----------------------------------------------------------------------------

    def grant(self, txn: WriteTxn, lease_id: int, ttl_s: int) -> int:
        """Create a lease and return its TTL. The proposer has chosen the id and the TTL (`granted_ttl_s`).

        Raises LeaseNotFound for id 0, as etcd does, then LeaseTTLTooLarge, then LeaseExists.
        """
        if lease_id == 0:
            raise LeaseNotFound("a lease cannot have id 0")
        if ttl_s > MAX_TTL_S:
            raise LeaseTTLTooLarge(f"a TTL of {ttl_s} s is too long; the maximum is {MAX_TTL_S} s")
        if lease_id in self._leases:
            raise LeaseExists(f"lease {lease_id:x} already exists")
        lease = Lease(lease_id, max(ttl_s, 1))
        self._tables.leases.put(txn, pack_lease_id(lease_id), pack_lease(lease.ttl_s, 0))
        self._leases[lease_id] = lease
        self.granted += 1
        if self.granted_ttls is not None:
            self.granted_ttls.observe(lease.ttl_s)
        if self._clock is not None:
            self._clock.add(lease)
        return lease.ttl_s

    def revoke_in_steps(self, txn: WriteTxn, lease_id: int) -> Iterator[list[bytes]]:
        """Remove a lease, and yield its keys in order, about KEYS_PER_STEP at a time. The caller deletes them in the
        same transaction. The lease exists until the last step. Raises LeaseNotFound."""
        lease = self._lease(lease_id)
        for entries in self._in_order(txn, lease_id, KEYS_PER_STEP):
            for key, _ in entries:
                self._tables.lease_keys.delete(txn, key)
            yield [user_key for _, user_key in entries]
        self._tables.leases.delete(txn, pack_lease_id(lease_id))
        del self._leases[lease_id]
        self.revoked += 1
        if self._clock is not None:
            self._clock.drop(lease)

    def _in_order(self, txn: ReadTxn, lease_id: int, step_work: int) -> Iterator[list[tuple[bytes, bytes]]]:
        """`_entries` in the order of the user keys, one step at a time. The caller may delete what it has received.

        Long keys are truncated in the table, so those with the same prefix may be out of order. They are all read, in
        steps without a result, before the first one is returned."""
        resume: bytes | None = b""
        while resume is not None:
            start, resume = resume, None
            entries: list[tuple[bytes, bytes]] = []
            work, pause_at = 0, step_work
            for entry in self._entries(txn, lease_id, start):
                if work >= step_work and entry[0][:_ORDERED_BYTES] != entries[-1][0][:_ORDERED_BYTES]:
                    resume = entry[0][LEASE_ID.size :]
                    break
                if work >= pause_at:
                    pause_at = work + step_work
                    yield []
                entries.append(entry)
                work += _key_work(entry[1])
            entries.sort(key=itemgetter(1))
            begin = work = 0
            for end, (_, user_key) in enumerate(entries, 1):
                work += _key_work(user_key)
                if work >= step_work or end == len(entries):
                    yield entries[begin:end]
                    begin, work = end, 0

    def attach(self, txn: WriteTxn, user_key: bytes, lease_id: int) -> None:
        """Attach a key to a lease. The lease must exist; `raftkv.state.apply` checks that before the put."""
        assert lease_id in self._leases, "a key is attached to a lease that does not exist"
        key, value = pack_lease_key(lease_id, user_key)
        self._tables.lease_keys.put(txn, key, value)

    def detach(self, txn: WriteTxn, user_key: bytes, lease_id: int) -> None:
        """Detach a key from a lease. Does nothing if the lease was revoked in this transaction."""
        if lease_id in self._leases:
            self._tables.lease_keys.delete(txn, pack_lease_key(lease_id, user_key)[0])

    def move(self, txn: WriteTxn, moves: Iterable[tuple[bytes, int, int]]) -> None:
        """Attach and detach keys after writes. moves: (user key, old lease, new lease) in order; 0 means none. A key
        has at most one lease, that of its last put."""
        for user_key, old_id, new_id in moves:
            if old_id == new_id:
                continue
            if old_id:
                self.detach(txn, user_key, old_id)
            if new_id:
                self.attach(txn, user_key, new_id)

    def checkpoint(self, txn: WriteTxn, lease_id: int, remaining_s: int) -> None:
        """Store the remaining time of a lease, from which the next leader starts. 0 means the whole TTL, and so do
        negative values and values above the TTL. Raises LeaseNotFound."""
        lease = self._lease(lease_id)
        lease.remaining_s = remaining_s if 0 < remaining_s < lease.ttl_s else 0
        self._tables.leases.put(txn, pack_lease_id(lease_id), pack_lease(lease.ttl_s, lease.remaining_s))

    # --- served by any member -------------------------------------------------------------------------------

    def keys(self, txn: ReadTxn, lease_id: int) -> list[bytes]:
        """Attached keys, sorted. Raises LeaseNotFound."""
        self._lease(lease_id)
        return sorted(user_key for _, user_key in self._entries(txn, lease_id))

    def keys_in_steps(self, txn: ReadTxn, lease_id: int) -> Iterator[list[bytes]]:
        """The same with at most LISTED_KEYS keys per step. Nothing if `txn` has no such lease."""
        for entries in self._in_order(txn, lease_id, LISTED_KEYS):
            yield [user_key for _, user_key in entries]

    def keys_work(self, txn: ReadTxn, lease_id: int, limit: int) -> int:
        """Number of attached keys, where long ones count as several. Stops reading at `limit`. 0 if the lease does
        not exist."""
        if lease_id not in self._leases:
            return 0
        work = 0
        for _, user_key in self._entries(txn, lease_id):
            work += _key_work(user_key)
            if work >= limit:
                break
        return work

    def first_key(self, txn: ReadTxn, lease_id: int, start: bytes = b"") -> bytes | None:
        """The first attached key that is not before `start`. None if there is none."""
        first, prefix = None, b""
        for entry, key in self._entries(txn, lease_id, start[:SHORT_KEY_PREFIX_BYTES]):
            if first is not None and entry[:_ORDERED_BYTES] != prefix:
                break  # long keys with the same prefix may be out of order, but all others are greater
            if key >= start and (first is None or key < first):
                first, prefix = key, entry[:_ORDERED_BYTES]
        return first

    def ttl_s(self, lease_id: int) -> int:
        """Granted TTL. Raises LeaseNotFound."""
        return self._lease(lease_id).ttl_s

    def ids(self, now_s: float) -> Steps[Iterator[int]]:
        """All leases. On the leader, those that expire first come first. Otherwise they are in the order of granting.
        Each step sorts a part, and the result merges them as it is consumed."""
        if self._clock is None:
            return iter(list(self._leases))
        deadline_s, leases = self._started_clock(now_s).deadline_s, list(self._leases.values())
        runs: list[list[tuple[float, int]]] = []
        for begin in range(0, len(leases), LISTED_KEYS):
            if begin:
                yield
            run = [(deadline_s(lease), lease.id) for lease in leases[begin : begin + LISTED_KEYS]]
            runs.append(sorted(run, key=itemgetter(0)))
        return map(itemgetter(1), merge(*runs, key=itemgetter(0)))

    # --- the leader's clock ---------------------------------------------------------------------------------

    @property
    def is_primary(self) -> bool:
        return self._clock is not None

    def promote(self, now_s: float, extend_s: float, *, checkpoints: bool = False) -> None:
        """This member leads and has applied the first entry of its term: start counting. extend_s: an election
        timeout. checkpoints: the feature gate LeaseCheckpoint."""
        self.demote()  # stops the timers that an earlier call has started
        self._clock = ExpiryClock(self._leases.values(), now_s, extend_s, CheckpointSchedule(is_enabled=checkpoints))

    def demote(self) -> None:
        """This member no longer leads: stop counting."""
        self._clock = None
        for lease in self._leases.values():
            lease.stop_timers()

    def renew(self, lease_id: int, now_s: float, handled_until_s: float = math.inf) -> int:
        """Restart the lease's timer and return its TTL. If `has_checkpoint`, the caller must commit a checkpoint of 0
        before it responds. `handled_until_s`: renewals that arrived after this time may still be waiting, so a lease
        that expired since may be renewed.

        Raises NotPrimaryLessor, LeaseNotFound (the response is then TTL 0) or LeaseExpired.
        """
        ttl_s = self.restart_timer(lease_id, now_s, handled_until_s)
        self.renewed += 1
        return ttl_s

    def restart_timer(self, lease_id: int, now_s: float, handled_until_s: float) -> int:
        """Like `renew`, for a renewal that is already counted."""
        clock = self._started_clock(now_s)
        lease = self._lease(lease_id)
        if handled_until_s < lease.expires_at_s <= now_s:
            lease.expires_at_s = math.inf
        if not clock.renew(lease, now_s):
            raise LeaseExpired(f"lease {lease_id:x} has expired and is about to be revoked")
        return lease.ttl_s

    def has_checkpoint(self, lease_id: int) -> bool:
        """A new leader would start this lease with less than its TTL. Raises LeaseNotFound."""
        return self._lease(lease_id).remaining_s > 0

    def remaining_s(self, lease_id: int, now_s: float) -> int:
        """Whole seconds left, rounded towards zero. Negative if the lease has expired and is not revoked yet.

        Right after a grant or renewal it is less than the TTL, even if the clock has not moved since. Raises
        NotPrimaryLessor or LeaseNotFound (the response is then TTL -1).
        """
        clock = self._started_clock(now_s)
        left_s = clock.deadline_s(self._lease(lease_id)) - now_s
        return math.ceil(left_s) - 1 if left_s > 0 else int(left_s)

    def has_expired(self, lease_id: int, now_s: float) -> bool:
        """Whether the lease exists, and its timer has run out. Only the leader has timers."""
        lease = self._leases.get(lease_id)
        return lease is not None and lease.expires_at_s <= now_s

    def expired(self, now_s: float, limit: int = EXPIRED_LIMIT, handled_until_s: float = math.inf) -> list[int]:
        """Expired leases, whose revoke the caller must propose. Those that still exist after 7 s are returned again.
        Empty on members that do not lead. `handled_until_s`: as for `renew`."""
        if self._clock is None:
            return []
        return self._started_clock(now_s).expired(min(now_s, handled_until_s), limit)

    def has_due_checkpoints(self, now_s: float) -> bool:
        return self._clock is not None and self._clock.checkpoints.has_due(now_s)

    def due_checkpoints(self, as_of_s: float, limit: int) -> list[tuple[int, int]]:
        """(lease id, remaining_s) of the checkpoints that were due at that time, unless the lease was renewed since.
        Each is returned once. Empty on members that do not lead."""
        return [] if self._clock is None else self._clock.checkpoints.take_due(as_of_s, limit)

    def _started_clock(self, now_s: float) -> ExpiryClock:
        clock = self._clock
        if clock is None:
            raise NotPrimaryLessor("this member is not the leader")
        clock.start_fresh(now_s)
        return clock

    def _lease(self, lease_id: int) -> Lease:
        lease = self._leases.get(lease_id)
        if lease is None:
            raise LeaseNotFound(f"there is no lease {lease_id:x}")
        return lease

    def _entries(self, txn: ReadTxn, lease_id: int, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """(table key, user key) of every attached key whose short form is not before `start`."""
        prefix = pack_lease_id(lease_id)
        for key, value in self._tables.lease_keys.items(txn, prefix + start):
            if not key.startswith(prefix):
                return
            # A long key is truncated in the table, and the value then has the full key.
            is_whole = not value and len(key) <= LEASE_ID.size + KEY_CHUNK
            yield key, key[LEASE_ID.size :] if is_whole else unpack_lease_key(key, value)[1]


def _key_work(user_key: bytes) -> int:
    """The store has an entry for each chunk of a long key."""
    return 1 + len(user_key) // KEY_CHUNK
