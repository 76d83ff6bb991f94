"""Fixtures of the rpc tests. A module or a test overrides `kind`, `limits` or `http_handler` to change `server`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
import uvloop

from raftkv.rpc.http_exchange import HttpHandler
from raftkv.rpc.limits import Limits
from tests.support.certificates import Authority, Pair
from tests.unit.rpc.kit import FAST_HOUSEKEEPING_S, EchoService, Server, listening

_LOOPS = {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


def pytest_asyncio_loop_factories(item: pytest.Function) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    """Async tests run on asyncio's own loop, unless their module lists others in EVENT_LOOPS."""
    return {name: _LOOPS[name] for name in getattr(item.module, "EVENT_LOOPS", ["asyncio"])}


@pytest.fixture
def kind() -> str:
    return "native"


@pytest.fixture
def limits() -> Limits:
    return Limits()


@pytest.fixture
def http_handler() -> HttpHandler | None:
    return None


@pytest.fixture
def service() -> EchoService:
    return EchoService()


@pytest.fixture
async def server(
    service: EchoService, kind: str, limits: Limits, http_handler: HttpHandler | None
) -> AsyncIterator[Server]:
    async with listening(service.routes, kind, limits, http_handler) as started:
        yield started


@pytest.fixture
def fast_housekeeping(monkeypatch: pytest.MonkeyPatch) -> None:
    """Connections check their timeouts more often than once a second."""
    for module in ("listener", "channel"):
        monkeypatch.setattr(f"raftkv.rpc.{module}.HOUSEKEEPING_S", FAST_HOUSEKEEPING_S)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "pki")


@pytest.fixture
def server_pair(authority: Authority) -> Pair:
    return authority.server()


@pytest.fixture
def tls_clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The time by which TLS files settle. It only moves when a test changes `now`."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr("raftkv.rpc.tls.contexts.monotonic", lambda: clock.now)
    return clock
