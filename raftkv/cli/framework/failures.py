"""What a verb reports when it fails: the exit codes of etcdctl, and what to do about each error."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftkv.cli.framework.program import error_text
from raftkv.errors import StartError
from raftkv.tools.remedies import described, remedy

EXIT_FAILED: Final = 1
EXIT_BAD_CONNECTION: Final = 2
EXIT_BAD_INPUT: Final = 3
"""What was typed into `txn` or `watch -i`."""
EXIT_BAD_VALUE: Final = 4
"""A flag has a value that does not exist."""
EXIT_ENDED: Final = 5
"""The server has ended a watch."""
EXIT_BAD_ARGUMENTS: Final = 128


class CommandError(StartError):
    def __init__(self, text: str, hint: str = "", code: int = EXIT_FAILED) -> None:
        super().__init__(text, hint)
        self.exit_code = code


_UNKNOWN_OUTCOME: Final = "It is not known whether this was done. Look before you repeat it"


def complain(text: str, hint: str = "") -> None:
    """For a failure after which the command goes on, also when stderr has no reader."""
    with suppress(BrokenPipeError):
        sys.stderr.write(error_text(text, hint))


def exit_code(text: str, otherwise: int) -> int:
    """What a command exits with after an error with this text. A wrong password counts as a bad connection, because
    etcdctl logs in when it connects."""
    return EXIT_BAD_CONNECTION if "authentication failed" in text else otherwise


@contextmanager
def read_to_the_end(hint: str) -> Iterator[None]:
    """For work in several steps. When its output is closed, as by `| head`, it stops, and that is no success."""
    try:
        yield
    except BrokenPipeError:
        raise CommandError("the output has no reader any more, so this has stopped", hint) from None


@contextmanager
def explained(code: int) -> Iterator[None]:
    """Turns errors of the client into a CommandError."""
    try:
        yield
    except (StartError, OSError):
        raise
    except UnicodeEncodeError:
        raise CommandError("an argument is not UTF-8", "Only keys and values may have other bytes", code) from None
    except Exception as failure:
        from raftkv.client import EtcdError, OutcomeUnknown

        if not isinstance(failure, EtcdError):
            raise
        text = described(failure)
        hint = _UNKNOWN_OUTCOME if isinstance(failure, OutcomeUnknown) else remedy(text)
        raise CommandError(text, hint, exit_code(text, code)) from failure
