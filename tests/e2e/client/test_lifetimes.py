"""What a client starts is shared and bounded, and ends with `close`."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing
from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Client, LeaseLost
from raftkv.client._events import WatchReader
from raftkv.client._io.aio import AsyncMember
from raftkv.client._io.stream import MAX_QUEUED_BYTES
from raftkv.client._methods import STATUS, WATCH
from tests.e2e.client.support import client_threads, connections_to, watchers
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server
from tests.support.waiting import wait_until


@pytest.fixture(autouse=True)
def _no_earlier_watches(endpoint: str) -> None:
    gc.collect()
    wait_until("earlier watches are gone", lambda: watchers(endpoint) == 0)


def test_close_ends_everything(endpoint: str) -> None:
    before, connections = client_threads(), connections_to(endpoint)
    client = Client(endpoint, timeout=60, refresh_endpoints=3600)
    lease, lock, cache = client.lease(3600), client.namespace("n/").lock("l", ttl=3600), client.cache("c/")
    lease.grant()
    client.put("leased", "1", lease=lease)
    lock.acquire()
    cache.open()
    with ThreadPoolExecutor() as threads:
        watching = threads.submit(list, client.with_timeout(PATIENCE_S).watch("a"))
        observing = threads.submit(list, client.election("e").observe())
        waiting = threads.submit(client.lock("n/l", ttl=3600).acquire)
        try:
            wait_until("all wait", lambda: watchers(endpoint) == 6)
        finally:
            client.close()
        assert watching.result(60) == observing.result(60) == []
        with pytest.raises(LeaseLost, match="client was closed"):
            waiting.result(60)
    assert (client_threads() - before, connections_to(endpoint) - connections) == (set(), set())
    assert lease.is_lost
    assert lock.is_lost
    with pytest.raises(RuntimeError, match="not open"):
        cache.values()
    with client:
        assert client.count() == 3, "nothing is revoked: the key, the holder and the waiter stay until their TTL"
        lease.revoke()
        lock.release()
        assert client.count() == 1


def test_close_ends_an_observer_between_two_leaders(client: Client) -> None:
    election = client.election("e", ttl=3600)
    election.campaign("first").win()
    leaders = election.observe()
    first = next(leaders)
    client.close()
    client.put(first.key, "second")
    assert next(leaders, None) is None


async def test_close_ends_everything_with_asyncio(endpoint: str) -> None:
    before, connections = asyncio.all_tasks(), connections_to(endpoint)
    async with AsyncClient(endpoint, timeout=60, refresh_endpoints=3600) as client:
        lock, cache = client.lock("l", ttl=3600), client.cache("c/")
        await lock.acquire()
        await cache.open()
        watching = asyncio.create_task(client.watch("a").next())
        waiting = asyncio.create_task(client.lock("l", ttl=3600).acquire())
        while watchers(endpoint) < 5:
            await asyncio.sleep(0.01)
    assert await watching is None
    with pytest.raises(LeaseLost, match="client was closed"):
        await waiting
    assert (asyncio.all_tasks() - before, connections_to(endpoint) - connections) == (set(), set())
    assert lock.is_lost


@pytest.mark.parametrize("method", ["next", "next_answer"])
async def test_polling_a_closed_watch_lets_other_tasks_run(endpoint: str, method: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client:
        watch = await client.watch("a").__aenter__()
    has_run = asyncio.Event()
    asyncio.get_running_loop().call_soon(has_run.set)
    assert await getattr(watch, method)(60) is None
    assert has_run.is_set()


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_watch_goes_on_in_a_later_event_loop(client: Client, endpoint: str) -> None:
    other = AsyncClient(endpoint, timeout=60)
    watch = other.watch("a", revision=client.put("a", "1").revision)

    async def read_and_close() -> str:
        async with other, asyncio.timeout(PATIENCE_S):
            return (await anext(watch)).text

    assert asyncio.run(watch.next(60)).text == "1"
    client.put("a", "2")
    assert asyncio.run(read_and_close()) == "2"
    gc.collect()  # the first loop's connection


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_close_after_the_event_loop_of_a_lease_was_closed(endpoint: str) -> None:
    client = AsyncClient(endpoint, timeout=60)
    lease = client.lease(3600)
    with closing(asyncio.new_event_loop()) as loop:  # unlike asyncio.run, this cancels no task
        loop.run_until_complete(lease.grant())
    asyncio.run(client.close())
    assert lease.is_lost
    del client, lease
    gc.collect()


def test_abandoned_watch_ends(client: Client, endpoint: str) -> None:
    revision = client.put("a", "1").revision
    for _ in range(20):
        next(client.watch("a", revision=revision))
    wait_until("they are gone", lambda: watchers(endpoint) == 0)


async def test_abandoned_watch_ends_with_asyncio(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client, asyncio.timeout(60):
        revision = (await client.put("a", "1")).revision
        await anext(client.watch("a", revision=revision))
        task = asyncio.create_task(client.watch("b").next())
        while not (await client.get("a") and watchers(endpoint)):
            await asyncio.sleep(0.01)
        task.cancel()
        await asyncio.wait([task])
        del task
        gc.collect()
        while watchers(endpoint):
            await asyncio.sleep(0.01)


def test_unused_connection_of_a_forgotten_client_ends(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client._io.multiplexer.IDLE_S", 0.0)
    monkeypatch.setattr("raftkv.client._io.multiplexer.TICK_S", 0.01)
    before = client_threads()
    with Client(endpoint, timeout=60) as client:
        for _ in range(2):
            assert next(client.watch("a", revision=client.put("a", "1").revision))
            wait_until("the thread ends", lambda: not client_threads() - before)


def test_many_watches_and_locks_share_two_threads_and_connections(client: Client, endpoint: str) -> None:
    before, connections = client_threads(), connections_to(endpoint)
    with ExitStack() as stack:
        watches = [stack.enter_context(client.watch(f"w/{number}")) for number in range(1000)]
        locks = [stack.enter_context(client.lock(f"l{number}", ttl=60)) for number in range(50)]
        wait_until("all are watched", lambda: watchers(endpoint) == len(watches) + len(locks))
        assert (len(client_threads() - before), len(connections_to(endpoint) - connections)) == (2, 2)
        client.put("w/777", "1")
        assert next(watches[777]).key == b"w/777"


def test_leases_of_one_ttl_are_renewed_together(client: Client) -> None:
    leases = [client.lease(6) for _ in range(20)]
    for lease in leases:
        lease.grant()
    wait_until("one round has renewed all", lambda: len({each._state.expires_at for each in leases}) == 1)
    assert not any(each.is_lost for each in leases)


async def test_further_streams_get_another_connection(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("aio", "multiplexer"):
        monkeypatch.setattr(f"raftkv.client._io.{module}.MAX_STREAMS", 2)
    connections = connections_to(endpoint)
    async with AsyncClient(endpoint, timeout=60) as client, AsyncExitStack() as stack:
        blocking = stack.enter_context(Client(endpoint, timeout=60))
        ours = [await stack.enter_async_context(client.watch("a")) for _ in range(5)]
        theirs = [stack.enter_context(blocking.watch("a")) for _ in range(5)]
        await client.put("a", "1")
        assert [(await anext(each)).text for each in ours] == [next(each).text for each in theirs] == ["1"] * 5
        assert len(connections_to(endpoint) - connections) == 3 + 3 + 1


@pytest.mark.parametrize("limit", [1, 4])
async def test_watches_beyond_the_servers_limit_block_nothing(
    subject_program: Program, tmp_path: Path, limit: int
) -> None:
    server = Server(subject_program, tmp_path, [f"--max-concurrent-streams={limit}"])
    try:
        server.start()
        async with AsyncClient(server.endpoint, timeout=60) as client, AsyncExitStack() as stack, asyncio.timeout(50):
            watches = [await stack.enter_async_context(client.watch("a")) for _ in range(9)]
            assert await client.leases.keep_alive((await client.leases.grant(600)).id) == 600
            await client.put("a", "1")
            assert [(await anext(each)).text for each in watches] == ["1"] * 9
            # As after a failover: the streams are opened before the member has announced its limit.
            member = AsyncMember(client._calls.cluster.member.endpoint, None, 60.0)
            stack.push_async_callback(member.close)
            streams = [member.stream(WATCH, ()) for _ in range(9)]
            for stream in streams:
                stream.send(WatchReader(b"a", b"", 0, False, True, True).create_request())
            assert all([await stream.receive() for stream in streams])
            assert await member.unary(STATUS.path, b"", 60.0, ())
    finally:
        server.stop()


def test_unread_watch_is_bounded_and_stalls_no_other(client: Client) -> None:
    count, value = 40, b"x" * 200_000
    with client.watch(prefix="big/") as unread, client.watch(prefix="big/") as read:
        for number in range(count):
            client.put(f"big/{number:02}", value)
            assert next(read).key == b"big/%02d" % number
        assert sum(map(len, list(unread._stream._messages))) < 2 * MAX_QUEUED_BYTES + 2 * len(value)
        assert [next(unread).key for _ in range(count)] == [b"big/%02d" % number for number in range(count)]
