"""`wait_until` for an event loop. It has a module of its own, since `waiting` loads grpcio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

Answer = TypeVar("Answer")

WAIT_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.002


async def until(condition: Callable[[], Answer | None], what: str = "", patience_s: float = WAIT_TIMEOUT_S) -> Answer:
    """The first answer that is true."""
    loop = asyncio.get_running_loop()
    late_s = loop.time() + patience_s
    while not (response := condition()):
        assert loop.time() < late_s, f"waited in vain: {what or condition}"
        await asyncio.sleep(_POLL_S)
    return response
