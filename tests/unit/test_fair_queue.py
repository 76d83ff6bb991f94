"""FairQueue: turns by flow, bounded waiting, and callers that have gone."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

from raftkv.fair_queue import FairQueue, Ticket


def caller(flow: str | None) -> Any:
    return SimpleNamespace(flow=flow, cancelled=False)


class Clients:
    def __init__(self, queue: FairQueue) -> None:
        self.queue = queue
        self.admitted: list[Ticket] = []
        self.rejected: list[Ticket] = []

    def enter(self, flows: str) -> list[Ticket]:
        return [self.queue.enter(caller(flow), self._on_decided) for flow in flows]

    def _on_decided(self, ticket: Ticket) -> None:
        (self.admitted if ticket.has_slot else self.rejected).append(ticket)

    def serve_all(self) -> str:
        for ticket in self.admitted:  # grows meanwhile
            ticket.release()
        return flows_of(self.admitted)


def flows_of(tickets: list[Ticket]) -> str:
    return "".join(str(ticket.flow) for ticket in tickets)


def test_flows_take_turns() -> None:
    clients = Clients(FairQueue(1, 100))
    clients.enter("aaaaabbc")
    assert clients.serve_all() == "abcabaaa"


def test_full_queue_rejects_the_flow_with_the_most_waiting() -> None:
    clients = Clients(FairQueue(1, 3))
    clients.enter("aaaaabc")
    assert flows_of(clients.rejected) == "aaa"
    [newcomer] = clients.enter("d")
    assert clients.rejected[-1] is newcomer
    assert clients.serve_all() == "abca"


def test_one_flow_leaves_slots_for_others() -> None:
    clients = Clients(FairQueue(3, 100, slots_per_flow=2))
    clients.enter("aaaab")
    assert flows_of(clients.admitted) == "aab"
    assert clients.serve_all() == "aabaa"


def test_callers_that_have_gone_get_no_slot() -> None:
    clients = Clients(FairQueue(1, 100))
    _, cancelled, withdrawn, _ = clients.enter("abcd")
    gone: Any = cancelled.caller
    gone.cancelled = True
    withdrawn.release()
    assert (clients.serve_all(), flows_of(clients.rejected), clients.queue.waiting) == ("ad", "b", 0)


def test_releasing_twice_frees_one_slot() -> None:
    clients = Clients(FairQueue(1, 100))
    first, *_ = clients.enter("abc")
    first.release()
    first.release()
    assert flows_of(clients.admitted) == "ab"


def test_immediate_releases_do_not_recurse() -> None:
    queue = FairQueue(1, 5000)
    first = queue.enter(None, lambda _: None)
    for _ in range(5000):
        queue.enter(None, Ticket.release)
    first.release()
    assert queue.waiting == 0


async def test_closed_job_and_cancelled_task_leave_the_queue() -> None:
    queue = FairQueue(1, 100)
    with await queue.acquire(None):
        job, task = queue.wait(None), asyncio.ensure_future(queue.acquire(None))
        next(job)
        await asyncio.sleep(0)
        assert queue.waiting == 2
        job.close()
        task.cancel()
        await asyncio.wait([task])
        assert queue.waiting == 0
    assert (await queue.acquire(None)).has_slot
