"""Requests that only the leader can serve: handled locally, forwarded, retried or timed out (G-50, L-24, CL-44)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import Role, SoftState
from raftkv.rpc.codes import Code, RpcError
from raftkv.scheduler import Scheduler
from raftkv.server.cluster import leader_calls as module
from raftkv.server.cluster.leader_calls import LeaderCalls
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
from raftkv.server.transport.protocol import FORWARD, TEXT_NOT_LEADER
from raftkv.state.apply.results import Response
from raftkv.state.lease import errors as lease
from raftkv.state.lease.errors import LeaseExpired, LeaseNotFound
from raftkv.state.membership.errors import LearnerNotReady
from raftkv.storage.backend.errors import TooManyPinsError
from tests.support.fakes import FakeCall

LEADER = 2
EXPIRES_S = 7.0
PROMOTE, KEEP_ALIVE, TIME_TO_LIVE = (
    peer_pb2.ForwardRequest.PROMOTE,
    peer_pb2.ForwardRequest.KEEP_ALIVE,
    peer_pb2.ForwardRequest.TIME_TO_LIVE,
)
ALIVE = rpc_pb2.LeaseKeepAliveRequest(ID=7).SerializeToString()
NOT_LEADER = RpcError(Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)
UNSENT = RpcError(Code.UNAVAILABLE, "there is no connection available: connecting to b:1: refused")
LOST = RpcError(Code.UNAVAILABLE, "error reading from server: connection lost")


class FakeLink:
    """The link to the leader. Returns the given responses in order, and each takes a second."""

    def __init__(self, node: FakeNode, *responses: bytes | RpcError) -> None:
        self._node = node
        self._responses = list(responses)
        self.up = True
        self.requests: list[tuple[peer_pb2.ForwardRequest, float]] = []

    async def request(self, path: bytes, message: bytes, timeout_s: float) -> bytes:
        assert path == FORWARD
        self.requests.append((peer_pb2.ForwardRequest.FromString(message), timeout_s))
        self._node.clock += 1.0
        response = self._responses.pop(0) if len(self._responses) > 1 else self._responses[0]
        if isinstance(response, RpcError):
            raise response
        return peer_pb2.ForwardResponse(body=response).SerializeToString()


class FakeLessor:
    def __init__(self) -> None:
        self.known: set[int] = set()
        """Leases that can be renewed without waiting for apply."""
        self.attached: list[bytes] = []
        """The keys of every lease."""

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self.known

    def remaining_s(self, lease_id: int, _now: float) -> int:
        if lease_id == 404:
            raise LeaseNotFound
        return 42

    def ttl_s(self, _lease_id: int) -> int:
        return 60

    def keys_work(self, _txn: object, _lease_id: int, most: int) -> int:
        return min(len(self.attached), most)

    def keys(self, _txn: object, _lease_id: int) -> list[bytes]:
        return sorted(self.attached)

    def keys_in_steps(self, txn: object, _lease_id: int) -> Iterator[list[bytes]]:
        assert txn == "pinned"
        for key in sorted(self.attached):
            yield [key]


class FakeNode:
    def __init__(self, *, is_leader: bool) -> None:
        self.core = self.lifecycle = self
        self.loop = SimpleNamespace(time=self.now)
        self.confirm_leadership = self.linearizable
        self.primary = is_leader
        self.lead = 1 if is_leader else LEADER
        self.clock = 100.0
        self.stopped: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.links: dict[int, FakeLink] = {}
        self.tasks: list[asyncio.Task[None]] = []
        self.reads_wait = False
        """Whether leadership checks wait for the test."""
        self.reads: list[tuple[Callable[[Any, Any], None], Any]] = []
        self.renewed: list[int] = []
        self.renewal: Any = 60
        self.lessor = FakeLessor()
        self.promotions = SimpleNamespace(promote=self._promote)
        self.promotion: Any = Response(0, b"members")
        self.promote_until_s = 0.0
        self.committed = 5
        self.applier = SimpleNamespace(index=5, conf_state=SimpleNamespace(learners=()))
        self.pins = 0

    def now(self) -> float:
        return self.clock

    def read(self) -> str:
        return "newest"

    def pin(self) -> Any:
        self.pins += 1
        return SimpleNamespace(txn="pinned", close=self._unpin)

    def _unpin(self) -> None:
        self.pins -= 1

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self.tasks.append(asyncio.ensure_future(work))
        return self.tasks[-1]

    def linearizable(self, read: Callable[[Any, Any], None], context: Any) -> None:
        if self.reads_wait:
            self.reads.append((read, context))
        else:
            read(context, None)

    def begin_renewal(self, _now: float) -> None: ...

    def end_renewal(self, _now: float) -> None: ...

    def renew(self, lease_id: int, now: float, finish: Callable[[Any, Any], None], context: Any) -> None:
        assert now == self.clock
        failures = {404: LeaseNotFound, 410: LeaseExpired}
        if lease_id in failures:
            raise failures[lease_id]
        self.renewed.append(lease_id)
        finish(context, self.renewal)

    def _promote(self, member_id: int, until_s: float, finish: Callable[[Any, Any], None], context: Any) -> None:
        assert member_id == 9
        self.promote_until_s = until_s
        finish(context, self.promotion)


class Harness:
    def __init__(self, *, is_leader: bool = False) -> None:
        self.node = FakeNode(is_leader=is_leader)
        node: Any = self.node
        self.scheduler = Scheduler(asyncio.get_running_loop(), pytest.fail)
        self.calls = LeaderCalls(
            raft=node,
            scheduler=self.scheduler,
            links=node.links,
            leases=node,
            lessor=node.lessor,
            applier=node.applier,
            backend=node,
            promotions=node.promotions,
            status_of=lambda error: (Code.ABORTED, type(error).__name__),
            timeout_s=EXPIRES_S,
        )
        self.responses: list[tuple[Any, Any]] = []

    def link(self, *responses: bytes | RpcError, to: int = LEADER) -> FakeLink:
        self.node.links[to] = FakeLink(self.node, *responses)
        return self.node.links[to]

    def call(self, method: Any = KEEP_ALIVE, body: bytes = ALIVE) -> None:
        self.calls.call(method, body, lambda *response: self.responses.append(response), "ctx")

    async def result(self) -> Any:
        """The only response, after all spawned tasks have finished."""
        await asyncio.gather(*self.node.tasks)
        while self.scheduler:
            await asyncio.sleep(0)
        [(context, response)] = self.responses
        assert context == "ctx"
        return response

    def forwarded(self, method: Any, body: bytes) -> FakeCall:
        """Make a call as forwarded by a follower."""
        call: Any = FakeCall()
        self.calls.on_forwarded(call, peer_pb2.ForwardRequest(method=method, body=body))
        seen: FakeCall = call
        return seen


@pytest.fixture
async def leader() -> Harness:
    return Harness(is_leader=True)


@pytest.fixture
async def follower() -> Harness:
    return Harness()


@pytest.fixture(autouse=True)
def _no_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Instead, a second passes with each call."""
    monkeypatch.setattr(module, "RETRY_S", 0)


