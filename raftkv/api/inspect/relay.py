"""Relays Inspect calls to peers.

A member knows only its own clients, disk and audit log. An operator, or a browser, may reach only one member.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import isfinite
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.api.errors import MEMBER_NOT_FOUND, TOO_MANY_REQUESTS, Status, reject
from raftkv.fair_queue import Caller, FairQueue, Ticket
from raftkv.observability.health.view import REPAIRING
from raftkv.pb import inspect_pb2, peer_pb2
from raftkv.rpc.codes import Code
from raftkv.server.transport.protocol import INSPECT

if TYPE_CHECKING:
    from raftkv.api.context import Handler
    from raftkv.rpc.service import Call
    from raftkv.server.transport.links import Links

TIMEOUT_S: Final = 3.0
"""For calls that respond immediately. A member that is down should not hold up the others."""
MAX_IN_FLIGHT: Final = 128
MAX_IN_FLIGHT_PER_CONNECTION: Final = 8
"""A peer cannot tell clients apart, so the relaying member shares its capacity between them."""
MAX_WAITING: Final = 1024
NO_RESPONSE: Final = "it does not respond"
"""Whether a call times out, is aborted or is never sent depends only on how long ago the link was cut."""
_UNANSWERED: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)

OnResponse: TypeAlias = Callable[[Any, Code, str, bytes], None]
"""on_response(context, code, text, response)."""
_Request: TypeAlias = "inspect_pb2.SamplesRequest | inspect_pb2.WatchersRequest | inspect_pb2.RequestsRequest"


class Relay:
    def __init__(self, own_id: int, links: Links, is_repairing: Callable[[int], bool] = lambda _: False) -> None:
        self._is_repairing = is_repairing
        self._own_id = own_id
        self._links = links
        self._queue = FairQueue(MAX_IN_FLIGHT, MAX_WAITING, MAX_IN_FLIGHT_PER_CONNECTION)
        self._handlers: Mapping[str, tuple[Callable[[bytes], Any], Handler]] = {}

    def serve(self, handlers: Mapping[str, tuple[Callable[[bytes], Any], Handler]]) -> None:
        """Register the methods that peers may call: method -> (request parser, handler)."""
        self._handlers = handlers

    def on_asked(self, call: Call, request: peer_pb2.InspectRequest) -> None:
        """Handle a call relayed by a peer, which has already checked its client's permissions."""
        found = self._handlers.get(request.method)
        if found is None:
            call.fail(Code.UNIMPLEMENTED, f"this member does not support {request.method}: upgrade it")
            return
        parse, handler = found
        try:
            parsed = parse(request.body)
        except Exception as error:
            call.fail(Code.INVALID_ARGUMENT, f"malformed {request.method} request: {error}")
            return
        handler(call, parsed, request.body)

    def clock_ahead_s(self, member_id: int) -> int:
        """How far that member's clock is ahead of this one's, in whole seconds. 0 if it is not known."""
        link = self._links.get(member_id)
        return 0 if link is None else round(link.clock_ahead_s or 0)

    def ask(
        self,
        member_id: int,
        method: str,
        body: bytes,
        on_response: OnResponse,
        context: Any,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        """`on_response` is called once, possibly synchronously."""

        def on_done(_context: None, code: Code, text: str, response: bytes) -> None:
            if code in _UNANSWERED:
                code, text = Code.UNAVAILABLE, REPAIRING if self._is_repairing(member_id) else NO_RESPONSE
            on_response(context, code, text, response)

        link = self._links.get(member_id)
        if link is None or not link.up:
            on_done(None, Code.UNAVAILABLE, "", b"")
        else:
            request = peer_pb2.InspectRequest(method=method, body=body)
            link.call(INSPECT, request.SerializeToString(), on_done, None, timeout_s)

    def ask_for(
        self,
        caller: Caller,
        member_id: int,
        method: str,
        body: bytes,
        on_response: OnResponse,
        context: Any,
        timeout_s: float,
    ) -> None:
        """`ask`, when it is this client's turn."""

        def on_decided(ticket: Ticket) -> None:
            if ticket.has_slot:
                self.ask(member_id, method, body, on_result, ticket, timeout_s)
            else:
                on_response(context, TOO_MANY_REQUESTS.code, TOO_MANY_REQUESTS.text, b"")

        def on_result(ticket: Ticket, code: Code, text: str, response: bytes) -> None:
            ticket.release()
            on_response(context, code, text, response)

        self._queue.enter(caller, on_decided)

    def relayed(self, method: str, handler: Handler, timeout_s: float = TIMEOUT_S) -> Handler:
        """Wrap `handler` so that a client's call goes to the member named in the request."""

        def handle(call: Call, request: _Request, message: bytes) -> None:
            member_id = request.member_id
            if member_id in (0, self._own_id):
                handler(call, request, message)
            elif self._links.get(member_id) is None:
                reject(call, MEMBER_NOT_FOUND)
            else:
                seconds = getattr(request, "seconds", 0.0)
                wait_s = timeout_s + (seconds if isfinite(seconds) else 0.0)  # the peer rejects invalid durations
                self.ask_for(call, member_id, method, message, _forward_response, call, wait_s)

        return handle


def _forward_response(call: Call, code: Code, text: str, response: bytes) -> None:
    if code is Code.OK:
        call.reply(response)
    else:
        reject(call, Status(code, "that member does not respond" if text == NO_RESPONSE else text))
