"""Inspect.Requests: counts requests for a few seconds, and reports the busiest prefixes and clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.api.errors import Status, reject
from raftkv.api.inspect.task import start_inspection
from raftkv.api.inspect.usage import NO_DEPTH
from raftkv.api.traffic import BYTES, COUNTERS, MESSAGES, OTHER_CLIENTS, Tally, Who
from raftkv.fair_queue import FairQueue, Ticket
from raftkv.pb import inspect_pb2
from raftkv.prefix_tree import PrefixTree, by_share
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.steps import Steps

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


class Requests:
    """The handler of Inspect.Requests."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node
        self._tallies = context.traffic.tallies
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
            timer = self._node.loop.call_later(seconds, self._respond, call, tally, ticket, self._node.loop.time())

            def cancel() -> None:
                timer.cancel()
                self._stop(tally, ticket)

            call.when_closed(cancel)

    def _stop(self, tally: Tally, ticket: Ticket) -> None:
        if tally in self._tallies:
            ticket.release()
            self._tallies.remove(tally)

    def _respond(self, call: Call, tally: Tally, ticket: Ticket, since_s: float) -> None:
        self._stop(tally, ticket)
        start_inspection(self._context, call, self._report(call, tally, self._node.loop.time() - since_s))

    def _report(self, call: Call, tally: Tally, seconds: float) -> Steps[None]:
        response = inspect_pb2.RequestsResponse(seconds=seconds)
        counted = list(tally.prefixes.items())
        tree = PrefixTree(b"", len(COUNTERS), MAX_SHOWN, by_share(counted, MESSAGES, BYTES))
        yield from tree.add(counted)
        for prefix, counts in sorted((yield from tree.rows()), key=lambda row: -sum(row[1][MESSAGES])):
            fields = dict(zip(COUNTERS, counts, strict=True))
            del fields["others"]  # they concern no keys
            response.prefixes.add(prefix=prefix, **fields)
        yield
        response.clients.extend(_client(who, counts, tally.ports.get(who, set())) for who, counts in _busiest(tally))
        call.reply(self._context.header_now() + response.SerializeToString())


def _busiest(tally: Tally) -> list[tuple[Who, list[int]]]:
    """At most MAX_SHOWN clients, and the sum of the others."""
    clients = [each for each in tally.clients.items() if each[0] != OTHER_CLIENTS]
    clients.sort(key=lambda each: -sum(each[1][MESSAGES]))
    rest = [counts for _, counts in clients[MAX_SHOWN:]]
    rest += filter(None, [tally.clients.get(OTHER_CLIENTS)])
    return clients[:MAX_SHOWN] + ([(OTHER_CLIENTS, list(map(sum, zip(*rest, strict=True))))] if rest else [])


def _client(who: Who, counts: list[int], ports: set[str]) -> inspect_pb2.ClientRequests:
    host, user, certificate = who
    return inspect_pb2.ClientRequests(
        address=f"{host}:{next(iter(ports))}" if host and len(ports) == 1 else host,
        connections=len(ports),
        user=user,
        certificate=certificate,
        **dict(zip(COUNTERS, counts, strict=True)),
    )
