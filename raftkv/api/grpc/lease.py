"""etcdserverpb.Lease: grants and revocations go through Raft. The leader serves keep-alives and TTL queries, because
only it tracks expiry."""

from __future__ import annotations

from collections import deque
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.errors import TOO_MANY_REQUESTS, Status, reject, status_of
from raftkv.api.long_call import start_unary
from raftkv.api.per_connection import PerConnection
from raftkv.api.traffic import OTHERS
from raftkv.fair_queue import FairQueue, Ticket
from raftkv.observability.limit_hits import HITS, Limit
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.errors import NodeError, TooManyRequests
from raftkv.state.apply.access import check_lease_read, check_lease_write
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.quota import LEASE_GRANT_COST_BYTES
from raftkv.state.auth.errors import AuthError, PermissionDenied
from raftkv.state.lease.ttl import granted_ttl_s
from raftkv.system.garbage import detached

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call
    from raftkv.server.cluster.leader_calls import LeaderCalls, Respond
    from raftkv.state.auth.identity import Identity
    from raftkv.steps import Steps


LEASES_PER_STEP: Final = 2000
"""Takes a few milliseconds to list."""
BACKLOG_FACTOR: Final = 2
"""A connection may have this many times --max-waiting-requests keep-alives waiting. After reconnecting, etcd's Go
client sends one for each of its leases in a burst, and resends the outstanding ones every half second."""
_MAX_KEEP_ALIVE_BYTES: Final = 11
MAX_IN_FLIGHT: Final = 100
"""Keep-alives of one stream that the leader works on at a time. Each takes a round trip to a quorum."""
MAX_RENEWALS: Final = 256
MAX_TTL_QUERIES: Final = 32
"""Of one connection, however many streams it has, at the leader at a time. Its further ones wait here."""
MAX_AT_LEADER: Final = 4096
"""Of all connections, for each of the two methods."""


class _LeaderQueue:
    """Passes the calls of one method to the leader, so that no connection queues behind another's flood."""

    __slots__ = ("_leader_calls", "_method", "_queue")

    def __init__(
        self,
        leader_calls: LeaderCalls,
        method: peer_pb2.ForwardRequest.Method.ValueType,
        per_flow: int,
        max_waiting: int,
    ) -> None:
        self._leader_calls = leader_calls
        self._method = method
        self._queue = FairQueue(MAX_AT_LEADER, max_waiting, per_flow)

    def send(self, call: Call, message: bytes, respond: Respond, context: Any) -> None:
        def on_decided(ticket: Ticket) -> None:
            if ticket.has_slot:
                self._leader_calls.call(self._method, message, partial(_release, ticket, respond), context)
            else:
                if not call.cancelled:
                    HITS.add(Limit.LEASE_CALLS)
                respond(context, TooManyRequests())

        self._queue.enter(call, on_decided)


def _release(ticket: Ticket, respond: Respond, context: Any, result: bytes | Exception) -> None:
    ticket.release()
    respond(context, result)


