"""Asynchronous fdatasync by the kernel, without a thread in this process.

A Python thread that syncs needs the GIL twice per sync: to start it, and to report completion. Under load it must wait
for the event loop to release the GIL each time. Linux (since 4.18) needs no thread: io_submit takes an FDSYNC request,
a kernel thread executes it, and an eventfd becomes readable on completion (docs/internals/design.md).

The system calls are made through ctypes, because the standard library does not have them. They may be unavailable: on
another operating system or CPU architecture, or because a sandbox forbids them. Then `open` returns None, and the
caller syncs in a thread.
"""

from __future__ import annotations

import ctypes
import errno
import os
import select
import sys
from typing import Final, NamedTuple


class _Numbers(NamedTuple):
    """System call numbers of one CPU architecture."""

    setup: int
    destroy: int
    getevents: int
    submit: int


_GENERIC: Final = _Numbers(setup=0, destroy=1, getevents=4, submit=2)
_NUMBERS: Final = {
    "x86_64": _Numbers(setup=206, destroy=207, getevents=208, submit=209),
    "aarch64": _GENERIC,
    "riscv64": _GENERIC,
}

_FDSYNC: Final = 3
"""IOCB_CMD_FDSYNC: fdatasync."""
_RESFD: Final = 1
"""IOCB_FLAG_RESFD: signal completion on `resfd`."""

UNSUPPORTED: Final = frozenset({errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM})
"""Errors that mean "not supported here". They say nothing about the data."""


class _Iocb(ctypes.Structure):
    """struct iocb on a little-endian machine."""

    _fields_ = (
        ("data", ctypes.c_uint64),
        ("key", ctypes.c_uint32),
        ("rw_flags", ctypes.c_int32),
        ("opcode", ctypes.c_uint16),
        ("priority", ctypes.c_int16),
        ("fd", ctypes.c_uint32),
        ("buffer", ctypes.c_uint64),
        ("size", ctypes.c_uint64),
        ("offset", ctypes.c_int64),
        ("reserved", ctypes.c_uint64),
        ("flags", ctypes.c_uint32),
        ("resfd", ctypes.c_uint32),
    )


class _Event(ctypes.Structure):
    """struct io_event."""

    _fields_ = (
        ("data", ctypes.c_uint64),
        ("iocb", ctypes.c_uint64),
        ("result", ctypes.c_int64),
        ("result2", ctypes.c_int64),
    )


class KernelSync:
    """One fdatasync at a time: call `submit`, wait until `fileno()` is readable, then call `finish`."""

    __slots__ = ("_context", "_event", "_eventfd", "_in_flight", "_iocb", "_numbers", "_pointers", "_syscall")

    def __init__(self, numbers: _Numbers) -> None:
        """Use `open`. Raises OSError."""
        # PyDLL keeps the GIL; CDLL would release it. None of these calls blocks.
        self._syscall = ctypes.PyDLL(None, use_errno=True).syscall
        self._syscall.restype = ctypes.c_long
        self._numbers = numbers
        self._context = ctypes.c_ulong(0)
        self._call(numbers.setup, ctypes.c_uint(1), ctypes.byref(self._context))
        self._eventfd = os.eventfd(0, os.EFD_CLOEXEC)
        self._iocb = _Iocb(opcode=_FDSYNC, flags=_RESFD, resfd=self._eventfd)
        self._pointers = (ctypes.c_void_p * 1)(ctypes.addressof(self._iocb))
        self._event = _Event()
        self._in_flight = False
        """A request was submitted, and `finish` has not been called for it."""

    @classmethod
    def open(cls) -> KernelSync | None:
        """Returns None if the kernel does not support or allow this."""
        numbers = _NUMBERS.get(os.uname().machine)
        if not sys.platform.startswith("linux") or sys.byteorder != "little" or numbers is None:
            return None
        try:
            return cls(numbers)
        except (OSError, AttributeError):
            return None

    def fileno(self) -> int:
        """Becomes readable when the request has completed."""
        return self._eventfd

    def submit(self, descriptor: int) -> None:
        """Start an fdatasync of an open file. Raises OSError if it was not started."""
        self._iocb.fd = descriptor
        self._call(self._numbers.submit, self._context, ctypes.c_long(1), self._pointers)
        self._in_flight = True

    def finish(self) -> None:
        """Wait for the request if it is still in flight, and raise its OSError if it has failed.

        The kernel reports a failed write only once: a second fdatasync would succeed.
        """
        try:
            os.read(self._eventfd, 8)
        except BlockingIOError:  # the event loop has made the descriptor non-blocking
            poll = select.poll()
            poll.register(self._eventfd, select.POLLIN)
            poll.poll()
            os.read(self._eventfd, 8)
        self._in_flight = False
        one = ctypes.c_long(1)
        self._call(self._numbers.getevents, self._context, one, one, ctypes.byref(self._event), None)
        if self._event.result:
            number = -self._event.result
            raise OSError(number, os.strerror(number))

    def close(self) -> None:
        """Wait for any request in flight, then free all resources. Raises like `finish`."""
        try:
            if self._in_flight:
                self.finish()
        finally:
            self._call(self._numbers.destroy, self._context)
            os.close(self._eventfd)

    def _call(self, number: int, *arguments: object) -> None:
        if self._syscall(ctypes.c_long(number), *arguments) < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
