"""What all sub-commands share: their shape, exit codes and the name of the program."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

EXIT_OK: Final = 0
EXIT_INTERRUPTED: Final = 130
"""128 + SIGINT."""


class Command(NamedTuple):
    name: str
    summary: str
    """One line of `raftkv --help`."""
    run: Callable[[Sequence[str]], int]
    """Takes the arguments after the command's name and returns the exit code. May raise StartError."""
    usage: Callable[[], str]
    """The full help text of the command."""


def program_name() -> str:
    """The name that this process was started under, if it is one of etcd's programs; otherwise "raftkv"."""
    name = os.path.basename(sys.argv[0])  # importing pathlib would slow down every command
    return name if name in ("etcd", "etcdctl", "etcdutl") else "raftkv"


def error_text(text: str, hint: str = "") -> str:
    """The lines for stderr. etcd's tools begin theirs with "Error:", and scripts look for that."""
    prefix = "Error: " if program_name() in ("etcdctl", "etcdutl") else "raftkv: "
    return f"{prefix}{text}\n" + (f"{' ' * len(prefix)}{hint}\n" if hint else "")