def alive(raw: bytes) -> rpc_pb2.LeaseKeepAliveResponse:
    return rpc_pb2.LeaseKeepAliveResponse.FromString(raw)


# --- on the leader ----------------------------------------------------------------------------------------------------


async def test_leader_renews_leases(leader: Harness) -> None:
    """L-20, L-21, L-25. An unknown, expired or revoked lease gets a TTL of 0, not an error."""
    for lease_id in (7, 404, 410):
        leader.call(KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
    responses = [alive(raw) for _, raw in leader.responses]
    assert [(each.ID, each.TTL) for each in responses] == [(7, 60), (404, 0), (410, 0)]
    assert (leader.node.renewed, leader.node.tasks) == ([7], [])


async def test_time_to_live_is_minus_one_for_unknown_lease(leader: Harness) -> None:
    """L-30, L-32."""
    for lease_id in (7, 404):
        leader.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id).SerializeToString())
    responses = [rpc_pb2.LeaseTimeToLiveResponse.FromString(raw) for _, raw in leader.responses]
    assert [(each.ID, each.TTL, each.grantedTTL) for each in responses] == [(7, 42, 60), (404, -1, 0)]


@pytest.mark.parametrize("error", [TooManyPinsError, RequestTimedOut, Stopped])
async def test_interrupted_listing_returns_no_keys_and_keeps_no_pin(
    leader: Harness, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    monkeypatch.setattr(module, "LISTED_KEYS", 2)
    leader.node.lessor.attached = [b"a", b"b"]
    if error is TooManyPinsError:
        monkeypatch.setattr(leader.node, "pin", Mock(side_effect=error))
    leader.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True).SerializeToString())
    monkeypatch.setattr(module, "is_abandoned", lambda _context: error is RequestTimedOut)
    if error is Stopped:
        leader.scheduler.stop()
    assert (type(await leader.result()), leader.node.pins) == (error, 0)