class LeaseService:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node
        leader_calls, max_waiting = context.node.leader_calls, context.node.config.max_waiting_requests
        self._renewals = _LeaderQueue(leader_calls, peer_pb2.ForwardRequest.KEEP_ALIVE, MAX_RENEWALS, max_waiting)
        self._ttl_queries = _LeaderQueue(
            leader_calls, peer_pb2.ForwardRequest.TIME_TO_LIVE, MAX_TTL_QUERIES, max_waiting
        )
        self._backlogs = PerConnection(partial(_Backlog, BACKLOG_FACTOR * max_waiting))

    def handlers(self) -> Handlers:
        return {
            "etcdserverpb.Lease/LeaseGrant": self.grant,
            "etcdserverpb.Lease/LeaseRevoke": self.revoke,
            "etcdserverpb.Lease/LeaseKeepAlive": self.keep_alive,
            "etcdserverpb.Lease/LeaseTimeToLive": self.time_to_live,
            "etcdserverpb.Lease/LeaseLeases": self.leases,
        }

    def grant(self, call: Call, request: rpc_pb2.LeaseGrantRequest, _message: bytes) -> None:
        if not self._node.quota.allows(LEASE_GRANT_COST_BYTES):
            self._context.reject_no_space(call)
            return
        # The id and the minimum TTL are fixed before proposing, so that all members apply the same values.
        request.TTL = granted_ttl_s(request.TTL, self._node.min_lease_ttl_s)
        request.ID = request.ID or self._node.new_lease_id()
        self._context.propose_for_any_name(call, Kind.LEASE_GRANT, request.SerializeToString())

    def revoke(self, call: Call, _request: rpc_pb2.LeaseRevokeRequest, message: bytes) -> None:
        self._context.propose_deletion(call, Kind.LEASE_REVOKE, message)

    def keep_alive(self, call: Call) -> KeepAliveStream:
        return KeepAliveStream(self._context, self._renewals, call, self._backlogs)

    def time_to_live(self, call: Call, request: rpc_pb2.LeaseTimeToLiveRequest, message: bytes) -> None:
        finish = self._finish_keys if request.keys else self._finish
        self._ttl_queries.send(call, message, finish, call)

    def _finish_keys(self, call: Call, result: bytes | Exception) -> None:
        """The caller must be allowed to read every key in the response, as of the time of the response."""
        auth = self._context.auth
        if auth.enabled and not isinstance(result, Exception):
            keys = rpc_pb2.LeaseTimeToLiveResponse.FromString(result).keys

            def check(identity: Identity) -> None:
                auth.check_identity(identity)
                if not keys:
                    return
                try:  # there may be a million
                    auth.check_read(identity, keys[0], keys[-1] + b"\x00")
                except PermissionDenied:  # perhaps only for what lies between the keys
                    for key in keys:
                        auth.check_read(identity, key)

            if not self._context.permits(call, check):
                return
        self._finish(call, result)

    def _finish(self, call: Call, result: bytes | Exception) -> None:
        if isinstance(result, Exception):
            reject(call, status_of(result))
        else:
            call.reply(self._context.header_now() + result)

    def leases(self, call: Call, _request: rpc_pb2.LeaseLeasesRequest, _message: bytes) -> None:
        """Linearizable, unlike in etcd: the request cannot ask for that, and a stale list lacks live leases."""
        self._context.authorise_up_to_date(call, self._context.auth.check_identity, self._start_list, call)

    def _start_list(self, call: Call) -> None:
        start_unary(self._node.scheduler, call, self._list_leases(call))

    def _list_leases(self, call: Call) -> Steps[None]:
        context = self._context
        remaining = yield from self._node.lessor.ids(self._node.now())
        chunks: list[bytes] = []
        while True:
            ids = list(islice(remaining, LEASES_PER_STEP))
            if context.auth.enabled and not context.permits(call, partial(self._check_leases, ids)):
                return
            leases = [rpc_pb2.LeaseStatus(ID=each) for each in ids]
            chunks.append(rpc_pb2.LeaseLeasesResponse(leases=leases).SerializeToString())
            if len(ids) < LEASES_PER_STEP:
                break
            yield
        call.reply(context.header_now() + b"".join(chunks))

    def _check_leases(self, ids: list[int], identity: Identity) -> None:
        self._context.auth.check_identity(identity)
        caller = self._context.caller(identity)
        for each in ids:
            check_lease_read(caller, each)


class _Backlog:
    """The queued keep-alives of all streams of a connection."""

    __slots__ = ("count", "limit")

    def __init__(self, limit: int) -> None:
        self.count = 0
        self.limit = limit


class _Renewal:
    """A keep-alive in flight, and later its result."""

    __slots__ = ("header", "message", "result")

    def __init__(self, message: bytes) -> None:
        self.message = message
        self.header = b""
        """Empty until the caller is identified."""
        self.result: bytes | Exception | None = None


