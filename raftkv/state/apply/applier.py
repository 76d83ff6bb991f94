"""Applies committed log entries in order, and keeps the consistent index and the state hash.

The same entries give the same state and the same results on every member. So nothing here may depend on the time, on
random numbers or on local settings. Only the bodies of responses are local: see `responder`.

Every commit of the database includes the consistent index, the index of the last applied entry. After a crash, entries
after it are applied again, so each entry takes effect exactly once.

One generator, `_apply_requests`, applies the requests of an entry. Usually it runs to completion immediately. If a
request exceeds the work budget, the rest of the entry is *long*: the caller runs the same generator in steps, on a
transaction that readers do not see until the last step.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.raft.codec.records import WireError, decode_conf_state, encode_conf_state
from raftkv.raft.types import ConfState, Entry, EntryType
from raftkv.state.apply.batch import HASHED_RESPONSES, Batch, decode_batch
from raftkv.state.apply.errors import ApplyError, ResponseTooLarge
from raftkv.state.apply.growth import batch_growth, reserve_bytes
from raftkv.state.apply.handlers import Handlers, Scope
from raftkv.state.apply.lineage import Lineage
from raftkv.state.apply.member_change import change_members, decode_member_change
from raftkv.state.apply.responder import UNLIMITED, Responder
from raftkv.state.apply.results import Applied, Response, Result
from raftkv.state.apply.state_hash import NO_EVENTS, RecentHashes, mix, sum_of
from raftkv.state.apply.versions import Versions
from raftkv.state.apply.work import OverBudget, WorkBudget
from raftkv.state.auth.errors import AuthError
from raftkv.state.lease.errors import LeaseError
from raftkv.state.membership.errors import MembershipError
from raftkv.state.mvcc.errors import MvccError
from raftkv.state.mvcc.jump import write_due
from raftkv.state.mvcc.long_writer import LongWriter, Span
from raftkv.state.mvcc.records import BYTES_PER_KEY
from raftkv.state.mvcc.watch.events import RevisionEvents
from raftkv.state.mvcc.writer import Writer
from raftkv.steps import Steps, run_to_end
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import (
    Meta,
    pack_consistent_index,
    pack_u64,
    read_lineage,
    unpack_consistent_index,
    unpack_u64,
)
from raftkv.system.garbage import detached

if TYPE_CHECKING:
    from raftkv.state.apply.state_machines import StateMachines
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import WriteTxn

REJECTIONS: Final = (ApplyError, MvccError, LeaseError, MembershipError, AuthError, ResponseTooLarge)
"""Errors that are results; the last one is local. Any other error in a handler stops the member."""

STEP_WORK: int = 200
"""Work between two yields of an entry with many requests. Each request counts as at least one key."""


class Policy(NamedTuple):
    """A member's local choices. They decide how entries are applied, and never what the entries do."""

    max_work: int | None = None
    """The work that one call of `apply` may do (see `work`), and the maximum number of requests in one entry. None: no
    limit."""
    max_response_bytes: Callable[[Batch], int] | None = None
    """The size limit for the responses of a batch. None or 0: no client waits for them at this member."""


class LongApplied(NamedTuple):
    applied: Applied
    revision: int
    spans: Sequence[Span]
    """Intervals that contain all changed keys. The events are not kept: watchers read them from the store."""


class Progress(NamedTuple):
    """The outcome of one `Applier.apply` call."""

    applied: list[Applied]
    events: Sequence[RevisionEvents]
    """The events of all new revisions, for watchers."""
    long_entry: Steps[LongApplied] | None
    """The rest of the next entry, which raises like `apply`. Nothing else may be written until it is done. If it is
    abandoned, the member must stop; the next start applies the entry again."""


_OFFLINE: Final = Policy()