async def test_lease_revoked_before_listing_has_no_time_to_live(
    leader: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader.node.lessor, "keys", Mock(side_effect=LeaseNotFound))
    leader.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True).SerializeToString())
    assert await leader.result() == rpc_pb2.LeaseTimeToLiveResponse(ID=7, TTL=-1).SerializeToString()


async def test_failed_renewal_is_not_acknowledged(leader: Harness) -> None:
    leader.node.renewal = RequestTimedOut()
    leader.call()
    assert await leader.result() is leader.node.renewal


@pytest.mark.parametrize("most", [3, 5000])
async def test_many_lease_keys_are_listed_in_steps(leader: Harness, monkeypatch: pytest.MonkeyPatch, most: int) -> None:
    """L-31."""
    monkeypatch.setattr(module, "LISTED_KEYS", most)
    leader.node.lessor.attached = [b"b", b"c", b"a"]
    leader.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=7, keys=True).SerializeToString())
    assert len(leader.responses) == (most > 3)
    assert leader.node.pins == (most == 3)
    response = rpc_pb2.LeaseTimeToLiveResponse.FromString(await leader.result())
    assert (response.TTL, list(response.keys), leader.node.pins) == (42, [b"a", b"b", b"c"], 0)


@pytest.mark.parametrize("method", [KEEP_ALIVE, TIME_TO_LIVE])
async def test_leader_confirms_leadership_before_lease_call(leader: Harness, method: Any) -> None:
    """L-26. Its machine may have been paused, which no local clock shows."""
    leader.node.reads_wait = True
    leader.call(method)
    assert (leader.node.renewed, leader.responses) == ([], [])
    read, context = leader.node.reads.pop()
    read(context, None)
    assert leader.node.renewed == ([7] if method == KEEP_ALIVE else [])
    assert alive(await leader.result()).TTL in (60, 42)


@pytest.mark.parametrize("how", ["no read index", "deposed meanwhile"])
@pytest.mark.parametrize("method", [KEEP_ALIVE, TIME_TO_LIVE])
async def test_deposed_leader_fails_lease_calls(leader: Harness, method: Any, how: str) -> None:
    """L-26, L-32, G-57."""
    leader.node.reads_wait = True
    leader.call(method)
    read, context = leader.node.reads.pop()
    leader.node.primary = how != "deposed meanwhile"
    read(context, RequestTimedOut() if how == "no read index" else None)
    expected = RequestTimedOut if how == "no read index" else LeaderChanged
    assert type(await leader.result()) is (NotPrimaryLessor if method == KEEP_ALIVE else expected)
    assert leader.node.renewed == []


# --- forwarded calls on the leader ------------------------------------------------------------------------------------


async def test_leader_serves_forwarded_calls(leader: Harness) -> None:
    """CL-44, L-24, L-32."""
    promote = rpc_pb2.MemberPromoteRequest(ID=9).SerializeToString()
    for method, body in ((KEEP_ALIVE, ALIVE), (TIME_TO_LIVE, ALIVE), (PROMOTE, promote)):
        call = leader.forwarded(method, body)
        assert call.status == (Code.OK, "")
    assert peer_pb2.ForwardResponse.FromString(call.replies[0]).body == b"members"


