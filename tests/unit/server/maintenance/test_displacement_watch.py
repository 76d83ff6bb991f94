"""Only evidence that its files were moved stops a member."""

import asyncio
import threading
from unittest.mock import Mock

import pytest

from raftkv.server.maintenance import displacement_watch
from raftkv.system.claims import Displaced
from tests.support.patience import PATIENCE_S


async def test_a_failed_check_stops_neither_the_member_nor_the_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(displacement_watch, "INTERVAL_S", 0)
    loop, moved = asyncio.get_running_loop(), Displaced("moved")
    stopped: asyncio.Future[Exception] = loop.create_future()
    checks = [Mock(side_effect=[OSError(), moved])]
    displacement_watch.watch_displacement(loop, checks, stopped.set_result, threading.Event())
    assert await asyncio.wait_for(stopped, PATIENCE_S) is moved
