"""Leases, locks and elections of raftkv's client."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import AsyncClient, Client, Key, Lease, LeaseLost, NotFound, NotLeader, Op
from tests.support.patience import EXPIRES_S, PATIENCE_S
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
    lock = client.lock("l")
    assert lock.acquire()
    assert not client.lock("l").acquire(timeout=EXPIRES_S)
    assert client.txn().when(lock.guard).then(Op.put("a", "1")).commit()
    client.delete(lock.key)
    assert not client.txn().when(lock.guard).then(Op.put("a", "2")).commit()
    assert client.lock("l").acquire(timeout=60)


def test_an_election(client: Client) -> None:
    election = client.election("e")
    assert election.leader() is None
    leadership = election.campaign("one")
    assert leadership.win()
    observed = election.observe()
    assert next(observed).text == "one"
    assert not election.campaign("two").win(timeout=EXPIRES_S)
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
                following.result(EXPIRES_S)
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
        assert await client.lock("l").acquire(timeout=PATIENCE_S)


def test_transaction_can_compare_a_lease(client: Client) -> None:
    with client.lease(10) as lease:
        client.put("a", "1", lease=lease)
        assert client.txn().when(Key("a").lease == lease).commit()
    wait_until("the key is gone", lambda: client.get("a") is None)