class KeepAliveStream:
    """One response for each request, in order."""

    __slots__ = (
        "_backlog",
        "_backlogs",
        "_busy",
        "_call",
        "_context",
        "_full",
        "_half_closed",
        "_in_flight",
        "_queued",
        "_renewals",
    )

    def __init__(
        self, context: ApiContext, renewals: _LeaderQueue, call: Call, backlogs: PerConnection[_Backlog]
    ) -> None:
        self._backlogs = backlogs
        self._backlog = backlogs.enter(call)
        self._context = context
        self._renewals = renewals
        self._call = call
        self._in_flight: deque[_Renewal] = deque()
        """At most MAX_IN_FLIGHT."""
        self._queued: deque[bytes] = deque()
        """Requests waiting for those in flight. A full backlog fails the stream."""
        self._busy = False
        """`_advance` is running. A result that arrives meanwhile is left to its loop."""
        self._half_closed = False

        self._full = False
        """The client is not reading. Further responses wait until `on_writable`, and so do its requests."""

    def on_message(self, message: bytes) -> None:
        request = self._context.parse(self._call, rpc_pb2.LeaseKeepAliveRequest.FromString, message)
        if request is None:
            return
        if len(message) > _MAX_KEEP_ALIVE_BYTES:  # padded with unknown fields
            message = rpc_pb2.LeaseKeepAliveRequest(ID=request.ID).SerializeToString()
        if self._backlog.count >= self._backlog.limit:
            HITS.add(Limit.LEASE_CALLS)
            self.end(TOO_MANY_REQUESTS)
            return
        self._queued.append(message)
        self._backlog.count += 1
        self._advance()

    def _advance(self) -> None:
        """Send the responses that are ready and start queued renewals. A result may arrive synchronously; this loop
        then sends it, so that thousands of them do not recurse."""
        if self._busy:
            return
        self._busy = True
        while self._respond_next() or self._renew_next():
            pass
        self._busy = False
        if self._half_closed and not self._in_flight:
            self._call.finish()

    def _respond_next(self) -> bool:
        result = self._in_flight[0].result if self._in_flight else None
        if result is None or self._full:
            return False
        renewal = self._in_flight.popleft()
        if isinstance(result, Exception):
            self.end(status_of(result))
        else:
            if self._context.traffic.tallies:
                self._context.traffic.count(self._call, None, OTHERS, 1, len(renewal.header) + len(result))
            self._full = not self._call.send(renewal.header + result)
        return True

    def _renew_next(self) -> bool:
        if not self._queued or len(self._in_flight) >= MAX_IN_FLIGHT:
            return False
        if self._in_flight and not self._in_flight[-1].header:
            return False  # the queue for token checks is short, so each stream gets one slot
        renewal = _Renewal(self._queued.popleft())
        self._backlog.count -= 1
        self._in_flight.append(renewal)
        if self._context.auth.enabled:
            self._context.identify(self._call, self._renew_as, renewal)
        else:
            self._renew(renewal)
        return True

    def _renew_as(self, renewal: _Renewal, found: Identity | Exception) -> None:
        """Permissions are checked here: the leader does not know the caller."""
        try:
            if isinstance(found, Exception):
                raise found
            self._call.identity = found  # the audit log names it
            lease_id = rpc_pb2.LeaseKeepAliveRequest.FromString(renewal.message).ID
            check_lease_write(self._context.caller(found), lease_id)
        except (AuthError, NodeError) as rejection:
            self._on_result(renewal, detached(rejection))
        else:
            self._renew(renewal)
            self._advance()

    def _renew(self, renewal: _Renewal) -> None:
        # As in etcd, the header is older than the renewal.
        renewal.header = self._context.header_now()
        self._renewals.send(self._call, renewal.message, self._on_result, renewal)

    def _on_result(self, renewal: _Renewal, result: bytes | Exception) -> None:
        renewal.result = result
        self._advance()

    def on_half_close(self) -> None:
        self._half_closed = True
        self._advance()

    def end(self, status: Status) -> None:
        self._drop()
        reject(self._call, status)

    def on_closed(self) -> None:
        self._drop()
        self._backlogs.leave(self._call)

    def _drop(self) -> None:
        """The stream is closed, so these responses are not needed."""
        self._backlog.count -= len(self._queued)
        self._queued.clear()
        self._in_flight.clear()

    def on_writable(self) -> None:
        self._full = False
        self._advance()
