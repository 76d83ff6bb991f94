"""Reads stdin with a size limit, because the input may be endless, as from `yes` or /dev/zero."""

from __future__ import annotations

import os
import stat
import sys
from contextlib import suppress
from typing import Final

from raftkv.cli.framework.failures import EXIT_BAD_INPUT, CommandError
from raftkv.cli.output.stdio import write_stderr, write_stdout
from raftkv.config.passwords import decode_password
from raftkv.display.escape import visible

MAX_BYTES: Final = 1 << 31
"""No member accepts a larger request."""
_CHUNK_BYTES: Final = 1 << 20


def read_all() -> bytes:
    """Raises CommandError if there is too much."""
    chunks: list[bytes] = []
    size_bytes = 0
    while chunk := sys.stdin.buffer.read(_CHUNK_BYTES):
        chunks.append(chunk)
        size_bytes += len(chunk)
        if size_bytes > MAX_BYTES:
            raise _too_much()
        if len(chunk) < _CHUNK_BYTES:
            break  # end of input; on a terminal another read would block
    return b"".join(chunks)


def read_line() -> bytes:
    """Includes the newline. Empty at the end of the input. Raises CommandError if it is too long."""
    with suppress(BrokenPipeError):  # the command still has to do what its input says
        sys.stdout.flush()  # a program at the other end of a pipe may be waiting for the prompt
    line = sys.stdin.buffer.readline(MAX_BYTES + 1)
    if len(line) > MAX_BYTES:
        raise _too_much()
    return line


def first_line_of_file() -> bytes:
    """Empty unless stdin is a regular file that nothing has read yet: a pipe may never end, and input that was read is
    a value."""
    try:
        is_unread_file = stat.S_ISREG(os.fstat(sys.stdin.fileno()).st_mode) and sys.stdin.buffer.tell() == 0
    except OSError:
        return b""
    if not is_unread_file:
        return b""
    # Not through the buffer, which would take the next lines from a child that inherits stdin.
    line = b"".join(os.pread(sys.stdin.fileno(), _CHUNK_BYTES, 0).splitlines(keepends=True)[:1])
    sys.stdin.buffer.seek(len(line))
    return line


def as_password(line: bytes) -> str:
    """For a line that was not typed. Raises CommandError."""
    try:
        return decode_password(line)
    except ValueError as failure:
        raise CommandError(f"cannot read the password from stdin: {failure}") from None


def read_prompted(prompt: str) -> bytes:
    """A line from a pipe. The prompt goes to stdout as a line of its own, which scripts for etcdctl skip."""
    write_stdout(visible(prompt))
    line = read_line()
    write_stdout("\n")
    sys.stdout.flush()  # results bypass the text layer
    return line


def read_hidden(prompt: str) -> bytes:
    """A line from the terminal, without echo. Unlike `getpass`, it keeps input that was sent before the prompt, as by
    `ssh -tt`."""
    import termios

    before = termios.tcgetattr(sys.stdin)
    hidden = list(before)
    hidden[3] &= ~termios.ECHO
    termios.tcsetattr(sys.stdin, termios.TCSADRAIN, hidden)
    try:
        _write_terminal(prompt)
        return read_line()
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)
        _write_terminal("\n")


def _write_terminal(text: str) -> None:
    """Also if stdout and stderr are redirected."""
    try:
        with open("/dev/tty", "w") as terminal:
            terminal.write(visible(text))
    except OSError:  # there is no controlling terminal
        write_stderr(text)
        sys.stderr.flush()


def can_prompt() -> bool:
    """Whether the user can see a prompt and reply to it."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def confirm(question: str) -> bool:
    write_stderr(f"{question} [y/N] ")
    sys.stderr.flush()
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _too_much() -> CommandError:
    hint = "No member accepts a request that large. Check the input"
    return CommandError(f"stdin has more than {MAX_BYTES >> 30} GiB", hint, EXIT_BAD_INPUT)
