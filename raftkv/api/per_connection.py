"""State that the streams of one connection share, such as the counters for a limit."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.rpc.service import Call

State = TypeVar("State")


class PerConnection(Generic[State]):
    """The state exists from the first `enter` to the last `leave`. A call without a flow has its own."""

    __slots__ = ("_new_state", "_states")

    def __init__(self, new_state: Callable[[], State]) -> None:
        self._new_state = new_state
        self._states: dict[object, tuple[State, int]] = {}

    def enter(self, call: Call) -> State:
        key = call.flow or call
        state, users = self._states.get(key) or (self._new_state(), 0)
        self._states[key] = state, users + 1
        return state

    def leave(self, call: Call) -> None:
        key = call.flow or call
        state, users = self._states.pop(key)
        if users > 1:
            self._states[key] = state, users - 1
