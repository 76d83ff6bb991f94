"""A script that imports raftkv once, and forks a process for each request of `tests.support.forking`."""

import atexit
import fcntl
import gc
import importlib
import marshal
import os
import runpy
import signal
import socket
import sys
import threading
from contextlib import suppress

MAX_REQUEST_BYTES = 1 << 17
MAX_DESCRIPTORS = 16
SAVE_AND_DIE = signal.SIGURG
"""Replaces SIGKILL while coverage is measured."""
_COMMANDS = ("backup", "keys", "leases", "maintenance", "members", "serve", "snapshot", "txn", "users", "watch")
_MODULES = ("daemon", "cli.main", "cli.drop_in", *(f"cli.commands.{each}" for each in _COMMANDS))


def _serve(tests):
    """Returns only in a new process, with its request and its descriptors."""
    while True:
        request, descriptors, _, _ = socket.recv_fds(tests, MAX_REQUEST_BYTES, MAX_DESCRIPTORS)
        if not request:
            sys.exit()
        # The process in the middle exits, so that the tests adopt its child and can wait for it.
        if not (middle := os.fork()):
            if os.fork():
                os._exit(0)
            return marshal.loads(request), descriptors
        for each in descriptors:
            os.close(each)
        os.waitpid(middle, 0)
        tests.send(b"0")


def _become(tests, descriptors, *, command, numbers, cwd, environ, umask, new_session):
    """Takes on the state that an exec would have left."""
    from raftkv.cli.drop_in import _set_process_title

    try:
        if new_session:
            os.setsid()
        os.chdir(cwd)
        os.umask(umask)
        os.environ.clear()
        os.environ.update(environ)
        sys.orig_argv = command
        _set_process_title(command)  # the reaper finds members by it
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if "coverage" in sys.modules:
            signal.signal(SAVE_AND_DIE, _save_and_die)
    finally:  # or the tests would wait for ever, for example if another thread has just deleted `cwd`
        with tests:
            tests.send(b"%d" % os.getpid())
    moved = [fcntl.fcntl(each, fcntl.F_DUPFD, max(numbers) + 1) for each in descriptors]
    for each in descriptors:
        os.close(each)
    for each, number in zip(moved, numbers, strict=True):
        os.dup2(each, number)
        os.close(each)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old, mode = getattr(sys, name), "w" if number else "r"
        new = open(number, mode, 1 if name == "stderr" else -1, old.encoding, old.errors, "\n", closefd=False)  # noqa: SIM115
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def _prepare_coverage(coverage):
    """Or each fork would save the imports again, and take a second to tokenize the sources."""
    coverage.save()
    with suppress(AttributeError):  # only the tracer for Python 3.14 does that
        for name in coverage.get_data().measured_files():
            coverage._collector.tracers[0].get_multiline_map(name)


def _save_and_die(*_):
    sys.modules["coverage"].Coverage.current().save()
    os.kill(os.getpid(), signal.SIGKILL)


def _run(option, target, *arguments):
    sys.argv = [option, *arguments]
    code = 0
    try:
        if option == "-m":
            runpy.run_module(target, run_name="__main__", alter_sys=True)
        else:
            exec(target, {"__name__": "__main__"})
    except SystemExit as done:
        if not isinstance(code := done.code, int):
            raise
    # Exits as the interpreter does, but without freeing the modules: that would copy every shared page.
    threading._shutdown()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    with suppress(OSError):
        sys.stderr.flush()
    os._exit(code)


def _main():
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # it exits when the tests do
    gc.disable()
    for name in _MODULES:
        importlib.import_module(f"raftkv.{name}")
    delays = runpy.run_path(os.path.join(os.path.dirname(__file__), "delays.py"))
    if "coverage" in sys.modules:
        _prepare_coverage(sys.modules["coverage"].Coverage.current())
    gc.freeze()
    gc.enable()
    tests = socket.socket(fileno=int(sys.argv[1]))
    (program, is_delayed, state), descriptors = _serve(tests)
    delays["switch"](is_delayed)
    _become(tests, descriptors, **state)
    _run(*program)


if __name__ == "__main__":
    _main()
