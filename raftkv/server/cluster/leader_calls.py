"""Requests that only the leader can serve: handled locally on the leader, and forwarded to it by followers.

Only the leader knows the remaining TTLs of leases, and whether a learner has caught up. While there is no leader, calls
are retried. Results are response bodies without a header; the member that received the request adds its own.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.rpc.causes import is_not_sent
from raftkv.rpc.codes import Code, RpcError
from raftkv.scheduler import Flow
from raftkv.server.callbacks import is_abandoned
from raftkv.server.errors import (
    ApplyLags,
    Forwarded,
    LeaderChanged,
    NoLeader,
    NotLeader,
    NotPrimaryLessor,
    RequestTimedOut,
    Stopped,
)
from raftkv.server.hooks import Hook
from raftkv.server.transport.protocol import FORWARD, TEXT_NOT_LEADER
from raftkv.state.apply.results import Response, Result
from raftkv.state.lease.errors import LeaseError, LeaseExpired, LeaseNotFound
from raftkv.state.lease.lessor import LISTED_KEYS
from raftkv.storage.backend.errors import BackendError

if TYPE_CHECKING:
    from raftkv.raft.types import SoftState
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Scheduler
    from raftkv.server.cluster.lease_keeper import LeaseKeeper
    from raftkv.server.cluster.promotions import Promotions
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport.links import Links
    from raftkv.state.apply.applier import Applier
    from raftkv.state.lease.lessor import Lessor
    from raftkv.steps import Steps
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.pins import ReadPin

RETRY_S: Final = 0.05
APPLY_WAIT_S: Final = 1.0
"""How long a request waits for the leader to apply all committed entries."""

Method = peer_pb2.ForwardRequest
Respond: TypeAlias = Callable[[Any, "bytes | Exception"], None]
"""respond(context, body) or respond(context, error)."""
Handler: TypeAlias = Callable[[bytes, Respond, Any, float], None]
"""handler(body, respond, context, until_s): `until_s` is the deadline (loop time)."""
_Pending: TypeAlias = "tuple[bytes, Respond, Any, float]"
"""The arguments of a handler."""
Status: TypeAlias = "tuple[Code, str]"


class LeaderCalls:
    def __init__(
        self,
        raft: RaftNode,
        scheduler: Scheduler,
        links: Links,
        leases: LeaseKeeper,
        lessor: Lessor,
        applier: Applier,
        backend: Backend,
        promotions: Promotions,
        status_of: Callable[[Exception], Status],
        *,
        timeout_s: float,
    ) -> None:
        """`status_of`: maps an error to the gRPC status that is returned to the forwarding member."""
        self._clock = raft.loop.time
        self._lifecycle = raft.lifecycle
        self._rawnode = raft.core
        self._linearizable = raft.linearizable
        self._confirm_leadership = raft.confirm_leadership
        self._scheduler = scheduler
        self._forwarded = Flow(scheduler)
        """For the work of calls that have no client connection on this member."""
        self._links = links
        self._leases = leases
        self._lessor = lessor
        self._applier = applier
        self._backend = backend
        self._promotions = promotions
        self._status_of = status_of
        self._timeout_s = timeout_s
        self.full_disk_reported: Final[Hook[[int]]] = Hook()
        """On the leader, with the id of the member whose disk is full."""
        self._handlers: dict[int, Handler] = {
            Method.PROMOTE: self._promote,
            Method.KEEP_ALIVE: self._keep_alive,
            Method.TIME_TO_LIVE: partial(self._when_applied, self._time_to_live),
            Method.DISK_FULL: self._note_full_disk,
        }
        self._lagging: deque[tuple[int, float, Handler, _Pending]] = deque()
        """(index that must be applied, deadline, handler, its arguments); bounded by the open requests."""
        self._cancellable: dict[asyncio.Timeout, int] = {}
        """Timeout of a forwarded call -> the leader that it was sent to. Only for idempotent calls."""

    def call(
        self,
        method: Method.Method.ValueType,
        body: bytes,
        respond: Respond,
        context: Any,
        deadline_s: float | None = None,
    ) -> None:
        """`body` is the client's request, well formed. `respond` is called once, possibly synchronously. `deadline_s`:
        the client's deadline, if it has one (loop time)."""
        until_s = self._until(deadline_s)
        if self._leases.primary:
            self._handlers[method](body, respond, context, until_s)
        else:
            self._lifecycle.spawn(self._forward(method, body, respond, context, until_s))

    def _until(self, deadline_s: float | None) -> float:
        until_s = self._clock() + self._timeout_s
        return until_s if deadline_s is None else min(until_s, deadline_s)

    # --- on a follower ------------------------------------------------------------------------------------------------

    async def _forward(
        self, method: Method.Method.ValueType, body: bytes, respond: Respond, context: Any, until_s: float
    ) -> None:
        request = Method(method=method, body=body).SerializeToString()
        while not self._lifecycle.stopped.done():
            if self._leases.primary:
                self._handlers[method](body, respond, context, until_s)
                return
            left_s = until_s - self._clock()
            if left_s <= 0 or is_abandoned(context):
                break
            leader = self._rawnode.lead
            link = self._links.get(leader) if leader else None
            if link is not None and link.up:
                try:
                    async with asyncio.timeout(None) as waiting:
                        if method != Method.PROMOTE:
                            self._cancellable[waiting] = leader
                        raw = await link.request(FORWARD, request, left_s)
                except TimeoutError:
                    continue  # cancelled by `on_soft_state`
                except RpcError as failure:
                    if not _is_retryable(method, failure):
                        # Without a response it is unknown whether the leader has executed it.
                        unknown = failure.code in (Code.DEADLINE_EXCEEDED, *_BROKEN)
                        respond(context, RequestTimedOut() if unknown else Forwarded(failure.code, failure.text))
                        return
                else:
                    respond(context, peer_pb2.ForwardResponse.FromString(raw).body)
                    return
                finally:
                    self._cancellable.pop(waiting, None)
            await asyncio.sleep(RETRY_S)
        if self._lifecycle.stopped.done():
            respond(context, Stopped())
        else:
            respond(context, RequestTimedOut() if self._rawnode.lead else NoLeader())

    # --- on the leader ------------------------------------------------------------------------------------------------

    def on_forwarded(self, call: Call, request: peer_pb2.ForwardRequest) -> None:
        handler = self._handlers.get(request.method)
        if handler is None:
            call.fail(Code.UNIMPLEMENTED, f"the leader does not support method {request.method}: upgrade it")
        elif not self._leases.primary:
            call.fail(Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)
        else:
            handler(request.body, self._respond_to_peer, call, self._until(call.deadline))

    def _respond_to_peer(self, call: Call, result: bytes | Exception) -> None:
        if isinstance(result, NotLeader | NotPrimaryLessor):
            call.fail(Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)  # that member then looks for the new leader
        elif isinstance(result, Exception):
            call.fail(*self._status_of(result))
        else:
            call.reply(peer_pb2.ForwardResponse(body=result).SerializeToString())

    def _retry_at_new_leader(self, method: Method.Method.ValueType, pending: _Pending) -> None:
        _, respond, context, _ = pending
        if respond == self._respond_to_peer:
            respond(context, NotLeader())  # the member that forwarded the call retries
        else:
            self._lifecycle.spawn(self._forward(method, *pending))

    def _when_applied(self, handler: Handler, body: bytes, respond: Respond, context: Any, until_s: float) -> None:
        """Call the handler once everything committed is applied. A follower may have told its client that a lease is
        granted before this leader has applied it; then the lease must be found here."""
        committed = self._rawnode.committed
        if self._applier.index >= committed:
            handler(body, respond, context, until_s)
        else:
            self._lagging.append((committed, self._clock() + APPLY_WAIT_S, handler, (body, respond, context, until_s)))

    def on_applied(self, applied: int) -> None:
        while self._lagging and self._lagging[0][0] <= applied:
            _, _, handler, (body, respond, context, until_s) = self._lagging.popleft()
            if self._leases.primary:
                handler(body, respond, context, until_s)
            else:
                respond(context, NotPrimaryLessor())

    def fail_all(self, error: Exception) -> None:
        lagging, self._lagging = self._lagging, deque()
        for *_, (_, respond, context, _) in lagging:
            respond(context, error)

    def on_tick(self, now: float) -> None:
        while self._lagging and now >= self._lagging[0][1]:
            *_, (_, respond, context, _) = self._lagging.popleft()
            respond(context, ApplyLags())

    def on_soft_state(self, soft_state: SoftState) -> None:
        """Retry with the new leader as soon as there is one. An old leader that is paused or partitioned does not
        respond, and its connection closes only seconds later. Short leases would expire meanwhile."""
        if soft_state.lead:
            for waiting in [each for each, leader in self._cancellable.items() if leader != soft_state.lead]:
                del self._cancellable[waiting]
                waiting.reschedule(0.0)

    def _note_full_disk(self, body: bytes, respond: Respond, context: Any, _until_s: float) -> None:
        self.full_disk_reported.emit(peer_pb2.MemberRecord.FromString(body).ID)
        respond(context, b"")

    def _promote(self, body: bytes, respond: Respond, context: Any, until_s: float) -> None:
        """Promote a learner. A follower may have acknowledged its addition before this leader has applied that."""
        if rpc_pb2.MemberPromoteRequest.FromString(body).ID in self._applier.conf_state.learners:
            self._start_promotion(body, respond, context, until_s)
        else:
            self._when_applied(self._start_promotion, body, respond, context, until_s)

    def _start_promotion(self, body: bytes, respond: Respond, context: Any, until_s: float) -> None:
        member_id = rpc_pb2.MemberPromoteRequest.FromString(body).ID

        def finish(_context: None, result: Result) -> None:
            if isinstance(result, NotLeader):  # another member took over while the learner caught up
                self._retry_at_new_leader(Method.PROMOTE, (body, respond, context, until_s))
            else:
                respond(context, result.body if isinstance(result, Response) else result)

        self._promotions.promote(member_id, until_s, finish, None)

    def _keep_alive(self, body: bytes, respond: Respond, context: Any, until_s: float) -> None:
        """Renew a known lease without waiting for unapplied entries, as etcd 3.7 does. Otherwise a leader would lose
        short leases while it is defragmented or applies a long entry."""
        if rpc_pb2.LeaseKeepAliveRequest.FromString(body).ID in self._lessor:
            self._renew(body, respond, context, until_s)
        else:
            self._when_applied(self._renew, body, respond, context, until_s)

    def _renew(self, body: bytes, respond: Respond, context: Any, until_s: float) -> None:
        """Confirm leadership first: another member may already be the leader, and would not know of the renewal. Local
        clocks cannot detect that: after a virtual machine was paused, they continue as if nothing had happened."""
        self._leases.begin_renewal(self._clock())
        self._confirm_leadership(self._end_renewal, (body, respond, context, until_s))

    def _end_renewal(self, pending: _Pending, error: Exception | None) -> None:
        self._keep_alive_confirmed(pending, error)
        self._leases.end_renewal(self._clock())

    def _keep_alive_confirmed(self, pending: _Pending, error: Exception | None) -> None:
        body, respond, context, _ = pending
        if error is not None or not self._leases.primary:
            respond(context, NotPrimaryLessor())
            return
        lease_id = rpc_pb2.LeaseKeepAliveRequest.FromString(body).ID
        try:
            self._leases.renew(lease_id, self._clock(), self._on_renewed, (lease_id, pending))
        except (LeaseNotFound, LeaseExpired) as gone:
            self._on_renewed((lease_id, pending), gone)

    def _on_renewed(self, renewal: tuple[int, _Pending], result: int | Exception) -> None:
        lease_id, pending = renewal
        _, respond, context, _ = pending
        if isinstance(result, int):
            respond(context, rpc_pb2.LeaseKeepAliveResponse(ID=lease_id, TTL=result).SerializeToString())
        elif isinstance(result, LeaseNotFound | LeaseExpired):
            respond(context, rpc_pb2.LeaseKeepAliveResponse(ID=lease_id, TTL=0).SerializeToString())
        elif isinstance(result, LeaseError):  # another member took over while the lease's checkpoint was being reset
            self._retry_at_new_leader(Method.KEEP_ALIVE, pending)
        else:
            respond(context, result)

    def _time_to_live(self, body: bytes, respond: Respond, context: Any, _until_s: float) -> None:
        """Confirms leadership first, for the same reason."""
        self._linearizable(self._time_to_live_confirmed, (body, respond, context))

    def _time_to_live_confirmed(self, pending: tuple[bytes, Respond, Any], error: Exception | None) -> None:
        body, respond, context = pending
        if error is not None or not self._leases.primary:
            respond(context, error or LeaderChanged())
            return
        lessor = self._lessor
        request = rpc_pb2.LeaseTimeToLiveRequest.FromString(body)
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID)
        try:
            response.TTL = lessor.remaining_s(request.ID, self._clock())
        except LeaseNotFound:
            response.TTL = -1  # etcd's response for an unknown lease
        else:
            response.grantedTTL = lessor.ttl_s(request.ID)
            if request.keys:
                flow: Flow = getattr(context, "flow", None) or self._forwarded
                flow.run(self._list_keys, (response, respond, context, flow))
                return
        respond(context, response.SerializeToString())

    def _list_keys(self, pending: tuple[rpc_pb2.LeaseTimeToLiveResponse, Respond, Any, Flow]) -> None:
        """Lists the keys immediately, or in steps if there are many."""
        response, respond, context, flow = pending
        txn = self._backend.read()
        if self._lessor.keys_work(txn, response.ID, LISTED_KEYS) < LISTED_KEYS:
            try:
                response.keys.extend(self._lessor.keys(txn, response.ID))
            except LeaseNotFound:  # revoked while this call waited for its turn
                response = rpc_pb2.LeaseTimeToLiveResponse(ID=response.ID, TTL=-1)
            respond(context, response.SerializeToString())
            return
        try:
            pin = self._backend.pin()
        except BackendError as failure:
            respond(context, failure)
        else:
            self._scheduler.start(self._list_many_keys(pin, response, respond, context), flow)

    def _list_many_keys(
        self, pin: ReadPin, response: rpc_pb2.LeaseTimeToLiveResponse, respond: Respond, context: Any
    ) -> Steps[None]:
        parts = [response.SerializeToString()]
        try:
            yield  # counting the keys was a step
            for batch in self._lessor.keys_in_steps(pin.txn, response.ID):
                if is_abandoned(context):
                    respond(context, RequestTimedOut())
                    return
                parts.append(rpc_pb2.LeaseTimeToLiveResponse(keys=batch).SerializeToString())
                yield
        except GeneratorExit:
            respond(context, Stopped())
            raise
        finally:
            pin.close()
        respond(context, b"".join(parts))


def _is_retryable(method: int, failure: RpcError) -> bool:
    """Whether the leader has certainly not executed the call, or the call is idempotent."""
    if failure.text == TEXT_NOT_LEADER or is_not_sent(failure.text):
        return True
    return method != Method.PROMOTE and failure.code in _BROKEN


_BROKEN: Final = (Code.UNAVAILABLE, Code.CANCELLED, Code.INTERNAL)
