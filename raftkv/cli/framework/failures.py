"""Command errors and etcdctl's exit codes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftkv.cli.framework.program import error_text, program_name
from raftkv.cli.output.stdio import write_stderr
from raftkv.errors import StartError
from raftkv.tools.remedies import described, remedy

EXIT_FAILED: Final = 1
EXIT_BAD_CONNECTION: Final = 2
EXIT_BAD_INPUT: Final = 3
"""The input of `txn` or `watch -i` is invalid."""
EXIT_BAD_VALUE: Final = 4
"""A flag has an unsupported value."""
EXIT_WATCH_CANCELED: Final = 5
EXIT_BAD_ARGUMENTS: Final = 128


class CommandError(StartError):
    """An error with one of etcdctl's exit codes."""

    def __init__(self, text: str, hint: str = "", code: int = EXIT_FAILED) -> None:
        super().__init__(text, hint)
        self.exit_code = code


class ArgumentError(CommandError):
    """The framework rejects the command line. `code` is etcdctl's; an admin command exits with 2 instead."""


def print_error(text: str, hint: str = "") -> None:
    """Report an error after which the command continues, even if stderr is closed."""
    with suppress(BrokenPipeError):
        write_stderr(error_text(text, hint))


def exit_code(text: str, otherwise: int) -> int:
    """The exit code for a client error. A wrong password is a bad connection: etcdctl logs in as it connects."""
    return EXIT_BAD_CONNECTION if "authentication failed" in text else otherwise


@contextmanager
def failing_on_closed_output(hint: str) -> Iterator[None]:
    """For work that is left incomplete if its output is closed, as by `| head`. Other commands exit with 0 then."""
    try:
        yield
    except BrokenPipeError:
        raise CommandError("stopped because the output was closed", hint) from None


@contextmanager
def translating_client_errors(code: int) -> Iterator[None]:
    """Turn the client's errors into a CommandError with this exit code and a hint."""
    try:
        yield
    except (StartError, OSError):
        raise
    except UnicodeEncodeError:
        raise CommandError("an argument is not UTF-8", "Only keys and values may contain other bytes", code) from None
    except Exception as failure:
        from raftkv.client import EtcdError, OutcomeUnknown
        from raftkv.client._errors import is_absent

        if not isinstance(failure, EtcdError):
            raise
        text = described(failure)
        unknown = "The request may or may not have been applied. Check before you retry"
        hint = unknown if isinstance(failure, OutcomeUnknown) else remedy(text)
        if is_absent(failure) and program_name() == "etcdctl":
            text = f"context deadline exceeded: {text}"  # all that etcdctl says, so scripts look for it
        raise CommandError(text, hint, exit_code(text, code)) from failure


@contextmanager
def translating_storage_errors(failed: str, hint: str = "") -> Iterator[None]:
    """Turn disk, backend, WAL and decryption errors into a StartError. `failed` is the prefix for an OSError."""
    from raftkv.storage.backend.errors import BackendError
    from raftkv.storage.encryption import CorruptCiphertext, EncryptionError
    from raftkv.storage.wal.errors import WalError
    from raftkv.system.remedies import remedy_for

    try:
        yield
    except BrokenPipeError:
        raise
    except (OSError, BackendError, WalError) as failure:
        text = f"{failed}: {failure}" if isinstance(failure, OSError) else str(failure)
        raise StartError(text, ". ".join(filter(None, (remedy_for(failure), hint)))) from failure
    except EncryptionError as failure:
        raise StartError(failure.text, failure.hint) from failure
    except CorruptCiphertext as failure:
        raise StartError(str(failure), "Use another snapshot") from failure
