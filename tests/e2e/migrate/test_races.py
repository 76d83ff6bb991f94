"""An import in this process, so that a test can interfere at an exact point."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import AsyncClient, Client, Code, Unavailable
from raftkv.client._aio.auth import AsyncAuth
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.migrate import leases as leases_module
from raftkv.tools.migrate import migration as migration_module
from raftkv.tools.migrate import side as side_module
from raftkv.tools.migrate import users
from raftkv.tools.migrate.comparison import Comparison
from raftkv.tools.migrate.errors import ImportFailed, first_of
from raftkv.tools.migrate.journal import Journal, State
from raftkv.tools.migrate.leases import Leases
from raftkv.tools.migrate.migration import Migration, Options, Result
from raftkv.tools.migrate.progress import Progress
from raftkv.tools.migrate.side import Side
from raftkv.tools.migrate.writer import Changes, Writer
from tests.e2e.migrate.support import content
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

SYNC = Options(until_synced=True)


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migration_module, "QUIET_S", 0.1)
    monkeypatch.setattr(migration_module, "SETTLE_S", 0.1)


async def run(source: Client, target: Client, options: Options = SYNC) -> Result:
    async with AsyncClient(source.endpoints, timeout=60) as old, AsyncClient(target.endpoints, timeout=60) as new:
        return await Migration(Side("source", old, b""), Side("target", new, b""), options, Progress(), print).run()


def after_pages(monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[int], None]) -> None:
    """Call `meanwhile` with the number of each page that was written."""
    write, pages = Writer.write_concurrently, []

    async def write_concurrently(self: Writer, changes: Changes) -> None:
        await write(self, changes)
        pages.append(changes)
        await asyncio.to_thread(meanwhile, len(pages))

    monkeypatch.setattr(Writer, "write_concurrently", write_concurrently)


def write_ten_pages(source: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(side_module, "FIRST_PAGE_KEYS", 10)
    monkeypatch.setattr(side_module, "MAX_PAGE_KEYS", 10)
    for number in range(100):
        source.put(f"k{number:02}", "old")


async def test_a_compaction_during_the_copy_loses_no_deletion(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keys that were copied change, move and vanish. Then the source compacts those changes."""
    write_ten_pages(source, monkeypatch)

    def meanwhile(page: int) -> None:
        if page in (3, 6):
            source.delete(f"k{page}")  # not there
            source.delete(start=f"k{page - 3}1", end=f"k{page - 3}5")
            source.put(f"k{page - 3}6", f"new {page}")
            source.put(f"k{page - 3}1x", "between")
            source.delete("k95")
            source.compact(source.put("k99", f"new {page}").revision)

    after_pages(monkeypatch, meanwhile)
    result = await run(source, target)
    assert content(target) == content(source)
    assert result.keys == len(content(source)) == 93


