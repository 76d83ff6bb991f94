"""Starts this program again in the same process, so that no supervisor has to, and none notices."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import suppress
from typing import Final, NoReturn

STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


class Restart(Exception):
    """Unwinds the stack up to the caller of `reexec`."""


def python_options() -> list[str]:
    """What a child interpreter needs to read arguments and paths as this one does."""
    return ["-X", f"utf8={sys.flags.utf8_mode}"]


def inherited_descriptors() -> frozenset[int]:
    """The descriptors that survive an exec. Settings may name them, as in /dev/fd/3."""
    found = set()
    with suppress(OSError):
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            with suppress(OSError):  # the listing's own descriptor is closed by now
                if os.get_inheritable(descriptor):
                    found.add(descriptor)
    return frozenset(found)


def reexec(inherited: frozenset[int], *options: str) -> NoReturn:
    """`inherited`: `inherited_descriptors` at startup. `options`: more for the interpreter. Raises OSError."""
    for descriptor in inherited_descriptors() - inherited - {0, 1, 2}:  # C libraries do not always set O_CLOEXEC
        os.set_inheritable(descriptor, False)
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, AttributeError):  # None if it was closed
            stream.flush()
    # The kernel drops a signal to PID 1 while it has no handler. `main` unblocks them.
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    os.execv(sys.executable, [sys.executable, *options, *sys.orig_argv[1:]])
