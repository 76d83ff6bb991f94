"""Tells a periodic check which connections or streams to visit, so that the idle ones cost it nothing."""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from typing import Final, Generic, TypeVar

T = TypeVar("T")


class Agenda(Generic[T]):
    """An item is *awake*, and due at every tick, or it *rests* until a time or until it is woken. Has no clock."""

    __slots__ = ("_alarms", "_awake", "_resting", "_serial", "_sleepers")

    def __init__(self) -> None:
        self._awake: dict[T, None] = {}
        self._resting: Final[dict[T, int]] = {}
        """Each resting item, with the serial number of its rest."""
        self._sleepers: Final[dict[int, T]] = {}
        """The resting items by serial number."""
        self._alarms: list[tuple[float, int]] = []
        """A heap of (time, serial number). An entry may outlast its rest, so it must not keep the item in memory."""
        self._serial = 0

    def add(self, item: T) -> None:
        """Adds a new item, which is awake."""
        self._awake[item] = None

    def discard(self, item: T) -> None:
        self.wake(item)
        self._awake.pop(item, None)

    def wake(self, item: T) -> None:
        """Ends the item's rest, if it has one."""
        if item in self._resting:
            del self._sleepers[self._resting.pop(item)]
            self._awake[item] = None

    def wake_all(self) -> None:
        for item in list(self._resting):
            self.wake(item)

    def rest(self, item: T, until: float) -> None:
        """Lets an item rest, if it is awake."""
        if item not in self._awake:
            return
        del self._awake[item]
        self._serial += 1
        self._resting[item] = self._serial
        self._sleepers[self._serial] = item
        heappush(self._alarms, (until, self._serial))
        if len(self._alarms) > 2 * len(self._sleepers):
            self._alarms = [each for each in self._alarms if each[1] in self._sleepers]
            heapify(self._alarms)

    def due(self, now: float) -> list[T]:
        """Wakes the items whose rest is over, and returns all that are awake."""
        while self._alarms and self._alarms[0][0] <= now:
            _, serial = heappop(self._alarms)
            if serial in self._sleepers:
                self.wake(self._sleepers[serial])
        # A dict keeps the slots of deleted items until it grows again, and a loop over it passes them all.
        due = list(self._awake)
        self._awake = dict.fromkeys(due)
        return due
