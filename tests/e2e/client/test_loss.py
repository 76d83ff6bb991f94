"""The holder of a lock or of leadership learns of every way of losing it, and a watch of a restored cluster."""

import asyncio
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import AsyncClient, Client, ClusterRestored, Compacted, LeaseLost, LockTimeout, Op
from tests.e2e.client.support import watchers
from tests.support.grpc_proxy import grpc_proxy
from tests.support.patience import EXPIRES_S
from tests.support.processes import Program, Server
from tests.support.waiting import wait_until

LONG_TTL = 3600
"""No renewal happens during a test, so none can be what reports the loss."""

WAYS: dict[str, Callable[[Client, bytes], object]] = {
    "delete": lambda client, key: client.delete(key),
    "revoke": lambda client, key: client.leases.revoke(client.get(key).lease),
    "recreate": lambda client, key: (client.delete(key), client.put(key, "")),
    "close": lambda client, _key: client.close(),
}


@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", ["lock", "leadership"])
def test_holder_learns_of_the_loss(client: Client, endpoint: str, kind: str, way: str, is_watched: bool) -> None:
    wait_until("earlier watches are gone", lambda: watchers(endpoint) == 0)
    held = client.lock("l", ttl=LONG_TTL) if kind == "lock" else client.election("e", ttl=LONG_TTL).campaign()
    held.__enter__()
    assert not held.wait_lost(0)
    if is_watched:
        wait_until("the key is watched", lambda: watchers(endpoint) == 1)
    WAYS[way](client, held.key)
    assert held.wait_lost(60)
    with pytest.raises(LeaseLost, match="was lost: "):
        held.check()
    with pytest.raises(LeaseLost, match="inside the `with` block"):
        held.__exit__(None)
    assert held.is_lost


def test_loss_just_before_the_end_of_the_block_is_reported(client: Client) -> None:
    with pytest.raises(LeaseLost, match="key was deleted"), client.lock("l") as lock:
        client.delete(lock.key)


def test_release_is_no_loss(client: Client) -> None:
    with ThreadPoolExecutor() as threads:
        with client.lock("l") as lock, client.election("e").campaign() as leadership:
            waiting = [threads.submit(lock.wait_lost), threads.submit(leadership.wait_lost)]
        assert [each.result(60) for each in waiting] == [False, False]
    for released in (lock, leadership):
        with pytest.raises(LeaseLost):
            released.check()


@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.parametrize("kind", ["lock", "leadership"])
def test_release_in_a_guarded_transaction_is_no_loss(
    client: Client, endpoint: str, kind: str, is_watched: bool
) -> None:
    wait_until("earlier watches are gone", lambda: watchers(endpoint) == 0)
    scoped = client.namespace("app/")
    with scoped.lock("l") if kind == "lock" else scoped.election("e").campaign() as held:
        if is_watched:
            wait_until("the key is watched", lambda: watchers(endpoint) == 1)
        assert scoped.txn().when(held.guard).then(Op.put("result", "done"), Op.delete(held.key)).commit().succeeded
        assert not held.wait_lost(60)
        with pytest.raises(LeaseLost, match="not held"):
            held.check()
    assert not held.is_lost


def test_release_after_a_loss_does_not_hide_it(client: Client) -> None:
    def lose_and_release() -> None:
        with client.lock("l") as lock:
            guard, key = lock.guard, lock.key
            client.delete(key)
            assert not client.txn().when(guard).then(Op.delete(key)).otherwise(Op.delete(key)).commit().succeeded

    with pytest.raises(LeaseLost, match="key was deleted"):
        lose_and_release()


def test_waiter_learns_that_it_has_lost_its_place(client: Client) -> None:
    with ThreadPoolExecutor() as threads, client.lock("l") as lock:
        waiting = threads.submit(client.lock("l", ttl=LONG_TTL).acquire)
        client.delete(wait_until("it waits", lambda: [kv for kv in client.range() if kv.key != lock.key])[0].key)
        with pytest.raises(LeaseLost, match="gave up waiting"):
            waiting.result(60)


