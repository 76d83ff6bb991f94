"""A span, while it is open and as the record that the exporter gets."""

from __future__ import annotations

from collections.abc import Callable
from random import getrandbits
from time import monotonic_ns
from typing import NamedTuple, TypeAlias

Attributes: TypeAlias = dict[str, str | int | bool]
Record: TypeAlias = tuple[str, int, str, int, int, bool, int, int, Attributes, list[tuple[str, int]], str | None]
"""name, trace id, trace state, span id, parent id (0: none), whether it is a call, start, end, attributes, events, and
the error. Times are those of `monotonic_ns`."""


class Parent(NamedTuple):
    trace_id: int
    span_id: int
    """0 at the root of a trace."""
    state: str = ""


def new_root() -> Parent:
    return Parent(getrandbits(128) or 1, 0)


class Span:
    __slots__ = ("_export", "_name", "_parent", "_start_ns", "attributes", "events", "id")

    def __init__(self, export: Callable[[Record], None], parent: Parent, name: str, attributes: Attributes) -> None:
        self._export = export
        self._parent = parent
        self._name = name
        self.id = getrandbits(64) or 1
        self.attributes = attributes
        self.events: list[tuple[str, int]] = []
        self._start_ns = monotonic_ns()

    def child(self, name: str, attributes: Attributes) -> Span:
        return Span(self._export, Parent(self._parent.trace_id, self.id, self._parent.state), name, attributes)

    def traceparent(self) -> str:
        """The header with which a call becomes a child of this span."""
        return f"00-{self._parent.trace_id:032x}-{self.id:016x}-01"

    def add_event(self, name: str) -> None:
        self.events.append((name, monotonic_ns()))

    def end(self, *, is_call: bool = False, error: str | None = None) -> None:
        trace_id, parent_id, state = self._parent
        identity = self._name, trace_id, state, self.id, parent_id, is_call
        self._export((*identity, self._start_ns, monotonic_ns(), self.attributes, self.events, error))
