# Generated from _aio/watch.py by _make_sync.py: edit that file instead.
"""A watch: an iterator of events that survives reconnects."""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Final, Self

from raftkv.client._backoff import MAX_BACKOFF_S, MIN_BACKOFF_S
from raftkv.client._errors import Compacted, Outcome, Unavailable, outcome_of, rejection
from raftkv.client._events import WatchReader
from raftkv.client._io.blocking import sleep
from raftkv.client._methods import LOCAL_RANGE, RANGE, WATCH
from raftkv.client._requests import range_request
from raftkv.client._values import WatchAnswer, header_of
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import TEXT_CANCELLED

if TYPE_CHECKING:
    from raftkv.client._io.blocking import Member, Stream
    from raftkv.client._sync.calls import Calls
    from raftkv.client._values import Event, Header

IDLE_S: Final = 60.0
"""After this long without a change, request a progress notification, so that a new stream does not resume from a
revision that was compacted long ago."""


class Watch:
    """An iterator of events in revision order, created by `client.watch`.

    It starts on entering `with`, or else when the first event is requested. No later change is missed. It ends
    when it or its client is closed, or when nothing refers to it any more.
    """

    def __init__(
        self, calls: Calls, first: bytes, last: bytes, revision: int, previous: bool, puts: bool, deletes: bool
    ) -> None:
        self._stream: Stream | None = None
        self._calls: Final = calls
        self._reader: Final = WatchReader(first, last, revision, previous, puts, deletes, calls.namespace)
        self._events: Final[deque[Event]] = deque()
        self._member: Member | None = None
        self._pause_s = 0.0
        self._has_started = False
        self._is_closed = False
        self._wants_progress = False
        self._is_quiet = True
        """The last poll found no message."""
        self._idle_at = 0.0
        """When to request a progress notification, unless a message arrives first."""

    @property
    def revision(self) -> int:
        """The revision from which a new watch would resume this one."""
        return self._events[0].revision if self._events else self._reader.next_revision

    @property
    def is_closed(self) -> bool:
        """Whether the watch, or its client, was closed."""
        return self._is_closed

    def __del__(self) -> None:
        if self._stream is not None:
            self._stream.abandon()

    def __enter__(self) -> Self:
        self._start()
        try:
            self._open()
        except RpcError as end:
            self._recover(end)
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        event = self.next()
        if event is None:
            raise StopIteration
        return event

    def next(self, timeout: float | None = None) -> Event | None:
        """The next event; None after `timeout` seconds, or once the watch is closed.

        Raises Compacted if the required history has been compacted, ClusterRestored if it was replaced, and
        PermissionDenied.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        left_s = timeout  # 0 only polls
        while not self._events:
            if (response := self.next_answer(left_s)) is None:
                return None
            self._events.extend(response.events)
            left_s = _left_s(deadline)
        return self._events.popleft()

    def next_answer(self, timeout: float | None = None) -> WatchAnswer | None:
        """Like `next`, but returns a whole response, including progress notifications."""
        deadline = None if timeout is None else time.monotonic() + timeout
        left_s = timeout
        while not self._is_closed and (left_s is None or left_s >= 0 or not self._is_quiet):
            response = self._advance(left_s)
            if response is not None:
                return response
            left_s = _left_s(deadline)
        if self._is_closed:
            sleep(0)  # a caller that mistakes the end for a timeout must not starve other tasks or greenlets
        return None

    def request_progress(self) -> None:
        """Request a progress notification, which `next_answer` returns. It is a response without events, and confirms
        that all changes up to its revision were delivered. The request is sent by the next call of `next_answer`."""
        self._wants_progress = True

    def cancel(self) -> None:
        """Stop the watch and wake its reader; safe to call from anywhere."""
        self._is_closed = True
        if (stream := self._stream) is not None:
            stream.cancel()

    def close(self) -> None:
        """Stop the watch and close its stream."""
        self._is_closed = True
        self._drop_stream()

    # --- internal

    def _read_header(self, *, serializable: bool = False) -> Header:
        """The current revision, from a read that a watcher of these keys is permitted. Raises EtcdError."""
        request = range_request(self._reader.first, keys_only=True, serializable=serializable)
        return header_of(self._calls.call(LOCAL_RANGE if serializable else RANGE, request).header)

    def _drop_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()

    def _start(self) -> None:
        """Determine the start revision. Raises EtcdError, also if no member can be reached; once started, a watch
        retries forever."""
        if not self._has_started:
            self._calls.cluster.watches.add(self)
            # If the revision is given, any member that responds will do, even a lagging one.
            header = self._read_header(serializable=self._reader.next_revision > 0)
            self._reader.next_revision = self._reader.next_revision or header.revision + 1
            self._reader.start_after(header)
            self._has_started = True

    def _advance(self, timeout_s: float | None) -> WatchAnswer | None:
        """Wait for one message from the server, or make one attempt to open a new stream."""
        self._is_quiet = True
        try:
            stream = self._stream
            if stream is None:
                self._start()
                stream = self._open()
            if self._reader.may_be_restored:
                self._check_history()
                return None
            if self._wants_progress and self._reader.is_created:
                response = self._request_progress(stream)
                if response is not None:
                    return response
            idle_s = max(self._idle_at - time.monotonic(), 0.0)
            message = stream.receive(idle_s if timeout_s is None else min(max(timeout_s, 0.0), idle_s))
        except RpcError as end:
            self._recover(end)
            return None
        self._is_quiet = message is None
        if message is None and time.monotonic() < self._idle_at:
            return None
        self._idle_at = time.monotonic() + IDLE_S
        if message is None:
            self._wants_progress = True
            return None
        self._pause_s = 0.0
        try:
            response = self._reader.read(message)
        except BaseException:
            # Raised by a signal handler: a new stream will deliver these changes again.
            self._drop_stream()
            raise
        self._handle_rejection()
        return response

    def _check_history(self) -> None:
        try:
            newest = self._read_header()
        except Unavailable:
            sleep(MIN_BACKOFF_S)
            return  # no event is delivered until a later attempt succeeds
        self._is_quiet = False
        self._reader.check_history(newest)
        self._handle_rejection()

    def _request_progress(self, stream: Stream) -> WatchAnswer | None:
        """Returns a progress response if the server would send none: it stays silent until it reaches the start
        revision."""
        if not self._reader.has_reached_start:
            try:
                newest = self._read_header()
            except Unavailable:
                return None  # retried after the next message
            if newest.revision < self._reader.next_revision:
                self._wants_progress = False
                return WatchAnswer(newest, ())
        self._wants_progress = False
        stream.send(self._reader.progress_request())
        return None

    def _open(self) -> Stream:
        if self.is_closed:
            raise RpcError(Code.CANCELLED, TEXT_CANCELLED)
        self._member = self._calls.cluster.member
        stream = self._calls.open_stream(WATCH, self._member)
        stream.send(self._reader.create_request())
        self._stream = stream  # only now: a signal handler may interrupt us before the server knows of the watch
        self._idle_at = time.monotonic() + IDLE_S
        if self._is_closed:
            stream.cancel()  # another thread called `cancel` before it could see this stream
        return stream

    def _recover(self, end: RpcError) -> None:
        """The stream has closed: continue on another member."""
        self._drop_stream()
        if self._is_closed:
            return
        outcome = outcome_of(end)
        if outcome is Outcome.REJECTED and end.code is not Code.OK:
            raise rejection(end) from end
        if outcome is Outcome.LOG_IN:
            self._log_in(end)
            return
        if self._member is not None:
            self._calls.cluster.leave(self._member)
        sleep(self._pause_s)
        self._pause_s = min(max(2 * self._pause_s, MIN_BACKOFF_S), MAX_BACKOFF_S)

    def _log_in(self, end: RpcError) -> None:
        cluster = self._calls.cluster
        if cluster.credentials is None:
            raise rejection(end) from end
        try:
            self._calls.log_in(cluster.metadata)
        except Unavailable:
            sleep(MAX_BACKOFF_S)

    def _handle_rejection(self) -> None:
        """The server may cancel this watch without ending the stream."""
        reason, self._reader.rejection = self._reader.rejection, None
        if isinstance(reason, Compacted):
            self.close()
            raise reason
        if reason is not None:
            self._recover(reason)


def _left_s(deadline: float | None) -> float | None:
    """Seconds until the deadline; negative once it is reached."""
    return None if deadline is None else deadline - time.monotonic() or -1.0
