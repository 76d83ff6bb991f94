"""For commands that ask each member in turn, and report or skip one that is still starting."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from raftkv.client import AsyncClient, Client

C = TypeVar("C", "Client", "AsyncClient")


def not_waiting_for_start(client: C) -> C:
    """Make the client's first call fail at once if its members are starting, as it does if they are down."""
    client._calls.cluster.waits_for_start = False
    return client
