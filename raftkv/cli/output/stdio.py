"""Writes text to stdout and stderr. Any of it may quote a name that a client chose, so commands never write to them
directly."""

from __future__ import annotations

import sys

from raftkv.display.escape import visible


def write_stdout(text: str) -> None:
    """A pipe gets the text unchanged, because a program reads it."""
    sys.stdout.write(visible(text) if sys.stdout.isatty() else text)


def say(text: str) -> None:
    write_stdout(f"{text}\n")


def write_stderr(text: str) -> None:
    """Always escaped: if it is not a terminal, it is somebody's log."""
    sys.stderr.write(visible(text))
