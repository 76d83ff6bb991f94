"""Applies committed log entries to the store, leases, members, alarms and users, and returns their results.

The same entries give the same state and the same results on every member. So nothing here may depend on the time, on
random numbers or on local settings. Only the bodies of responses are local: see `responder`.

Every commit of the database includes the consistent index, the index of the last applied entry. After a crash, entries
after it are applied again, so each entry takes effect exactly once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias, cast

from raftkv.apply import in_slices
from raftkv.apply import txn as transactions
from raftkv.apply.access import Caller, check_access
from raftkv.apply.alarms import CORRUPT, NOSPACE, Alarms
from raftkv.apply.auth_changes import CHANGES, AuthChange
from raftkv.apply.batch import (
    AUTH_CHANGES,
    HASHED_RESPONSES,
    LOCAL_RESPONSES,
    Batch,
    Kind,
    count_requests,
    decode_as_user,
    decode_batch,
)
from raftkv.apply.errors import ApplyError, CorruptAlarm, MalformedEntry, NoSpaceAlarm, ResponseTooLarge
from raftkv.apply.growth import KeyCounter, put_bytes
from raftkv.apply.large_values import plain_value_at
from raftkv.apply.long_entry import LongEntry
from raftkv.apply.member_change import change_members, decode_member_change, leave_joint, members_body
from raftkv.apply.quota import txn_cost
from raftkv.apply.responder import UNLIMITED, Responder
from raftkv.apply.results import Applied, Result
from raftkv.apply.state_hash import NO_EVENTS, EventSum, RecentHashes, mix, sum_of, without_responses
from raftkv.apply.work import BYTES_PER_KEY, interval_work
from raftkv.auth import AuthError, AuthStore, UserEmpty
from raftkv.backend import Meta, NoSpaceError, SchemaError
from raftkv.backend.schema import pack_consistent_index, pack_u64, unpack_consistent_index, unpack_u64
from raftkv.backend.space.reservation import ENTRY_BYTES
from raftkv.lease import LeaseError, LeaseNotFound, Lessor, NotPrimaryLessor
from raftkv.membership import Members, MembershipError
from raftkv.mvcc import CompressedAhead, LongWriter, MvccError, Store, Writer, times
from raftkv.mvcc.packing import SMALLEST_PACKED_BYTES
from raftkv.mvcc.writer import DELETE_BYTES
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.pb.splice import framed, varint
from raftkv.raft import ConfState, EntryType
from raftkv.version import FIRST_CLUSTER_VERSION, LOCAL_RESPONSES_VERSION, etcd_version_of, version_parts
from raftkv.wire import WireError, decode_conf_state, encode_conf_state

if TYPE_CHECKING:
    from raftkv.apply.in_slices import Steps
    from raftkv.apply.member_change import MemberChange
    from raftkv.backend import Backend, WriteTxn
    from raftkv.mvcc import Span
    from raftkv.mvcc.watch import RevisionEvents
    from raftkv.raft import ConfChange, Entry

Handler: TypeAlias = Callable[[bytes], "tuple[int, bytes]"]
Refuse: TypeAlias = Callable[[bytes], None]
"""Raises one of REFUSALS if the request must be refused."""

REFUSALS: Final = (ApplyError, MvccError, LeaseError, MembershipError, AuthError, ResponseTooLarge)
"""Errors that are results; the last is no refusal, and local. Any other error in a handler stops the member."""

COPIES_OF_VALUE: Final = 2
"""Space for a value, relative to its size. Each value is stored once, but a large one can waste as much at the end of
its pages."""
SMALLEST_PAGE_BYTES: Final = 4096
PAGES_PER_REQUEST: Final = 4
"""Leaf pages that a put copies: in `current`, `history`, `events`, and one for a block counter or a lease."""

SLICE_REQUESTS: Final = 200
"""Short requests of a long entry that are applied in one step."""

_put_request = rpc_pb2.PutRequest.FromString


class _TakesLong(Exception):
    """The request must wait for the next `apply`, or be applied in steps. It has not changed anything yet."""


class PreparedEntry(NamedTuple):
    """What was done for an entry before it was committed."""

    batch: Batch
    compressed: CompressedAhead


class _DonePart(NamedTuple):
    """The part of a long entry that is applied already."""

    results: list[Result]
    events_crc: int


_NOTHING_DONE: Final = _DonePart([], NO_EVENTS)


class Applier:
    def __init__(
        self, backend: Backend, store: Store, lessor: Lessor, members: Members, alarms: Alarms, auth: AuthStore
    ) -> None:
        self._backend = backend
        self._store = store
        self._lessor = lessor
        self._members = members
        self._alarms = alarms
        self._auth = auth
        self.index = 0
        """Index of the last applied entry (the consistent index). Its changes are in the backend, perhaps not committed
        yet."""
        self.term = 0
        """Term of that entry."""
        self.protocol_version = ""
        """The highest version that all members support (`version.PROTOCOL_VERSION`). Empty until the leader has set
        it."""
        self.cluster_version = ""
        """The same, as clients see it."""
        self.batch_format = HASHED_RESPONSES
        """The newest format of entries that all members read."""
        self.conf_state = ConfState()
        """Raft's configuration after that entry. It always matches the list of members."""
        self.state_hash = 0
        """Rolling hash of what all entries up to that one did (`state_hash.mix`)."""
        self.hashes = RecentHashes()
        """The state hash after each of the last entries."""
        self._entry_term = 0
        """Term of the entry that is being applied."""
        self.max_work: int | None = None
        """Most keys of ranges and leases that one call of `apply` may process, and most requests of one entry. Large
        values count like several keys. None: no limit. It decides how entries are applied, but never changes their
        results."""
        self.take_prepared: Callable[[Entry], PreparedEntry | None] = lambda _entry: None
        """Gives what was prepared for an entry. Never changes results."""
        self.max_response_bytes: Callable[[Batch], int] = lambda _batch: 0
        """How much the responses of a batch may hold. 0: no client waits for them at this member."""
        self._responder = Responder(0)
        self.long_entry: Entry | None = None
        """`apply` has stopped at this entry, because the rest of it must be applied in steps. Call `begin_long`
        next."""
        self._done_part = _NOTHING_DONE
        """The results that `long_entry` has so far."""
        self._work = 0
        """Keys that the current `apply` has processed, with those of the current request."""
        self._txn: WriteTxn
        self._writer: Writer
        self._key_counter = KeyCounter(self._keys_to_delete, self._keys_of_lease)
        self._normal: dict[int, Handler] = {
            Kind.PUT: self._put,
            Kind.DELETE_RANGE: self._delete_range,
            Kind.TXN: self._run_txn,
            Kind.COMPACT: self._compact,
            Kind.LEASE_GRANT: self._lease_grant,
            Kind.LEASE_REVOKE: self._lease_revoke,
            Kind.LEASE_EXPIRE: self._lease_expire,
            Kind.LEASE_CHECKPOINT: self._lease_checkpoint,
            Kind.ALARM: self._alarm,
            Kind.PUBLISH: self._publish,
            Kind.CLUSTER_VERSION: self._set_cluster_version,
            Kind.MEMBER_UPDATE: self._update_member,
            Kind.AUTHENTICATE: self._authenticate,
            Kind.AS_USER: self._as_user,
        }
        self._in_slices: dict[int, Callable[[bytes], Steps[tuple[int, bytes]]]] = {
            Kind.PUT: self._put_in_slices,
            Kind.DELETE_RANGE: self._delete_in_slices,
            Kind.TXN: self._run_txn_in_slices,
            Kind.LEASE_REVOKE: self._revoke_in_slices,
            Kind.LEASE_EXPIRE: self._expire_in_slices,
        }
        """Generators that apply requests in steps, for the kinds that can take long."""
        for kind, change in CHANGES.items():
            self._normal[kind] = partial(self._change_auth, change)
        self._alarmed: dict[int, Refuse] = {}
        """Kind -> function that refuses the request because of an active alarm."""
        self._handlers = self._normal
        """Kind -> handler for a request without a user. It includes the checks for alarms and authentication."""
        backend.before_commit = self._before_commit
        auth.before_write = self._reserve_record
        store.before_growth = self._reserve_bytes

    def load(self) -> None:
        """Read the whole state from the backend, after opening it and after a snapshot has replaced the store. In the
        second case, `rebind` must be called first for the store, leases and so on.

        Raises SchemaError.
        """
        txn, meta = self._backend.read(), self._backend.tables.meta
        self.index, self.term = unpack_consistent_index(txn.get(Meta.CONSISTENT_INDEX, bytes(16), meta))
        self._set_version(txn.get(Meta.CLUSTER_VERSION, b"", meta))
        self.conf_state = _decode_conf_state(txn.get(Meta.CONF_STATE, None, meta))
        self._load_hash(unpack_u64(txn.get(Meta.STATE_HASH, bytes(8), meta)))
        self._store.load(txn)
        self._lessor.load(txn)
        self._members.load(txn)
        self._alarms.load(txn)
        self._auth.load(txn)
        self._choose_handlers()

    def _load_hash(self, state_hash: int) -> None:
        """Hashes of earlier entries are unknown now, or belong to another store."""
        self.state_hash = state_hash
        self.hashes.clear()
        if self.index:
            self.hashes.note(self.index, state_hash)

    @staticmethod
    def growth(entries: Sequence[Entry]) -> tuple[int, int]:
        """How much the entries may add to the database: (bytes of values, pages), for `Backend.reserve_batch`.

        This is enough for single puts. If a request may need more, that is reserved while it is applied.
        """
        data_bytes = requests = 0
        for entry in entries:
            data_bytes += len(entry.data)
            requests += count_requests(entry.data) if entry.type is EntryType.NORMAL else 1
        return COPIES_OF_VALUE * data_bytes, PAGES_PER_REQUEST * requests

    def extra_pages(self, entries: Sequence[Entry]) -> int:
        """An upper bound of the pages that the entries may need in addition to `growth`."""
        more_bytes = COPIES_OF_VALUE * put_bytes(entries, self._value_bytes)
        return PAGES_PER_REQUEST * self._key_counter.count(entries) + -(-more_bytes // ENTRY_BYTES)

    def _value_bytes(self, key: bytes) -> int:
        state = self._store.get(self._backend.read(), key)
        return 0 if state is None else len(state.value)

    def _keys_of_lease(self, lease_id: int) -> int:
        """In the same unit as `_keys_to_delete`. Looks only at these keys: hundreds of leases may end at once."""
        if lease_id not in self._lessor:
            return 0
        count = key_bytes = 0
        for keys in self._lessor.keys_in_slices(self._backend.read(), lease_id):
            count += len(keys)
            key_bytes += sum(map(len, keys))
        return _with_new_pages(count, 2 * key_bytes + DELETE_BYTES * count)

    def _keys_to_delete(self, key: bytes, range_end: bytes) -> int:
        """Room to reserve for deleting an interval, counted in keys. More than it has, because a delete writes each key
        twice, and long ones need more room than `Backend` reserves for their pages."""
        return _with_new_pages(self._store.most_keys(key, range_end), self._store.delete_bytes(key, range_end))

    def foresee(self, entry: Entry, proposer: int) -> Applied | None:
        """Return what `apply` will return for the next entry, if that is certain; else None.

        It is certain for a single plain put of this proposer: it cannot be refused, and gets the next revision. Once
        the entry is committed, the client can be answered before the entry is applied (docs/design.md).
        """
        if self._alarmed or self._auth.enabled or entry.type is not EntryType.NORMAL:
            return None
        # Response headers have the new term only after the first entry of a new leader is applied.
        if entry.index <= self.index or entry.term != self.term or count_requests(entry.data) != 1:
            return None
        batch = decode_batch(entry.data)
        [(kind, message)] = batch.requests
        if batch.proposer != proposer or kind != Kind.PUT or not _is_plain(message):
            return None
        return Applied(proposer, batch.number, [(self._store.current_revision + 1, b"")])

    def apply(self, entries: Sequence[Entry]) -> tuple[list[Applied], Sequence[RevisionEvents]]:
        """Apply committed entries in the backend's open transaction, as many as `max_work` allows.

        Returns the results of each entry, and the events of all new revisions for watchers. Raises MalformedEntry and
        errors of the disk. Then everything since the last commit is undone, and the member must stop.
        """
        txn = self._txn = self._backend.begin_write()
        self.long_entry, self._work = None, 0
        applied: list[Applied] = []
        try:
            writer = self._writer = self._store.writer(txn)
            for entry in entries:
                if entry.index > self.index:
                    done = self._apply_entry(entry)
                    if done is None:
                        break
                    applied.append(done)
            writer.finish()
        except Exception as failure:
            self._backend.poison(failure)
            raise
        return applied, writer.events

    def _before_commit(self, txn: WriteTxn) -> None:
        """Write what belongs to every commit: the consistent index, the state hash, and what the store has delayed."""
        self._store.flush(txn)
        meta = self._backend.tables.meta
        txn.put(Meta.CONSISTENT_INDEX, pack_consistent_index(self.index, self.term), db=meta)
        txn.put(Meta.STATE_HASH, pack_u64(self.state_hash), db=meta)

    def _apply_entry(self, entry: Entry) -> Applied | None:
        """Returns None if the entry was not applied completely, because it takes too long."""
        assert entry.index == self.index + 1, "entries are applied in order, each once"
        if entry.type is EntryType.CONF_CHANGE:
            return self._apply_conf_change(entry)
        if not entry.data:  # the first entry of a new leader, or a membership change that came too early
            self._end_entry(entry, NO_EVENTS, ())
            return Applied(0, 0, [])
        prepared = self.take_prepared(entry)
        if prepared is None:
            batch = decode_batch(entry.data)
            self._writer.compressed = {}
        else:
            batch, self._writer.compressed = prepared
        self._responder = Responder(UNLIMITED if batch.format == HASHED_RESPONSES else self.max_response_bytes(batch))
        if self.max_work is not None and len(batch.requests) > self.max_work:
            self.long_entry, self._done_part = entry, _NOTHING_DONE
            return None
        self._entry_term = entry.term
        results: list[Result] = []
        append, begin = results.append, self._writer.begin
        earlier_events, earlier_work = len(self._writer.events), self._work
        for kind, message in batch.requests:
            handler = self._handlers.get(kind)
            if handler is None:
                raise _unknown_kind(entry, kind)
            begin()
            try:
                append(handler(message))
            except REFUSALS as refusal:
                append(refusal)
            except _TakesLong:
                if results or not earlier_work:  # else it may be short by itself, and comes first in the next `apply`
                    self.long_entry = entry
                    self._done_part = _DonePart(results, sum_of(self._writer.events[earlier_events:]))
                return None
        self._end_entry(entry, sum_of(self._writer.events[earlier_events:]), _hashed(batch, results))
        return Applied(batch.proposer, batch.number, results)

    def _end_entry(self, entry: Entry, events_crc: int, results: Sequence[Result]) -> None:
        self.index, self.term = entry.index, entry.term
        revision = self._store.current_revision
        self.state_hash = mix(self.state_hash, entry.index, entry.term, revision, events_crc, results)
        self.hashes.note(entry.index, self.state_hash)

    # --- entries that take long ---------------------------------------------------------------------------------------

    def begin_long(self) -> LongEntry:
        """Apply the rest of `long_entry` in steps. Its changes become visible all at once after the last step. Nothing
        else may be applied before that."""
        entry, self.long_entry = self.long_entry, None
        assert entry is not None, "begin_long without a long entry"
        assert entry.index == self.index + 1, "entries are applied in order, each once"
        seen, done = self._store, self._done_part
        self._txn = self._backend.hold(torn=bool(done.results))
        self._store = seen.fork()
        events = EventSum(done.events_crc)
        self._writer = writer = LongWriter(self._store, self._txn, events.add)

        def steps() -> Steps[Applied]:
            batch = decode_batch(entry.data)
            applied = yield from self._requests_in_slices(entry, batch, done.results.copy())
            self._settle()
            self._join_store(seen, writer.spans)
            self._backend.release()
            self._end_entry(entry, events.crc, _hashed(batch, applied.results))
            return applied

        def give_up() -> None:
            self._store = seen
            self._backend.abort()

        return LongEntry(entry, writer, steps(), give_up, self._backend.poison)

    def _join_store(self, seen: Store, spans: Sequence[Span]) -> None:
        seen.join(self._store, spans)
        self._store = seen

    def _requests_in_slices(self, entry: Entry, batch: Batch, results: list[Result]) -> Steps[Applied]:
        """results: those of the requests that are applied already."""
        self._entry_term = entry.term
        answered_bytes = 0
        for number, (kind, message) in enumerate(batch.requests[len(results) :], 1):
            if kind not in self._normal:
                raise _unknown_kind(entry, kind)
            self._writer.begin()
            try:
                result = yield from self._request_in_slices(kind, message)
                results.append(result)
                answered_bytes += len(result[1])
            except REFUSALS as refusal:
                results.append(refusal)
            if number % SLICE_REQUESTS == 0 or answered_bytes >= in_slices.SLICE_BYTES:
                answered_bytes = 0
                self._settle()
                yield
        return Applied(batch.proposer, batch.number, results)

    def _request_in_slices(self, kind: int, message: bytes) -> Steps[tuple[int, bytes]]:
        if kind == Kind.AS_USER:
            kind, message = self._admit(message)
        elif kind not in self._in_slices:
            return self._handlers[kind](message)
        else:
            if kind in self._alarmed:
                self._alarmed[kind](message)
            if self._auth.enabled and kind in _USERS_ONLY:
                raise UserEmpty
        steps = self._in_slices.get(kind)
        return self._normal[kind](message) if steps is None else (yield from steps(message))

    def _settle(self) -> None:
        """Called after each step: update leases and events."""
        self._move_leases()
        self._writer.finish()

    def _put_in_slices(self, message: bytes) -> Steps[tuple[int, bytes]]:
        request = _put_request(message)
        if request.ignore_value:  # it copies a value of any size
            yield
        return self._put_parsed(request)

    def _delete_in_slices(self, message: bytes) -> Steps[tuple[int, bytes]]:
        request = rpc_pb2.DeleteRangeRequest.FromString(message)
        self._reserve_deletes(request)
        body = yield from in_slices.delete(self._writer, request, self._responder, self._settle)
        return self._respond(body)

    def _run_txn_in_slices(self, message: bytes) -> Steps[tuple[int, bytes]]:
        writer = self._writer
        choice = yield from in_slices.choose(writer, rpc_pb2.TxnRequest.FromString(message))
        transactions.check(writer, self._store, self._lessor, choice)
        self._reserve_txn(choice)
        if transactions.operations(choice) > 1:
            self._store.transactions += 1
        body = yield from in_slices.run(writer, choice, self._responder, self._settle)
        return self._respond(body)

    def _revoke_in_slices(self, message: bytes) -> Steps[tuple[int, bytes]]:
        return (yield from self._end_lease_in_slices(rpc_pb2.LeaseRevokeRequest.FromString(message).ID))

    def _expire_in_slices(self, message: bytes) -> Steps[tuple[int, bytes]]:
        return (yield from self._end_lease_in_slices(self._expired_lease(message)))

    def _end_lease_in_slices(self, lease_id: int) -> Steps[tuple[int, bytes]]:
        writer, count = self._writer, 0
        for keys in self._lessor.revoke_in_slices(self._txn, lease_id):
            count += len(keys)
            self._reserve_keys(len(keys))
            writer.delete_keys(keys)
            writer.lease_moves.clear()  # the lease itself is removed, so its keys need not be detached
            self._settle()
            yield
        self._store.transactions += count > 1
        return writer.end(), b""

    # --- membership changes -------------------------------------------------------------------------------------------

    def _apply_conf_change(self, entry: Entry) -> Applied:
        """Change the list of members and Raft's configuration together, or refuse both. Alarms do not prevent it, and
        it uses no revision."""
        change, request = decode_member_change(entry.data)
        result: Result
        effect: ConfChange | None = None
        try:
            conf_state, body = self._next_membership(change, request)
        except MembershipError as refusal:
            result = refusal
        else:
            result, effect = (0, body), change
            self.conf_state = conf_state
            self._txn.put(Meta.CONF_STATE, encode_conf_state(conf_state), db=self._backend.tables.meta)
        self._end_entry(entry, NO_EVENTS, (result, (0, encode_conf_state(self.conf_state))))
        return Applied(request.proposer, request.number, [result], effect)

    def _next_membership(self, change: ConfChange, request: MemberChange) -> tuple[ConfState, bytes]:
        if change.leaves_joint:
            return leave_joint(self.conf_state), b""
        return change_members(self._txn, self._members, self.conf_state, change, request)

    # --- key-value ----------------------------------------------------------------------------------------------------

    def _put(self, message: bytes) -> tuple[int, bytes]:
        value_at = plain_value_at(message) if len(message) > SMALLEST_PACKED_BYTES else 0
        if value_at:
            self._writer.put(message[2 : 2 + message[1]], memoryview(message)[value_at:])
            return self._respond(b"")
        request = _put_request(message)
        if request.ignore_value:
            self._count_kept_value(request.key)
        return self._put_parsed(request)

    def _put_parsed(self, request: rpc_pb2.PutRequest) -> tuple[int, bytes]:
        lease = request.lease
        if lease and lease not in self._lessor:
            raise LeaseNotFound
        if request.ignore_value or request.ignore_lease or request.prev_kv:
            return self._respond(transactions.put(self._writer, request, self._responder))
        self._writer.put(request.key, request.value, lease)
        return self._respond(b"")

    def _respond(self, body: bytes) -> tuple[int, bytes]:
        """Ends a put, delete or transaction. Raises ResponseTooLarge."""
        writer = self._writer
        if writer.lease_moves:
            self._move_leases()
        return self._responder.respond(writer.end(), body)

    def _delete_range(self, message: bytes) -> tuple[int, bytes]:
        request, earlier_work = rpc_pb2.DeleteRangeRequest.FromString(message), self._work
        self._count_work(self._reserve_deletes(request))
        body = transactions.delete(self._writer, request, self._responder)
        self._count_answer(body, earlier_work)
        return self._respond(body)

    def _run_txn(self, message: bytes) -> tuple[int, bytes]:
        writer, earlier_work = self._writer, self._work
        choice = transactions.choose(writer, rpc_pb2.TxnRequest.FromString(message), self._count_compare)
        if not transactions.is_plain_put(choice):  # which `growth` has counted, and which cannot be refused
            transactions.check(writer, self._store, self._lessor, choice)
            self._count_work(self._reserve_txn(choice))
            for key in transactions.kept_values(choice):
                self._count_kept_value(key)
            if transactions.operations(choice) > 1:
                self._store.transactions += 1
        body = transactions.run(writer, choice, self._responder)
        self._count_answer(body, earlier_work)
        return self._respond(body)

    def _reserve_txn(self, choice: transactions.Choice) -> int:
        """Reserve space for all operations, since `growth` counts a transaction as one request. Returns the work that
        its ranges are."""
        self._backend.reserve_more(PAGES_PER_REQUEST * len(choice.steps))
        passed = 0
        for field, message in choice.steps:
            if field == "request_delete_range":
                passed += self._reserve_deletes(message)
            elif field == "request_txn":
                passed += self._reserve_txn(message)
            elif field == "request_range" and message.range_end and self._responder.is_building:
                with_values = not (message.keys_only or message.count_only)
                passed += self._work_of(message.key, message.range_end, with_values=with_values)
        return passed

    def _count_work(self, work: int) -> None:
        """Call this before a request changes anything. Raises _TakesLong if it exceeds `max_work`."""
        self._work += work
        if self.max_work is not None and self._work > self.max_work:
            raise _TakesLong

    def _count_answer(self, body: bytes, earlier_work: int) -> None:
        """Call this after a request. The values of single keys are not counted before it; if they are large, the next
        requests must wait. `earlier_work`: before this request."""
        self._work = max(self._work, earlier_work + len(body) // BYTES_PER_KEY)

    def _count_compare(self, compare: rpc_pb2.Compare, value_bytes: int) -> None:
        if compare.range_end:
            with_values = transactions.needs_value(compare)
            self._count_work(self._work_of(compare.key, compare.range_end, with_values=with_values))
        else:
            self._count_work(value_bytes // BYTES_PER_KEY)

    def _count_kept_value(self, key: bytes) -> None:
        """A put with `ignore_value` has a few bytes, but its event holds the whole value until `apply` returns."""
        state = self._writer.get(key)
        if state is not None:
            self._count_work(len(state.value) // BYTES_PER_KEY)

    def _work_of(self, key: bytes, range_end: bytes, *, with_values: bool) -> int:
        return interval_work(self._store, self._txn, key, range_end, with_values=with_values)

    def _reserve_deletes(self, request: rpc_pb2.DeleteRangeRequest) -> int:
        """Reserve space for all keys of the range, since `growth` counts it as one. If the disk were full during the
        deletion, the process would be killed.

        Returns the work that it is.
        """
        if not request.range_end:
            return 0
        self._backend.reserve_more(PAGES_PER_REQUEST * self._store.most_keys(request.key, request.range_end))
        return self._work_of(
            request.key, request.range_end, with_values=request.prev_kv and self._responder.is_building
        )

    def pages_of_request(self, kind: int, message: bytes) -> int:
        """The most pages that one request may need. It must not be wrapped with its user (`Kind.AS_USER`)."""
        return PAGES_PER_REQUEST * self._key_counter.of_request(kind, message)

    def _compact(self, message: bytes) -> tuple[int, bytes]:
        self._store.schedule_compaction(self._txn, rpc_pb2.CompactionRequest.FromString(message).revision)
        return self._writer.end(), b""

    def _move_leases(self) -> None:
        moves = self._writer.lease_moves
        if moves:
            attached_bytes = sum([len(key) for key, _, lease in moves if lease])
            if attached_bytes:
                self._reserve_bytes(attached_bytes)
            self._lessor.move(self._txn, moves)
            moves.clear()

    # --- leases -------------------------------------------------------------------------------------------------------

    def _lease_grant(self, message: bytes) -> tuple[int, bytes]:
        request = rpc_pb2.LeaseGrantRequest.FromString(message)
        ttl_s = self._lessor.grant(self._txn, request.ID, request.TTL)
        return self._writer.end(), b"\x10" + varint(request.ID) + b"\x18" + varint(ttl_s)

    def _lease_revoke(self, message: bytes) -> tuple[int, bytes]:
        return self._end_lease(rpc_pb2.LeaseRevokeRequest.FromString(message).ID)

    def _lease_expire(self, message: bytes) -> tuple[int, bytes]:
        return self._end_lease(self._expired_lease(message))

    def _expired_lease(self, message: bytes) -> int:
        """A leader that was suspended for a while may consider leases expired that a new leader has renewed. So its
        proposals are refused if they reach the log in a later term than the one they name."""
        expiry = peer_pb2.LeaseExpiry.FromString(message)
        if expiry.term != self._entry_term:
            raise NotPrimaryLessor
        return expiry.ID

    def _lease_checkpoint(self, message: bytes) -> tuple[int, bytes]:
        """Refused in a later term, for the same reason as an expiry. Leases that no longer exist are skipped."""
        request = peer_pb2.LeaseCheckpoints.FromString(message)
        if request.term != self._entry_term:
            raise NotPrimaryLessor
        self._backend.reserve_more(PAGES_PER_REQUEST * len(request.leases))
        for lease in request.leases:
            if lease.ID in self._lessor:
                self._lessor.checkpoint(self._txn, lease.ID, lease.remaining_s)
        if request.time_s:
            self._mark_time(request)
        return self._writer.end(), b""

    def _mark_time(self, request: peer_pb2.LeaseCheckpoints) -> None:
        try:
            self._backend.reserve_more(times.MOST_PAGES)
        except NoSpaceError:
            if request.replaces_later_times:
                raise
            return  # the next mark comes a second later; this is no reason for a member to stop
        store = self._store
        times.mark(
            self._txn,
            self._backend.tables,
            store.current_revision + 1,
            request.time_s,
            store.compacted_revision,
            replaces_later=request.replaces_later_times,
        )

    def _end_lease(self, lease_id: int) -> tuple[int, bytes]:
        """Delete the lease and all its keys, in order and in one revision."""
        most = None if self.max_work is None else self.max_work + 1
        count = self._lessor.count_keys(self._txn, lease_id, most)
        self._count_work(count)
        self._reserve_keys(count)
        keys = self._lessor.revoke(self._txn, lease_id)
        if len(keys) > 1:
            self._store.transactions += 1
        self._writer.delete_keys(keys)
        self._writer.lease_moves.clear()  # the lease itself is removed, so its keys need not be detached
        return self._writer.end(), b""

    def _reserve_bytes(self, size_bytes: int) -> None:
        """Reserve space for more than the requests themselves. The pages counted before are copies, and never more than
        the file has, but deletions also add new pages, and puts may write a key or a value several times."""
        self._backend.reserve_more(0, COPIES_OF_VALUE * size_bytes)

    def _reserve_keys(self, count: int) -> None:
        self._backend.reserve_more(PAGES_PER_REQUEST * count)

    # --- the cluster --------------------------------------------------------------------------------------------------

    def _alarm(self, message: bytes) -> tuple[int, bytes]:
        request = rpc_pb2.AlarmRequest.FromString(message)
        if request.action == rpc_pb2.AlarmRequest.ACTIVATE:
            by_hand = not peer_pb2.AlarmOrigin.FromString(message).by_member
            alarms = self._alarms.activate(self._txn, request.memberID, request.alarm, by_hand=by_hand)
        elif request.action == rpc_pb2.AlarmRequest.DEACTIVATE:
            alarms = self._alarms.deactivate(self._txn, request.memberID, request.alarm)
        else:
            alarms = self._alarms.active(request.alarm)
        self._choose_handlers()
        messages = (rpc_pb2.AlarmMember(memberID=member, alarm=cast("Any", kind)) for member, kind in alarms)
        return self._writer.end(), b"".join(framed(b"\x12", each.SerializeToString()) for each in messages)

    def _publish(self, message: bytes) -> tuple[int, bytes]:
        member = peer_pb2.MemberRecord.FromString(message)
        self._members.publish(self._txn, member.ID, member.name, member.clientURLs, member.data_id)
        return self._writer.end(), b""

    def _update_member(self, message: bytes) -> tuple[int, bytes]:
        request = rpc_pb2.MemberUpdateRequest.FromString(message)
        self._members.update(self._txn, request.ID, request.peerURLs)
        return self._writer.end(), members_body(self._members)

    def _set_cluster_version(self, message: bytes) -> tuple[int, bytes]:
        self._set_version(message)
        meta = self._backend.tables.meta
        self._txn.put(Meta.CLUSTER_VERSION, message, db=meta)
        self._txn.put(Meta.STORAGE_VERSION, self.cluster_version.encode("ascii"), db=meta)  # it follows, as in etcd
        return self._writer.end(), b""

    def _set_version(self, raw: bytes) -> None:
        version = self.protocol_version = raw.decode("ascii")
        self.cluster_version = version and etcd_version_of(version)
        self._store.follows_36 = version == FIRST_CLUSTER_VERSION
        is_new = bool(version) and version_parts(version) >= version_parts(LOCAL_RESPONSES_VERSION)
        self.batch_format = LOCAL_RESPONSES if is_new else HASHED_RESPONSES

    # --- users and their rights ---------------------------------------------------------------------------------------

    def _as_user(self, data: bytes) -> tuple[int, bytes]:
        kind, message = self._admit(data)
        return self._normal[kind](message)

    def _admit(self, data: bytes) -> tuple[int, bytes]:
        """Check alarms first, then the user's permissions, as in etcd 3.6."""
        identity, kind, message = decode_as_user(data)
        refuse = self._alarmed.get(kind)
        if refuse is not None:
            refuse(message)
        if self._auth.enabled:
            check_access(Caller(identity, self._auth, self._lessor, self._txn), kind, message)
        return kind, message

    def _change_auth(self, change: AuthChange, message: bytes) -> tuple[int, bytes]:
        change(self._auth, self._txn, message)
        self._choose_handlers()
        return self._writer.end(), b""

    def _authenticate(self, message: bytes) -> tuple[int, bytes]:
        request = peer_pb2.Authentication.FromString(message)
        index = self.index + 1
        token = self._auth.authenticated(request.name, request.auth_revision, request.nonce, index)
        return self._writer.end(), framed(b"\x12", token.encode()) if token else b""

    def _reserve_record(self, size_bytes: int) -> None:
        """Reserve space for a record of a user or role. `growth` counts only the request, which may change many
        records."""
        self._backend.reserve_more(PAGES_PER_REQUEST + COPIES_OF_VALUE * (size_bytes // SMALLEST_PAGE_BYTES))

    # --- refusals because of alarms or missing authentication ---------------------------------------------------------

    def _choose_handlers(self) -> None:
        """Add checks to the handlers only while they are needed: for active alarms, and for requests without a user
        while authentication is enabled."""
        alarmed: dict[int, Refuse] = {}
        if self._alarms.active(NOSPACE):
            alarmed = {Kind.PUT: _refuse_no_space, Kind.LEASE_GRANT: _refuse_no_space, Kind.TXN: _refuse_puts}
        if self._alarms.active(CORRUPT):
            alarmed |= dict.fromkeys(_REFUSED_WHEN_CORRUPT, _refuse_corrupt)
        handlers = self._normal
        if self._auth.enabled:
            handlers = handlers | dict.fromkeys(_USERS_ONLY, _refuse_unauthenticated)
        self._alarmed = alarmed
        self._handlers = handlers | {kind: partial(_guarded, alarmed[kind], handlers[kind]) for kind in alarmed}


def _with_new_pages(keys: int, new_bytes: int) -> int:
    """The room for deleting so many keys, which adds `new_bytes` to the tables, counted in keys."""
    return keys + -(-COPIES_OF_VALUE * new_bytes // (PAGES_PER_REQUEST * ENTRY_BYTES))


def _hashed(batch: Batch, results: Sequence[Result]) -> Sequence[Result]:
    return results if batch.format == HASHED_RESPONSES else without_responses(results)


def _unknown_kind(entry: Entry, kind: int) -> MalformedEntry:
    return MalformedEntry(f"entry {entry.index} has a request of unknown kind {kind}: upgrade this raftkv")


def _is_plain(message: bytes) -> bool:
    """A put that always succeeds, and whose response has only the revision."""
    request = _put_request(message)
    return not (request.lease or request.prev_kv or request.ignore_value or request.ignore_lease)


_REFUSED_WHEN_CORRUPT: Final = (
    Kind.PUT,
    Kind.DELETE_RANGE,
    Kind.TXN,
    Kind.COMPACT,
    Kind.LEASE_GRANT,
    Kind.LEASE_REVOKE,
    Kind.LEASE_EXPIRE,
)

_USERS_ONLY: Final = AUTH_CHANGES | {Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.LEASE_GRANT, Kind.LEASE_REVOKE}
"""Refused without a user while authentication is enabled. A client can have proposed such a request just before it was
enabled. Kinds that members also request, without a user, stay allowed."""


def _refuse_no_space(_message: bytes) -> None:
    raise NoSpaceAlarm


def _refuse_puts(message: bytes) -> None:
    if txn_cost(rpc_pb2.TxnRequest.FromString(message)):
        raise NoSpaceAlarm


def _refuse_corrupt(_message: bytes) -> None:
    raise CorruptAlarm


def _guarded(refuse: Refuse, handler: Handler, message: bytes) -> tuple[int, bytes]:
    refuse(message)
    return handler(message)


def _refuse_unauthenticated(_message: bytes) -> Any:
    raise UserEmpty


def _decode_conf_state(raw: bytes | None) -> ConfState:
    if raw is None:
        return ConfState()
    try:
        return decode_conf_state(raw)
    except WireError as damage:
        raise SchemaError(f"meta: the configuration cannot be read: {damage}") from damage
