"""etcdserverpb.Watch: one stream carries any number of watchers.

This module handles watch ids, requests and responses, progress notifications, and fragments. The hub (`mvcc.watch`)
routes events to watchers and tracks the unsynced ones; each stream is a Sink of the hub.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.api.errors import COMPACTED, TOO_MANY_REQUESTS, USER_EMPTY, Status, reject, status_of
from raftkv.api.forwarded_call import ObservedCall
from raftkv.api.grpc.watch_limits import MAX_ENDED, WatchUsage, weight
from raftkv.api.long_call import run_for
from raftkv.api.per_connection import PerConnection
from raftkv.api.registry_counts import ROOT
from raftkv.api.traffic import EVENTS, OTHERS
from raftkv.observability.limit_hits import HITS, Limit
from raftkv.pb import rpc_pb2
from raftkv.pb.responses import FRAGMENT, watch_id_field
from raftkv.rpc.agenda import Agenda
from raftkv.rpc.codes import GO_NAMES, Code
from raftkv.state.auth.errors import AuthError
from raftkv.state.mvcc.watch.events import EventBatch
from raftkv.state.mvcc.watch.range_index import WatchRangeEmptyError, watch_interval
from raftkv.state.mvcc.watch.watchers import Watcher

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call
    from raftkv.state.auth.identity import Identity
    from raftkv.steps import Steps

MAX_UNREAD_REPLIES: Final = 250_000
"""Replies that are queued for a stream whose queue is full. More fail the stream. With the native gRPC server, flow
control stops the requests before that."""
WATCHERS_PER_STEP: Final = 250

NO_WATCH_ID: Final = -1
"""The watch id in responses that concern no single watcher: failed creations, and progress of the whole stream."""

_DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"
_EMPTY_RANGE: Final = "mvcc: watcher range is empty"
_REOPEN: Final = Status(Code.UNAVAILABLE, "raftkv: permissions have changed; create the watchers again")


class Limiter(Protocol):
    def delay_watcher(self, call: Call, on_admitted: Callable[[], None]) -> Callable[[], object] | None:
        """See `RateLimiter.delay_watcher`. Importing that class would be a cycle."""


class WatchService:
    """What the streams share."""

    def __init__(self, context: ApiContext, limiter: Limiter | None) -> None:
        """`limiter`: delays new watchers over the rate limit."""
        node, config = context.node, context.node.config
        self.context = context
        self.hub = node.hub
        self.wake_hub = node.wake_watchers
        self.progress_interval_s = node.progress_interval_s
        self.max_response_bytes = config.max_recv_bytes
        """Larger batches are sent in fragments, to clients that ask for that."""
        self.usage = PerConnection(lambda: WatchUsage(config.max_watchers_per_connection, config.max_queue_bytes))
        self.limiter = limiter
        self.agenda: Agenda[WatchStream] = Agenda()

    def handlers(self) -> Handlers:
        return {"etcdserverpb.Watch/Watch": self.open}

    def open(self, call: Call) -> WatchStream:
        stream = WatchStream(self, call)
        self.agenda.add(stream)
        if stream.usage.is_exceeded:
            HITS.add(Limit.WATCHERS)
            stream.end(Status(Code.RESOURCE_EXHAUSTED, stream.usage.reason))
        return stream

    def on_tick(self, now: float) -> None:
        """Send progress notifications."""
        for stream in self.agenda.due(now):
            stream.on_tick(now)


class WatchStream:
    """The receiver of one call, and the hub's sink."""

    __slots__ = (
        "_arrived_at",
        "_call",
        "_closed",
        "_context",
        "_delay",
        "_ended",
        "_fragmented",
        "_full",
        "_held",
        "_hub",
        "_ids",
        "_is_creating",
        "_is_draining",
        "_next_id",
        "_next_progress",
        "_owes_progress",
        "_progress",
        "_reader",
        "_revocations",
        "_service",
        "_unread_bytes",
        "_unread_replies",
        "usage",
    )

    def __init__(self, service: WatchService, call: Call) -> None:
        self._service = service
        self._context = service.context
        self._hub = service.hub
        self._call = call
        self._ids: dict[int, Watcher] = {}
        self._ended: OrderedDict[int, None] = OrderedDict()
        """Ids of watchers that a compaction or a revoked permission has ended, oldest first. Some clients cancel them
        all the same, and wait for the response."""
        self._next_id = 0
        self._full = False
        """The call's queue has passed its high-water mark, and accepts no events until `on_writable`. So it never holds
        more than that mark and one batch."""
        self._fragmented: set[int] = set()
        """Watch ids whose large batches are sent in fragments."""
        self._progress: dict[int, bool] = {}
        """Watch ids that want progress notifications -> whether nothing was sent to them since the last one."""
        self._next_progress = 0.0
        self._is_creating = False
        """A creation waits until its caller is identified, or for the rate limit."""
        self._delay: tuple[Callable[[], object], int] | None = None
        """While it waits for the rate limit: how to leave that queue, and its part of `usage.watchers`."""
        self._held: deque[tuple[bytes, int]] | None = None
        """The requests behind it, each with its `_arrived_at`. Clients match responses to creations by their order."""
        self._is_draining = False
        self._arrived_at = 0
        """The revision at which the request that is being handled arrived."""
        self._owes_progress = False
        """A held progress request is not answered yet: the watchers that were held before it must catch up first."""
        self._closed = False
        self.usage = service.usage.enter(call)
        self.usage.watchers += 1
        if call.flow is not None:
            call.flow.watch_streams += 1
        self._unread_bytes = 0
        """Size of the batch that has filled the queue, which `usage` counts."""
        self._unread_replies = 0
        self._reader = self._context.readers.enter(call, self)
        self._revocations = 0
        """Those that the watchers were not checked against yet. Until they are, their events wait in the store."""

    @property
    def call(self) -> Call:
        return self._call

    # --- client requests ----------------------------------------------------------------------------------------------

    def on_message(self, message: bytes) -> None:
        if not self._is_creating and not self._held:
            self._handle(message, self._hub.revision)
        elif self._delay is None:
            self._hold(message)
        elif (request := self._parse(message)) is None:
            return
        elif request.HasField("cancel_request") and request.cancel_request.watch_id in self._ids:
            self._cancel(request)  # any other id may be that of a held creation
        else:
            self._hold(message)

    def _parse(self, message: bytes) -> rpc_pb2.WatchRequest | None:
        return self._context.parse(self._call, rpc_pb2.WatchRequest.FromString, message)

    def _handle(self, message: bytes, arrived_at: int) -> None:
        if self._unread_replies > MAX_UNREAD_REPLIES:
            self.end(TOO_MANY_REQUESTS)
            return
        request = self._parse(message)
        if request is None:
            return
        self._arrived_at = arrived_at
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request)
        elif kind == "cancel_request":
            self._cancel(request)
        elif kind == "progress_request":  # etcd ignores an empty request too
            self._report_progress()

    def _hold(self, message: bytes) -> None:
        if self._held is None:
            self._held = deque()
        self._held.append((message, self._hub.revision))
        self.usage.watchers += weight(len(message))
        if self.usage.is_exceeded:
            HITS.add(Limit.WATCHERS)
            self.end(TOO_MANY_REQUESTS)

    def _drain(self) -> None:
        """Handle the held requests, until one has to wait again or the stream is closed."""
        if self._is_draining:
            return  # a creation was identified at once: the loop below continues, without recursion
        call = self._call
        self._is_draining = True
        try:
            while self._held and not self._is_creating:
                if call.flow is not None and call.flow.is_exhausted():
                    run_for(call, self._drain)
                    return
                message, arrived_at = self._held.popleft()
                self.usage.watchers -= weight(len(message))
                if isinstance(call, ObservedCall):
                    call.message = message  # the audit log names the key of a denied watcher
                self._handle(message, arrived_at)
        finally:
            self._is_draining = False

    def _create(self, request: rpc_pb2.WatchRequest) -> None:
        if request.create_request.start_revision < 0:  # etcd checks this before permissions
            self._reject_creation(COMPACTED.text)
        elif self._context.auth.enabled:
            self._is_creating = True
            self._context.identify(self._call, self._create_as, request.create_request)
        else:
            self._charge(request.create_request)

    def _create_as(self, create: rpc_pb2.WatchCreateRequest, found: Identity | Exception) -> None:
        if self._closed:
            return
        self._is_creating = False
        denied = self._auth_error(create, found)
        if denied is None:
            self._charge(create)
        else:
            self._reject_creation(_as_reason(denied))
        self._drain()

    def _charge(self, create: rpc_pb2.WatchCreateRequest) -> None:
        """Create the watcher when the rate limit allows it. etcd's Go client takes a rejection as final, also when it
        resumes all its watchers after a reconnect."""
        limiter, call = self._service.limiter, self._call
        leave = None
        if limiter is not None:
            leave = limiter.delay_watcher(call, partial(run_for, call, partial(self._on_admitted, create)))
        if leave is None:
            self._watch(create)
            return
        self._is_creating, self._delay = True, (leave, weight(create.ByteSize()))
        self.usage.watchers += self._delay[1]
        if self.usage.is_exceeded:
            HITS.add(Limit.WATCHERS)
            self._end_delay()
            self._reject_creation(self.usage.reason)

    def _on_admitted(self, create: rpc_pb2.WatchCreateRequest) -> None:
        if not self._closed:
            self._end_delay()
            denied = self._denial(create.key, create.range_end)  # permissions may have changed while it waited
            if denied is None:
                self._watch(create)
            else:
                self._reject_creation(_as_reason(denied))
            self._drain()

    def _end_delay(self) -> None:
        if self._delay is not None:
            (leave, counted), self._delay, self._is_creating = self._delay, None, False
            self.usage.watchers -= counted
            leave()

    def _auth_error(self, create: rpc_pb2.WatchCreateRequest, found: Identity | Exception) -> Status | None:
        if isinstance(found, Exception):
            return status_of(found)
        self._call.identity = found  # the audit log and lists of watchers name it
        try:
            self._context.auth.check_read(found, create.key or b"\x00", create.range_end)
        except AuthError as rejection:
            return status_of(rejection)
        self._context.readers.assign(self._reader, found.user)
        return None

    def _watch(self, create: rpc_pb2.WatchCreateRequest) -> None:
        key, watch_id = create.key or b"\x00", create.watch_id  # the smallest possible key, as in etcd
        if key.startswith(ROOT):
            self._context.registry["Watch"].note(key, create.ByteSize())
        try:
            interval = watch_interval(key, create.range_end)
        except WatchRangeEmptyError:  # etcd checks this before the id
            self._reject_creation(_EMPTY_RANGE)
            return
        if watch_id < 0 or (watch_id and watch_id in self._ids):  # 0 asks for a free id
            self._reject_creation(_DUPLICATE_ID)
            return
        if not self.usage.add(interval):
            HITS.add(Limit.WATCHERS)
            self._reject_creation(self.usage.reason)
            return
        watch_id = watch_id or self._pick_id()
        self._release(watch_id)
        start, header = create.start_revision, self._context.header_now()
        if not start and self._arrived_at < self._hub.revision:
            # It was held: "now" is when it arrived. Clients resume from the revision in the header.
            start, header = self._arrived_at + 1, self._context.header(self._arrived_at)
        self._ids[watch_id] = self._hub.watch(
            self, watch_id, key, create.range_end, start, create.filters, create.prev_kv
        )
        if create.watch_id == 0:
            self._next_id = watch_id + 1
        if create.fragment:
            self._fragmented.add(watch_id)
        if create.progress_notify:
            self._progress[watch_id] = True
            self._service.agenda.wake(self)
        # This response comes before the first event, because the hub delivers only when it is woken.
        self._send(header, rpc_pb2.WatchResponse(watch_id=watch_id, created=True))
        self._service.wake_hub()

    def _pick_id(self) -> int:
        """A free id. It is used up only when the watcher exists, so a rejected create leaves no gap."""
        while self._next_id in self._ids or self._next_id in self._ended:
            self._next_id += 1
        return self._next_id

    def _reject_creation(self, reason: str) -> None:
        self._send(
            self._context.header_now(),
            rpc_pb2.WatchResponse(watch_id=NO_WATCH_ID, created=True, canceled=True, cancel_reason=reason),
        )

    def _cancel(self, request: rpc_pb2.WatchRequest) -> None:
        watch_id = request.cancel_request.watch_id
        if watch_id in self._ids:
            self._forget(watch_id)
        elif watch_id in self._ended:
            self._release(watch_id)
        else:
            return  # etcd does not respond either
        self._send(self._context.header_now(), rpc_pb2.WatchResponse(watch_id=watch_id, canceled=True))

    def _await_cancel(self, watch_id: int) -> None:
        """Keep the id of a watcher that this member has ended. At the limit, the stream's oldest one makes way."""
        if self._closed:
            return  # its watchers are forgotten in steps, and a compaction came between
        self._ended[watch_id] = None
        self.usage.ended += 1
        if self.usage.ended > MAX_ENDED:
            self._release(next(iter(self._ended)))

    def _release(self, watch_id: int) -> None:
        if watch_id in self._ended:
            del self._ended[watch_id]
            self.usage.ended -= 1

    def _drop(self, watch_id: int) -> None:
        self.usage.remove(self._ids.pop(watch_id).interval)
        self._fragmented.discard(watch_id)
        self._progress.pop(watch_id, None)

    def _report_progress(self) -> None:
        revision = self._hub.synced(self)
        is_due = revision is not None and not self._full
        self._owes_progress = not is_due and bool(self._ids) and (self._is_draining or self._owes_progress)
        if self._owes_progress:
            self._service.agenda.wake(self)
        elif revision is not None and is_due:
            self._send(self._context.header(revision), rpc_pb2.WatchResponse(watch_id=NO_WATCH_ID))

    def on_half_close(self) -> None:
        """A client that has half-closed still receives events."""

    def on_closed(self) -> None:
        if self._closed:
            return
        self._closed = self._full = True
        self._end_delay()
        self.usage.watchers -= sum(weight(len(message)) for message, _ in self._held or ())
        self._held = None
        self.usage.ended -= len(self._ended)
        self._ended.clear()
        self._service.agenda.discard(self)
        self._context.readers.leave(self._reader)
        self.usage.watchers -= 1
        if self._call.flow is not None:
            self._call.flow.watch_streams -= 1
        self.usage.paused.pop(self._resume, None)
        self._service.usage.leave(self._call)
        self._on_read()
        self._for_each(list(self._ids), self._forget, partial(self._hub.sink_closed, self))

    def _forget(self, watch_id: int) -> None:
        self._hub.cancel(self._ids[watch_id])
        self._drop(watch_id)

    def _for_each(self, ids: list[int], visit: Callable[[int], None], then: Callable[[], None] | None = None) -> None:
        """Visit those of these watchers that still exist, within the connection's share of the event loop."""

        def step(begin: int) -> None:
            for watch_id in ids[begin : begin + WATCHERS_PER_STEP]:
                if watch_id in self._ids:
                    visit(watch_id)

        for begin in range(0, len(ids), WATCHERS_PER_STEP):
            run_for(self._call, partial(step, begin))
        if then is not None:
            run_for(self._call, then)

    def on_writable(self) -> None:
        self._full, self._unread_replies = False, 0
        self._on_read()  # first, so that the streams that have waited get their turn
        self._resume()

    def _on_read(self) -> None:
        size_bytes, self._unread_bytes = self._unread_bytes, 0
        if size_bytes:
            self.usage.on_read(size_bytes)

    def _resume(self) -> None:
        if not self._revocations:
            self._hub.sink_ready(self)
            self._service.wake_hub()

    def end(self, status: Status) -> None:
        reject(self._call, status)

    # --- revoked permissions: see `readers` ---------------------------------------------------------------------------

    def suspend(self) -> None:
        self._revocations += 1
        self._hub.sink_blocked(self)

    def recheck(self) -> Steps[None]:
        revocations = self._revocations
        denied: list[tuple[Watcher, Status]] = []
        for count, watcher in enumerate(list(self._ids.values()), 1):
            key, range_end = range_of(watcher)
            if (status := self._denial(key, range_end)) is not None:
                denied.append((watcher, status))
            if count % WATCHERS_PER_STEP == 0:
                yield
        if denied and not self._closed and (status := self._end_status(denied[0][1], len(denied))) is not None:
            self._deny(denied[0][0], partial(self.end, status))
            return
        for count, (watcher, status) in enumerate(denied, 1):
            if not self._closed and self._ids.get(watcher.watch_id) is watcher:
                self._forget(watcher.watch_id)
                self._await_cancel(watcher.watch_id)
                reason = _as_reason(status)
                response = rpc_pb2.WatchResponse(watch_id=watcher.watch_id, canceled=True, cancel_reason=reason)
                self._deny(watcher, partial(self._send, self._context.header_now(), response))
            if count % WATCHERS_PER_STEP == 0:
                yield
        self._revocations -= revocations
        if not self._closed:
            self._resume()

    def _denial(self, key: bytes, range_end: bytes) -> Status | None:
        return self._reader.denial(partial(self._context.auth.check_read, key=key or b"\x00", range_end=range_end))

    def _end_status(self, denial: Status, denied: int) -> Status | None:
        """The status with which the stream ends, or None if only the denied watchers are cancelled.

        etcd's Go client drops the reason of a cancellation. But after UNAVAILABLE it logs in, resumes all watchers on a
        new stream, and reports why any of them is rejected. Only that client sends its API version.
        """
        has_others = denied < len(self._ids) or self._is_creating or bool(self._held)
        if self._call.metadata("client-api-version") is not None and (has_others or denial == USER_EMPTY):
            return _REOPEN
        return None if has_others else denial

    def _deny(self, watcher: Watcher, respond: Callable[[], None]) -> None:
        """Call `respond`, so that the audit log names this watcher's keys and not those of the latest request."""
        call = self._call
        if not isinstance(call, ObservedCall):
            respond()
            return
        key, range_end = range_of(watcher)
        request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key, range_end=range_end))
        latest, call.message = call.message, request.SerializeToString()
        respond()
        call.message = latest

    # --- events from the hub ------------------------------------------------------------------------------------------

    def deliver(self, watcher: Watcher, batch: EventBatch) -> bool:
        if self._full:
            return False
        if self.usage.is_congested:
            size_bytes = sum(map(len, batch.entries))
            if not self.usage.has_room(size_bytes):
                self.usage.paused[self._resume] = size_bytes
                return False
        watch_id = watcher.watch_id
        head = self._context.header(batch.header_revision)
        if watch_id:
            head += watch_id_field(watch_id)
        if watch_id in self._fragmented:
            sent_bytes = 0
            for fragment in self._fragments(head, batch):
                sent_bytes += len(fragment)
                self._full = not self._call.send(fragment)
        else:
            sent_bytes = len(head) + len(batch.body)
            self._full = not self._call.send(head + batch.body)
        if self._context.traffic.tallies:
            self._context.traffic.count(self._call, watcher.interval, EVENTS, len(batch.entries), sent_bytes)
        if self._full:
            self._unread_bytes = len(batch.body)
            self.usage.on_unread(self._unread_bytes)
        if watch_id in self._progress:
            self._progress[watch_id] = False
        return True

    def _fragments(self, head: bytes, batch: EventBatch) -> Iterator[bytes]:
        """Split the batch between events into fragments below the size limit. All but the last are marked."""
        limit = self._service.max_response_bytes
        if len(head) + len(batch.body) < limit:
            yield head + batch.body
            return
        events: list[bytes] = []
        size = head_bytes = len(head) + len(FRAGMENT)
        for entry in batch.entries:
            if events and size + len(entry) >= limit:
                yield head + FRAGMENT + b"".join(events)
                events, size = [], head_bytes
            events.append(entry)
            size += len(entry)
        yield head + b"".join(events)

    def cancelled(self, watcher: Watcher, compact_revision: int) -> None:
        """As in etcd the header has revision 0, and `compact_revision` takes the place of a reason."""
        if self._ids.get(watcher.watch_id) is watcher:
            self._drop(watcher.watch_id)
            self._await_cancel(watcher.watch_id)
        self._send(
            self._context.header(0),
            rpc_pb2.WatchResponse(watch_id=watcher.watch_id, canceled=True, compact_revision=compact_revision),
        )

    def _send(self, header: bytes, response: rpc_pb2.WatchResponse) -> None:
        """Send a control response, even if the queue is full: there is at most one per request or cancelled watcher."""
        message = header + response.SerializeToString()
        if self._context.traffic.tallies:
            is_granted_request = response.created != response.canceled and not response.compact_revision
            self._context.traffic.count(self._call, None, OTHERS, is_granted_request, len(message))
        if not self._call.send(message):
            self._full = True
            self._unread_replies += 1

    # --- time ---------------------------------------------------------------------------------------------------------

    def on_tick(self, now: float) -> None:
        """Send the progress notifications that are due, and rest until the next ones."""
        if self._owes_progress:
            self._report_progress()
        if not self._progress:
            self._next_progress = 0.0
        elif self._next_progress == 0.0:
            self._next_progress = now + self._service.progress_interval_s()
        elif now >= self._next_progress:
            self._next_progress = now + self._service.progress_interval_s()
            self._for_each(list(self._progress), self._notify_progress)
        if not self._owes_progress:
            self._service.agenda.rest(self, self._next_progress or math.inf)

    def _notify_progress(self, watch_id: int) -> None:
        if watch_id not in self._progress:  # the id was reused meanwhile
            return
        quiet, self._progress[watch_id] = self._progress[watch_id], True
        revision = self._hub.watcher_synced(self._ids[watch_id])
        # Skipped once after events, and while the client does not keep up.
        if quiet and revision is not None and not self._full:
            self._send(self._context.header(revision), rpc_pb2.WatchResponse(watch_id=watch_id))


def range_of(watcher: Watcher) -> tuple[bytes, bytes]:
    """The watcher's key and range_end, as in a request."""
    key, end = watcher.interval
    return key, b"" if end == key + b"\x00" else end or b"\x00"


def _as_reason(status: Status) -> str:
    """A status as grpc-go prints it."""
    return f"rpc error: code = {GO_NAMES[status.code]} desc = {status.text}"
