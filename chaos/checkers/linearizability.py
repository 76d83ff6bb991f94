"""Linearizability: searches for a sequential order of concurrent calls that explains their results.

This is the search of Wing and Gong (1993), with Lowe's cache of visited configurations (2017). It goes through calls
and returns in order of time. A call whose result fits the current state may be taken next. If no call fits before the
earliest return of a call that is not taken yet, an earlier choice was wrong. A configuration is (set of taken calls,
state), and is visited only once.

A call that never returned may be taken at any time after its start, or never. The caller provides the function that
applies a call to a state.
"""

from __future__ import annotations

import math
from bisect import bisect_right, insort
from collections.abc import Callable, Hashable, Sequence
from enum import Enum
from time import monotonic
from typing import Final, Generic, NamedTuple, TypeVar

A = TypeVar("A")
S = TypeVar("S", bound=Hashable)

_CLOCK_EVERY: Final = 2048
"""Steps between two checks of the time limit: about a millisecond."""


class Interval(NamedTuple, Generic[A]):
    """A call. Any effect came between `called` and `returned`, inclusive. inf: the call never returned."""

    called: float
    returned: float
    action: A


class Order(Enum):
    """The result of the search."""

    EXISTS = "exists"
    IMPOSSIBLE = "impossible"
    UNDECIDED = "undecided"


Step = Callable[[S, A], S | None]
"""The state after the action, or None if its result is impossible in this state."""


def search(
    intervals: Sequence[Interval[A]],
    initial: S,
    step: Step[S, A],
    give_up_at: float = math.inf,
    only_reads: Callable[[A], bool] = lambda _action: False,
) -> Order:
    """Searches for an order until `give_up_at`, a time of time.monotonic. `only_reads`: whether an action changes no
    state. Taking such a call is never the wrong choice, so the subsets of concurrent reads need not be tried."""
    path = _Path(intervals)
    state = initial
    taken = 0
    left = sum(1 for interval in intervals if interval.returned < math.inf)
    seen: set[tuple[int, S]] = set()
    choices: list[tuple[int, S]] = []
    """The taken calls in order, each with the state before it."""
    node = path.first()
    steps = 0
    while left:
        steps += 1
        if steps % _CLOCK_EVERY == 0 and monotonic() > give_up_at:
            return Order.UNDECIDED
        if node == NO_CANDIDATE:
            # A call that has returned cannot be taken later, so an earlier choice was wrong.
            if not choices:
                return Order.IMPOSSIBLE
            node, state = choices.pop()
            taken &= ~(1 << path.call_at(node))
            left += path.put_back(node)
            node = NO_CANDIDATE if only_reads(intervals[path.call_at(node)].action) else path.after(node)
            continue
        call = path.call_at(node)
        after = step(state, intervals[call].action)
        # Taking an optional call that does not change the state gains nothing: it can be taken later.
        idle = after == state and intervals[call].returned == math.inf
        if after is None or idle or (taken | 1 << call, after) in seen:
            node = path.after(node)
            continue
        taken |= 1 << call
        seen.add((taken, after))
        choices.append((node, state))
        state = after
        left -= path.take(node)
        node = path.first()
    return Order.EXISTS


NO_CANDIDATE: Final = 0
"""Returned instead of a node if there is no further candidate."""


