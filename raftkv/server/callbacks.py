"""Callback types with which the parts of a member request something and get the result later.

Each callback is passed with a context, which it gets back. That saves a closure per request.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol, TypeAlias, TypeVar

from raftkv.state.apply.results import Result

if TYPE_CHECKING:
    import asyncio

Context = TypeVar("Context")
Value = TypeVar("Value")

Finish: TypeAlias = Callable[[Context, Result], None]
"""Gets the response to a proposal, its rejection by `apply`, or a NodeError."""
Read: TypeAlias = Callable[[Context, Exception | None], None]
"""Gets None when the read may proceed, or the reason why it failed."""


class Propose(Protocol):
    def __call__(self, kind: int, message: bytes, finish: Finish[Context], context: Context, /) -> None:
        """See `RaftNode.propose`."""


class Linearizable(Protocol):
    def __call__(self, read: Read[Context], context: Context, /) -> None:
        """See `RaftNode.linearizable`."""


def is_abandoned(context: object) -> bool:
    """Whether `context` is a call whose client has gone, or whose deadline has passed."""
    return getattr(context, "cancelled", None) is True


def settle(waiter: asyncio.Future[Value], result: Value) -> None:
    """A callback for coroutines. Its context is a future, which gets the result unless it was cancelled."""
    if not waiter.done():
        waiter.set_result(result)
