"""Keep-alives with a slow or failing leader: responses stay in order, and few are in flight (L-20 to L-24)."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.errors import STOPPED
from raftkv.api.grpc import lease as module
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.errors import Forwarded, NoLeader
from raftkv.state.apply.batch import Kind
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, Served, raw


class SlowLeader:
    """Holds each call until `respond`, unless `is_synchronous`."""

    def __init__(self) -> None:
        self.pending: list[tuple[int, bytes, Any, Any]] = []
        self.is_synchronous = False

    def call(self, method: int, body: bytes, respond: Any, context: Any) -> None:
        if self.is_synchronous:
            respond(context, _renewed(body))
        else:
            self.pending.append((method, body, respond, context))

    def respond(self, result: Any = None) -> None:
        _, body, respond, context = self.pending.pop(0)
        respond(context, result if isinstance(result, Exception) else _renewed(body))


def _renewed(body: bytes) -> bytes:
    return raw(rpc_pb2.LeaseKeepAliveResponse(ID=rpc_pb2.LeaseKeepAliveRequest.FromString(body).ID, TTL=60))


class KeepAlive:
    """A keep-alive stream of a client."""

    def __init__(self, node: FakeNode, **metadata: str) -> None:
        self.node = node
        self.leader = SlowLeader()
        node.leader_calls = self.leader
        self.service = Served(node, node.leases())
        self.call = FakeCall(None, **metadata)
        call: Any = self.call
        self.stream = self.service.keep_alive(call)

    def renew(self, *lease_ids: int) -> None:
        for lease_id in lease_ids:
            self.stream.on_message(raw(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id)))

    @property
    def responses(self) -> list[rpc_pb2.LeaseKeepAliveResponse]:
        return [rpc_pb2.LeaseKeepAliveResponse.FromString(each) for each in self.call.sent]


@pytest.fixture
def client(fake_node: FakeNode) -> KeepAlive:
    return KeepAlive(fake_node)


@pytest.fixture(autouse=True)
def _one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """One in flight at a time, unless a test overrides it."""
    monkeypatch.setattr(module, "MAX_IN_FLIGHT", 1)


def test_concurrent_renewals_get_responses_in_order(client: KeepAlive, monkeypatch: pytest.MonkeyPatch) -> None:
    """L-20: each takes a round trip to a quorum. Done serially, hundreds of leases on a distant cluster would
    expire."""
    monkeypatch.setattr(module, "MAX_IN_FLIGHT", 3)
    client.renew(1, 2, 3, 4, 5)
    client.stream.on_half_close()
    assert len(client.leader.pending) == 3
    first = client.leader.pending.pop(0)
    client.leader.respond()
    client.leader.respond()
    assert (client.responses, client.leader.pending) == ([], []), "they wait for the first"
    client.leader.pending.append(first)
    client.leader.respond()
    assert [each.ID for each in client.responses] == [1, 2, 3]
    client.leader.pending.reverse()
    client.leader.respond()
    client.leader.respond()
    assert [each.ID for each in client.responses] == [1, 2, 3, 4, 5]


def test_renewals_after_a_failure_get_no_response(client: KeepAlive, monkeypatch: pytest.MonkeyPatch) -> None:
    """L-23."""
    monkeypatch.setattr(module, "MAX_IN_FLIGHT", 3)
    client.renew(1, 2, 3, 4)
    client.leader.respond()
    client.leader.respond(NoLeader())
    while client.leader.pending:
        client.leader.respond()
    assert client.call.failure == (Code.UNAVAILABLE, "etcdserver: no leader")
    assert [each.ID for each in client.responses] == [1]


def test_header_is_local_and_predates_the_renewal(client: KeepAlive) -> None:
    """G-10, L-22."""
    client.renew(1, 2)
    client.node.put(b"k")
    client.leader.respond()
    client.leader.respond()
    assert [each.header.revision for each in client.responses] == [1, 2]
    assert {(each.header.member_id, each.header.cluster_id) for each in client.responses} == {(7, 8)}


def test_order_is_kept_when_slow_and_synchronous_results_mix(client: KeepAlive) -> None:
    client.leader.is_synchronous = True
    client.renew(1, 2)
    client.leader.is_synchronous = False
    client.renew(3, 4, 5)
    client.leader.respond()
    assert len(client.leader.pending) == 1, "one in flight at a time"
    client.leader.is_synchronous = True
    client.renew(6)
    assert len(client.responses) == 3
    client.leader.respond()
    assert [each.ID for each in client.responses] == [1, 2, 3, 4, 5, 6]


def test_half_closed_stream_finishes_exactly_once(client: KeepAlive) -> None:
    """L-23."""
    ended: list[int] = []
    client.call.finish = lambda: ended.append(len(client.call.sent))
    client.renew(1, 2, 3)
    client.stream.on_half_close()
    client.leader.is_synchronous = True
    client.leader.respond()
    assert ended == [3]


def test_queued_keep_alives_are_bounded(fake_node: FakeNode) -> None:
    """Beyond the limit the stream fails, and the client reconnects. The one in flight does not count."""
    fake_node.config.max_waiting_requests = 1
    client = KeepAlive(fake_node)
    client.renew(1, 2, 3)
    before = client.call.failure
    client.renew(4)
    after = client.call.failure
    assert (before, after) == (None, (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests"))
    client.leader.respond()
    assert client.leader.pending == [], "queued renewals are dropped"


@pytest.mark.slow
def test_client_may_renew_all_its_leases_in_a_burst(client: KeepAlive) -> None:
    """L-29: etcd's Go client does so after reconnecting. If rejected, it would retry the same way until the leases
    expired. Synchronous results must not recurse."""
    client.renew(*range(1, 20_001))
    assert client.call.failure is None
    client.leader.is_synchronous = True
    client.leader.respond()
    assert len(client.call.sent) == 20_000


def test_slow_client_causes_backpressure(client: KeepAlive) -> None:
    """Otherwise they would take more and more memory, for as long as it renews (docs/reference/limits.md)."""
    client.call.capacity = 2
    client.leader.is_synchronous = True
    client.renew(1, 2, 3, 4)
    assert [each.ID for each in client.responses] == [1, 2]
    client.call.capacity = None
    client.stream.on_writable()
    assert [each.ID for each in client.responses] == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("failure", "status"),
    [
        (NoLeader(), (Code.UNAVAILABLE, "etcdserver: no leader")),
        (Forwarded(Code.UNKNOWN, "the leader's own"), (Code.UNKNOWN, "the leader's own")),
    ],
)
def test_a_failure_ends_the_stream(client: KeepAlive, failure: Exception, status: tuple[Code, str]) -> None:
    """L-23, L-24: the queued renewals are dropped."""
    client.renew(1, 2)
    client.leader.respond(failure)
    assert (client.call.failure, client.responses, client.leader.pending) == (status, [], [])


def test_result_after_disconnect_is_dropped(client: KeepAlive) -> None:
    client.renew(1, 2)
    client.stream.on_closed()
    client.leader.respond()
    assert client.leader.pending == [], "queued renewals are dropped"
    client.service.streams.end(STOPPED)
    assert client.call.failure is None


def test_hasleader_stream_fails_after_losing_the_leader(fake_node: FakeNode) -> None:
    """G-21, G-22: only those with `hasleader`."""
    wanting, other = KeepAlive(fake_node, hasleader="true"), KeepAlive(fake_node)
    fake_node.leader_id = 0
    for now in (0.0, 2.9):
        for each in (wanting, other):
            each.service.streams.on_tick(1.0, now)
        assert (wanting.call.failure, other.call.failure) == (None, None)
    for each in (wanting, other):
        each.service.streams.on_tick(1.0, 3.0)
    assert wanting.call.failure == (Code.UNAVAILABLE, "etcdserver: no leader")
    assert other.call.failure is None


def test_time_to_live_comes_from_the_leader(client: KeepAlive) -> None:
    """L-32: with this member's header."""
    call: Any = FakeCall()
    client.service.time_to_live(call, raw(rpc_pb2.LeaseTimeToLiveRequest(ID=5)))
    [(method, _, respond, context)] = client.leader.pending
    assert method == peer_pb2.ForwardRequest.TIME_TO_LIVE
    respond(context, raw(rpc_pb2.LeaseTimeToLiveResponse(ID=5, TTL=42, grantedTTL=60)))
    response = rpc_pb2.LeaseTimeToLiveResponse.FromString(call.replies[0])
    assert (response.header.member_id, response.ID, response.TTL, response.grantedTTL) == (7, 5, 42, 60)
    rejected: Any = FakeCall()
    client.service.time_to_live(rejected, raw(rpc_pb2.LeaseTimeToLiveRequest(ID=5)))
    respond(rejected, NoLeader())
    assert rejected.failure == (Code.UNAVAILABLE, "etcdserver: no leader")


@pytest.mark.parametrize("count", [0, 3, 4, 5])
def test_many_leases_are_listed_in_steps(client: KeepAlive, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """L-34: a list of a hundred thousand must not stall the member."""
    monkeypatch.setattr(module, "LEASES_PER_STEP", 2)
    node, call = client.node, FakeCall()
    for lease_id in range(1, count + 1):
        node.apply((Kind.LEASE_GRANT, raw(rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=60))))
    client.service.leases(call, raw(rpc_pb2.LeaseLeasesRequest()))
    assert (len(call.replies), len(node.tasks)) == ((0, 1) if count else (1, 0))
    node.run_steps()
    response = rpc_pb2.LeaseLeasesResponse.FromString(call.replies[0])
    assert [each.ID for each in response.leases] == list(range(1, count + 1))


def test_grant_over_the_quota_raises_the_alarm(client: KeepAlive) -> None:
    """AL-21, AL-23. A client cannot fill a real store to within the few bytes that a grant costs."""
    node, call = client.node, FakeCall()
    node.quota.allows = lambda _cost: False
    client.service.grant(call, raw(rpc_pb2.LeaseGrantRequest(TTL=60)))
    assert call.failure == (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
    assert (node.no_space_alarms, node.proposed) == (1, [])
