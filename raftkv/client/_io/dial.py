"""How the client reaches a member from an event loop."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from raftkv.rpc.channel import Channel

if TYPE_CHECKING:
    import asyncio

    from raftkv.client._endpoints import Endpoint
    from raftkv.rpc.tls.contexts import Tls

CONNECT_TIMEOUT_S: Final = 5.0
LONGEST_BACKOFF_S: Final = 0.5
"""Between two attempts to connect. A member that has started again is soon found."""


def open_channel(
    loop: asyncio.AbstractEventLoop, endpoint: Endpoint, tls: Tls | None, connect_timeout_s: float = CONNECT_TIMEOUT_S
) -> Channel:
    """The simulator puts its own network in the place of this function."""
    return Channel(
        loop,
        endpoint.host,
        endpoint.port,
        path=endpoint.path,
        tls=tls,
        user_agent="raftkv-client",
        connect_timeout_s=connect_timeout_s,
        backoff_max_s=LONGEST_BACKOFF_S,
        max_pending=sys.maxsize,  # the program itself decides how many calls it makes at once
    )
