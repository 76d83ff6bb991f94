"""`python -m raftkv` and the installed `raftkv` command, also through links named etcd, etcdctl or etcdutl."""

import codecs
import gc
import io
import os
import signal
import sys

_IGNORED_BY_MEMBERS = ("SIGUSR1", "SIGUSR2", "SIGALRM", "SIGVTALRM", "SIGPROF", "SIGXCPU", "SIGIO", "SIGPWR")
"""With the real-time signals, those that kill a Python program and do nothing to a Go program such as etcd."""

_GC_THRESHOLD = 50_000
"""The garbage collector runs when allocations exceed deallocations by this many objects. Imports, requests and
responses leave almost no reference cycles, so it can run less often than by default."""


def main() -> int:
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, _exit_on_signal)
    if sys.platform == "win32":
        sys.exit("raftkv does not run on Windows itself. Use it in WSL, or in containers: deploy/cluster.sh up")
    if sys.platform == "linux" and (os.path.basename(sys.argv[0]) == "etcd" or sys.argv[1:2] == ["serve"]):
        _ignore_unused_signals()
    if sys.getfilesystemencoding() == "ascii":
        _restart_in_utf8_mode()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGINT, signal.SIGTERM))  # `system.reexec` blocks them
    _open_missing_streams()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout = _buffered(sys.stdout)
        codecs.register_error("raftkv.utf8", _as_utf8)
        sys.stdout.reconfigure(errors="raftkv.utf8")
    gc.set_threshold(_GC_THRESHOLD)
    # Imported after the handler is set: importing takes a while, and a container may be stopped meanwhile.
    try:
        from raftkv.cli.main import run
    except KeyboardInterrupt:
        sys.stderr.write("raftkv: interrupted\n")
        return 128 + signal.SIGINT
    code = run(sys.argv[1:])
    gc.freeze()  # skips the garbage collections at interpreter exit, which cost a short command a tenth of its CPU time
    return code


def _ignore_unused_signals() -> None:
    """Log rotation scripts send them. Unlike a handler, SIG_IGN also holds in child processes and after an exec."""
    named = (signal.Signals[name] for name in _IGNORED_BY_MEMBERS)
    for number in (*named, *range(signal.SIGRTMIN, signal.SIGRTMAX + 1)):
        signal.signal(number, signal.SIG_IGN)


def _restart_in_utf8_mode() -> None:
    """In an ASCII locale Python cannot handle other characters in arguments, variables and paths. Go programs can."""
    from raftkv.system.reexec import inherited_descriptors, reexec

    if "utf8" not in sys._xoptions:  # noqa: SLF001  # documented
        reexec(inherited_descriptors(), "-X", "utf8")


def _as_utf8(error: UnicodeError) -> tuple[bytes, int]:
    """For what the encoding of stdout lacks: characters outside a legacy locale, and names that are not UTF-8."""
    assert isinstance(error, UnicodeEncodeError)
    return error.object[error.start : error.end].encode(errors="surrogateescape"), error.end


def _open_missing_streams() -> None:
    """If a standard stream is closed, the next file to be opened would get its descriptor and receive the output."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115


def _buffered(stdout: io.TextIOWrapper) -> io.TextIOWrapper:
    """With PYTHONUNBUFFERED, which is common in containers, each part of a line would be a separate write."""
    if isinstance(stdout.buffer, io.BufferedWriter):
        return stdout
    buffer = open(stdout.fileno(), "wb", closefd=False)  # noqa: SIM115
    return io.TextIOWrapper(buffer, encoding=stdout.encoding, line_buffering=stdout.isatty())


def _exit_on_signal(number: int, _frame: object) -> None:
    """The default action of SIGTERM, which the kernel does not apply to PID 1 of a container."""
    os._exit(128 + number)


def _stop_importing_from_working_directory() -> None:
    """Takes it off the path, where `python -m` has put it. A project's secrets.py would replace Python's module.

    If this raftkv can only be found there, that directory is its installation, and child processes need it too."""
    try:
        if sys.flags.safe_path or sys.path[0] != os.getcwd():
            return
    except OSError:  # it was deleted, so Python has left it out too
        return
    directory = sys.path.pop(0)
    installed = next(filter(None, (finder.find_spec("raftkv", None) for finder in sys.meta_path)), None)
    if installed is None or installed.origin != sys.modules["raftkv"].__file__:
        sys.path.insert(0, directory)
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (directory, os.environ.get("PYTHONPATH"))))


if __name__ == "__main__":
    _stop_importing_from_working_directory()
    sys.exit(main())
