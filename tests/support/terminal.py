"""Runs a command on a pseudo-terminal, as an interactive user would."""

from __future__ import annotations

import fcntl
import os
import pty
import re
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

    @property
    def plain(self) -> str:
        """The text without escape sequences."""
        return re.sub(r"\x1b\[[\d;?]*[A-Za-z]", "", self.text)


class Terminal:
    """A running command, whose stdin, stdout and stderr are one terminal. Use it in `with`."""

    def __init__(
        self, argv: Sequence[str], *, columns: int = 80, environ: Mapping[str, str], timeout_s: float = 60
    ) -> None:
        self._ours, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
        environment = {**environ, "TERM": "xterm-256color"}
        environment.pop("COLUMNS", None)  # it describes pytest's terminal
        # In a session of its own, so that /dev/tty is not pytest's terminal.
        self.process = subprocess.Popen(
            argv, stdin=theirs, stdout=theirs, stderr=theirs, env=environment, start_new_session=True
        )
        os.close(theirs)
        self._timeout_s = timeout_s
        self._seen = b""
        self._expected_to = 0

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._ours)

    def type(self, text: str) -> None:
        os.write(self._ours, text.encode())

    def expect(self, text: str) -> None:
        """Wait until this appears, after what was expected before."""
        deadline = time.monotonic() + self._timeout_s
        while (at := self._seen.find(text.encode(), self._expected_to)) < 0:
            assert self._read(deadline), f"no {text!r} in {self._seen!r}"
        self._expected_to = at + len(text.encode())

    def finish(self) -> Seen:
        """Read until the command closes the terminal."""
        deadline = time.monotonic() + self._timeout_s
        while self._read(deadline):
            pass
        return Seen(self._seen.decode(errors="replace"), self.process.wait(self._timeout_s))

    def _read(self, deadline: float) -> bool:
        if not select.select([self._ours], [], [], max(deadline - time.monotonic(), 0))[0]:
            return False
        try:
            part = os.read(self._ours, 65536)
        except OSError:  # EIO: the other side is closed
            return False
        self._seen += part
        return bool(part)


def on_terminal(
    argv: Sequence[str], typed: str = "", *, columns: int = 80, environ: Mapping[str, str], timeout_s: float = 60
) -> Seen:
    """`typed` is sent immediately: the terminal buffers it until the command reads."""
    with Terminal(argv, columns=columns, environ=environ, timeout_s=timeout_s) as terminal:
        terminal.type(typed)
        return terminal.finish()
