"""Shares something scarce between client connections: threads, child processes, calls to a peer.

`scheduler.py` does the same for the event loop. Waiting callers are admitted round robin by flow, and those that have
gone are dropped. When the queue is full, the flow that has the most waiting loses a place, so a flood rejects only the
connection that causes it.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Callable, Generator
from typing import Protocol

from raftkv.scheduler import Flow, Signal


class Caller(Protocol):
    """A call, or an HTTP exchange."""

    @property
    def flow(self) -> Flow | None: ...

    @property
    def cancelled(self) -> bool: ...


class Ticket:
    """A place in the queue, and then a slot. Release it, or use it as a context manager."""

    __slots__ = ("_queue", "caller", "flow", "has_slot", "is_waiting", "on_decided")

    def __init__(self, queue: FairQueue, caller: Caller | None, on_decided: Callable[[Ticket], None]) -> None:
        self._queue = queue
        self.caller = caller
        self.flow = None if caller is None else caller.flow
        self.on_decided = on_decided
        self.is_waiting = True
        self.has_slot = False

    def release(self) -> None:
        """Give up the slot or the place. Idempotent."""
        self._queue.release(self)

    def __enter__(self) -> Ticket:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class FairQueue:
    __slots__ = ("_free", "_held", "_is_admitting", "_max_waiting", "_per_flow", "_ready", "_waiting", "waiting")

    def __init__(self, slots: int, max_waiting: int, slots_per_flow: int | None = None) -> None:
        """Callers without a flow count as one flow, to which `slots_per_flow` does not apply."""
        self._free = slots
        self._max_waiting = max_waiting
        self._per_flow = slots_per_flow or slots
        self._held: Counter[Flow | None] = Counter()
        self._waiting: dict[Flow | None, OrderedDict[Ticket, None]] = {}
        self._ready: OrderedDict[Flow | None, None] = OrderedDict()
        """The waiting flows that may take another slot, in the order of their turns."""
        self._is_admitting = False
        self.waiting = 0

    def enter(self, caller: Caller | None, on_decided: Callable[[Ticket], None]) -> Ticket:
        """`on_decided` is called once, possibly synchronously, unless the ticket is released first. If the ticket has
        no slot then, the queue was full or the caller has gone."""
        ticket = Ticket(self, caller, on_decided)
        self._waiting.setdefault(ticket.flow, OrderedDict())[ticket] = None
        self.waiting += 1
        self._note_ready(ticket.flow)
        self._admit()
        if self.waiting > self._max_waiting:
            own, longest = self._waiting.get(ticket.flow, ()), max(self._waiting.values(), key=len)
            loser = ticket if ticket.is_waiting and len(own) == len(longest) else next(reversed(longest))
            self._remove(loser)
            loser.on_decided(loser)
        return ticket

    def wait(self, caller: Caller | None) -> Generator[Signal, None, Ticket]:
        """`enter` for a job."""
        decided = Signal()
        ticket = self.enter(caller, lambda _: decided.notify())
        try:
            if ticket.is_waiting:
                yield decided
        except GeneratorExit:
            ticket.release()
            raise
        return ticket

    async def acquire(self, caller: Caller | None) -> Ticket:
        """`enter` for a coroutine."""
        decided = asyncio.Event()
        ticket = self.enter(caller, lambda _: decided.set())
        try:
            await decided.wait()
        except asyncio.CancelledError:
            ticket.release()
            raise
        return ticket

    def release(self, ticket: Ticket) -> None:
        if ticket.is_waiting:
            self._remove(ticket)
        elif ticket.has_slot:
            ticket.has_slot = False
            self._free += 1
            self._held[ticket.flow] -= 1
            if not self._held[ticket.flow]:
                del self._held[ticket.flow]
            self._note_ready(ticket.flow)
            self._admit()

    def _note_ready(self, flow: Flow | None) -> None:
        if flow in self._waiting and (flow is None or self._held[flow] < self._per_flow):
            self._ready[flow] = None

    def _remove(self, ticket: Ticket) -> None:
        ticket.is_waiting = False
        self.waiting -= 1
        tickets = self._waiting[ticket.flow]
        del tickets[ticket]
        if not tickets:
            del self._waiting[ticket.flow]
            self._ready.pop(ticket.flow, None)

    def _admit(self) -> None:
        if self._is_admitting:
            return  # a callback has released its slot: the loop below continues, without recursion
        self._is_admitting = True
        try:
            while self._free and self._ready:
                flow = self._ready.popitem(last=False)[0]
                ticket = next(iter(self._waiting[flow]))
                self._remove(ticket)
                if ticket.caller is None or not ticket.caller.cancelled:
                    ticket.has_slot = True
                    self._free -= 1
                    self._held[flow] += 1
                self._note_ready(flow)
                ticket.on_decided(ticket)
        finally:
            self._is_admitting = False
