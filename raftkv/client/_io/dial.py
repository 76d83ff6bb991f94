"""Opens the channel to a member from an event loop."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

from raftkv.client._backoff import MAX_BACKOFF_S
from raftkv.rpc.channel import Channel
from raftkv.version import USER_AGENT

if TYPE_CHECKING:
    import asyncio

    from raftkv.client._endpoints import Endpoint
    from raftkv.rpc.tls.contexts import Tls

CONNECT_TIMEOUT_S: Final = 5.0


def open_channel(
    loop: asyncio.AbstractEventLoop, endpoint: Endpoint, tls: Tls | None, connect_timeout_s: float = CONNECT_TIMEOUT_S
) -> Channel:
    """The simulator replaces this function with its own network."""
    return Channel(
        loop,
        endpoint.host,
        endpoint.port,
        path=endpoint.path,
        tls=tls,
        user_agent=USER_AGENT,
        connect_timeout_s=connect_timeout_s,
        backoff_max_s=MAX_BACKOFF_S,
        max_pending=sys.maxsize,  # the application limits its own concurrency
    )
