"""Runs a command line, and turns its errors into a message and an exit code."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress

from raftkv.cli.commands.tables import RAFTKV
from raftkv.cli.framework.connection import warn_about_env_file
from raftkv.cli.framework.program import EXIT_INTERRUPTED, EXIT_OK, error_text, program_name
from raftkv.cli.framework.runner import dispatch
from raftkv.cli.output.stdio import write_stderr
from raftkv.errors import StartError, UsageError


def run(argv: Sequence[str]) -> int:
    """The exit code of `raftkv argv…`. Expected errors are written to stderr; only unexpected ones are raised."""
    code = EXIT_OK
    try:
        code = _dispatch(argv)
        sys.stdout.flush()
        if code != EXIT_OK:
            warn_about_env_file()
    except StartError as error:
        with suppress(BrokenPipeError):  # for example `raftkv get x 2>&1 | true`
            _report(error, argv)
        return error.exit_code
    except KeyboardInterrupt:
        with suppress(BrokenPipeError):  # Ctrl-C has also stopped the reader
            write_stderr("raftkv: interrupted\n")
        return EXIT_INTERRUPTED
    except BrokenPipeError:  # for example `raftkv serve --help | head`
        return code
    except OSError as failure:
        from raftkv.system.remedies import remedy_for

        remedy = remedy_for(failure)
        if not remedy:
            raise
        write_stderr(error_text(f"operating system error: {failure}", remedy))
        return StartError.exit_code
    finally:
        _drop_unwritable_output()
    return code


def _dispatch(argv: Sequence[str]) -> int:
    if program_name() == "raftkv":
        return dispatch(RAFTKV, argv)
    from raftkv.cli import drop_in

    return drop_in.run(argv)


def _report(error: StartError, argv: Sequence[str]) -> None:
    write_stderr(error_text(error.text, error.hint))
    if isinstance(error, UsageError) and "--help" not in error.hint:
        names = [command.name for command in RAFTKV.listed] if program_name() == "raftkv" else []
        topic = f" {argv[0]}" if argv and argv[0] in names else ""
        write_stderr(f"See `{program_name()}{topic} --help`.\n")
    warn_about_env_file()


def _drop_unwritable_output() -> None:
    """The interpreter flushes stdout when it exits. If that failed, the exit code would become 120."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
