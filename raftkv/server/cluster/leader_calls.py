"""Calls that only the leader can answer: answered here if this member leads, otherwise forwarded to the leader.

Only the leader knows the remaining times of leases, and whether a learner has caught up. While there is no leader,
calls wait and are tried again. Answers are response bodies without a header; the member that was asked adds its own.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code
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
from raftkv.server.transport import TEXT_NOT_LEADER, PeerCallError
from raftkv.server.transport.protocol import FORWARD
from raftkv.state.apply import Response, Result
from raftkv.state.lease import LeaseError, LeaseExpired, LeaseNotFound
from raftkv.state.lease.lessor import LISTED_KEYS
from raftkv.storage.backend import BackendError

if TYPE_CHECKING:
    from raftkv.rpc.service import Call
    from raftkv.server.cluster.promotions import Promotions
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.maintenance.lease_keeper import LeaseKeeper
    from raftkv.server.scheduler import Scheduler
    from raftkv.server.transport import Links
    from raftkv.state.apply import Applier
    from raftkv.state.lease import Lessor
    from raftkv.steps import Steps
    from raftkv.storage.backend import Backend, ReadPin

RETRY_S: Final = 0.05
APPLY_WAIT_S: Final = 1.0
"""How long a call about a lease waits until the leader has applied what is committed."""

Method = peer_pb2.ForwardRequest
Answer: TypeAlias = Callable[[Any, "bytes | Exception"], None]
"""answer(context, body) or answer(context, error)."""
Handler: TypeAlias = Callable[[bytes, Answer, Any, float], None]
"""handler(body, answer, context, until_s): `until_s` is the deadline (loop time)."""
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
        """`status_of`: what a client is told of an error, for the member that forwards."""
        self._clock = raft.loop.time
        self._life = raft.life
        self._rawnode = raft.core
        self._linearizable = raft.linearizable
        self._confirm_leadership = raft.confirm_leadership
        self._scheduler = scheduler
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
        self._lagging: deque[tuple[int, float, Handler, tuple[bytes, Answer, Any, float]]] = deque()
        """(index that must be applied, deadline, handler, its arguments); bounded by the open requests."""
        self._asked: dict[asyncio.Timeout, int] = {}
        """Ends the waiting for an answer -> the leader that was asked. Only of calls that may be done twice."""

    def call(
        self,
        method: Method.Method.ValueType,
        body: bytes,
        answer: Answer,
        context: Any,
        deadline_s: float | None = None,
    ) -> None:
        """`body` is the client's request, well formed. `answer` is called once, perhaps at once. `deadline_s`: the
        client's deadline, if it has one (loop time)."""
        until_s = self._until(deadline_s)
        if self._leases.primary:
            self._handlers[method](body, answer, context, until_s)
        else:
            self._life.spawn(self._forward(method, body, answer, context, until_s))

    def _until(self, deadline_s: float | None) -> float:
        until_s = self._clock() + self._timeout_s
        return until_s if deadline_s is None else min(until_s, deadline_s)

    # --- on another member --------------------------------------------------------------------------------------------

    async def _forward(
        self, method: Method.Method.ValueType, body: bytes, answer: Answer, context: Any, until_s: float
    ) -> None:
        request = Method(method=method, body=body).SerializeToString()
        while not self._life.stopped.done():
            if self._leases.primary:
                self._handlers[method](body, answer, context, until_s)
                return
            left_s = until_s - self._clock()
            if left_s <= 0:
                break
            leader = self._rawnode.lead
            link = self._links.get(leader) if leader else None
            if link is not None and link.up:
                try:
                    async with asyncio.timeout(None) as waiting:
                        if method != Method.PROMOTE:
                            self._asked[waiting] = leader
                        raw = await link.ask(FORWARD, request, left_s)
                except TimeoutError:
                    continue  # `_leave_old_leaders` has ended it
                except PeerCallError as failure:
                    if not _may_try_again(method, failure):
                        # Without an answer it is unknown whether the leader has done it.
                        unknown = failure.code in (Code.DEADLINE_EXCEEDED, *_BROKEN)
                        answer(context, RequestTimedOut() if unknown else Forwarded(failure.code, failure.text))
                        return
                else:
                    answer(context, peer_pb2.ForwardResponse.FromString(raw).body)
                    return
                finally:
                    self._asked.pop(waiting, None)
            await asyncio.sleep(RETRY_S)
        if self._life.stopped.done():
            answer(context, Stopped())
        else:
            answer(context, RequestTimedOut() if self._rawnode.lead else NoLeader())

    # --- on the leader ------------------------------------------------------------------------------------------------

    def on_forwarded(self, call: Call, request: peer_pb2.ForwardRequest) -> None:
        handler = self._handlers.get(request.method)
        if handler is None:
            call.fail(Code.UNIMPLEMENTED, f"the leader does not know method {request.method}: upgrade it")
        elif not self._leases.primary:
            call.fail(Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)
        else:
            handler(request.body, self._answer_member, call, self._until(call.deadline))

    def _answer_member(self, call: Call, result: bytes | Exception) -> None:
        if isinstance(result, NotLeader | NotPrimaryLessor):
            call.fail(Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)  # that member then looks for the new leader
        elif isinstance(result, Exception):
            call.fail(*self._status_of(result))
        else:
            call.reply(peer_pb2.ForwardResponse(body=result).SerializeToString())

    def _when_applied(self, handler: Handler, body: bytes, answer: Answer, context: Any, until_s: float) -> None:
        """Call the handler once everything committed is applied. A follower may have told its client that a lease is
        granted before this leader has applied it; then the lease must be found here."""
        committed = self._rawnode.committed
        if self._applier.index >= committed:
            handler(body, answer, context, until_s)
        else:
            self._lagging.append((committed, self._clock() + APPLY_WAIT_S, handler, (body, answer, context, until_s)))

    def on_applied(self, applied: int) -> None:
        while self._lagging and self._lagging[0][0] <= applied:
            _, _, handler, (body, answer, context, until_s) = self._lagging.popleft()
            if self._leases.primary:
                handler(body, answer, context, until_s)
            else:
                answer(context, NotPrimaryLessor())

    def fail_all(self, error: Exception) -> None:
        lagging, self._lagging = self._lagging, deque()
        for *_, (_, answer, context, _) in lagging:
            answer(context, error)

    def on_tick(self, now: float) -> None:
        while self._lagging and now >= self._lagging[0][1]:
            *_, (_, answer, context, _) = self._lagging.popleft()
            answer(context, ApplyLags())
        self._leave_old_leaders()

    def _leave_old_leaders(self) -> None:
        """Ask the next leader as soon as there is one. An old one that was paused or cut off does not answer, and its
        connection ends only seconds later. Short leases would end meanwhile."""
        if self._rawnode.lead:
            for waiting in [each for each, leader in self._asked.items() if leader != self._rawnode.lead]:
                del self._asked[waiting]
                waiting.reschedule(0.0)

    def _note_full_disk(self, body: bytes, answer: Answer, context: Any, _until_s: float) -> None:
        self.full_disk_reported.emit(peer_pb2.MemberRecord.FromString(body).ID)
        answer(context, b"")

    def _promote(self, body: bytes, answer: Answer, context: Any, until_s: float) -> None:
        member_id = rpc_pb2.MemberPromoteRequest.FromString(body).ID

        def finish(_context: None, result: Result) -> None:
            if isinstance(result, NotLeader) and answer != self._answer_member:
                # This member lost the leadership while the learner caught up. If another member forwarded the call,
                # that member tries again.
                self._life.spawn(self._forward(Method.PROMOTE, body, answer, context, until_s))
            else:
                answer(context, result.body if isinstance(result, Response) else result)

        self._promotions.promote(member_id, until_s, finish, None)

    def _keep_alive(self, body: bytes, answer: Answer, context: Any, until_s: float) -> None:
        """Renew a known lease whatever is not applied yet, as etcd 3.7 does. Otherwise a leader would lose short leases
        while it is defragmented or applies a long entry."""
        if rpc_pb2.LeaseKeepAliveRequest.FromString(body).ID in self._lessor:
            self._renew(body, answer, context, until_s)
        else:
            self._when_applied(self._renew, body, answer, context, until_s)

    def _renew(self, body: bytes, answer: Answer, context: Any, _until_s: float) -> None:
        """Confirm the leadership first. Another member may lead already, and would not know of the renewal. No clock of
        this machine shows that: after a virtual machine was paused, they go on as if nothing had happened."""
        self._confirm_leadership(self._keep_alive_confirmed, (body, answer, context))

    def _keep_alive_confirmed(self, asked: tuple[bytes, Answer, Any], error: Exception | None) -> None:
        body, answer, context = asked
        if error is not None or not self._leases.primary:
            answer(context, NotPrimaryLessor())
            return
        response = rpc_pb2.LeaseKeepAliveResponse(ID=rpc_pb2.LeaseKeepAliveRequest.FromString(body).ID)
        try:
            self._leases.renew(response.ID, self._clock(), _answer_renewal, (response, answer, context))
        except (LeaseNotFound, LeaseExpired):
            answer(context, response.SerializeToString())  # TTL 0: unknown, revoked, or about to be revoked

    def _time_to_live(self, body: bytes, answer: Answer, context: Any, _until_s: float) -> None:
        """Confirms the leadership first, for the same reason."""
        self._linearizable(self._time_to_live_confirmed, (body, answer, context))

    def _time_to_live_confirmed(self, asked: tuple[bytes, Answer, Any], error: Exception | None) -> None:
        body, answer, context = asked
        if error is not None or not self._leases.primary:
            answer(context, error or LeaderChanged())
            return
        lessor = self._lessor
        request = rpc_pb2.LeaseTimeToLiveRequest.FromString(body)
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID)
        try:
            response.TTL = lessor.remaining_s(request.ID, self._clock())
        except LeaseNotFound:
            response.TTL = -1  # etcd's answer for an unknown lease
        else:
            response.grantedTTL = lessor.ttl_s(request.ID)
            if request.keys:
                self._list_keys(response, answer, context)
                return
        answer(context, response.SerializeToString())

    def _list_keys(self, response: rpc_pb2.LeaseTimeToLiveResponse, answer: Answer, context: Any) -> None:
        """At once, or in slices if there are many."""
        txn = self._backend.read()
        if self._lessor.count_keys(txn, response.ID, LISTED_KEYS) < LISTED_KEYS:
            response.keys.extend(self._lessor.keys(txn, response.ID))
            answer(context, response.SerializeToString())
            return
        try:
            pin = self._backend.pin()
        except BackendError as failure:
            answer(context, failure)
        else:
            self._scheduler.start(self._list_many_keys(pin, response, answer, context))

    def _list_many_keys(
        self, pin: ReadPin, response: rpc_pb2.LeaseTimeToLiveResponse, answer: Answer, context: Any
    ) -> Steps[None]:
        keys: list[bytes] = []
        try:
            for some in self._lessor.keys_in_steps(pin.txn, response.ID):
                keys += some
                yield
        except GeneratorExit:
            answer(context, Stopped())
            raise
        finally:
            pin.close()
        response.keys.extend(sorted(keys))
        answer(context, response.SerializeToString())


def _answer_renewal(asked: tuple[rpc_pb2.LeaseKeepAliveResponse, Answer, Any], result: int | Exception) -> None:
    response, answer, context = asked
    if isinstance(result, LeaseError):  # the next term has refused the reset of a remaining time
        answer(context, NotPrimaryLessor())
    elif isinstance(result, Exception):
        answer(context, result)
    else:
        response.TTL = result
        answer(context, response.SerializeToString())


def _may_try_again(method: int, failure: PeerCallError) -> bool:
    """Whether the leader has certainly not done it, or may do it twice."""
    if failure.text == TEXT_NOT_LEADER or failure.text.startswith("there is no connection available"):
        return True
    return method != Method.PROMOTE and failure.code in _BROKEN


_BROKEN: Final = (Code.UNAVAILABLE, Code.CANCELLED, Code.INTERNAL)