class Applier:
    def __init__(self, backend: Backend, machines: StateMachines) -> None:
        self._backend = backend
        self._store = machines.store
        self._members = machines.members
        self.machines: Final = machines
        self.index = 0
        """Index of the last applied entry (the consistent index). Its changes are in the backend, perhaps not committed
        yet."""
        self.term = 0
        """Term of that entry."""
        self.conf_state = ConfState()
        """Raft's configuration after that entry. It always matches the list of members."""
        self.state_hash = 0
        """Rolling hash of what all entries up to that one did (`state_hash.mix`)."""
        self.hashes: Final = RecentHashes()
        """The state hash after each of the last entries."""
        self.lineage = Lineage()
        self.versions: Final = Versions()
        self._handlers = Handlers(
            backend, machines.lessor, machines.members, machines.alarms, machines.auth, self.versions
        )
        self._reserve = partial(reserve_bytes, backend)
        backend.before_commit = self._before_commit

    @property
    def cluster_version(self) -> str:
        return self.versions.cluster

    def is_new_cluster(self) -> bool:
        """Whether the cluster had served no client as of the last applied entry."""
        return self._handlers.is_new_cluster(self._store)

    def load(self) -> None:
        """Read the whole state from the backend, after opening it and after a snapshot has replaced the store. Raises
        SchemaError."""
        txn, meta = self._backend.read(), self._backend.tables.meta
        self.index, self.term = unpack_consistent_index(meta.get(txn, Meta.CONSISTENT_INDEX) or bytes(16))
        self.conf_state = _decode_conf_state(meta.get(txn, Meta.CONF_STATE))
        self.state_hash = unpack_u64(meta.get(txn, Meta.STATE_HASH) or bytes(8))
        self.lineage = Lineage.load(read_lineage(partial(meta.get, txn)))
        self.hashes.clear()  # those of earlier entries are unknown now, or belong to another store
        if self.index:
            self.hashes.note(self.index, self.state_hash)
        self.machines.load(txn)
        self.versions.load(txn, self._store)

    def apply(self, entries: Sequence[Entry], policy: Policy = _OFFLINE) -> Progress:
        """Apply committed entries in the backend's open transaction, as many as `policy.max_work` allows.

        Raises MalformedEntry and disk errors. Everything since the last commit is then rolled back, and the member must
        stop.
        """
        txn = self._backend.begin_write()
        try:
            return self._apply_entries(entries, txn, policy)
        except Exception as failure:
            self._backend.poison(failure)
            raise

    def _apply_entries(self, entries: Sequence[Entry], txn: WriteTxn, policy: Policy) -> Progress:
        writer, budget = Writer(self._store, txn, self._reserve), WorkBudget(policy.max_work)
        applied: list[Applied] = []
        for entry in entries:
            if entry.index <= self.index:
                continue
            assert entry.index == self.index + 1, "entries are applied in order, each once"
            if not budget.may_start_entry:
                break
            if entry.type is EntryType.CONF_CHANGE:
                applied.append(self._apply_conf_change(entry, txn))
                continue
            if not entry.data:  # the first entry of a new leader, or a membership change that came too early
                self._end_entry(entry, NO_EVENTS, ())
                applied.append(Applied(0, 0, []))
                continue
            batch = decode_batch(entry.data)
            scope = Scope(entry, batch.format, self._store, txn, writer, _responder(batch, policy), budget)
            earlier_events, earlier_work = len(writer.events), budget.used
            results: list[Result] = []
            try:
                budget.check_requests(len(batch.requests))
                if self._backend.waiting_snapshots and len(batch.requests) > 1:
                    raise OverBudget  # long from its first request on, so that it is never partially applied
                run_to_end(self._apply_requests(scope, batch, results))
            except OverBudget:
                if earlier_work and not results:
                    break  # it may fit into the budget of the next call
                writer.finish()
                long_entry = self._apply_long(scope, batch, results, sum_of(writer.events[earlier_events:]))
                next(long_entry)
                return Progress(applied, writer.events, long_entry)
            applied.append(self._end_batch(entry, batch, results, sum_of(writer.events[earlier_events:])))
        writer.finish()
        return Progress(applied, writer.events, None)

    def _apply_requests(self, scope: Scope, batch: Batch, results: list[Result]) -> Steps[None]:
        """Apply the requests that have no result yet, and append their results. Raises OverBudget."""
        handlers, budget, step_work = self._handlers, scope.budget, 0
        for kind, message in batch.requests[len(results) :]:
            earlier_work = budget.used
            budget.charge(0)
            scope.writer.compressed = batch.compressed.get(len(results))
            try:
                response = yield from handlers.apply(scope, kind, message)
            except REJECTIONS as rejection:
                results.append(detached(rejection))
            else:
                results.append(response)
                # The size of a single value is known only now. If it was large, the next requests must wait.
                budget.used = max(budget.used, earlier_work + len(response.body) // BYTES_PER_KEY)
            step_work += 1 + budget.used - earlier_work
            if step_work >= STEP_WORK:
                step_work = 0
                handlers.flush(scope)
                yield

    def _apply_long(self, begun: Scope, batch: Batch, results: list[Result], events_crc: int) -> Steps[LongApplied]:
        """Apply the rest of an entry. `results` and `events_crc` cover the requests that are already applied.

        The first step only hides further changes from readers, and tells the backend if they see a part of the entry.
        """
        entry, backend = begun.entry, self._backend
        txn = backend.hold(partially_applied=bool(results))
        yield
        try:
            backend.reserve_batch(*batch_growth((entry,)))
            fork = self._store.fork()
            writer = LongWriter(fork, txn, self._reserve, events_crc)
            scope = Scope(entry, batch.format, fork, txn, writer, begun.responder, WorkBudget(None))
            yield from self._apply_requests(scope, batch, results)
            writer.finish()
            self._store.join(fork, writer.spans)
            backend.release()
        except Exception as failure:
            backend.poison(failure)
            raise
        return LongApplied(
            self._end_batch(entry, batch, results, writer.events_crc), fork.current_revision, writer.spans
        )

    def _apply_conf_change(self, entry: Entry, txn: WriteTxn) -> Applied:
        """Change the list of members and Raft's configuration together, or reject both. Alarms do not prevent it, and
        it uses no revision."""
        change, request = decode_member_change(entry.data)
        result: Result
        try:
            self.conf_state, body = change_members(txn, self._members, self.conf_state, change, request)
        except MembershipError as rejection:
            result = detached(rejection)
        else:
            result = Response(0, body)
            self._backend.tables.meta.put(txn, Meta.CONF_STATE, encode_conf_state(self.conf_state))
        self._end_entry(entry, NO_EVENTS, (result, Response(0, encode_conf_state(self.conf_state))))
        return Applied(request.proposer, request.number, [result], change if isinstance(result, Response) else None)

    def _end_batch(self, entry: Entry, batch: Batch, results: list[Result], events_crc: int) -> Applied:
        self._end_entry(entry, events_crc, results, with_bodies=batch.format == HASHED_RESPONSES)
        return Applied(batch.proposer, batch.number, results)

    def _end_entry(self, entry: Entry, events_crc: int, results: Sequence[Result], *, with_bodies: bool = True) -> None:
        if entry.term != self.term or self.lineage.awaits_request:
            self.lineage.note(entry, self.term)
        self.index, self.term = entry.index, entry.term
        revision = self._store.current_revision
        self.state_hash = mix(
            self.state_hash, entry.index, entry.term, revision, events_crc, results, with_bodies=with_bodies
        )
        self.hashes.note(entry.index, self.state_hash)

    def _before_commit(self, txn: WriteTxn) -> None:
        """Write what belongs to every commit: the consistent index, the state hash, and the store's buffered
        counters."""
        self._store.flush(txn)
        meta = self._backend.tables.meta
        index, state_hash = pack_consistent_index(self.index, self.term), pack_u64(self.state_hash)
        meta.put(txn, Meta.CONSISTENT_INDEX, index)
        meta.put(txn, Meta.STATE_HASH, state_hash)
        if self._store.jump_due_after is not None:
            write_due(txn, self._backend.tables, self._store.jump_due_after)
        seal = self.lineage.seal(index + state_hash)
        if seal:
            meta.put(txn, Meta.LINEAGE_SEAL, seal)
        if self.lineage.is_changed:
            self.lineage.is_changed = False
            meta.put(txn, Meta.LINEAGE, self.lineage.encode())


def _responder(batch: Batch, policy: Policy) -> Responder:
    if batch.format == HASHED_RESPONSES:
        return Responder(UNLIMITED)
    return Responder(0 if policy.max_response_bytes is None else policy.max_response_bytes(batch))


def _decode_conf_state(raw: bytes | None) -> ConfState:
    if raw is None:
        return ConfState()
    try:
        return decode_conf_state(raw)
    except WireError as failure:
        raise SchemaError(f"meta: the configuration cannot be read: {failure}") from failure
