"""Locks and elections in a cluster: every member sees all waiters, and their keys survive a leader failure."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc
import pytest

from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from tests.support.cluster import ELECTION_S, Cluster, Member
from tests.support.grpc_calls import Calls, connect
from tests.support.member_client import HAS_LEADER, NO_LEADER, Code, rejection_of
from tests.support.patience import PATIENCE_S
from tests.support.waiting import stays_true, wait_until

pytestmark = pytest.mark.crash

_LONG_S = 3600
_LONG_WAIT_S = 60.0


def _start_lock(member: Member, lease: int) -> Any:
    """Start a Lock call and wait until its key is visible on this member."""
    request = lock_pb2.LockRequest(name=b"lock", lease=lease)
    future = member.client.calls.Lock.Lock.future(request, timeout=_LONG_WAIT_S)
    wait_until("its key exists", lambda: _key(lease) in _waiters(member))
    return future


def _lock(member: Member, lease: int) -> lock_pb2.LockResponse:
    response = _start_lock(member, lease).result()
    assert isinstance(response, lock_pb2.LockResponse)
    return response


def _unlock(member: Member, key: bytes) -> None:
    member.client.calls.Lock.Unlock(lock_pb2.UnlockRequest(key=key), timeout=_LONG_WAIT_S)


def _key(lease: int) -> bytes:
    return b"lock/%x" % lease


def _waiters(member: Member, **fields: Any) -> list[bytes]:
    """The keys of the holder and the waiters, oldest first."""
    kvs = member.client.range(b"lock/", b"lock0", **fields).kvs
    return [kv.key for kv in sorted(kvs, key=lambda kv: kv.create_revision)]


@contextmanager
def _observing(member: Member, metadata: Any = ()) -> Iterator[Any]:
    request = election_pb2.LeaderRequest(name=b"lock")
    stream = member.client.calls.Election.Observe(request, timeout=_LONG_WAIT_S, metadata=metadata)
    try:
        yield stream
    finally:
        stream.cancel()


def test_lock_survives_a_leader_failure(cluster: Cluster) -> None:
    """LK-04, LK-06, LK-11, EL-06, L-50: waiters on surviving members keep waiting; the others keep their position."""
    leader, (one, other) = cluster.leader(), cluster.followers()
    holder, second, third = (one.client.grant(_LONG_S) for _ in range(3))
    key = _lock(one, holder).key
    with _observing(other) as observed:
        assert next(observed).kv.key == key
        lost = _start_lock(leader, second)
        waiting = _start_lock(other, third)
        leader.kill9()
        with pytest.raises(grpc.RpcError) as raised:
            lost.result()
        assert rejection_of(raised.value)[0] is Code.UNAVAILABLE
        cluster.leader()
        assert _waiters(one) == [_key(lease) for lease in (holder, second, third)]
        assert _lock(other, holder).key == key, "every member knows the holder"
        again = _start_lock(one, second)
        stays_true("both wait", lambda: not again.done() and not waiting.done(), ELECTION_S)
        _unlock(other, key)
        assert again.result().key == _key(second)
        assert next(observed).kv.key == _key(second)
        assert not waiting.done()
        _unlock(one, _key(second))
        assert waiting.result().key == _key(third)
        assert next(observed).kv.key == _key(third)
    cluster.restart(leader)
    assert _waiters(leader) == [_key(third)]


class _Clients:
    """Clients that repeatedly take and release the lock. After an error a client keeps its lease and moves to the next
    member."""

    def __init__(self, cluster: Cluster) -> None:
        self.grants: list[tuple[bytes, int]] = []
        """Key and header revision of every Lock call that succeeded."""
        self._endpoints = [member.endpoint for member in cluster.members]
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor()
        self._runs = [self._pool.submit(self._run, number) for number in range(9)]

    def wait_more(self, count: int) -> None:
        wanted = len(self.grants) + count
        wait_until(f"{count} more locks were granted", lambda: len(self.grants) >= wanted, _LONG_WAIT_S)

    def __enter__(self) -> _Clients:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopping.set()
        with self._pool:
            for run in self._runs:
                run.result()

    def _run(self, number: int) -> None:
        lease = 0
        while not self._stopping.is_set():
            with connect(self._endpoints[number % len(self._endpoints)]) as channel:
                calls = Calls(channel)
                try:
                    lease = (
                        lease or calls.Lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=_LONG_S), timeout=PATIENCE_S).ID
                    )
                    self._use(calls, lease)
                except grpc.RpcError:
                    number += 1  # the next call reuses the key if it still exists

    def _use(self, calls: Calls, lease: int) -> None:
        """Lock and unlock until stopped. Raises grpc.RpcError."""
        while not self._stopping.is_set():
            got = calls.Lock.Lock(lock_pb2.LockRequest(name=b"lock", lease=lease), timeout=PATIENCE_S)
            self.grants.append((got.key, got.header.revision))
            calls.Lock.Unlock(lock_pb2.UnlockRequest(key=got.key), timeout=PATIENCE_S)


def test_oldest_waiter_gets_the_lock(failover_cluster: Cluster) -> None:
    """LK-03, LK-04, LK-08, LK-11: through any member and a leader failure, checked at each grant's revision."""
    cluster = failover_cluster
    with _Clients(cluster) as clients:
        clients.wait_more(30)
        leader = cluster.leader()
        leader.kill9()
        cluster.leader()
        clients.wait_more(30)
        cluster.restart(leader)
        clients.wait_more(30)
    member = cluster.leader()
    for key, revision in clients.grants:
        assert _waiters(member, revision=revision)[0] == key
    cluster.wait_same_hash()


def test_lock_and_observe_without_a_quorum(new_cluster: Callable[..., Cluster]) -> None:
    """G-20 to G-22, LK-07: calls that require a leader fail, and others keep waiting. A cancelled Lock leaves no
    key behind."""
    cluster = new_cluster(3, "--election-timeout=2000").start()  # streams fail after three timeouts
    member = cluster.followers()[0]
    gone = cluster.others(member)
    holder, other = (member.client.grant(_LONG_S) for _ in range(2))
    key = _lock(member, holder).key
    waiting = _start_lock(member, other)
    with _observing(member, HAS_LEADER) as strict, _observing(member) as lenient:
        assert next(strict).kv.key == next(lenient).kv.key == key
        cluster.kill9(*gone)
        with pytest.raises(grpc.RpcError) as raised:
            next(strict)
        assert rejection_of(raised.value) == NO_LEADER
        assert not waiting.done()
        with pytest.raises(grpc.RpcError) as raised:
            member.client.calls.Lock.Lock(lock_pb2.LockRequest(name=b"lock"), timeout=PATIENCE_S, metadata=HAS_LEADER)
        assert rejection_of(raised.value) == NO_LEADER
        waiting.cancel()
        assert _waiters(member, serializable=True) == [key, _key(other)]
        cluster.restart(gone[0])
        wait_until("the waiter's key is deleted", lambda: _waiters(member) == [key], _LONG_WAIT_S)
        _unlock(member, key)
        again = member.client.grant(_LONG_S)
        _lock(member, again)
        assert next(lenient).kv.key == _key(again)
