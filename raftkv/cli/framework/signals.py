"""How commands end that run until they are interrupted."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final


class Stopped(BaseException):
    """SIGINT or SIGTERM came. Not an Exception, so that nothing on the way takes it for a failure."""


@contextmanager
def stoppable() -> Iterator[None]:
    """Raises Stopped inside the block at SIGINT and SIGTERM. Later ones are ignored until the block has ended."""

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


def end_at_interrupt() -> None:
    """Let SIGINT end this process at once, for a command that holds nothing. Shells see that it was interrupted."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


_failures: Final[list[OSError]] = []
_is_told: Final = threading.Event()
"""The main thread has begun to raise one of these."""
AGAIN_S: Final = 0.1


class _FailedBeside(BaseException):
    """An OSError of another thread. Not an Exception: the client would take it for a failure of its connection."""


@contextmanager
def failing_together() -> Iterator[None]:
    """Within it, an OSError of a thread of `start_beside` is raised here too: without a reader of its output the whole
    command ends. For the main thread."""
    signal.signal(signal.SIGUSR1, _fail)
    try:
        yield
    except _FailedBeside:
        raise _failures[0] from None
    finally:
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # the command is ending, perhaps with a failure of its own


def start_beside(work: Callable[..., None], *arguments: object) -> None:
    """Run it in a thread, within `failing_together`."""
    main = threading.get_ident()

    def run() -> None:
        try:
            work(*arguments)
        except OSError as failure:
            _failures.append(failure)
            # A signal that comes just before the main thread begins to read is only looked at after that.
            while not _is_told.is_set():
                signal.pthread_kill(main, signal.SIGUSR1)
                _is_told.wait(AGAIN_S)

    threading.Thread(target=run, daemon=True).start()


def _fail(_number: int, _frame: object) -> None:
    _is_told.set()
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # the other threads fail for the same reason
    raise _FailedBeside
