"""Many streams on one blocking connection.

One thread owns the socket and the HTTP/2 state. Other threads only append to its queue of actions, and take messages
from their streams. So there is no lock, and an exception from a signal handler or a gevent timeout cannot leave the
connection half updated. Under gevent the thread is a greenlet.
"""

from __future__ import annotations

import math
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.client._io.connection import CALL_OWNER, Connection, readable
from raftkv.client._io.stream import MAX_STREAMS, BaseStream
from raftkv.client._io.threads import Wakeup, daemon
from raftkv.client._registry import fork_sensitive
from raftkv.rpc.causes import Cause, not_sent, without_prefix
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.client_call import StreamCall
from raftkv.rpc.grpc.client_connection import TEXT_CLOSING

if TYPE_CHECKING:
    from raftkv.rpc.grpc.client_call import Metadata

TICK_S: Final = 1.0
"""How often the thread checks that the server is alive."""
IDLE_S: Final = 30.0
"""The thread ends after this long without a stream, so that a client that was never closed leaves nothing behind."""
WRITE_TIMEOUT_S: Final = 15.0


class Stream(BaseStream):
    """A bidirectional stream. Any thread may send or cancel; one at a time may receive."""

    def __init__(self, multiplexer: Multiplexer, path: bytes, metadata: Metadata) -> None:
        self._wakeup: Final = Wakeup()
        super().__init__(self._wakeup.set)
        self._multiplexer: Final = multiplexer
        self.call = StreamCall(CALL_OWNER, path, metadata, None, self)

    def receive(self, timeout_s: float | None = None) -> bytes | None:
        """Like `poll`, but waits up to `timeout_s` for a message."""
        deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
        while (message := self.poll()) is None:
            if (left_s := deadline - time.monotonic()) <= 0:
                time.sleep(0)  # a greenlet that only polls must let the multiplexer run
                return self.poll()
            # In slices, because a signal that arrives just before a wait is not handled until that returns.
            self._wakeup.wait(min(left_s, TICK_S))
        return message

    def abandon(self) -> None:
        """Like `cancel`, for a finalizer."""
        self._post(self.call.cancel)

    def on_closed(self, code: Code, text: str) -> None:
        super().on_closed(code, text)
        self._multiplexer.streams.discard(self)

    def _post(self, action: Callable[[], None]) -> None:
        self._multiplexer.post(action)


class Multiplexer:
    """Serves one connection, from `start` until that breaks, is closed or is idle."""

    def __init__(self, connect: Callable[[], Connection], on_exit: Callable[[], object]) -> None:
        self.streams: Final[set[Stream]] = set()
        self._connect: Final = connect
        self._on_exit: Final = on_exit
        self._connection: Connection | None = None
        self._max_streams = MAX_STREAMS
        self._is_closed = False
        self._actions: Final[deque[Callable[[], None]]] = deque()
        self._alarm, self._bell = socket.socketpair()
        self._bell.setblocking(False)
        self._thread: Final = daemon(self._run, "raftkv-streams")
        fork_sensitive.add(self)

    @property
    def has_room(self) -> bool:
        return not self._is_closed and len(self.streams) < self._max_streams

    def start(self) -> None:
        self._thread.start()

    def open(self, path: bytes, metadata: Metadata) -> Stream:
        stream = Stream(self, path, metadata)
        self.streams.add(stream)  # before the check: a thread that exits after it then finds this stream
        if self._is_closed:
            stream.on_closed(Code.UNAVAILABLE, not_sent("the connection was closed"))
        else:
            self.post(partial(self._open, stream))
        return stream

    def post(self, action: Callable[[], None]) -> None:
        """Run `action` on the multiplexer's thread. This never blocks."""
        if not self._is_closed:
            self._actions.append(action)
            self._ring()

    def close(self) -> None:
        """Cancel all streams, and wait for the thread. If it is still connecting, it exits after that attempt."""
        self._is_closed = True
        self._ring()
        for stream in list(self.streams):
            stream.on_closed(Code.CANCELLED, TEXT_CLOSING)
        if self._connection is not None:
            self._connection.shut_down()
            if self._thread is not threading.current_thread():
                self._thread.join()
        elif self._thread.ident is None:
            self._release()

    def reset_after_fork(self) -> None:
        self._is_closed = True
        self._release()
        for stream in list(self.streams):
            stream.on_closed(Code.UNAVAILABLE, "the stream belongs to the parent process")
        self._connection = None

    def _ring(self) -> None:
        try:
            self._bell.send(b"\0")
        except OSError:
            pass  # it is ringing already, or the thread has exited

    def _release(self) -> None:
        self._alarm.close()
        self._bell.close()

    # --- on the multiplexer's thread

    def _run(self) -> None:
        why, cause = "the connection was closed", Cause.NONE
        connection = None
        try:
            connection = self._connection = self._connect()
            self._serve(connection)
        except RpcError as error:
            why, cause = without_prefix(error.text), error.cause
        except OSError as error:
            why = error.strerror or str(error)
        finally:
            self._is_closed = True
            self._on_exit()
            for stream in list(self.streams):
                stream.call.cause = cause
                text = f"error reading from server: {why}" if stream.call.id else not_sent(why)
                stream.on_closed(Code.UNAVAILABLE, text)
            self._actions.clear()
            self._release()
            if connection is not None:
                connection.close()

    def _serve(self, connection: Connection) -> None:
        http2 = connection.http2
        self._max_streams = min(self._max_streams, max(http2.max_streams, 1))
        ticked_at = used_at = time.monotonic()
        while not http2.finished:
            ready = readable((connection.socket, self._alarm), TICK_S)
            if self._is_closed:
                return  # this may be a forked child, because greenlets survive a fork
            if connection.socket in ready:
                connection.read_available()
            if self._alarm in ready:
                self._alarm.recv(4096)
            for _ in range(len(self._actions)):
                self._actions.popleft()()
            now = time.monotonic()
            if now - ticked_at >= TICK_S:
                ticked_at = now
                http2.on_tick(now)
            connection.write(WRITE_TIMEOUT_S)
            if not http2.usable:
                self._max_streams = 0  # after a GOAWAY, only the open streams go on
            if self.streams or self._alarm in ready:
                used_at = now
            elif now - used_at >= IDLE_S:
                return

    def _open(self, stream: Stream) -> None:
        connection = self._connection
        if connection is None or stream.has_ended:
            return
        if connection.http2.usable and connection.http2.has_capacity:
            connection.open(stream.call, None)
        else:
            self._max_streams = len(connection.http2.streams)  # the retry goes to another connection
            stream.on_closed(Code.UNAVAILABLE, not_sent("the connection accepts no more streams"))
