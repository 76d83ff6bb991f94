"""Leases, locks and elections of raftkv's client."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from raftkv.client import AsyncClient, Client, Key, Lease, LeaseInfo, LeaseLost, NotFound, NotLeader, Op, Unavailable
from raftkv.client._sync import lease as sync_lease
from raftkv.client._sync.leases import Leases
from tests.support.waiting import wait_until


def test_lease_is_renewed_and_revoked_on_exit(client: Client) -> None:
    with client.lease(9) as lease:
        client.put("eph", "1", lease=lease)
        wait_until("some time has passed", lambda: client.leases.info(lease).ttl < 7)
        wait_until("the lease is renewed", lambda: client.leases.info(lease).ttl >= 7)
        assert not lease.is_lost
        assert client.get("eph").lease == lease.id
        assert client.leases.info(lease, keys=True).keys == (b"eph",)
    assert client.get("eph") is None
    with pytest.raises(NotFound):
        client.leases.keep_alive(lease.id)


def test_lease_survives_a_member_that_stalls_temporarily(monkeypatch: pytest.MonkeyPatch) -> None:
    """Uses a fake clock, and no thread."""
    now, renewals = 0.0, 0

    class Ended:
        def __init__(self) -> None:
            self.was_set = False

        def is_set(self) -> bool:
            return self.was_set or renewals == 3

        def set(self) -> None:
            self.was_set = True

        def wait(self, timeout_s: float) -> bool:
            nonlocal now
            now += timeout_s
            return self.is_set()

    def keep_alive(leases: Leases, _lease: int) -> int:
        nonlocal now, renewals
        needed_s = max(8.7 - now, 0) + 0.2
        now += min(needed_s, leases._calls.timeout_s)
        if needed_s > leases._calls.timeout_s:
            raise Unavailable("timed out")
        renewals += 1
        return 9

    monkeypatch.setattr(Leases, "grant", lambda *_: LeaseInfo(1, 9, 9, ()))
    monkeypatch.setattr(Leases, "keep_alive", keep_alive)
    monkeypatch.setattr(sync_lease, "time", SimpleNamespace(clock_gettime=lambda _clock: now))
    monkeypatch.setattr(sync_lease, "Signal", Ended)
    monkeypatch.setattr(sync_lease, "Background", lambda work, _name: work())
    lease = Client("host").lease(9)
    lease.grant()
    assert not lease.is_lost


def test_expired_lease_is_not_renewed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The renewal itself reports the loss, which wakes up `wait_lost`."""
    now = 0.0
    monkeypatch.setattr(sync_lease, "time", SimpleNamespace(clock_gettime=lambda _clock: now))
    monkeypatch.setattr(sync_lease, "Background", lambda _work, _name: None)
    monkeypatch.setattr(Leases, "grant", lambda *_: LeaseInfo(1, 9, 9, ()))
    monkeypatch.setattr(Leases, "keep_alive", lambda *_: pytest.fail("renewed after it expired"))
    lease = Client("127.0.0.1:1").lease(9)
    lease.grant()
    now = 9.0
    assert lease._renew_once()
    assert lease._ended.is_set()
    assert lease.is_lost


