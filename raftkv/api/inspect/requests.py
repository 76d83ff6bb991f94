"""Inspect.Requests: counts requests for a few seconds, and reports the busiest prefixes and clients."""

from __future__ import annotations

from heapq import nlargest
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.api.errors import Status, reject
from raftkv.api.inspect.usage import NO_DEPTH
from raftkv.api.traffic import Count, Tally, Traffic, Who
from raftkv.fair_queue import FairQueue, Ticket
from raftkv.pb import inspect_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    import asyncio

    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call

MAX_TALLIES: Final = 16
MAX_TALLIES_PER_CONNECTION: Final = 4
MAX_SHOWN: Final = 1000
MAX_DURATION_S: Final = 60.0
MIN_DURATION_S: Final = 0.1
_BAD_DURATION: Final = Status(
    Code.INVALID_ARGUMENT, f"the duration must be between {MIN_DURATION_S:g} and {MAX_DURATION_S:g} seconds"
)
_TOO_MANY: Final = Status(
    Code.RESOURCE_EXHAUSTED,
    f"{MAX_TALLIES} clients are already sampling this member, or {MAX_TALLIES_PER_CONNECTION} on this connection",
)

K = TypeVar("K")


class Requests:
    """The handler of Inspect.Requests."""

    def __init__(self, context: ApiContext, traffic: Traffic, loop: asyncio.AbstractEventLoop) -> None:
        self._context = context
        self._tallies = traffic.tallies
        self._loop = loop
        self._slots = FairQueue(MAX_TALLIES, 0, MAX_TALLIES_PER_CONNECTION)

    def requests(self, call: Call, request: inspect_pb2.RequestsRequest, _message: bytes) -> None:
        seconds, depth = request.seconds or 1.0, request.depth or 2
        if not MIN_DURATION_S <= seconds <= MAX_DURATION_S:
            reject(call, _BAD_DURATION)
        elif depth < 1:
            reject(call, NO_DEPTH)
        elif not (ticket := self._slots.enter(call, lambda _: None)).has_slot:
            reject(call, _TOO_MANY)
        else:
            tally = Tally(depth)
            self._tallies.append(tally)
            timer = self._loop.call_later(seconds, self._respond, call, tally, ticket, self._loop.time())

            def cancel() -> None:
                timer.cancel()
                ticket.release()
                self._tallies.remove(tally)

            call.when_closed(cancel)

    def _respond(self, call: Call, tally: Tally, ticket: Ticket, since_s: float) -> None:
        ticket.release()
        self._tallies.remove(tally)
        response = inspect_pb2.RequestsResponse(
            seconds=self._loop.time() - since_s,
            prefixes=(
                inspect_pb2.PrefixRequests(
                    prefix=prefix,
                    reads=each.reads,
                    writes=each.writes,
                    read_bytes=each.read_bytes,
                    written_bytes=each.written_bytes,
                )
                for prefix, each in _largest(tally.prefixes)
            ),
            clients=(_client(who, each) for who, each in _largest(tally.clients)),
        )
        call.reply(self._context.header_now() + response.SerializeToString())


def _largest(counts: dict[K, Count]) -> list[tuple[K, Count]]:
    return nlargest(MAX_SHOWN, counts.items(), key=lambda item: item[1].total)


def _client(who: Who, count: Count) -> inspect_pb2.ClientRequests:
    host, user, certificate = who
    return inspect_pb2.ClientRequests(
        address=f"{host}:{next(iter(count.ports))}" if host and len(count.ports) == 1 else host,
        connections=len(count.ports),
        user=user,
        certificate=certificate,
        reads=count.reads,
        writes=count.writes,
        read_bytes=count.read_bytes,
        written_bytes=count.written_bytes,
        others=count.others,
    )
