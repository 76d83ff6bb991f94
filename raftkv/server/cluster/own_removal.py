"""Decides when this member may stop after it was removed from the cluster.

The removal may be committed with this member's copy of the entry, while no other member knows of it. The others then
still count its vote, and of two members the other one could not become leader without it. So this member keeps running
and polls the others until a quorum of them has applied the removal. A client that sent the removal request to this
member waits for that too, at most for the request timeout: once it has the response, it may shut the machine down
permanently.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code
from raftkv.server.errors import RequestTimedOut
from raftkv.server.transport.protocol import MEMBERS

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from raftkv.server.callbacks import Context, Finish
    from raftkv.server.transport.links import Links
    from raftkv.state.apply.results import Result

_log = logging.getLogger(__name__)

REMOVED_LINGER_S: Final = 1.0
"""Minimum time to keep running, so that the client that removed this member gets its response."""
REQUEST_TIMEOUT_S: Final = 0.5
REPORT_EVERY_S: Final = 30.0


class OwnRemoval:
    def __init__(
        self,
        own_id: int,
        links: Links,
        voters: Callable[[], Collection[int]],
        leave: Callable[[], None],
        timeout_s: float,
    ) -> None:
        """`voters`: those of the current configuration. `leave` is called once, when the member may stop. `timeout_s`:
        how long a client waits for its response."""
        self._own_id = own_id
        self._links = links
        self._voters = voters
        self._leave = leave
        self._timeout_s = timeout_s
        self._started_s: float | None = None
        self._next_report_s = 0.0
        self._informed: set[int] = set()
        """Other members that have applied the removal."""
        self._polling: set[int] = set()
        """Members with a poll in flight."""
        self._gone: set[int] = set()
        """Members that were removed as well; they need not be informed."""
        self._responses: list[tuple[Finish[Any], Any, Result]] = []
        """(callback, its context, result) for clients that wait until the others are informed."""

    @property
    def in_flight(self) -> bool:
        return self._started_s is not None

    def begin(self, now: float) -> None:
        """This member has applied its own removal."""
        if self._started_s is None:
            self._started_s = now
            self._next_report_s = now + REPORT_EVERY_S

    def respond(self, finish: Finish[Context], context: Context, result: Result) -> None:
        """Call `finish(context, result)`, for a request to remove this member, when the others are informed."""
        self._responses.append((finish, context, result))
        if self._started_s is None or self._are_informed:
            self.respond_all()

    def respond_all(self, error: Exception | None = None) -> None:
        """Respond to all waiting clients with their result, or with `error`."""
        responses, self._responses = self._responses, []
        for finish, context, result in responses:
            finish(context, error or result)

    def on_rejected(self, member_id: int) -> None:
        """That member rejects this one as removed, so it has applied the removal."""
        self._informed.add(member_id)
        self._respond_if_informed()

    def on_tick(self, now: float) -> None:
        if self._started_s is None:
            return
        if self._are_informed:
            if now - self._started_s >= REMOVED_LINGER_S:
                self._started_s = None
                self._leave()
            return
        for each in self._remaining:
            self._poll(each)
        if now - self._started_s >= self._timeout_s:
            self.respond_all(RequestTimedOut())
        if now >= self._next_report_s:
            self._next_report_s = now + REPORT_EVERY_S
            voters = self._remaining
            fields = {"informed": len(self._informed.intersection(voters)), "voters": len(voters)}
            _log.warning(
                "this member was removed, waiting for a quorum to apply the removal before stopping",
                extra={"kv": fields},
            )

    @property
    def _remaining(self) -> list[int]:
        return [each for each in self._voters() if each not in self._gone]

    @property
    def _are_informed(self) -> bool:
        """Whether a quorum of the remaining members has applied the removal."""
        voters = self._remaining
        return len(self._informed.intersection(voters)) > len(voters) // 2

    def _respond_if_informed(self) -> None:
        if self._responses and self._are_informed:
            self.respond_all()

    def _poll(self, member_id: int) -> None:
        link = self._links.get(member_id)
        if link is not None and member_id not in self._polling and member_id not in self._informed:
            self._polling.add(member_id)
            request = peer_pb2.MembersRequest().SerializeToString()
            link.call(MEMBERS, request, self._on_response, member_id, REQUEST_TIMEOUT_S)

    def _on_response(self, member_id: int, code: Code, _text: str, response: bytes) -> None:
        self._polling.discard(member_id)
        if code is not Code.OK:
            return
        try:
            members = peer_pb2.MembersResponse.FromString(response)
        except DecodeError:
            return
        if self._own_id in members.removed:
            self._informed.add(member_id)
            self._gone.update(members.removed)
            self._respond_if_informed()
