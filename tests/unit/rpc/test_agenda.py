"""The agenda, and the listener's use of it: a tick visits only the connections that have something to check."""

import asyncio
import gc
import math
import weakref
from collections.abc import AsyncIterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.rpc.agenda import Agenda
from raftkv.rpc.http2 import frames
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import Limits
from tests.support.async_waiting import until
from tests.unit.rpc.kit import Server, listening

pytestmark = pytest.mark.usefixtures("fast_housekeeping")

HELLO = frames.PREFACE + frames.settings({}) + frames.SETTINGS_ACK
_ACTIONS = st.sampled_from(["add", "discard", "wake", "wake_all", "rest", "due"])


@given(st.lists(st.tuples(_ACTIONS, st.integers(0, 3), st.integers(0, 9)), max_size=60))
def test_the_items_that_do_not_rest_are_due(script: list[tuple[str, int, int]]) -> None:
    agenda: Agenda[int] = Agenda()
    rests_until: dict[int, float] = {}
    for action, item, time in script:
        if action == "add" and item not in rests_until:
            agenda.add(item)
            rests_until[item] = -1
        elif action == "discard":
            agenda.discard(item)
            rests_until.pop(item, None)
        elif action == "wake":
            agenda.wake(item)
            rests_until |= {item: -1} if item in rests_until else {}
        elif action == "wake_all":
            agenda.wake_all()
            rests_until = dict.fromkeys(rests_until, -1)
        elif action == "rest":
            agenda.rest(item, time)
            rests_until |= {item: time} if rests_until.get(item) == -1 else {}
        elif action == "due":
            due = [each for each, until_s in rests_until.items() if until_s <= time]
            assert sorted(agenda.due(time)) == sorted(due)
            rests_until |= dict.fromkeys(due, -1)


def test_ended_rests_leave_nothing_behind() -> None:
    class Item: ...

    agenda: Agenda[Item] = Agenda()
    item = Item()
    agenda.add(item)
    for _ in range(1000):
        agenda.wake(item)
        agenda.rest(item, math.inf)
    agenda.discard(item)
    reference = weakref.ref(item)
    del item
    gc.collect()
    assert reference() is None
    assert len(agenda._alarms) <= 2


class Clients:
    """Raw connections to a server whose HTTP responses are streams that stay open."""

    def __init__(self, server: Server, exchanges: list[HttpExchange], visits: list[int]) -> None:
        self.server = server
        self.exchanges = exchanges
        self.writers: list[asyncio.StreamWriter] = []
        self._visits = visits
        """The number of connections that each tick has visited."""

    async def open(self, opening: bytes) -> asyncio.StreamReader:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.server.port)
        self.writers.append(writer)
        writer.write(opening)
        await reader.read(1)
        return reader

    async def until_none_is_visited(self) -> None:
        self._visits.clear()
        await until(lambda: 0 in self._visits)


@pytest.fixture
async def clients(limits: Limits, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Clients]:
    exchanges: list[HttpExchange] = []
    visits: list[int] = []
    due = Agenda.due

    def counted_due(agenda: Agenda[object], now: float) -> list[object]:
        items = due(agenda, now)
        visits.append(len(items))
        return items

    def start_stream(exchange: HttpExchange) -> None:
        exchange.start(200)
        exchanges.append(exchange)

    monkeypatch.setattr(Agenda, "due", counted_due)
    async with listening({}, limits=limits, http_handler=start_stream) as server:
        opened = Clients(server, exchanges, visits)
        yield opened
        for writer in opened.writers:
            writer.close()


async def test_idle_connections_are_not_visited(clients: Clients) -> None:
    for opening in [HELLO, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"] * 10:
        await clients.open(opening)
    for exchange in clients.exchanges[:5]:
        exchange.finish()
    await clients.until_none_is_visited()
    assert clients.server.listener.connections == 20


@pytest.mark.parametrize("limits", [Limits(handshake_timeout_s=0.5)])
async def test_an_incomplete_frame_after_a_rest_times_out(clients: Clients) -> None:
    reader = await clients.open(HELLO)
    await clients.until_none_is_visited()
    clients.writers[0].write(b"\0")
    assert b"incomplete" in await reader.read()


@pytest.mark.parametrize("limits", [Limits(keepalive_interval_s=0.3, keepalive_timeout_s=0.1)])
async def test_a_resting_connection_is_pinged(clients: Clients) -> None:
    reader = await clients.open(HELLO)
    assert b"keepalive ping timed out" in await reader.read()


@pytest.mark.parametrize("limits", [Limits(idle_http_timeout_s=0.2)])
@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
async def test_the_idle_timeout_follows_a_long_response(clients: Clients, method: bytes) -> None:
    reader = await clients.open(method + b" / HTTP/1.1\r\nHost: x\r\n\r\n")
    await clients.until_none_is_visited()
    clients.exchanges[0].finish()
    await reader.read()
    assert clients.server.stats.http_idle_closes == 1
