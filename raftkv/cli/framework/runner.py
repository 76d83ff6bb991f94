"""Runs a verb: reads its command line, and turns its failures into messages and exit codes."""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Sequence

from raftkv.cli.framework.command import Group, Verb, flags_of
from raftkv.cli.framework.connection import show_settings, with_environment
from raftkv.cli.framework.failures import CommandError, explained
from raftkv.cli.framework.flags import first_argument, read
from raftkv.cli.framework.program import EXIT_OK, program_name
from raftkv.cli.framework.session import Session
from raftkv.config.nearest import nearest


def run(command: Verb | Group, argv: Sequence[str], words: str = "") -> int:
    """The exit code. `words`: the names of the groups that the verb is in. Raises StartError."""
    words = f"{words} {command.name}".strip()
    if isinstance(command, Group):
        return _run_group(command, argv, words)
    args = read(argv, flags_of(command), words)
    if args["help"]:
        return _explain(command, words)
    args = with_environment(args, os.environ)
    if args["debug"]:
        show_settings(args)
    session = Session(args, command.formats)
    with explained(command.failure_code):
        module, function = command.run.split(":")
        code = getattr(importlib.import_module(f"raftkv.cli.commands.{module}"), function)(session)
    return code or EXIT_OK


def _run_group(group: Group, argv: Sequence[str], words: str) -> int:
    """Flags may come before the name of the verb."""
    at = first_argument(argv, flags_of(group))
    if at is None:
        return _explain(group, words)
    verb = group.find(argv[at])
    if verb is None:
        match = nearest(argv[at], [each.name for each in group.verbs], 0.6)
        hint = f"Did you mean {match}?" if match else f"See `{program_name()} {words} --help`"
        raise CommandError(f"unknown command {argv[at]!r} of `{program_name()} {words}`", hint)
    return run(verb, [*argv[:at], *argv[at + 1 :]], words)


def _explain(command: Verb | Group, words: str) -> int:
    from raftkv.cli.framework.help import usage

    sys.stdout.write(usage(command, words))
    return EXIT_OK
