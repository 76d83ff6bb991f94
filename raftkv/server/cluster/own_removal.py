"""Decides when this member may stop after it was removed from the cluster.

The removal may be committed with this member's copy of the entry, while no other member knows of it. The others then
still count its vote, and of two members the other one could not become leader without it. So this member keeps running
and asks the others until a quorum of them has applied the removal. A client that removed this member by asking it waits
for that too, at most for the request timeout: once it has its answer, it may switch the machine off for ever.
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
    from raftkv.server.transport import Links
    from raftkv.state.apply import Result

_log = logging.getLogger(__name__)

REMOVED_LINGER_S: Final = 1.0
"""It keeps running at least this long, so that the client that removed it gets its answer."""
ASK_TIMEOUT_S: Final = 0.5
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
        how long a client waits for its answer."""
        self._own_id = own_id
        self._links = links
        self._voters = voters
        self._leave = leave
        self._timeout_s = timeout_s
        self._began_s: float | None = None
        self._next_report_s = 0.0
        self._informed: set[int] = set()
        """Other members that have applied the removal."""
        self._asked: set[int] = set()
        """Members that were asked and have not answered yet."""
        self._gone: set[int] = set()
        """Members that were removed as well; they need not be informed."""
        self._answers: list[tuple[Finish[Any], Any, Result]] = []
        """(callback, its context, result) for clients that wait until the others are informed."""

    @property
    def in_flight(self) -> bool:
        return self._began_s is not None

    def begin(self, now: float) -> None:
        """This member has applied its own removal."""
        if self._began_s is None:
            self._began_s = now
            self._next_report_s = now + REPORT_EVERY_S

    def answer(self, finish: Finish[Context], context: Context, result: Result) -> None:
        """Call `finish(context, result)`, for a request to remove this member, when the others are informed."""
        self._answers.append((finish, context, result))
        if self._began_s is None or self._are_informed:
            self.answer_all()

    def answer_all(self, error: Exception | None = None) -> None:
        """With the result that each client waits for, or with this error."""
        responses, self._answers = self._answers, []
        for finish, context, result in responses:
            finish(context, error or result)

    def on_rejected(self, member_id: int) -> None:
        """That member refuses this one as removed, so it has applied the removal."""
        self._informed.add(member_id)
        self._look()

    def on_tick(self, now: float) -> None:
        if self._began_s is None:
            return
        if self._are_informed:
            if now - self._began_s >= REMOVED_LINGER_S:
                self._began_s = None
                self._leave()
            return
        for each in self._remaining:
            self._ask(each)
        if now - self._began_s >= self._timeout_s:
            self.answer_all(RequestTimedOut())
        if now >= self._next_report_s:
            self._next_report_s = now + REPORT_EVERY_S
            voters = self._remaining
            fields = {"informed": len(self._informed.intersection(voters)), "voters": len(voters)}
            _log.warning(
                "this member was removed, but most of the others do not know yet; it keeps running to tell them",
                extra={"kv": fields},
            )

    @property
    def _remaining(self) -> list[int]:
        return [each for each in self._voters() if each not in self._gone]

    @property
    def _are_informed(self) -> bool:
        """Whether a quorum of the remaining members is."""
        voters = self._remaining
        return len(self._informed.intersection(voters)) > len(voters) // 2

    def _look(self) -> None:
        if self._answers and self._are_informed:
            self.answer_all()

    def _ask(self, member_id: int) -> None:
        link = self._links.get(member_id)
        if link is not None and member_id not in self._asked and member_id not in self._informed:
            self._asked.add(member_id)
            request = peer_pb2.MembersRequest().SerializeToString()
            link.call(MEMBERS, request, self._on_response, member_id, ASK_TIMEOUT_S)

    def _on_response(self, member_id: int, code: Code, _text: str, response: bytes) -> None:
        self._asked.discard(member_id)
        if code is not Code.OK:
            return
        try:
            answer = peer_pb2.MembersResponse.FromString(response)
        except DecodeError:
            return
        if self._own_id in answer.removed:
            self._informed.add(member_id)
            self._gone.update(answer.removed)
            self._look()
