"""Errors that the user can correct.

The command line prints `text` and `hint` without a traceback, and exits with `exit_code`.
"""

import sys


class StartError(Exception):
    """A command failed for a reason that the user can correct.

    text: what happened and why, in one sentence. hint: what to do about it; may be empty.
    """

    exit_code: int = 1

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.hint = hint

    def __str__(self) -> str:
        return f"{self.text}. {self.hint}" if self.hint else self.text


class ConfigError(StartError):
    """A setting has an unusable value, or contradicts another one."""


class UsageError(ConfigError):
    """The command line is invalid: an unknown flag, or a missing or malformed value."""

    exit_code = 2


def require_linux(what: str) -> None:
    """Raises StartError on any other system. Members, and the tools for their files, use Linux's own system calls."""
    if sys.platform != "linux":
        raise StartError(
            f"{what} needs Linux",
            "`deploy/cluster.sh up` starts a cluster with Docker Compose, and its image has every command. "
            "See docs/operations/setup.md#platforms",
        )


def require_64_bits() -> None:
    """Raises StartError on a 32-bit Python, whose address space is too small for the map of a store."""
    if sys.maxsize < 1 << 32:
        raise StartError("this Python is 32-bit, so a member cannot map its store into memory: use a 64-bit Python")
