"""The keeper of leases and locks, in virtual time, with members that freeze, fail or are slow."""

from __future__ import annotations

import itertools
import math
import time
from collections import deque
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client import _lease_state
from raftkv.client._endpoints import parse_endpoints
from raftkv.client._errors import TEXT_NO_LEADER
from raftkv.client._lease_state import KEY_DELETED, LeaseState
from raftkv.client._methods import AUTHENTICATE, GRANT, KEEP_ALIVE, RANGE, WATCH
from raftkv.client._sync.calls import Calls, Cluster, Credentials
from raftkv.client._sync.keeper import Keeper
from raftkv.client._sync.lease import Lease
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.rpc.codes import Code, RpcError

TTL = 9
CREATED = 7


class FakeStream:
    call = SimpleNamespace(id=1)

    def __init__(self, member: FakeMember, path: bytes, metadata: Any) -> None:
        self.member, self.path, self._token = member, path, dict(metadata).get("token")
        self.on_ready = lambda: None
        self.responds_at = member.world.now + member.delay_s
        self.is_open = True
        self._requests: deque[bytes] = deque()

    def send(self, *messages: bytes) -> None:
        self._requests += messages

    def poll(self) -> bytes | None:
        world = self.member.world
        if world.now < self.responds_at or not self._requests:
            return None
        if self.member.error or self._token != world.token:
            raise RpcError(Code.UNAVAILABLE, self.member.error or "etcdserver: invalid auth token")
        request = self._requests.popleft()
        if self.path == KEEP_ALIVE.path:
            lease_id = rpc_pb2.LeaseKeepAliveRequest.FromString(request).ID
            return rpc_pb2.LeaseKeepAliveResponse(ID=lease_id, TTL=world.ttl).SerializeToString()
        if self.path == RANGE.path:
            kvs = [kv_pb2.KeyValue(create_revision=CREATED)] if world.has_key else []
            return rpc_pb2.RangeResponse(kvs=kvs).SerializeToString()
        return rpc_pb2.WatchResponse(created=True).SerializeToString()

    def receive(self, _timeout_s: float) -> bytes | None:
        return self.poll()

    def half_close(self) -> None:
        assert self.path != KEEP_ALIVE.path or not self._requests, "a proxy would drop these"
        self.is_open = self.path == RANGE.path and bool(self._requests)

    def cancel(self) -> None:
        self.is_open = False


class FakeMember:
    def __init__(self, world: World) -> None:
        self.world, self.endpoint = world, "fake"
        self.delay_s = 0.0
        """Infinite while it is frozen."""
        self.error = ""

    def stream(self, path: bytes, metadata: Any) -> FakeStream:
        self.world.streams.append(FakeStream(self, path, metadata))
        return self.world.streams[-1]

    def unary(self, path: bytes, _message: bytes, timeout_s: float, _metadata: Any) -> bytes:
        if self.delay_s > timeout_s:
            self.world.now += timeout_s
            raise RpcError(Code.DEADLINE_EXCEEDED, "timed out")
        return {
            GRANT.path: rpc_pb2.LeaseGrantResponse(ID=1, TTL=self.world.ttl),
            AUTHENTICATE.path: rpc_pb2.AuthenticateResponse(token=self.world.token),
        }[path].SerializeToString()


class World:
    """The members and the clock. It also stands in for the keeper's wakeup, where it advances the clock."""

    def __init__(self) -> None:
        self.now = 0.0
        self.ttl, self.has_key = TTL, True
        self.token: str | None = None
        self.streams: list[FakeStream] = []
        self.members = [FakeMember(self) for _ in range(5)]
        self.cluster: Any = Cluster(parse_endpoints("a", False), None, Credentials("u", "p"), 30.0, True, None, None)
        self.cluster.members, self.cluster.member = tuple(self.members), self.members[0]
        self.cluster.set_token("")
        self._is_set = False
        self._changes: deque[tuple[float, Any]] = deque()

    def freeze(self, *numbers: int) -> None:
        for number in numbers:
            self.members[number].delay_s = math.inf

    def keep(self, *leases: LeaseState, until: float, is_lock: bool = False, then: Any = ()) -> list[str]:
        """Run a keeper, and return why each lease is lost at that time. `then`: pairs of a time and a function."""
        keeper: Any = Keeper(self.cluster, leases[0])
        keeper._wakeup = self
        for lease in leases[1:]:
            keeper.add(lease)
        if is_lock:
            keeper.watch_key(leases[0], b"lock", CREATED)
        lost: list[str] = []
        self._changes = deque([*then, (until, lambda: (lost.extend(each.why_lost for each in leases), keeper._stop()))])
        keeper._run()
        assert not [each for each in self.streams if each.is_open and each.responds_at > self.now]
        return lost or [each.why_lost for each in leases]

    def set(self) -> None:
        self._is_set = True

    def wait(self, timeout_s: float | None) -> None:
        if self._is_set:
            self._is_set = False
            return
        waiting = [each for each in self.streams if each.is_open and each.responds_at > self.now]
        timer = math.inf if timeout_s is None else self.now + max(timeout_s, 1e-9)
        self.now = max(self.now, min(timer, self._changes[0][0], *(each.responds_at for each in waiting)))
        for stream in waiting:
            if stream.responds_at <= self.now:
                stream.on_ready()
        if self._changes[0][0] <= self.now:
            self._changes.popleft()[1]()


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """Only the clock that also runs during a suspend exists."""
    world = World()
    clock = SimpleNamespace()
    clock.clock_gettime = lambda which: {time.CLOCK_BOOTTIME: world.now}[which]
    monkeypatch.setattr(_lease_state, "time", clock)
    return world


