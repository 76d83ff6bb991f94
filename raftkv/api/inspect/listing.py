"""Lists of keys, for the console and `ls`: Inspect.Children and Find. Callers see only the keys that they may read."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import TOO_MANY_REQUESTS, Status, reject
from raftkv.api.inspect.task import encode_in_steps, reply_if_permitted, start_inspection
from raftkv.fair_queue import FairQueue
from raftkv.pb import inspect_pb2
from raftkv.rpc.codes import Code
from raftkv.state.auth.errors import PermissionDenied
from raftkv.state.mvcc.children import Child, find_keys, largest_children, list_children, measure_children, within
from raftkv.state.mvcc.userkeys import FIRST_KEY
from raftkv.state.mvcc.watch.range_index import EVERYTHING, Interval, prefix_end

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Job
    from raftkv.state.auth.identity import Identity

CHILDREN: Final = 500
MAX_CHILDREN: Final = 5000
MAX_RANGES: Final = 1000
MAX_MEASURING: Final = 4
"""Each holds a snapshot."""
MAX_WAITING: Final = 256
_NO_TEXT: Final = Status(Code.INVALID_ARGUMENT, "the text to search for is empty")


class Listing:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node
        self._measuring = FairQueue(MAX_MEASURING, MAX_WAITING, 1)

    def _readable(self, identity: Identity) -> list[Interval]:
        """Raises AuthError."""
        auth = self._context.auth
        if not auth.enabled or (granted := auth.permissions_for(identity)).is_root:
            return [EVERYTHING]
        return granted.read.intervals()

    def _when_allowed(
        self, call: Call, keys: Interval, job: Callable[[list[Interval]], Job], *, linearizable: bool = False
    ) -> None:
        """Runs `job` with all that the caller may read, if that includes any of `keys`."""

        def check(identity: Identity) -> None:
            if not any(within(self._readable(identity), *keys)):
                raise PermissionDenied

        def start(call: Call) -> None:
            start_inspection(self._context, call, job(self._readable(self._context.identity(call))))

        authorise = self._context.authorise_up_to_date if linearizable else self._context.authorise
        authorise(call, check, start, call)

    def children(self, call: Call, request: inspect_pb2.ChildrenRequest, _message: bytes) -> None:
        keys = request.prefix or FIRST_KEY, prefix_end(request.prefix)
        self._when_allowed(call, keys, partial(self._children, call, request, keys), linearizable=request.linearizable)

    def _children(
        self, call: Call, request: inspect_pb2.ChildrenRequest, keys: Interval, readable: list[Interval]
    ) -> Job:
        store, prefix, limit, rest = self._node.store, request.prefix, _limit(request.limit), None
        response = inspect_pb2.ChildrenResponse()
        if request.measure or request.largest_first:
            with (yield from self._measuring.wait(call)) as ticket:
                if not ticket.has_slot:
                    reject(call, TOO_MANY_REQUESTS)
                    return
                with closing(self._node.backend.pin()) as pin:
                    if request.largest_first:
                        largest = yield from largest_children(store, pin.txn, prefix, limit, readable)
                        found, response.count, response.stored_bytes = largest
                    else:
                        found, rest = yield from measure_children(
                            store, pin.txn, prefix, request.start, limit, readable
                        )
        else:
            found, rest = yield from list_children(
                store, self._node.backend.read, prefix, request.start, limit, readable
            )
        response.next = rest or b""
        for start, end in islice(within(readable, *keys), MAX_RANGES):
            if (start, end) != keys:
                response.readable.add(start=start, end=end or b"")
        body = yield from encode_in_steps(
            found, lambda each: inspect_pb2.ChildrenResponse(children=[_message_of(each)]).SerializeToString()
        )
        reply_if_permitted(self._context, call, body + response.SerializeToString())

    def find(self, call: Call, request: inspect_pb2.FindRequest, _message: bytes) -> None:
        if request.text:
            self._when_allowed(call, EVERYTHING, lambda readable: self._find(call, request, readable))
        else:
            reject(call, _NO_TEXT)

    def _find(self, call: Call, request: inspect_pb2.FindRequest, readable: list[Interval]) -> Job:
        where, limit = (request.start, request.end or None), _limit(request.limit)
        found, rest, searched = yield from find_keys(
            self._node.store, self._node.backend.read, request.text, where, limit, readable
        )
        response = inspect_pb2.FindResponse(keys=map(_message_of, found), next=rest or b"", searched=searched)
        reply_if_permitted(self._context, call, response.SerializeToString())


def _limit(requested: int) -> int:
    return min(requested, MAX_CHILDREN) if requested > 0 else CHILDREN


def _message_of(child: Child) -> inspect_pb2.Child:
    return inspect_pb2.Child(
        name=child.name,
        is_prefix=child.is_prefix,
        keys=child.keys,
        bytes=child.size_bytes,
        mod_revision=child.revision,
        stored_bytes=child.stored_bytes,
    )
