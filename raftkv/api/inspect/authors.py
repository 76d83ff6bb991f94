"""Inspect.Authors: which clients have changed a key, according to the audit logs.

A member logs only its own clients. So the member that receives the call also queries its peers.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.audit.writer import STDOUT
from raftkv.api.errors import Status, reject
from raftkv.api.forwarded_call import ForwardedCall
from raftkv.fair_queue import FairQueue
from raftkv.pb import inspect_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.api.inspect.relay import Relay
    from raftkv.rpc.service import Call

AUTHORS: Final = "Authors"
TIMEOUT_S: Final = 20.0
"""Searching a few hundred MB takes seconds."""
MAX_REVISIONS: Final = 1000
MAX_SEARCHES: Final = 2
"""Concurrent searches, each in its own process. A connection has one at a time."""
MAX_WAITING: Final = 32
_TOO_MANY_REVISIONS: Final = Status(Code.INVALID_ARGUMENT, f"at most {MAX_REVISIONS} revisions are allowed per request")
_BUSY: Final = Status(Code.RESOURCE_EXHAUSTED, "too many audit log searches in progress: retry later")


class Authors:
    def __init__(self, context: ApiContext, relay: Relay) -> None:
        self._context = context
        self._node = context.node
        self._relay = relay
        self._query_member = relay.relayed(AUTHORS, self.own_authors, TIMEOUT_S)
        config = context.node.config.audit
        self._file = config.file if config is not None and config.file != STDOUT else None
        self._searches = FairQueue(MAX_SEARCHES, MAX_WAITING, slots_per_flow=1)

    def own_authors(self, call: Call, request: inspect_pb2.AuthorsRequest, _message: bytes) -> None:
        """Search this member's audit log only."""
        if len(request.revisions) > MAX_REVISIONS:
            reject(call, _TOO_MANY_REVISIONS)
        elif self._file is None:
            name = next((each.name for each in self._node.members if each.id == self._node.member_id), "")
            self._reply(call, inspect_pb2.AuthorsResponse(without_log=[name]))
        else:
            self._node.spawn(self._search(call, request, self._file))

    async def _search(self, call: Call, request: inspect_pb2.AuthorsRequest, file: str) -> None:
        # Imported lazily, because few members need it.
        from raftkv.api.audit.search import search_log

        deletions = set(request.deletions)
        deleted = {revision: revision in deletions for revision in request.revisions}
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"

        def stop() -> None:
            task.cancel()

        call.when_closed(stop)
        with await self._searches.acquire(call) as ticket:
            if not ticket.has_slot:
                reject(call, _BUSY)
                return
            try:
                found = await search_log(file, request.key, deleted, TIMEOUT_S)
            except (OSError, TimeoutError, ValueError) as failure:
                reject(call, Status(Code.INTERNAL, f"audit log search failed: {str(failure) or 'timed out'}"))
                return
        authors = (inspect_pb2.Author(revision=revision, **who._asdict()) for revision, who in found.items())
        self._reply(call, inspect_pb2.AuthorsResponse(authors=authors))

    def authors(self, call: Call, request: inspect_pb2.AuthorsRequest, message: bytes) -> None:
        if request.member_id:
            self._query_member(call, request, message)
            return
        members = [(each.id, each.name) for each in self._node.members]
        merged = inspect_pb2.AuthorsResponse()
        missing = {member_id for member_id, _ in members}
        on_response = partial(self._on_response, call, merged, missing)
        for member_id, name in members:
            own = inspect_pb2.AuthorsRequest()
            own.CopyFrom(request)
            own.member_id = member_id
            if member_id == self._node.member_id:
                self.own_authors(_Merged(call, partial(on_response, (member_id, name))), own, b"")
            else:
                body = own.SerializeToString()
                self._relay.ask_for(call, member_id, AUTHORS, body, on_response, (member_id, name), TIMEOUT_S)

    def _on_response(
        self,
        call: Call,
        merged: inspect_pb2.AuthorsResponse,
        missing: set[int],
        member: tuple[int, str],
        code: Code,
        text: str,
        response: bytes,
    ) -> None:
        member_id, name = member
        missing.discard(member_id)
        if code is Code.OK:
            merged.MergeFromString(response)
        else:
            merged.errors.append(f"{name or f'{member_id:x}'}: {text}")
        if not missing:
            merged.ClearField("header")
            # The earliest call with a revision created it (audit/search.py). Clients keep the last one of this list.
            merged.authors.sort(key=lambda each: each.time, reverse=True)
            self._reply(call, merged)

    def _reply(self, call: Call, response: inspect_pb2.AuthorsResponse) -> None:
        call.reply(self._context.header_now() + response.SerializeToString())


class _Merged(ForwardedCall):
    """The call for this member's own part of the response."""

    def __init__(self, call: Call, on_response: Any) -> None:
        super().__init__(call)
        self._on_response = on_response

    def reply(self, message: bytes) -> None:
        self._on_response(Code.OK, "", message)

    def fail(self, code: Code, text: str) -> None:
        self._on_response(code, text, b"")