def test_lease_that_expired_during_suspend_is_lost_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not only at the next renewal: someone else may hold the lock by now."""
    clocks = {time.CLOCK_MONOTONIC: 5.0, time.CLOCK_BOOTTIME: 5.0}
    clock = SimpleNamespace(monotonic=lambda: clocks[time.CLOCK_MONOTONIC], clock_gettime=clocks.__getitem__)
    monkeypatch.setattr(sync_lease, "time", clock)
    monkeypatch.setattr(sync_lease, "Background", lambda _work, _name: None)
    monkeypatch.setattr(Leases, "grant", lambda *_: LeaseInfo(1, 9, 9, ()))
    lease = Client("host").lease(9)
    lease.grant()
    assert not lease.is_lost
    clocks[time.CLOCK_BOOTTIME] += 3600
    assert lease.is_lost


def test_lost_lease_raises_in_check_and_on_exit(client: Client) -> None:
    def lose(lease: Lease) -> None:
        client.leases.revoke(lease)
        assert lease.wait_lost(60)
        with pytest.raises(LeaseLost):
            lease.check()

    with pytest.raises(LeaseLost, match="inside the `with` block"), client.lease(2) as lease:
        lose(lease)


def test_one_thread_at_a_time_holds_the_lock(client: Client) -> None:
    inside, most, tokens = [], [], []

    def work() -> None:
        for _ in range(3):
            with client.lock("l") as lock:
                inside.append(1)
                most.append(len(inside))
                tokens.append(lock.token)
                inside.pop()

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(tokens) == 12
    assert set(most) == {1}
    assert tokens == sorted(tokens)


def test_lock_excludes_others_and_its_guard_fails_once_it_is_lost(client: Client) -> None:
    with client.lock("l") as lock:
        assert not client.lock("l").acquire(timeout=0.05)
        assert client.txn().when(lock.guard).then(Op.put("a", "1")).commit()
        client.delete(lock.key)
        assert not client.txn().when(lock.guard).then(Op.put("a", "2")).commit()
    assert client.lock("l").acquire(timeout=60)


def test_an_election(client: Client) -> None:
    election = client.election("e")
    assert election.leader() is None
    with election.campaign("one") as leadership:
        observed = election.observe()
        assert next(observed).text == "one"
        assert not election.campaign("two").win(timeout=0.05)
        leadership.proclaim("ONE")
        assert next(observed).text == "ONE"
        client.delete(prefix="e/")
        with pytest.raises(NotLeader):
            leadership.proclaim("one")
    with election.campaign("three"):
        assert next(observed).text == "three"


def test_second_win_raises_and_keeps_leadership(client: Client) -> None:
    with client.election("e").campaign("one") as leadership:
        with pytest.raises(RuntimeError):
            leadership.win()
        leadership.proclaim("ONE")


def test_observer_sees_no_duplicate_after_a_compaction(client: Client) -> None:
    election = client.election("e")
    with election.campaign("one") as leadership, ThreadPoolExecutor() as threads:
        observed = election.observe()
        assert next(observed).text == "one"
        client.put("other", "1")
        client.compact(client.put("other", "2").revision)
        following = threads.submit(next, observed)
        try:
            with pytest.raises(TimeoutError):
                following.result(0.2)
        finally:
            leadership.proclaim("ONE")
        assert following.result(60).text == "ONE"


def test_waiter_has_no_guard(client: Client) -> None:
    """A guard that held for waiters would let them write while someone else leads or holds the lock."""
    next_lock, next_leadership = client.lock("l"), client.election("e").campaign("two")
    with ThreadPoolExecutor() as threads:
        with client.lock("l"), client.election("e").campaign("one"):
            waiting = [threads.submit(next_lock.acquire), threads.submit(next_leadership.win)]
            wait_until("both wait", lambda: client.count(prefix="l/") == client.count(prefix="e/") == 2)
            with pytest.raises(LeaseLost):
                client.txn().when(next_lock.guard).then(Op.put("a", "1")).commit()
            with pytest.raises(NotLeader):
                client.txn().when(next_leadership.guard).then(Op.put("a", "1")).commit()
            with pytest.raises(NotLeader):
                next_leadership.proclaim("TWO")
        assert all(each.result(60) for each in waiting)
    assert client.txn().when(next_lock.guard, next_leadership.guard).commit()
    next_lock.release()
    next_leadership.resign()


async def test_cancelled_task_leaves_the_queue(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client:
        async with client.lock("l"):
            waiting = asyncio.create_task(client.lock("l").acquire())
            while await client.count(prefix="l/") < 2:
                await asyncio.sleep(0.01)
            waiting.cancel()
            await asyncio.wait([waiting])
            assert await client.count(prefix="l/") == 1
        async with client.lock("l"):
            pass


@pytest.mark.parametrize("iterations", range(4))
async def test_cancellation_does_not_interrupt_a_release(endpoint: str, iterations: int) -> None:
    """`iterations`: loop iterations between the start of the release and the cancellation."""
    async with AsyncClient(endpoint, timeout=60) as client:
        lock = client.lock("l", ttl=600)
        await lock.acquire()
        releasing = asyncio.create_task(lock.release())
        for _ in range(1 + iterations):
            await asyncio.sleep(0)
        releasing.cancel()
        await asyncio.wait([releasing])
        assert await client.lock("l").acquire(timeout=5)


def test_transaction_can_compare_a_lease(client: Client) -> None:
    with client.lease(10) as lease:
        client.put("a", "1", lease=lease)
        assert client.txn().when(Key("a").lease == lease).commit()
    wait_until("the key is gone", lambda: client.get("a") is None)
