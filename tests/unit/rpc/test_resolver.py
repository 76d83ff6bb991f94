"""Name lookups while the name server is down or slow."""

from __future__ import annotations

import asyncio
import socket
import threading
from types import SimpleNamespace

import dns.resolver
import pytest

from raftkv.rpc import resolver
from raftkv.rpc.resolver import Resolver
from tests.support.async_waiting import until
from tests.support.patience import EXPIRES_S


def down() -> list[str]:
    raise OSError("no name server")


@pytest.fixture
def hanging():
    def query() -> list[str]:
        query.calls.append(None)
        query.is_back.wait()
        return ["late"]

    query.calls, query.is_back = [], threading.Event()
    yield query
    query.is_back.set()


async def test_last_result_is_used_only_without_a_new_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "FRESH_RESULT_S", 60.0)
    names = Resolver()
    queries = (lambda: ["old"], down, lambda: ["new"], down, list)
    assert [await names.look_up("a", each) for each in queries] == [["old"], ["old"], ["new"], ["new"], []]
    with pytest.raises(OSError, match="no name server"):
        await names.look_up("a", down)


async def test_slow_name_server_does_not_hold_up_a_known_name(hanging) -> None:
    names = Resolver()
    await names.look_up("a", lambda: ["old"])
    assert await names.look_up("a", hanging) == ["old"]


async def test_attempts_share_a_slow_query_and_keep_its_late_result(hanging) -> None:
    """While the first name server is down, each query takes longer than a connection attempt."""
    names = Resolver()
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(names.look_up("a", hanging), EXPIRES_S)
    hanging.is_back.set()
    await until(lambda: names.knows("a"))
    assert (await names.look_up("a", down), len(hanging.calls)) == (["late"], 1)


async def test_without_stale_results_a_late_one_serves_only_the_next_attempt(hanging, monkeypatch) -> None:
    names = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: hanging() and [(0, 0, 0, "", ("127.0.0.2", 1))])
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(names.addresses("a.test", 1, allow_stale=False), EXPIRES_S)
    hanging.is_back.set()
    await until(lambda: names.knows("a.test:1"))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: down())
    assert await names.addresses("a.test", 1, allow_stale=False) == [("127.0.0.2", 1)]
    with pytest.raises(OSError, match="no name server"):
        await names.addresses("a.test", 1, allow_stale=False)


async def test_slow_queries_hold_up_neither_other_names_nor_the_executor(hanging, monkeypatch) -> None:
    names = Resolver()
    waiting = [asyncio.ensure_future(names.look_up(str(number), hanging)) for number in range(40)]
    await until(lambda: len(hanging.calls) == 40)
    assert await names.look_up("a", lambda: ["found"]) == ["found"]
    assert await asyncio.to_thread(lambda: "done") == "done"
    monkeypatch.setattr(resolver, "MAX_QUERIES", 40)
    assert await names.look_up("a", hanging) == ["found"]
    with pytest.raises(OSError, match="too many"):
        await names.look_up("b", hanging)
    hanging.is_back.set()
    await asyncio.gather(*waiting)


async def test_results_survive_a_restart() -> None:
    before, after, saved = Resolver(), Resolver(), []
    before.save_with(saved.append)
    await before.look_up("a", lambda: ["old"])
    await until(lambda: saved)
    after.restore(saved[-1])
    assert await after.look_up("a", down) == ["old"]


@pytest.mark.parametrize("saved", [b"", b'{"a": ["x"', b"\xff\0", b"[]", b'{"a": 1}', b'{"a": [1]}', b'{"a": []}'])
def test_corrupt_saved_results_are_ignored(saved: bytes) -> None:
    names = Resolver()
    names.restore(saved)
    assert not names.knows("a")


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=1e9, time=lambda: clock.now)
    monkeypatch.setattr(resolver, "time", clock)
    monkeypatch.setattr(resolver, "FRESH_RESULT_S", 60.0)
    return clock


def deleted() -> bool:
    return True


async def test_a_deleted_name_is_forgotten_even_across_a_restart(clock) -> None:
    before, after, saved = Resolver(), Resolver(), []
    before.restore(b'{"a": ["old"]}')
    before.save_with(saved.append)
    assert await before.look_up("a", down, deleted) == ["old"]
    await until(lambda: len(saved) == 2)
    after.restore(saved[-1])
    after.save_with(saved.append)
    clock.now += resolver.MAX_DENIED_S - 1
    assert await after.look_up("a", down, deleted) == ["old"]
    clock.now += 1
    with pytest.raises(OSError, match="no name server"):
        await after.look_up("a", down, deleted)
    await until(lambda: saved[-1] == b"{}")


async def test_neither_an_outage_nor_separate_denials_expire_a_result(clock) -> None:
    names = Resolver()
    for query, denies in [(lambda: ["old"], bool), (down, deleted), (down, bool), (down, bool)] * 2:
        assert await names.look_up("a", query, denies) == ["old"]
        clock.now += 10 * resolver.MAX_DENIED_S


async def test_an_outage_between_two_denials_does_not_count(clock) -> None:
    """A name server may deny names while it stops, and again while it starts."""
    names = Resolver()
    names.restore(b'{"a": ["old"]}')
    for denies, then_s in (deleted, 1), (bool, 3600), (deleted, resolver.MAX_DENIED_S - 1), (deleted, 1):
        assert await names.look_up("a", down, denies) == ["old"]
        clock.now += then_s
    with pytest.raises(OSError, match="no name server"):
        await names.look_up("a", down, deleted)


@pytest.mark.parametrize(
    ("response", "denies"),
    [
        (dns.resolver.NXDOMAIN, True),
        (dns.resolver.NoAnswer, True),
        (dns.resolver.LifetimeTimeout, False),
        (dns.resolver.NoResolverConfiguration, False),
    ],
)
async def test_only_a_name_server_can_deny_a_name(clock, monkeypatch, response: type[Exception], denies: bool) -> None:
    def unknown(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    def respond(*_: object, **__: object) -> None:
        raise response

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    monkeypatch.setattr(dns.resolver, "resolve_name", respond)
    monkeypatch.setattr(dns.resolver, "resolve_address", respond)
    assert resolver.dns_denies("10.0.0.1") is denies
    names = Resolver()
    names.restore(b'{"a.test:1": ["10.0.0.1 1"], "denied": {"a.test:1": 1.0}}')
    await asyncio.gather(names.addresses("a.test", 1, allow_stale=True), return_exceptions=True)
    assert names.knows("a.test:1") is not denies
