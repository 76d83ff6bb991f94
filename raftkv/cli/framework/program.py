"""The name that the program runs under, and the error format that goes with it."""

from __future__ import annotations

import os
import sys
from typing import Final

EXIT_OK: Final = 0
EXIT_INTERRUPTED: Final = 130
"""128 + SIGINT."""


def program_name() -> str:
    """The name that this process was started under if it is etcd, etcdctl or etcdutl; otherwise "raftkv"."""
    name = os.path.basename(sys.argv[0])  # importing pathlib would slow down every command
    return name if name in ("etcd", "etcdctl", "etcdutl") else "raftkv"


def error_text(text: str, hint: str = "") -> str:
    """An error as it is written to stderr. etcd's tools prefix theirs with "Error:", and scripts match on that."""
    prefix = "Error: " if program_name() in ("etcdctl", "etcdutl") else "raftkv: "
    text = text.removeprefix(prefix)  # a member's errors that etcd does not have start with "raftkv: " too
    return f"{prefix}{text}\n" + (f"{' ' * len(prefix)}{hint}\n" if hint else "")