@pytest.mark.parametrize("ttl", [2, 60])
@pytest.mark.parametrize("frozen", list(itertools.combinations(range(5), 2)))
def test_lease_survives_any_frozen_minority(world: World, ttl: int, frozen: tuple[int, int]) -> None:
    world.ttl = ttl
    world.freeze(*frozen)
    assert world.keep(LeaseState(1, ttl, 0.0), until=5 * ttl) == [""]
    assert world.cluster.member.delay_s == 0, "the client's other calls avoid them too"


def test_healthy_cluster_gets_one_request_for_each_round(world: World) -> None:
    assert world.keep(LeaseState(1, TTL, 0.0), LeaseState(2, TTL, 0.0), until=TTL + 1) == ["", ""]
    assert [each.member for each in world.streams] == [world.members[0]] * 3


def test_slow_response_counts_from_its_own_request(world: World) -> None:
    world.freeze(0, 2, 3, 4)
    world.members[1].delay_s = 2.0
    lease, seen = LeaseState(1, TTL, 0.0), []
    assert world.keep(lease, until=5 * TTL, then=[(5.9, lambda: seen.append(lease.expires_at))]) == [""]
    assert seen == [pytest.approx(3.6 + TTL)]


def test_members_without_a_leader_are_retried_with_backoff(world: World) -> None:
    def set_errors(text: str) -> None:
        for member in world.members:
            member.error = text

    world.freeze(0, 1)
    set_errors(TEXT_NO_LEADER)
    assert world.keep(LeaseState(1, TTL, 0.0), until=2 * TTL, then=[(8.0, lambda: set_errors(""))]) == [""]
    assert len(world.streams) < 30


def test_token_is_replaced_while_another_login_waits_for_a_frozen_member(world: World) -> None:
    world.freeze(0, 1)
    world.token = "new"
    assert world.cluster.login.acquire(0)
    assert world.keep(LeaseState(1, TTL, 0.0), until=2 * TTL) == [""]


@pytest.mark.parametrize("ttl", [2, 3600])
def test_watch_of_a_lock_leaves_frozen_members(world: World, ttl: int) -> None:
    def freeze_and_delete() -> None:
        assert [each.member for each in world.streams if each.path == WATCH] == [world.members[0]]
        world.freeze(0, 1)
        world.has_key = False

    world.ttl = ttl
    lost = world.keep(LeaseState(1, ttl, 0.0), until=15.0, is_lock=True, then=[(10.0, freeze_and_delete)])
    assert lost == [KEY_DELETED]


def test_time_that_a_grant_waits_for_frozen_members_does_not_count(world: World) -> None:
    world.freeze(0, 1)
    world.cluster.start = lambda _background: None
    lease = Lease(Calls(world.cluster, 30.0), TTL)
    lease.grant()
    assert (world.now > TTL, lease.is_lost) == (True, False)


def test_lease_whose_grant_was_slow_is_renewed_first(world: World) -> None:
    world.now = 8.0
    assert world.keep(LeaseState(1, TTL, 8.0), LeaseState(2, TTL, 0.0), until=10.0) == ["", ""]


def test_expired_lease_is_lost_immediately_and_for_good(world: World) -> None:
    """Not only at the next renewal: after a suspend, someone else may hold the lock by now."""
    lease = LeaseState(1, TTL, 0.0)
    world.now = TTL
    lease.extend(2 * TTL)
    assert world.keep(lease, until=2 * TTL) == [_lease_state.EXPIRED]
    assert not world.streams
