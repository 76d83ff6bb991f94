"""`python imitate.py darwin|win32 MODULE ARGUMENT...` runs a module without what only Linux has.

This finds our own use of Linux's names and of /proc. It cannot find a system call that behaves differently there.
"""

import asyncio  # noqa: F401  # the standard library has to load for the real system
import ctypes
import os
import resource
import runpy
import select
import signal
import socket
import sys
import sysconfig
import time
import urllib.request  # noqa: F401
import uuid  # noqa: F401

import psutil
import uvloop  # noqa: F401

_NOT_ON_MACOS = {
    os: "eventfd fdatasync getxattr memfd_create O_DIRECT O_NOATIME O_PATH O_TMPFILE pidfd_open pipe2 posix_fadvise"
    " posix_fallocate POSIX_FADV_DONTNEED POSIX_FADV_RANDOM POSIX_FADV_WILLNEED sched_getaffinity splice waitid",
    resource: "prlimit RUSAGE_THREAD",
    select: "epoll POLLRDHUP",
    signal: "SIGPWR SIGRTMAX SIGRTMIN sigtimedwait sigwaitinfo",
    socket: "MSG_MORE SO_PEERCRED SOCK_CLOEXEC SOCK_NONBLOCK TCP_CORK TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}
_NOT_IN_LIBC = ("mallopt", "prctl", "sync_file_range")


def _hide_files_and_functions(event: str, arguments: tuple[object, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys/", "/dev/shm")):
        raise FileNotFoundError(2, "No such file or directory", arguments[0])
    if event == "ctypes.dlsym" and isinstance(arguments[0], ctypes.CDLL) and arguments[1] in _NOT_IN_LIBC:
        raise AttributeError(arguments[1])


if __name__ == "__main__":
    sysconfig.get_config_vars()
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    for module, names in _NOT_ON_MACOS.items():
        for name in names.split():
            vars(module).pop(name, None)
    psutil.PROCFS_PATH = "//proc"  # not hidden under this name: on macOS, psutil has its own way
    sys.addaudithook(_hide_files_and_functions)
    sys.platform, *sys.argv = sys.argv[1:]
    if sys.platform == "win32":
        del os.register_at_fork
    sys.path[0] = os.getcwd()
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