async def test_a_compaction_during_the_comparison_hides_no_difference(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The source compacts the comparison's revision after the differing key was compared."""
    write_ten_pages(source, monkeypatch)

    def meanwhile(page: int) -> None:
        if page == 10:
            target.put("k05", "of another program")

    after_pages(monkeypatch, meanwhile)
    pairs, pages = Comparison._pairs, Side.pages
    compared: list[int] = []
    """The pages of the source since the comparison began."""

    def begins(self: Comparison, **named: Any) -> Any:
        compared.append(0)
        return pairs(self, **named)

    async def compacts(self: Side, *arguments: Any, **named: Any) -> AsyncIterator[rpc_pb2.RangeResponse]:
        async for page in pages(self, *arguments, **named):
            if compared and self.name == "source":
                compared.append(len(page.kvs))
                if len(compared) == 6:
                    await asyncio.to_thread(lambda: source.compact(source.put("k99", "2").revision))
            yield page

    monkeypatch.setattr(Comparison, "_pairs", begins)
    monkeypatch.setattr(Side, "pages", compacts)
    with pytest.raises(BaseExceptionGroup) as failed:
        await run(source, target)
    assert "k05: different value" in str(first_of(failed.value))


async def test_replace_repairs_any_number_of_keys(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another program has written them to the target since the import began."""
    source.put("a", "1")

    def meanwhile(page: int) -> None:
        if page == 1:
            for number in range(9):
                target.put(f"foreign{number}", "1")
            target.put("a", "2")

    after_pages(monkeypatch, meanwhile)
    monkeypatch.setattr(migration_module, "MAX_DIFFERENCES", 3)
    await run(source, target, Options(until_synced=True, replaces=True))
    assert content(target) == content(source) == {b"a": (b"1", 0)}


async def test_users_are_complete_after_an_interruption(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("first", "second"):
        source.auth.add_role(name)
        source.auth.grant_permission(name, "read", name)
        source.auth.grant_permission(name, "write", prefix="jobs/")
        source.auth.add_user(name, "secret")
        source.auth.grant_role(name, name)
    target.auth.add_role("second")  # of the target itself
    options, steps = Options(until_synced=True, copies_users=True), 0

    def interrupts(call: Callable[..., Any]) -> Callable[..., Any]:
        async def counted(*arguments: Any, **named: Any) -> Any:
            nonlocal steps
            steps += 1
            if steps in (2, 5, 9):
                raise Unavailable("connection lost", Code.UNAVAILABLE)
            return await call(*arguments, **named)

        return counted

    for each in ("add_role", "grant_permission", "add_user", "grant_role"):
        monkeypatch.setattr(AsyncAuth, each, interrupts(getattr(AsyncAuth, each)))
    result = None
    while result is None:
        with suppress(BaseExceptionGroup):
            result = await run(source, target, options)
    assert result.new_users == ("first", "second")
    assert target.auth.permissions_of("first") == source.auth.permissions_of("first")
    assert target.auth.permissions_of("second") == ()
    assert [target.auth.roles_of(name) for name in ("first", "second")] == [("first",), ("second",)]


async def test_a_client_that_writes_while_users_are_created_is_noticed(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Many users take minutes, because their passwords are hashed."""
    source.put("a", "1")
    carry = users.carry

    async def writes(*arguments: Any) -> None:
        await carry(*arguments)
        if source.get("late") is None:
            source.put("late", "1")

    monkeypatch.setattr(users, "carry", writes)
    options = Options(until_synced=True, copies_users=True)
    assert (await run(source, target, options)).late_keys == 1
    assert (await run(source, target, options)).late_keys == 0
    assert content(target) == content(source)


async def test_leases_live_on_while_users_are_created(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client in the source renews its lease meanwhile."""
    carry, lease = users.carry, source.leases.grant(600).id

    def renews() -> None:
        wait_until("the mirror has aged", lambda: target.leases.info(lease).ttl <= 596)
        source.leases.keep_alive(lease)
        wait_until("the mirror is renewed", lambda: target.leases.info(lease).ttl >= source.leases.info(lease).ttl)

    async def takes_long(*arguments: Any) -> None:
        await carry(*arguments)
        await asyncio.to_thread(renews)

    monkeypatch.setattr(users, "carry", takes_long)
    monkeypatch.setattr(leases_module, "MAX_PAUSE_S", leases_module.MIN_PAUSE_S)
    source.put("a", "1", lease=lease)
    assert (await run(source, target, Options(until_synced=True, copies_users=True))).late_keys == 0
    assert content(target) == content(source)


async def test_a_client_that_only_deletes_is_noticed(
    source: Client, target: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such as one that takes jobs from a queue. The deletion of a leased key may be an expiry, so it does not count."""
    lease = source.leases.grant(3600)
    source.put("job", "1")
    source.put("of a client that was stopped", "1", lease=lease.id)
    follow_for, gone = Migration._follow_for, ["job", "of a client that was stopped"]

    async def deletes(self: Migration, duration_s: float) -> None:
        if gone:
            await asyncio.to_thread(source.delete, gone.pop())
        await follow_for(self, duration_s)

    monkeypatch.setattr(Migration, "_follow_for", deletes)
    options = Options(until_synced=True, replaces=True)
    assert [(await run(source, target, options)).late_keys for _ in range(3)] == [0, 1, 0]
    assert content(target) == content(source) == {}


async def test_a_value_that_fills_a_request_is_copied(source: Client, target: Client) -> None:
    largest = (3 << 19) - 40
    source.put("large", b"x" * largest)
    source.put("small", "1")
    await run(source, target)
    assert content(target) == content(source)


async def test_a_large_value_does_not_replace_what_another_import_wrote(source: Client, target: Client) -> None:
    """The other import has taken over and written a newer value."""
    value = b"x" * ((3 << 19) - 40)
    source.put("large", value)

    async with AsyncClient(source.endpoints, timeout=60) as old, AsyncClient(target.endpoints, timeout=60) as new:
        sides = Side("source", old, b""), Side("target", new, b"")
        journal, state = Journal(sides[1]), State(1, b"", 1, b"")
        await journal.save(state)
        writer = Writer(*sides, journal, Leases(*sides))
        changes = {b"large": kv_pb2.KeyValue(key=b"large", value=value)}
        await writer.write(changes, state)
        other = Journal(sides[1])
        await other.read()
        await other.save(state)
        await new.put("large", "newer")
        for write in (writer.write(changes, state), writer.write_concurrently(changes)):
            with pytest.raises((ImportFailed, BaseExceptionGroup)):
                await write
    assert content(target)[b"large"] == (b"newer", 0)


async def test_a_target_with_a_small_request_limit(source: Client, tmp_path: Path) -> None:
    for number in range(300):
        source.put(f"k{number}", f"{number}" * 2000)
    source.put("large", "x" * 99_000)
    server = Server(RAFTKV, tmp_path, ("--max-request-bytes=100000",))
    try:
        server.start()
        with Client(server.endpoint, timeout=60) as target:
            await run(source, target)
            assert content(target) == content(source)
    finally:
        server.stop()


async def test_point_reads_adapt_to_a_low_max_txn_ops(tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path, ("--max-txn-ops=10",))

    try:
        async with AsyncClient(server.start().endpoint, timeout=60) as client:
            keys = [f"k{number}".encode() for number in range(100)]
            for key in keys:
                await client.put(key, "")
            assert set(await Side("target", client, b"").read(keys)) == set(keys)
    finally:
        server.stop()