async def test_promotion_waits_until_request_deadline(leader: Harness) -> None:
    """CL-42."""
    promote = rpc_pb2.MemberPromoteRequest(ID=9).SerializeToString()
    for deadline_s, until_s in ((None, 107.0), (103.0, 103.0), (200.0, 107.0)):
        leader.calls.call(PROMOTE, promote, lambda *_: None, None, deadline_s)
        assert leader.node.promote_until_s == until_s
    leader.forwarded(PROMOTE, promote)
    assert leader.node.promote_until_s == 107.0


async def test_deposed_leader_forwards_pending_promotion(leader: Harness) -> None:
    link = leader.link(b"members")
    leader.node.promotion = NotLeader()
    leader.call(PROMOTE, rpc_pb2.MemberPromoteRequest(ID=9).SerializeToString())
    leader.node.primary, leader.node.lead = False, LEADER
    assert await leader.result() == b"members"
    assert [request.method for request, _ in link.requests] == [PROMOTE]


async def test_leader_maps_errors_to_client_status(leader: Harness) -> None:
    """CL-44."""
    leader.node.promotion = LearnerNotReady()
    call = leader.forwarded(PROMOTE, rpc_pb2.MemberPromoteRequest(ID=9).SerializeToString())
    assert call.status == (Code.ABORTED, "LearnerNotReady")


async def test_non_leader_rejects_forwarded_calls(follower: Harness) -> None:
    """L-26. So does a leader that is deposed during the call; the follower then retries elsewhere."""
    assert follower.forwarded(KEEP_ALIVE, ALIVE).status == (Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)
    follower.node.primary = follower.node.reads_wait = True
    call = follower.forwarded(KEEP_ALIVE, ALIVE)
    read, context = follower.node.reads.pop()
    read(context, RequestTimedOut())
    assert call.status == (Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)
    follower.node.promotion = NotLeader()
    call = follower.forwarded(PROMOTE, rpc_pb2.MemberPromoteRequest(ID=9).SerializeToString())
    assert call.status == (Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)
    assert follower.node.renewed == []


async def test_leader_deposed_during_checkpoint_reset_asks_its_successor(leader: Harness) -> None:
    """L-24, L-54. An error would end the client's keep-alive stream."""
    node = leader.node
    node.renewal = lease.NotPrimaryLessor()
    leader.call()
    node.primary, node.lead = False, LEADER
    node.links[LEADER] = FakeLink(node, b"renewed")
    assert await leader.result() == b"renewed"


async def test_leader_deposed_during_checkpoint_reset_reports_not_leader(leader: Harness) -> None:
    """L-24, L-54."""
    leader.node.renewal = lease.NotPrimaryLessor()
    assert leader.forwarded(KEEP_ALIVE, ALIVE).status == (Code.FAILED_PRECONDITION, TEXT_NOT_LEADER)


async def test_unknown_method_is_rejected(leader: Harness) -> None:
    call = leader.forwarded(0, b"")
    assert call.status is not None
    assert call.status[0] is Code.UNIMPLEMENTED


# --- forwarding -------------------------------------------------------------------------------------------------------


async def test_follower_forwards_with_remaining_timeout(follower: Harness) -> None:
    """L-24, G-50."""
    link = follower.link(b"the leader's response")
    follower.call()
    assert await follower.result() == b"the leader's response"
    assert link.requests == [(peer_pb2.ForwardRequest(method=KEEP_ALIVE, body=ALIVE), EXPIRES_S)]
    assert follower.node.renewed == []


@pytest.mark.parametrize("failure", [NOT_LEADER, UNSENT, LOST, RpcError(Code.CANCELLED, "closing")])
async def test_keep_alive_is_retried(follower: Harness, failure: RpcError) -> None:
    """L-24."""
    link = follower.link(failure, failure, b"response")
    follower.call()
    assert await follower.result() == b"response"
    assert [left_s for _, left_s in link.requests] == [EXPIRES_S, EXPIRES_S - 1.0, EXPIRES_S - 2.0]


