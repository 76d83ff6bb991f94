"""Inspect.Watchers: lists this member's watchers, in steps."""

from __future__ import annotations

from collections.abc import Iterator
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from raftkv.api.grpc.watch import WatchStream, range_of
from raftkv.api.inspect.task import encode_in_steps, start_inspection
from raftkv.pb import inspect_pb2

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.state.mvcc.watch.watchers import Watcher
    from raftkv.steps import Steps

WATCHERS_PER_STEP: Final = 1000


def watchers(context: ApiContext, call: Call, request: inspect_pb2.WatchersRequest, _message: bytes) -> None:
    start_inspection(context, call, _search(context, call, request.limit))


def _search(context: ApiContext, call: Call, limit: int) -> Steps[None]:
    found: list[tuple[tuple[int, int], Call, Watcher]] = []
    for client, watcher in _all(context):
        found.append(((context.node.hub.revisions_behind(watcher), client.queued_bytes), client, watcher))
        if len(found) % WATCHERS_PER_STEP == 0:
            yield
    found.sort(key=itemgetter(0), reverse=True)
    body = yield from encode_in_steps(found[:limit] if limit > 0 else found, _encode)
    call.reply(context.header_now() + inspect_pb2.WatchersResponse(count=len(found)).SerializeToString() + body)


def _all(context: ApiContext) -> Iterator[tuple[Call, Watcher]]:
    """Clients' watchers only. Waiting Lock and Election calls have internal ones."""
    for stream in context.node.hub.streams():
        if isinstance(stream.sink, WatchStream):
            for watcher in list(stream.watchers):
                if watcher in stream.watchers:
                    yield stream.sink.call, watcher


def _encode(found: tuple[tuple[int, int], Call, Watcher]) -> bytes:
    (revisions_behind, queued_bytes), client, watcher = found
    key, range_end = range_of(watcher)
    described = inspect_pb2.Watcher(
        address=client.peer,
        user=client.identity.user if client.identity is not None else "",
        certificate=client.tls_common_name or "",
        key=key,
        range_end=range_end,
        revisions_behind=revisions_behind,
        queued_bytes=queued_bytes,
    )
    return inspect_pb2.WatchersResponse(watchers=[described]).SerializeToString()
