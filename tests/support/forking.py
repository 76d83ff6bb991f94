"""A pytest plugin: `subprocess` forks raftkv from a process that has imported it, which saves most of a start.

It applies to `python -m raftkv` and to the backend's helper processes. The result is an ordinary child process. A real
exec is used for tests with the mark `real_exec`, with `--real-exec`, and whenever a fork cannot give what the call asks
for, such as another locale.
"""

import inspect
import itertools
import marshal
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from raftkv.storage.backend.snapshot import child_process
from raftkv.system.libc import find_function
from raftkv.system.reexec import python_options
from tests.support import delays, fork_server
from tests.support.patience import PATIENCE_S

SERVERS = 2
"""Forks share their hash seed. With two servers in turn, members still diverge if apply depends on a set's order."""
_PROGRAMS = (
    [sys.executable, "-m", "raftkv"],
    [sys.executable, "-P", "-m", "raftkv"],
    [sys.executable, *python_options(), "-P", "-c", child_process._START],
)
_READ_AT_STARTUP = ("PYTHON", "LANG", "LC_", "LD_", "MALLOC_", "GLIBC_", "TZ", "OPENSSL_")
_MAX_COMMAND_BYTES = 4096
_PR_SET_CHILD_SUBREAPER = 36
_exec = subprocess.Popen._execute_child
_send_signal = subprocess.Popen.send_signal
_prctl = find_function("prctl")


class _Server:
    def __init__(self, environ):
        self._environ = environ
        self._process = None

    def fork(self, request, descriptors):
        """Returns the pid of the new child."""
        if self._process is None:
            self._start()
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)  # only briefly, since nothing would reap other orphans
        try:
            socket.send_fds(self._socket, [request], descriptors)
            # In any order: the child's pid once it is set up, and 0 once it is adopted.
            responses = [self._socket.recv(16) for _ in range(2)]
            assert all(responses), "the fork server has exited. For the reason, run `python -m raftkv serve`"
        except BaseException:
            self.close()  # a late response would be taken for the next one
            raise
        finally:
            _prctl(_PR_SET_CHILD_SUBREAPER, 0)
        return max(map(int, responses))

    def _start(self):
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            title_space = " " * _MAX_COMMAND_BYTES
            command = [sys.executable, "-P", fork_server.__file__, str(theirs.fileno()), title_space]
            streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
            self._process = subprocess.Popen(command, env=self._environ, cwd="/", pass_fds=[theirs.fileno()], **streams)

    def close(self):
        if self._process is not None:
            self._socket.shutdown(socket.SHUT_RDWR)  # a process that a test has forked may have the socket too
            self._socket.close()
            self._process.wait()
            self._process = None


class Forking:
    def __init__(self):
        self._environ = dict(os.environ)
        self._servers = [_Server(self._environ) for _ in range(SERVERS)]
        self._turns = itertools.cycle(self._servers)
        self._lock = threading.Lock()
        self._owner = os.getpid()
        self._is_enabled = True

    def pytest_runtest_protocol(self, item):
        self._is_enabled = item.get_closest_marker("real_exec") is None

    def pytest_unconfigure(self):
        self._is_enabled = False
        for each in self._servers:
            each.close()

    def start(self, process, *arguments):
        """Replaces `Popen._execute_child`."""
        call = inspect.signature(_exec).bind(process, *arguments).arguments
        numbers = [0, 1, 2, *call["pass_fds"]]
        request = self._request(call, numbers) if self._is_enabled and os.getpid() == self._owner else None
        if request is None:
            _exec(process, *arguments)
            return
        given = (call["p2cread"], call["c2pwrite"], call["errwrite"], *call["pass_fds"])
        descriptors = [number if each == -1 else each for number, each in zip(numbers, given, strict=True)]
        with self._lock:
            process.pid = next(self._turns).fork(request, descriptors)
        process._child_created = process.is_forked = True
        pipes = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        process._close_pipe_fds(*(call[each] for each in pipes))

    def _request(self, call, numbers):
        """None if the call needs an exec."""
        if not isinstance(call["args"], list | tuple) or call["shell"] or call["process_group"] != -1:
            return None
        if any(call[each] is not None for each in ("executable", "preexec_fn", "uid", "gid", "gids")):
            return None
        command = [os.fsdecode(each) for each in call["args"]]
        program = next((command[len(each) - 2 :] for each in _PROGRAMS if command[: len(each)] == each), None)
        if program is None or len(os.fsencode(" ".join(command))) > _MAX_COMMAND_BYTES:
            return None
        variables = os.environ if call["env"] is None else call["env"]
        environ = {os.fsdecode(name): os.fsdecode(value) for name, value in variables.items()}
        cwd = os.path.abspath(call["cwd"] or ".")
        if any(name.startswith(_READ_AT_STARTUP) for name, _ in environ.items() ^ self._environ.items()):
            return None
        umask = int(_status("self", "Umask"), 8) if call["umask"] == -1 else call["umask"]
        state = {"command": command, "numbers": numbers, "cwd": cwd, "environ": environ, "umask": umask}
        request = marshal.dumps((program, delays.is_on, state | {"new_session": call["start_new_session"]}))
        return request if len(request) <= fork_server.MAX_REQUEST_BYTES and os.path.isdir(cwd) else None


def _status(pid, field):
    return re.search(rf"^{field}:\s*(\w+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)[1]


def _save_coverage_before_kill(process, number):
    """Most members of a cluster end by SIGKILL, which would lose what they have covered."""
    if number == signal.SIGKILL and hasattr(process, "is_forked") and process.poll() is None:
        with suppress(subprocess.TimeoutExpired, OSError):
            is_handled = int(_status(process.pid, "SigCgt"), 16) >> (fork_server.SAVE_AND_DIE - 1) & 1
            if is_handled and _status(process.pid, "State") != "T":
                _send_signal(process, fork_server.SAVE_AND_DIE)
                process.wait(PATIENCE_S)
    _send_signal(process, number)


def pytest_addoption(parser):
    parser.addoption("--real-exec", action="store_true", help="start a new interpreter for each member and command")


def pytest_configure(config):
    config.addinivalue_line("markers", "real_exec: its members and commands are not forked from a loaded process")
    can_adopt = _prctl is not None and _prctl(_PR_SET_CHILD_SUBREAPER, 0) == 0  # not under qemu-user
    if can_adopt and not config.getoption("--real-exec"):
        forking, patch = Forking(), pytest.MonkeyPatch()
        config.pluginmanager.register(forking, "forking")
        config.add_cleanup(patch.undo)
        patch.setattr(subprocess.Popen, "_execute_child", lambda *arguments: forking.start(*arguments))
        if "coverage" in sys.modules:
            patch.setattr(subprocess.Popen, "send_signal", _save_coverage_before_kill)