@pytest.mark.parametrize("failure", [NOT_LEADER, UNSENT])
async def test_promotion_is_retried_if_certainly_not_executed(follower: Harness, failure: RpcError) -> None:
    link = follower.link(failure, b"response")
    follower.call(PROMOTE, b"")
    assert await follower.result() == b"response"
    assert len(link.requests) == 2


@pytest.mark.parametrize("failure", [LOST, RpcError(Code.CANCELLED, "closing"), RpcError(Code.INTERNAL, "reset")])
async def test_promotion_with_unknown_outcome_times_out(follower: Harness, failure: RpcError) -> None:
    """ER-02, CL-44. A retry would be rejected if the first attempt succeeded, and UNAVAILABLE would make clients
    retry."""
    link = follower.link(failure, b"response")
    follower.call(PROMOTE, b"")
    assert isinstance(await follower.result(), RequestTimedOut)
    assert len(link.requests) == 1


async def test_leader_rejection_is_passed_on(follower: Harness) -> None:
    """CL-44."""
    follower.link(RpcError(Code.NOT_FOUND, "etcdserver: member not found"))
    follower.call(PROMOTE, b"")
    response = await follower.result()
    assert isinstance(response, Forwarded)
    assert (response.code, response.text) == (Code.NOT_FOUND, "etcdserver: member not found")


def silent(link: FakeLink) -> FakeLink:
    """The peer is paused, partitioned or dead, and the connection has not noticed yet."""

    async def send(path: bytes, request: bytes, timeout_s: float) -> bytes:
        link.requests.append((peer_pb2.ForwardRequest.FromString(request), timeout_s))
        await asyncio.get_running_loop().create_future()
        raise AssertionError

    link.request = send
    return link


@pytest.mark.parametrize("method", [KEEP_ALIVE, TIME_TO_LIVE])
async def test_lease_call_moves_to_new_leader_if_old_one_hangs(follower: Harness, method: Any) -> None:
    """L-50. The connection would time out only after seconds, and a short lease would expire meanwhile."""
    old, new = silent(follower.link(b"")), follower.link(b"response", to=3)
    follower.call(method)
    for lead in (LEADER, 0, 3):
        await asyncio.sleep(0)
        assert (len(old.requests), new.requests) == (1, []), "the old leader may still respond"
        follower.node.lead = lead
        follower.calls.on_soft_state(SoftState(follower.node.lead, Role.FOLLOWER))
    assert await follower.result() == b"response"
    assert len(old.requests) == 1


async def test_sent_promotion_does_not_move_to_new_leader(follower: Harness) -> None:
    """CL-44. The old leader may have executed it."""
    old, new = silent(follower.link(b"")), follower.link(b"response", to=3)
    follower.call(PROMOTE, b"")
    await asyncio.sleep(0)
    follower.node.lead = 3
    follower.calls.on_soft_state(SoftState(follower.node.lead, Role.FOLLOWER))
    for _ in range(5):
        await asyncio.sleep(0)
    assert (len(old.requests), new.requests, follower.responses) == (1, [], [])
    follower.node.tasks[0].cancel()


async def test_call_waits_for_link(follower: Harness) -> None:
    link = follower.link(b"response")
    link.up = False
    follower.call()
    for _ in range(5):
        await asyncio.sleep(0)
    assert link.requests == []
    link.up = True
    assert await follower.result() == b"response"


async def test_member_that_becomes_leader_serves_call_itself(follower: Harness) -> None:
    follower.node.lead = 0
    follower.call()
    await asyncio.sleep(0)
    assert follower.responses == []
    follower.node.primary = True
    assert alive(await follower.result()).TTL == 60


