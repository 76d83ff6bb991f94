"""Runs a command on a pseudo-terminal, as an interactive user would."""

from __future__ import annotations

import fcntl
import os
import pty
import select
import struct
import subprocess
import termios
import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple


class Seen(NamedTuple):
    text: str
    """Includes escape sequences."""
    code: int


def on_terminal(
    argv: Sequence[str], typed: str = "", *, columns: int = 80, environ: Mapping[str, str], timeout_s: float = 60
) -> Seen:
    """`typed` is sent immediately: the terminal buffers it until the command reads."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    environment = {**environ, "TERM": "xterm-256color"}
    environment.pop("COLUMNS", None)  # it describes pytest's terminal
    with subprocess.Popen(argv, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        os.close(theirs)
        try:
            os.write(ours, typed.encode())
            return Seen(_read(ours, time.monotonic() + timeout_s).decode(errors="replace"), process.wait(timeout_s))
        finally:
            process.kill()
            os.close(ours)


def _read(terminal: int, deadline: float) -> bytes:
    """Read until the command closes the terminal."""
    seen = b""
    while select.select([terminal], [], [], max(deadline - time.monotonic(), 0))[0]:
        try:
            part = os.read(terminal, 65536)
        except OSError:  # EIO: the other side is closed
            break
        if not part:
            break
        seen += part
    return seen
