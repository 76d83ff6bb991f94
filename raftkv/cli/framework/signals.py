"""Signal handling for commands that run until they are interrupted."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final


class Stopped(BaseException):
    """SIGINT or SIGTERM was received. Not an Exception, so that no handler mistakes it for a failure."""


@contextmanager
def stoppable() -> Iterator[None]:
    """Raises Stopped inside the block on SIGINT or SIGTERM. Further signals are ignored until the block exits."""

    def stop(_number: int, _frame: object) -> None:
        for number in handlers:
            signal.signal(number, signal.SIG_IGN)
        raise Stopped

    handlers = {number: signal.signal(number, stop) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


@contextmanager
def recording_signals() -> Iterator[set[int]]:
    """Inside the block, the signals that ask a process to stop are only added to the set. An ignored one stays ignored
    for child processes too."""
    received: set[int] = set()
    stopping = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
    numbers = [each for each in stopping if signal.getsignal(each) != signal.SIG_IGN]
    handlers = {each: signal.signal(each, lambda number, _frame: received.add(number)) for each in numbers}
    try:
        yield received
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def exit_on_interrupt() -> None:
    """Let SIGINT kill this process, for a command that needs no cleanup. The shell then sees the interruption."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


_failures: Final[list[OSError]] = []
_is_raising: Final = threading.Event()
"""The main thread has started to raise one of the failures."""
RESEND_S: Final = 0.1


class _ThreadFailed(BaseException):
    """Another thread raised an OSError. Not an Exception, which the client would treat as a connection failure."""


@contextmanager
def propagating_thread_errors() -> Iterator[None]:
    """Re-raises in the main thread an OSError from a `start_thread` thread, so that a closed output stops the whole
    command."""
    signal.signal(signal.SIGUSR1, _fail)
    try:
        yield
    except _ThreadFailed:
        raise _failures[0] from None
    finally:
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # the command is exiting, perhaps with its own error


def start_thread(work: Callable[..., None], *arguments: object) -> None:
    """Run `work` in a thread. Call it inside `propagating_thread_errors`."""
    main = threading.get_ident()

    def run() -> None:
        try:
            work(*arguments)
        except OSError as failure:
            _failures.append(failure)
            # Repeated, because a signal that arrives just before a blocking read is not handled until it returns.
            while not _is_raising.is_set():
                signal.pthread_kill(main, signal.SIGUSR1)
                _is_raising.wait(RESEND_S)

    threading.Thread(target=run, daemon=True).start()


def _fail(_number: int, _frame: object) -> None:
    _is_raising.set()
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # the other threads fail for the same reason
    raise _ThreadFailed