@pytest.mark.parametrize(("lead", "error"), [(LEADER, RequestTimedOut), (0, NoLeader)])
async def test_call_fails_after_request_timeout(follower: Harness, lead: int, error: type[Exception]) -> None:
    """G-50, L-24."""
    follower.node.lead = lead
    follower.call()
    await asyncio.sleep(0)
    follower.node.clock += EXPIRES_S - 0.1
    for _ in range(5):
        await asyncio.sleep(0)
    assert follower.responses == []
    follower.node.clock += 0.1
    assert type(await follower.result()) is error


async def test_retries_stop_at_request_timeout(follower: Harness) -> None:
    link = follower.link(LOST)
    follower.call()
    assert type(await follower.result()) is RequestTimedOut
    assert len(link.requests) == EXPIRES_S


async def test_deadline_exceeded_is_a_timeout_even_without_leader(follower: Harness) -> None:
    """CL-44. "no leader" would imply that nothing was executed."""
    link = follower.link(RpcError(Code.DEADLINE_EXCEEDED, "context deadline exceeded"))
    send = link.request

    async def lose_leader(path: bytes, request: bytes, timeout_s: float) -> bytes:
        follower.node.lead = 0
        return await send(path, request, timeout_s)

    link.request = lose_leader
    follower.call()
    assert isinstance(await follower.result(), RequestTimedOut)


async def test_stopping_fails_waiting_calls(follower: Harness) -> None:
    """G-56."""
    follower.node.lead = 0
    follower.call()
    await asyncio.sleep(0)
    follower.node.stopped.set_result(None)
    assert isinstance(await follower.result(), Stopped)


# --- a leader whose own disk is the slowest ---------------------------------------------------------------------------


def lagging() -> Harness:
    """Its followers have committed entry 7 and may have responded to clients; it has applied entry 5."""
    harness = Harness(is_leader=True)
    harness.node.committed = 7
    harness.calls.call(KEEP_ALIVE, ALIVE, lambda _context, response: harness.responses.append((None, response)), None)
    assert harness.responses == []
    return harness


async def test_renewal_that_has_failed_while_waiting_is_not_made_later() -> None:
    harness, error = lagging(), Stopped()
    harness.calls.fail_all(error)
    harness.calls.on_applied(7)
    assert (harness.responses, harness.node.renewed) == ([(None, error)], [])


async def test_unknown_lease_waits_until_leader_has_applied_committed_entries() -> None:
    """L-27. A follower's client may use a lease before the leader has applied its grant."""
    harness = lagging()
    harness.calls.on_applied(6)
    assert harness.node.renewed == []
    harness.calls.on_applied(7)
    assert harness.node.renewed == [7]


@pytest.mark.parametrize("learners", [(), (9,)], ids=["unknown", "known"])
async def test_promotion_waits_until_leader_has_applied_the_addition(leader: Harness, learners: tuple) -> None:
    leader.node.committed = 6
    leader.node.applier.conf_state.learners = learners
    leader.call(PROMOTE, rpc_pb2.MemberPromoteRequest(ID=9).SerializeToString())
    assert bool(leader.responses) == bool(learners)
    leader.calls.on_applied(6)
    assert await leader.result() == b"members"


async def test_known_lease_is_renewed_while_leader_lags() -> None:
    """L-27. As in etcd 3.7. A defragmentation or a long entry may outlast the lease."""
    harness = Harness(is_leader=True)
    harness.node.committed = 7
    harness.node.lessor.known = {7}
    harness.call()
    assert alive(await harness.result()).TTL == 60


async def test_lease_call_fails_if_apply_lags_too_long() -> None:
    """L-27."""
    harness = lagging()
    harness.calls.on_tick(harness.node.clock + module.APPLY_WAIT_S - 0.01)
    assert harness.responses == []
    harness.calls.on_tick(harness.node.clock + module.APPLY_WAIT_S)
    assert [type(response) for _, response in harness.responses] == [ApplyLags]
    assert harness.node.renewed == []


async def test_leader_deposed_while_lagging_renews_nothing() -> None:
    """L-26."""
    harness = lagging()
    harness.node.primary = False
    harness.calls.on_applied(7)
    assert [type(response) for _, response in harness.responses] == [NotPrimaryLessor]
    assert harness.node.renewed == []
