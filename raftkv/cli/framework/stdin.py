"""What a person or a program sends to stdin. It may never end, as that of `yes` or /dev/zero."""

from __future__ import annotations

import sys
from typing import Final

from raftkv.cli.framework.failures import EXIT_BAD_INPUT, CommandError

MAX_BYTES: Final = 1 << 31
"""No member takes a larger request."""
_PIECE_BYTES: Final = 1 << 20


def read_all() -> bytes:
    """Raises CommandError if there is too much."""
    pieces: list[bytes] = []
    size_bytes = 0
    while piece := sys.stdin.buffer.read(_PIECE_BYTES):
        pieces.append(piece)
        size_bytes += len(piece)
        if size_bytes > MAX_BYTES:
            raise _too_much()
        if len(piece) < _PIECE_BYTES:
            break  # The end. Behind it a terminal would wait for more.
    return b"".join(pieces)


def read_line() -> bytes:
    """With its end. Empty at the end of the input. Raises CommandError if it is too long."""
    line = sys.stdin.buffer.readline(MAX_BYTES + 1)
    if len(line) > MAX_BYTES:
        raise _too_much()
    return line


def can_ask() -> bool:
    """Whether a person sees a question and can answer it."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def is_agreed(question: str) -> bool:
    sys.stderr.write(f"{question} [y/N] ")
    sys.stderr.flush()
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _too_much() -> CommandError:
    hint = "No member takes a request as large as that. Is it the right file?"
    return CommandError(f"stdin has more than {MAX_BYTES >> 30} GiB", hint, EXIT_BAD_INPUT)