def test_lock_timeout(client: Client) -> None:
    with client.lock("l", timeout=0):
        with (
            pytest.raises(LockTimeout, match=f"'l' is still held .* {EXPIRES_S} s"),
            client.lock("l", timeout=EXPIRES_S),
        ):
            pytest.fail("two holders")
        assert client.count(prefix="l/") == 1
    with pytest.raises(ValueError, match="timeout is -1"):
        client.lock("l", timeout=-1)


async def test_asyncio_holder_learns_of_the_loss(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client:
        lock = client.namespace("app/").lock("l", ttl=LONG_TTL)
        await lock.acquire()
        waiting = asyncio.create_task(lock.wait_lost(60))
        while not watchers(endpoint):
            await asyncio.sleep(0.01)
        assert not waiting.done()
        await client.delete(prefix="app/l/")
        assert await waiting


def test_lease_is_lost_when_its_event_loop_ends(endpoint: str) -> None:
    client = AsyncClient(endpoint, timeout=60)
    lease = client.lease(LONG_TTL)
    with asyncio.Runner() as runner:
        runner.run(lease.grant())
        runner.run(client._calls.cluster.member.close())
        assert not lease.is_lost
    assert lease.is_lost


def test_lock_is_lost_while_no_member_responds(raftkv_server: Server) -> None:
    with Client(raftkv_server.endpoint, timeout=60) as client:
        lock = client.lock("l", ttl=2)
        lock.acquire()
        raftkv_server.send_signal(signal.SIGSTOP)
        try:
            assert lock.wait_lost(60)
        finally:
            raftkv_server.send_signal(signal.SIGCONT)
        with pytest.raises(LeaseLost, match="could not be renewed"):
            lock.check()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_sees_what_the_parent_sees(client: Client) -> None:
    context = multiprocessing.get_context("fork")
    ours, theirs = context.Pipe()
    lock = client.lock("l", ttl=LONG_TTL)
    lock.acquire()
    state = lock._held.lease._state

    def child() -> None:
        client.close()  # leaves the parent's lock alone
        theirs.recv()
        theirs.send((state.expires_at, lock.is_lost))
        theirs.send(lock.wait_lost(60))

    process = context.Process(target=child)
    process.start()
    try:
        state.extend(state.expires_at + 5)  # as a renewal does
        ours.send("renewed")
        assert ours.recv() == (state.expires_at, False)
        assert client.delete(lock.key)
        assert ours.recv() is True
    finally:
        process.kill()
        process.join()


def test_lease_lives_behind_a_grpc_proxy(etcd_program: Program, endpoint: str, tmp_path: Path) -> None:
    with grpc_proxy(etcd_program, endpoint, tmp_path) as address, Client(address, timeout=60) as client:
        assert client.leases.keep_alive(client.leases.grant(30).id) == 30
        lock = client.lock("l", ttl=6)
        lock.acquire()
        state = lock._held.lease._state
        granted_until = state.expires_at
        wait_until("the lease is renewed", lambda: state.expires_at > granted_until)
        assert not lock.is_lost


@pytest.mark.parametrize(
    ("token", "more", "error", "text"),
    [
        ("etcd-cluster", [], Compacted, "has been compacted"),
        ("etcd-cluster", ["--bump-revision=0"], ClusterRestored, "revision went back"),
        ("another", [], ClusterRestored, "id changed"),
    ],
)
def test_restore_is_detected(raftkv_server: Server, tmp_path: Path, token: str, more, error, text: str) -> None:
    """With the same token the cluster keeps its id, and only the revision shows what happened."""
    server, backup = raftkv_server, tmp_path / "backup.db"
    with Client(server.endpoint, timeout=60) as client:
        cluster_id = client.put("c/old", "1").header.cluster_id
        client.maintenance.snapshot(backup)
        lock = client.lock("l", ttl=LONG_TTL)
        lock.acquire()
        with client.watch(prefix="c/") as events, client.cache("c/") as cache:
            for _ in range(5):
                client.put("c/lost", "1")
                next(events)
            assert cache.wait_for(lambda: cache.get("c/lost"), 60)
            server.kill9()
            shutil.rmtree(server.data_dir)
            flags = [f"--initial-cluster=default={server.peer_url}", f"--initial-advertise-peer-urls={server.peer_url}"]
            restore = ["snapshot", "restore", backup, f"--data-dir={server.data_dir}", *flags]
            command = [sys.executable, "-m", "raftkv", *restore, f"--initial-cluster-token={token}", *more]
            subprocess.run(command, check=True, capture_output=True)
            server.start()
            is_same = client.put("c/new", "1").header.cluster_id == cluster_id
            assert is_same == (token == "etcd-cluster")
            with pytest.raises(error, match=text):
                events.next(60)
            assert cache.wait_for(lambda: [kv.key for kv in cache.values()] == [b"c/new", b"c/old"], 60)
        assert lock.wait_lost(60)


def test_lagging_member_is_not_mistaken_for_a_restore(client: Client) -> None:
    with client.watch("a") as events:
        client.put("a", "1")
        assert next(events).text == "1"
        events._reader.may_be_restored = True  # as when a new stream reports an older revision
        client.put("a", "2")
        assert next(events).text == "2"


# --- raftkv lock and raftkv elect


def _start(endpoint: str, *arguments: str) -> Any:
    command = [sys.executable, "-m", "raftkv", f"--endpoints={endpoint}", *arguments]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.parametrize(
    "script",
    [
        "sleep 90 & echo go; wait",
        "(sleep 90 &); echo go; exec sleep 90",
        "trap '' TERM; sleep 90 & echo go; wait",
    ],
)
def test_command_is_terminated_when_its_lock_is_lost(client: Client, endpoint: str, script: str) -> None:
    """The output ends only when the shell's descendants, which have the same pipe, have ended too."""
    with _start(endpoint, "lock", "--ttl=3600", "l", "--", "sh", "-c", script) as lock:
        assert lock.stdout.readline() == "go\n"
        client.delete(prefix="l/")
        _, errors = lock.communicate(timeout=60)
    assert lock.returncode == 1
    assert "the lock was lost" in errors
    assert "sh was terminated" in errors


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT])
def test_signal_leaves_no_process_running_without_the_lock(client: Client, endpoint: str, number: int) -> None:
    with _start(endpoint, "lock", "--ttl=3600", "l", "--", "sh", "-c", "sleep 90 & echo go; wait") as lock:
        assert lock.stdout.readline() == "go\n"
        lock.send_signal(number)
        assert lock.communicate(timeout=60) == ("", "")
    assert (lock.returncode, client.count()) == (128 + signal.SIGTERM, 0)


def test_orphans_of_the_command_do_not_stay_zombies(endpoint: str) -> None:
    script = "orphan=$(true & echo $!); while [ -e /proc/$orphan ]; do sleep 0.01; done; exit 7"
    with _start(endpoint, "lock", "--ttl=3600", "l", "--", "sh", "-c", script) as lock:
        assert lock.communicate(timeout=60) == ("", "")
    assert lock.returncode == 7


def test_command_is_terminated_when_raftkv_lock_is_killed(endpoint: str) -> None:
    with _start(endpoint, "lock", "l", "--", "sh", "-c", "echo go; exec sleep 90") as lock:
        assert lock.stdout.readline() == "go\n"
        os.kill(lock.pid, signal.SIGKILL)
        assert lock.communicate(timeout=60) == ("", "")


@pytest.mark.parametrize("arguments", [("lock", "--ttl=3600", "l"), ("elect", "l", "me")])
def test_holding_command_fails_when_its_key_is_deleted(client: Client, endpoint: str, arguments: Any) -> None:
    with _start(endpoint, *arguments) as holder:
        assert client.delete(holder.stdout.readline().strip())
        _, errors = holder.communicate(timeout=60)
    assert holder.returncode == 1
    assert "was lost: its key was deleted" in errors
