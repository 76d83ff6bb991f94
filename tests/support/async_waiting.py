"""`wait_until` for an event loop. It is a separate module because `waiting` imports grpcio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from tests.support.patience import PATIENCE_S

T = TypeVar("T")

_POLL_S: Final = 0.002


async def until(condition: Callable[[], T | None], what: str = "", patience_s: float = PATIENCE_S) -> T:
    """Poll `condition` and return its first truthy result."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + patience_s
    while not (response := condition()):
        assert loop.time() < deadline, f"timed out waiting for: {what or condition}"
        await asyncio.sleep(_POLL_S)
    return response
