"""`python -m raftkv` and the installed `raftkv` command, also through links named etcd, etcdctl or etcdutl."""

import io
import os
import signal
import sys


def main() -> int:
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, _end)
    if sys.platform != "linux":
        sys.exit("raftkv runs on Linux only")
    _open_missing_streams()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout = _buffered(sys.stdout)
        sys.stdout.reconfigure(errors="surrogateescape")  # names of files may be no UTF-8
    # Imported after the handler is set: importing takes a while, and a container may be stopped meanwhile.
    try:
        from raftkv.cli.framework.program import program_name
        from raftkv.cli.main import run
    except KeyboardInterrupt:
        sys.stderr.write("raftkv: interrupted\n")
        return 128 + signal.SIGINT

    if program_name() == "raftkv":
        return run(sys.argv[1:])
    from raftkv.cli.drop_in import dispatch

    return run(sys.argv[1:], dispatch)


def _open_missing_streams() -> None:
    """Without one of them, the next file to be opened would get its number, and what is printed would go there."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115


def _buffered(stdout: io.TextIOWrapper) -> io.TextIOWrapper:
    """With PYTHONUNBUFFERED, usual in containers, each part of a line would be written by itself."""
    if isinstance(stdout.buffer, io.BufferedWriter):
        return stdout
    buffer = open(stdout.fileno(), "wb", closefd=False)  # noqa: SIM115
    return io.TextIOWrapper(buffer, encoding=stdout.encoding, line_buffering=stdout.isatty())


def _end(number: int, _frame: object) -> None:
    """Ends the process, as SIGTERM does by default. Process 1 of a container gets no SIGTERM without a handler."""
    os._exit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