class _Path:
    """The candidates for the next call: those that started before the earliest return of a call that is not taken yet.

    Calls that have returned come first, in order of time, because they must be taken anyway; then those that never
    returned. Nodes are numbers from 1 in order of time. Calls that have returned and their returns form a doubly linked
    list, from which `take` removes both. Node 0 is the head and the end of the list.
    """

    def __init__(self, intervals: Sequence[Interval[A]]) -> None:
        events: list[tuple[float, int, int]] = []
        for number, interval in enumerate(intervals):
            # At equal times, calls come before returns: intervals that touch overlap.
            events.append((interval.called, 0, number))
            if interval.returned < math.inf:
                events.append((interval.returned, 1, number))
        events.sort()
        count = len(events)
        self._call: list[int] = [0] * (count + 1)
        self._next: list[int] = [0] * (count + 1)
        self._before: list[int] = [0] * (count + 1)
        self._return_of: dict[int, int] = {}
        """Node of a call -> node of its return."""
        self._pending: list[int] = []
        """Calls that never returned and are not taken yet, in order of time."""
        opened: dict[int, int] = {}
        last = 0
        for node, (_, kind, number) in enumerate(events, start=1):
            self._call[node] = number
            if kind == 1:
                self._return_of[opened[number]] = node
            elif intervals[number].returned == math.inf:
                self._pending.append(node)
                continue
            else:
                opened[number] = node
            self._next[last], self._before[node] = node, last
            last = node
        self._next[last], self._before[0] = 0, last

    def call_at(self, node: int) -> int:
        """Index of the interval."""
        return self._call[node]

    def first(self) -> int:
        """The first candidate. There is one as long as a call that has returned is not taken."""
        return self._next[0]

    def after(self, node: int) -> int:
        """The candidate after this one, or NO_CANDIDATE."""
        if node in self._return_of:
            following = self._next[node]
            if following in self._return_of:
                return following
            return self._pending_after(0, following)
        limit = self._next[0]
        while limit in self._return_of:
            limit = self._next[limit]
        return self._pending_after(node, limit)

    def _pending_after(self, node: int, limit: int) -> int:
        """The next pending call that started before the return `limit`."""
        place = bisect_right(self._pending, node)
        if place < len(self._pending) and self._pending[place] < limit:
            return self._pending[place]
        return NO_CANDIDATE

    def take(self, node: int) -> int:
        """Removes this call, and its return if it has one. Returns the number of removed returns."""
        back = self._return_of.get(node)
        if back is None:
            self._pending.remove(node)
            return 0
        self._unlink(node)
        self._unlink(back)
        return 1

    def put_back(self, node: int) -> int:
        """Undoes `take`, only in reverse order. Returns the number of restored returns."""
        back = self._return_of.get(node)
        if back is None:
            insort(self._pending, node)
            return 0
        self._link(back)
        self._link(node)
        return 1

    def _unlink(self, node: int) -> None:
        before, after = self._before[node], self._next[node]
        self._next[before] = after
        self._before[after] = before

    def _link(self, node: int) -> None:
        self._next[self._before[node]] = node
        self._before[self._next[node]] = node


def until(intervals: Sequence[Interval[A]], time_s: float) -> list[tuple[int, Interval[A]]]:
    """The calls that started until `time_s`, with their index. Those that return later count as never returned.

    If the whole history has an order, every such prefix has one too.
    """
    return [
        (index, interval if interval.returned <= time_s else interval._replace(returned=math.inf))
        for index, interval in enumerate(intervals)
        if interval.called <= time_s
    ]


def first_failure(
    intervals: Sequence[Interval[A]], initial: S, step: Step[S, A], give_up_at: float = math.inf
) -> tuple[int, list[int]] | None:
    """For intervals without an order: the call whose return made an order impossible, and all calls until then.

    Both are indexes. None if the time ran out.
    """
    returns = sorted((interval.returned, index) for index, interval in enumerate(intervals))
    returns = [(time_s, index) for time_s, index in returns if time_s < math.inf]
    low, high = 0, len(returns) - 1
    while low < high:
        middle = (low + high) // 2
        prefix = [interval for _, interval in until(intervals, returns[middle][0])]
        order = search(prefix, initial, step, give_up_at)
        if order is Order.UNDECIDED:
            return None
        low, high = (low, middle) if order is Order.IMPOSSIBLE else (middle + 1, high)
    time_s, culprit = returns[low]
    return culprit, [index for index, _ in until(intervals, time_s)]
