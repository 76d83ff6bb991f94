"""The handlers that apply each kind of request to the store, leases, members, alarms and users.

Every kind has one handler. Those that may touch many keys are generators. They charge their work to the budget before
their first write, so that `applier` can still decide to run them in steps.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.pb.responses import lease_grant_body
from raftkv.state.apply import txn as transactions
from raftkv.state.apply.access import Caller, access_steps
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.auth_changes import CHANGES
from raftkv.state.apply.batch import AUTH_CHANGES, ENFORCED_QUOTAS, QUOTA_CHANGES, QUOTA_MARGINS, Kind, decode_as_user
from raftkv.state.apply.errors import CorruptAlarm, MalformedEntry, NoSpaceAlarm, QuotasUnsupported
from raftkv.state.apply.growth import PAGES_PER_REQUEST, delete_pages, measure_lease, reserve_bytes
from raftkv.state.apply.member_change import members_body
from raftkv.state.apply.prefix_quotas import Tally, remove_quota, set_quota
from raftkv.state.apply.quota import needs_quota
from raftkv.state.apply.results import Response
from raftkv.state.apply.work import VALUE_WORK
from raftkv.state.auth.errors import UserEmpty
from raftkv.state.lease.errors import LeaseNotFound, NotPrimaryLessor
from raftkv.state.mvcc import times
from raftkv.state.mvcc.jump import write_due
from raftkv.state.mvcc.query import interval
from raftkv.state.mvcc.records import BYTES_PER_KEY
from raftkv.steps import Steps, run_to_end
from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.schema import KEY_CHUNK

if TYPE_CHECKING:
    from raftkv.raft.types import Entry
    from raftkv.state.apply.alarms import Alarms
    from raftkv.state.apply.auth_changes import AuthChange
    from raftkv.state.apply.responder import Responder
    from raftkv.state.apply.versions import Versions
    from raftkv.state.apply.work import WorkBudget
    from raftkv.state.auth.store import AuthStore
    from raftkv.state.lease.lessor import Lessor
    from raftkv.state.membership.members import Members
    from raftkv.state.mvcc.prefix_quotas import PrefixQuotas
    from raftkv.state.mvcc.store import Store
    from raftkv.state.mvcc.writer import Writer
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import WriteTxn

_REJECTED_WHEN_CORRUPT: Final = frozenset(
    {Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.COMPACT, Kind.LEASE_GRANT, Kind.LEASE_REVOKE, Kind.LEASE_EXPIRE}
)
_USERS_ONLY: Final = (
    AUTH_CHANGES | QUOTA_CHANGES | {Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.LEASE_GRANT, Kind.LEASE_REVOKE}
)
"""Rejected without a user while authentication is enabled. A client may have proposed such a request just before it was
enabled. Kinds that members also propose, without a user, stay allowed."""

_OPERATION_WORK: Final = 2
"""An operation of a transaction takes about as long as this many keys of an interval."""
_FEW_OPERATIONS: Final = 4
"""The single values that a transaction of up to this size returns are charged afterwards, which saves a lookup."""

_PREPARED_PER_STEP: Final = 100
"""Each may measure an interval (`work.MEASURED_WORK`)."""

_AS_USER: Final = Kind.AS_USER.value
_parse_put: Final = rpc_pb2.PutRequest.FromString


class Scope:
    """The context in which the requests of one entry are applied. For a long entry, `store` is a fork and `txn` is
    hidden."""

    __slots__ = ("batch_format", "budget", "entry", "has_long_put", "responder", "store", "txn", "writer")

    def __init__(
        self,
        entry: Entry,
        batch_format: int,
        store: Store,
        txn: WriteTxn,
        writer: Writer,
        responder: Responder,
        budget: WorkBudget,
    ) -> None:
        self.entry: Final = entry
        self.batch_format: Final = batch_format
        self.store: Final = store
        self.txn: Final = txn
        self.writer: Final = writer
        self.responder: Final = responder
        self.budget: Final = budget
        self.has_long_put = False
        """A transaction is being charged, and puts a long key. The block of that key will be read completely."""

    def charge_interval(self, key: bytes, range_end: bytes, *, with_values: bool) -> None:
        with_deleted = self.has_long_put and bool(range_end)
        self.budget.charge_interval(
            self.store, self.txn, key, range_end, with_values=with_values, with_deleted=with_deleted
        )

    def charge_compare(self, compare: rpc_pb2.Compare, value_bytes: int) -> None:
        if compare.range_end:
            self.charge_interval(compare.key, compare.range_end, with_values=transactions.needs_value(compare))
        else:
            self.budget.charge(value_bytes // BYTES_PER_KEY)

    def charge_range(self, request: rpc_pb2.RangeRequest, *, charges_single_value: bool) -> None:
        key, range_end = request.key, request.range_end
        returns_values = not request.keys_only and (charges_single_value or request.limit != 1)
        with_values = not request.count_only and (returns_values or request.sort_target == request.VALUE)
        if request.revision:  # the newest values say nothing about the size of older ones
            self.budget.charge(VALUE_WORK * (self.store.count_bounds(key, range_end)[1] if range_end else 1))
        self.charge_interval(key, range_end, with_values=with_values)

    def charge_kept_value(self, key: bytes) -> None:
        """A put with `ignore_value` has a few bytes, but its event holds the whole value."""
        state = self.writer.get(key)
        if state is not None:
            self.budget.charge(len(state.value) // BYTES_PER_KEY)

    def charge_quotas(self, quotas: PrefixQuotas, operations: list[transactions.Operation]) -> Steps[None]:
        """Call this last before the writes. Raises QuotaExceeded, but not for an entry of an older format: members
        without quotas can read that, and would accept the writes."""
        tally = Tally(quotas, self.store, self.txn, self.budget)
        yield from tally.count_operations(operations)
        tally.settle(enforce=self.batch_format >= ENFORCED_QUOTAS, has_margins=self.batch_format >= QUOTA_MARGINS)


class Handlers:
    def __init__(
        self, backend: Backend, lessor: Lessor, members: Members, alarms: Alarms, auth: AuthStore, versions: Versions
    ) -> None:
        self._backend = backend
        self._lessor = lessor
        self._members = members
        self._alarms = alarms
        self._auth = auth
        self._versions = versions
        self._short: dict[int, Callable[[Scope, bytes], Response]] = {
            Kind.PUT: self._put,
            Kind.COMPACT: self._compact,
            Kind.REVISION_JUMP: self._jump,
            Kind.LEASE_GRANT: self._lease_grant,
            Kind.LEASE_CHECKPOINT: self._lease_checkpoint,
            Kind.ALARM: self._alarm,
            Kind.PUBLISH: self._publish,
            Kind.CLUSTER_VERSION: self._set_cluster_version,
            Kind.MEMBER_UPDATE: self._update_member,
            Kind.AUTHENTICATE: self._authenticate,
            Kind.INITIAL_ROOT: self._add_initial_root,
            Kind.QUOTA_REMOVE: self._remove_quota,
        }
        for kind, change in CHANGES.items():
            self._short[kind] = partial(self._change_auth, change)
        self._long: dict[int, Callable[[Scope, bytes], Steps[Response]]] = {
            Kind.DELETE_RANGE: self._delete_range,
            Kind.TXN: self._txn,
            Kind.LEASE_REVOKE: self._lease_revoke,
            Kind.LEASE_EXPIRE: self._lease_expire,
            Kind.QUOTA_SET: self._set_quota,
        }

    def apply(self, scope: Scope, kind: int, message: bytes) -> Steps[Response]:
        """Apply one request. Raises its rejection or OverBudget, in which case nothing has changed, or
        ResponseTooLarge.

        Alarms are checked before permissions, as in etcd 3.6."""
        identity = None
        if kind == _AS_USER:
            identity, kind, message = decode_as_user(message)
        if self._alarms.any_active:
            self._check_alarms(kind, message)
        if self._auth.enabled:
            if identity is not None:
                for _ in access_steps(Caller(identity, self._auth, self._lessor, scope.txn), kind, message):
                    scope.budget.charge(transactions.OPERATIONS_PER_STEP)
                    yield
            elif kind in _USERS_ONLY:
                raise UserEmpty
        scope.writer.begin()
        if kind in self._short:
            return self._short[kind](scope, message)
        if kind in self._long:
            return (yield from self._long[kind](scope, message))
        raise MalformedEntry(f"entry {scope.entry.index} has a request of unknown kind {kind}: upgrade this raftkv")

    def _check_alarms(self, kind: int, message: bytes) -> None:
        if kind in _REJECTED_WHEN_CORRUPT and self._alarms.active(CORRUPT):
            raise CorruptAlarm
        if self._alarms.active(NOSPACE) and needs_quota(kind, message):
            raise NoSpaceAlarm

    def flush(self, scope: Scope) -> None:
        """Write what the writer has buffered, so that its buffers stay small during a long request."""
        self._move_leases(scope)
        scope.writer.finish()

    # --- keys ---------------------------------------------------------------------------------------------------------

    def _put(self, scope: Scope, message: bytes) -> Response:
        request = _parse_put(message)
        if request.lease and request.lease not in self._lessor:
            raise LeaseNotFound
        if request.ignore_value:
            scope.charge_kept_value(request.key)
        quotas = scope.store.quotas
        if quotas is not None and quotas.covering(request.key):
            run_to_end(transactions.check(scope.writer, scope.store, self._lessor, [request]))
            run_to_end(scope.charge_quotas(quotas, [request]))
        return self._respond(scope, transactions.put(scope.writer, request, scope.responder))

    def _delete_range(self, scope: Scope, message: bytes) -> Steps[Response]:
        request = rpc_pb2.DeleteRangeRequest.FromString(message)
        self._prepare_delete(scope, request)
        if scope.store.quotas is not None:
            yield from scope.charge_quotas(scope.store.quotas, [request])
        body = yield from transactions.delete(scope.writer, request, scope.responder, partial(self.flush, scope))
        return self._respond(scope, body)

    def _txn(self, scope: Scope, message: bytes) -> Steps[Response]:
        writer, request = scope.writer, rpc_pb2.TxnRequest.FromString(message)
        if transactions.has_more_operations(request, len(message), transactions.MAX_SHORT_OPERATIONS):
            scope.budget.charge(transactions.MAX_SHORT_OPERATIONS * _OPERATION_WORK)
        choice = yield from transactions.choose(writer, request, scope.charge_compare)
        operations = transactions.operations(choice)
        if len(operations) > _FEW_OPERATIONS:
            scope.budget.charge(len(operations) * _OPERATION_WORK)
        yield from transactions.check(writer, scope.store, self._lessor, operations)
        yield from self._prepare_operations(scope, operations)
        if scope.store.quotas is not None:
            yield from scope.charge_quotas(scope.store.quotas, operations)
        if len(operations) > 1:
            scope.store.transactions += 1
        body = yield from transactions.run(writer, choice, scope.responder, partial(self.flush, scope))
        return self._respond(scope, body)

    def _prepare_operations(self, scope: Scope, operations: list[transactions.Operation]) -> Steps[None]:
        """Charge their work, and reserve disk space: the reservation for the entry counts a transaction as one key."""
        if len(operations) > 1:
            self._backend.reserve_more(PAGES_PER_REQUEST * (len(operations) - 1))
        is_building = scope.responder.is_building
        charges_keys = is_building and len(operations) > _FEW_OPERATIONS
        for count, each in enumerate(operations, 1):
            if not count % _PREPARED_PER_STEP:
                yield
            if isinstance(each, rpc_pb2.RangeRequest):
                if charges_keys or (is_building and each.range_end):
                    scope.charge_range(each, charges_single_value=charges_keys)
                continue
            if isinstance(each, rpc_pb2.DeleteRangeRequest):
                self._prepare_delete(scope, each)
                if each.range_end:
                    continue
            else:
                scope.has_long_put = scope.has_long_put or len(each.key) > KEY_CHUNK
                if each.ignore_value:
                    scope.charge_kept_value(each.key)
            if charges_keys and each.prev_kv:
                scope.charge_interval(each.key, b"", with_values=True)
        scope.has_long_put = False

    def _prepare_delete(self, scope: Scope, request: rpc_pb2.DeleteRangeRequest) -> None:
        """The same for the keys of an interval. Running out of disk space in the middle would kill the process."""
        key, range_end = request.key, request.range_end
        if range_end:
            scope.charge_interval(key, range_end, with_values=request.prev_kv and scope.responder.is_building)
            start, end = interval(key, range_end)
            self._reserve_deletion(scope.store.blocks.max_keys(start, end), start, end)

    def _reserve_deletion(self, keys: int, first: bytes, last: bytes | None) -> None:
        if keys > 1:  # the reservation for the entry includes one, and most leases have no more
            self._backend.reserve_more(delete_pages(self._backend.interval_pages(first, last), keys))

    def _respond(self, scope: Scope, body: bytes) -> Response:
        """End a put, delete or transaction. Raises ResponseTooLarge."""
        if scope.writer.lease_moves:
            self._move_leases(scope)
        return scope.responder.respond(scope.writer.end(), body)

    def _move_leases(self, scope: Scope) -> None:
        moves = scope.writer.lease_moves
        attached_bytes = sum([len(key) for key, _, lease in moves if lease])
        if attached_bytes:
            reserve_bytes(self._backend, attached_bytes)
        self._lessor.move(scope.txn, moves)
        moves.clear()

    def _compact(self, scope: Scope, message: bytes) -> Response:
        scope.store.schedule_compaction(scope.txn, rpc_pb2.CompactionRequest.FromString(message).revision)
        return Response(scope.writer.end())

    def _jump(self, scope: Scope, message: bytes) -> Response:
        store, request = scope.store, peer_pb2.RevisionJump.FromString(message)
        if store.compacted_revision <= request.seen and store.current_revision < request.target:
            store.jump(scope.txn, request.target)
            # The log of a forced cluster may still have an earlier jump, which lost writes have followed.
            if store.jump_due_after is not None and store.jump_due_after < scope.entry.index:
                store.jump_due_after = None
                write_due(scope.txn, store.tables, None)
        return Response(scope.writer.end())

    # --- leases -------------------------------------------------------------------------------------------------------

    def _lease_grant(self, scope: Scope, message: bytes) -> Response:
        request = rpc_pb2.LeaseGrantRequest.FromString(message)
        ttl_s = self._lessor.grant(scope.txn, request.ID, request.TTL)
        return Response(scope.writer.end(), lease_grant_body(request.ID, ttl_s))

    def _lease_revoke(self, scope: Scope, message: bytes) -> Steps[Response]:
        return self._delete_lease(scope, rpc_pb2.LeaseRevokeRequest.FromString(message).ID)

    def _lease_expire(self, scope: Scope, message: bytes) -> Steps[Response]:
        expiry = peer_pb2.LeaseExpiry.FromString(message)
        _check_term(scope.entry, expiry.term)
        return self._delete_lease(scope, expiry.ID)

    def _delete_lease(self, scope: Scope, lease_id: int) -> Steps[Response]:
        """Delete the lease and all its keys, in key order and in one revision."""
        writer, limit = scope.writer, scope.budget.limit
        if limit is not None:
            scope.budget.charge(self._lessor.keys_work(scope.txn, lease_id, limit + 1))
        if scope.store.quotas is not None and lease_id in self._lessor:
            tally = Tally(scope.store.quotas, scope.store, scope.txn, scope.budget)
            yield from tally.count_deleted_keys(self._lessor.keys_in_steps(scope.txn, lease_id))
            tally.settle(enforce=False)
        lease = yield from measure_lease(self._lessor, scope.txn, lease_id)
        self._reserve_deletion(lease.keys, lease.first, lease.last)
        for keys in self._lessor.revoke_in_steps(scope.txn, lease_id):
            writer.delete_keys(keys)
            writer.lease_moves.clear()  # the lease itself is removed, so its keys need not be detached
            writer.finish()
            yield
        if lease.keys > 1:
            scope.store.transactions += 1
        return Response(writer.end())

    def _lease_checkpoint(self, scope: Scope, message: bytes) -> Response:
        """Leases that no longer exist are skipped. The leader's time marks travel in this request too."""
        request = peer_pb2.LeaseCheckpoints.FromString(message)
        _check_term(scope.entry, request.term)
        self._backend.reserve_more(PAGES_PER_REQUEST * len(request.leases))
        for lease in request.leases:
            if lease.ID in self._lessor:
                self._lessor.checkpoint(scope.txn, lease.ID, lease.remaining_s)
        if request.time_s:
            self._mark_time(scope, request)
        return Response(scope.writer.end())

    def _mark_time(self, scope: Scope, request: peer_pb2.LeaseCheckpoints) -> None:
        try:
            self._backend.reserve_more(times.MAX_PAGES)
        except NoSpaceError:
            if request.replaces_later_times:
                raise
            return  # the next mark comes a second later; this is no reason for a member to stop
        store = scope.store
        times.mark(
            scope.txn,
            store.tables,
            store.current_revision + 1,
            request.time_s,
            store.compacted_revision,
            replaces_later=request.replaces_later_times,
        )

    # --- the cluster --------------------------------------------------------------------------------------------------

    def _alarm(self, scope: Scope, message: bytes) -> Response:
        request = rpc_pb2.AlarmRequest.FromString(message)
        if request.action == rpc_pb2.AlarmRequest.ACTIVATE:
            by_client = not peer_pb2.AlarmOrigin.FromString(message).by_member
            alarms = self._alarms.activate(scope.txn, request.memberID, request.alarm, by_client=by_client)
        elif request.action == rpc_pb2.AlarmRequest.DEACTIVATE:
            alarms = self._alarms.deactivate(scope.txn, request.memberID, request.alarm)
        else:
            alarms = self._alarms.active(request.alarm)
        members = [rpc_pb2.AlarmMember(memberID=member, alarm=cast("Any", kind)) for member, kind in alarms]
        return Response(scope.writer.end(), rpc_pb2.AlarmResponse(alarms=members).SerializeToString())

    def _publish(self, scope: Scope, message: bytes) -> Response:
        member = peer_pb2.MemberRecord.FromString(message)
        self._members.publish(scope.txn, member.ID, member.name, member.clientURLs, member.data_id)
        return Response(scope.writer.end())

    def _update_member(self, scope: Scope, message: bytes) -> Response:
        request = rpc_pb2.MemberUpdateRequest.FromString(message)
        self._members.update(scope.txn, request.ID, request.peerURLs)
        return Response(scope.writer.end(), members_body(self._members))

    def _set_cluster_version(self, scope: Scope, message: bytes) -> Response:
        self._versions.set(scope.txn, scope.store, message)
        return Response(scope.writer.end())

    # --- quotas -------------------------------------------------------------------------------------------------------

    def _set_quota(self, scope: Scope, message: bytes) -> Steps[Response]:
        if not self._versions.has_quotas:
            raise QuotasUnsupported
        reserve = partial(reserve_bytes, self._backend)
        body = yield from set_quota(scope.store, scope.txn, scope.budget, reserve, message)
        return Response(scope.writer.end(), body)

    def _remove_quota(self, scope: Scope, message: bytes) -> Response:
        remove_quota(scope.store, scope.txn, scope.budget, partial(reserve_bytes, self._backend), message)
        return Response(scope.writer.end())

    # --- users and roles ----------------------------------------------------------------------------------------------

    def _change_auth(self, change: AuthChange, scope: Scope, message: bytes) -> Response:
        change(self._auth, scope.txn, message)
        return Response(scope.writer.end())

    def is_new_cluster(self, store: Store) -> bool:
        """Whether no client was served yet. Members serve only once there is a cluster version, and snapshots keep it.
        Data that was converted from etcd has none, so the state must also be unwritten."""
        is_unwritten = store.current_revision == 1 and len(self._lessor) == 0 and self._auth.is_unused
        return is_unwritten and not self._versions.protocol

    def _add_initial_root(self, scope: Scope, hashed_password: bytes) -> Response:
        if self.is_new_cluster(scope.store):
            self._auth.enable_with_root(scope.txn, hashed_password)
        return Response(scope.writer.end())

    def _authenticate(self, scope: Scope, message: bytes) -> Response:
        request = peer_pb2.Authentication.FromString(message)
        token = self._auth.authenticated(request.name, request.auth_revision, request.nonce, scope.entry.index)
        return Response(scope.writer.end(), rpc_pb2.AuthenticateResponse(token=token).SerializeToString())


def _check_term(entry: Entry, proposed_in: int) -> None:
    """A leader that was suspended may consider leases expired that its successor has renewed. So what it proposes about
    leases is rejected if it reaches the log in a later term."""
    if proposed_in != entry.term:
        raise NotPrimaryLessor
