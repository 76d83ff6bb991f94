"""Connections, waiting and background work for threads, and for the greenlets that gevent makes of them.

A unary call borrows a connection and drives it from the calling thread, which is the fastest way and needs no other
thread. Streams, and calls that find no free connection, share a multiplexer.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.client._io.connection import Connection, is_from_signal_handler, reason_of
from raftkv.client._io.multiplexer import Multiplexer
from raftkv.client._io.multiplexer import Stream as Stream
from raftkv.client._io.threads import Wakeup as Wakeup
from raftkv.client._io.threads import daemon
from raftkv.client._registry import fork_sensitive
from raftkv.rpc.causes import cause_of, not_sent
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.request_heads import RequestHeads
from raftkv.rpc.service import TEXT_DEADLINE
from raftkv.version import USER_AGENT

if TYPE_CHECKING:
    from raftkv.client._endpoints import Endpoint
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.tls.contexts import Tls

T = TypeVar("T")

Signal = threading.Event

MAX_POOLED: Final = 8
"""Connections per member that calls may borrow."""


class Member:
    """One endpoint, and the connections to it."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, connect_timeout_s: float) -> None:
        self.endpoint: Final = endpoint
        self._tls: Final = tls if endpoint.is_tls else None
        self._connect_timeout_s: Final = connect_timeout_s
        authority = "localhost" if endpoint.path else str(endpoint).partition("://")[2]
        self._heads: Final = RequestHeads(authority, USER_AGENT, is_tls=endpoint.is_tls)
        self._pool: list[Connection | None] = [None] * MAX_POOLED
        """A stack of idle connections. None is the permission to open one."""
        self._multiplexers: dict[int, Multiplexer] = {}
        fork_sensitive.add(self)

    def unary(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        """Raises RpcError. Its text starts with TEXT_NOT_SENT if the request has not left this process."""
        pool = self._pool
        try:
            connection = pool.pop()
        except IndexError:
            return self._multiplexed(path, message, timeout_s, metadata)
        is_intact = False
        try:
            if connection is None or not connection.is_usable:
                _close(connection)
                connection = None
                connection = self._connect(timeout_s)
            response = connection.unary(path, message, timeout_s, metadata)
            is_intact = True
            return response
        except RpcError:
            is_intact = True
            raise
        except TimeoutError as error:
            if is_from_signal_handler(error):
                raise
            raise RpcError(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE) from None
        except OSError as error:
            raise RpcError(Code.UNAVAILABLE, f"error reading from server: {error.strerror or error}") from error
        finally:
            if not is_intact:
                _close(connection)
            pool.append(connection if is_intact else None)
            if pool is not self._pool:  # the member was closed meanwhile
                _drain(pool)

    def stream(self, path: bytes, metadata: Metadata) -> Stream:
        """Returns immediately. If the member cannot be reached, the stream ends with that error."""
        slot = 0
        while (multiplexer := self._multiplexers.get(slot)) is not None:
            if multiplexer.has_room:
                return multiplexer.open(path, metadata)
            slot += 1
        return self._first_stream(slot, path, metadata)

    def close(self) -> None:
        """Close all connections. A borrowed one is closed when its call returns."""
        pool, multiplexers = self._pool, self._multiplexers
        self._start_afresh()
        _drain(pool)
        for multiplexer in list(multiplexers.values()):
            multiplexer.close()

    def _start_afresh(self) -> None:
        self._pool, self._multiplexers = [None] * MAX_POOLED, {}

    reset_after_fork = _start_afresh

    def _multiplexed(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        stream = self.stream(path, metadata)
        try:
            stream.send(message)
            stream.half_close()
            if (response := stream.receive(timeout_s)) is None:
                raise RpcError(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)
        except BaseException:
            stream.cancel()
            raise
        return response

    def _first_stream(self, slot: int, path: bytes, metadata: Metadata) -> Stream:
        """Start a multiplexer, unless another thread is faster."""
        multiplexers = self._multiplexers
        try:
            ours = Multiplexer(partial(self._connect, self._connect_timeout_s), partial(multiplexers.pop, slot, None))
        except OSError as error:  # out of file descriptors
            raise self._not_sent(error) from error
        try:
            chosen = multiplexers.setdefault(slot, ours)
            stream = chosen.open(path, metadata)
            if chosen is ours:
                ours.start()
            else:
                ours.close()
        except BaseException:
            ours.close()
            raise
        return stream

    def _connect(self, timeout_s: float) -> Connection:
        """Raises RpcError."""
        try:
            return Connection(self.endpoint, self._tls, self._heads, min(timeout_s, self._connect_timeout_s))
        except OSError as error:
            if is_from_signal_handler(error):
                raise
            raise self._not_sent(error) from error

    def _not_sent(self, error: OSError) -> RpcError:
        text = not_sent(f"connecting to {self.endpoint}: {reason_of(error)}")
        return RpcError(Code.UNAVAILABLE, text, cause_of(error))


def _close(connection: Connection | None) -> None:
    if connection is not None:
        connection.close()


def _drain(pool: list[Connection | None]) -> None:
    try:
        while True:
            _close(pool.pop())
    except IndexError:
        pass


class Mutex:
    """A lock that may be held while waiting.

    It is created at its first use in each process: gunicorn applies gevent's patches only after it has forked."""

    def __init__(self) -> None:
        self._locks: Final[dict[int, threading.Lock]] = {}

    def acquire(self, timeout_s: float) -> bool:
        """False if it is not free in time."""
        return self._locks.setdefault(os.getpid(), threading.Lock()).acquire(timeout=timeout_s)

    def release(self) -> None:
        self._locks[os.getpid()].release()


def sleep(seconds: float) -> None:
    """Looks `time.sleep` up at each call, because gevent may have replaced it since the import."""
    time.sleep(seconds)


def run_to_completion(work: Callable[[], None]) -> None:
    """Run `work`. A thread cannot be cancelled, so it always completes."""
    work()


def in_thread(work: Callable[[], T]) -> T:
    """Run `work` directly: the caller is allowed to block."""
    return work()


class Background:
    """A background thread that runs until `work` returns. `stop` makes it return soon."""

    def __init__(self, work: Callable[[], None], name: str, stop: Callable[[], None]) -> None:
        self._stop: Final = stop
        self._process: Final = os.getpid()
        self._thread: Final = daemon(work, name)

    @property
    def is_here(self) -> bool:
        """Whether it belongs to this process."""
        return self._process == os.getpid()

    def start(self) -> None:
        try:
            self._thread.start()
        except BaseException:
            self._stop()
            raise

    def cancel(self) -> None:
        """Stop the thread and wait for it."""
        if self.is_here:
            self._stop()
            if self._thread.is_alive() and self._thread is not threading.current_thread():
                self._thread.join()
