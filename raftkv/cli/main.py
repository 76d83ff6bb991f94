"""Finds the sub-command, runs it, and turns errors into a message and an exit code."""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.framework.program import EXIT_INTERRUPTED, EXIT_OK, Command, error_text, program_name
from raftkv.errors import StartError, UsageError

if TYPE_CHECKING:
    from raftkv.cli.framework.command import Group, Verb
    from raftkv.cli.framework.flags import Flag

_OVERVIEW: Final = """\
raftkv: a Raft-replicated key-value store that speaks etcd's v3 API.

Usage:
  raftkv <command> [arguments]

{commands}
Try it:
  raftkv serve --data-dir=/tmp/raftkv         one member
  raftkv put greeting hello                   in another terminal
  raftkv get greeting
  raftkv cluster start                        three members on this machine

`raftkv help <command>` or `raftkv <command> --help` explains a command.
Commands that etcdctl has take the same flags and print the same.
"""


def _help(argv: Sequence[str]) -> int:
    if not argv or _SHORTHANDS.get(argv[0]) == "help":
        sys.stdout.write(overview())
        return EXIT_OK
    command = find(argv[0])
    if len(argv) > 1:
        return command.run([*argv[1:], "--help"])
    sys.stdout.write(command.usage())
    return EXIT_OK


def overview() -> str:
    """In a pipe, where something may search it, a line for each command."""
    from raftkv.cli.commands.tables import SECTIONS

    sections = {"Commands": [(command.name, command.summary) for command in COMMANDS.values()]}
    for title, verbs in SECTIONS.items():
        sections[title] = [(verb.name, f"{verb.summary}.") for verb in verbs]
    return _OVERVIEW.format(commands=listing(sections))


def listing(sections: Mapping[str, Sequence[tuple[str, str]]]) -> str:
    """`sections`: title -> names and summaries of commands."""
    return "\n".join(
        f"{title}:\n" + "".join(f"{_folded(f'  {name:<12}{summary}')}\n" for name, summary in lines)
        for title, lines in sections.items()
    )


def _folded(line: str) -> str:
    if not sys.stdout.isatty():
        return line
    import shutil
    import textwrap

    return textwrap.fill(line, max(40, shutil.get_terminal_size().columns), subsequent_indent=" " * 14)


def _late(name: str, summary: str, module_name: str = "") -> Command:
    """A command whose module is imported only when it runs: `get` needs no server, and a server needs no `get`."""

    def module() -> Any:
        return importlib.import_module(module_name or f"raftkv.cli.commands.{name}")

    return Command(name, summary, lambda argv: int(module().run(argv)), lambda: str(module().usage()))


COMMANDS: Final[Mapping[str, Command]] = {
    command.name: command
    for command in (
        _late("serve", "Start a member."),
        _late("cluster", "Run a cluster on this machine, for development and to try out failures."),
        _late("snapshot", "Save, inspect and restore backups."),
        _late("backup", "Keep a backup that is seconds old, and restore any moment of it."),
        _late("rebuild", "Replace the damaged store of a member by a copy of another member's."),
        _late("doctor", "Check whether a disk or a network is fit for a member."),
        _late("completion", "Let a shell complete commands, flags and keys.", "raftkv.cli.commands.completion.command"),
        _late("version", "Print the versions."),
        Command("help", "Explain a command.", _help, overview),
    )
}
"""Name -> command, in the order of the overview. The verbs, which call a server, are in `verbs.tables`."""

_SHORTHANDS: Final[Mapping[str, str]] = {
    "-h": "help",
    "-help": "help",
    "--help": "help",
    "--version": "version",
}


def _dispatch(argv: Sequence[str]) -> int:
    if not argv:
        sys.stderr.write(overview())
        return UsageError.exit_code
    name, rest = command_first(argv)
    return find(name).run(rest)


def run(argv: Sequence[str], dispatch: Callable[[Sequence[str]], int] = _dispatch) -> int:
    """The exit code of `raftkv argv…`. Writes expected errors to stderr; raises only unexpected ones."""
    code = EXIT_OK
    try:
        code = dispatch(argv)
        sys.stdout.flush()
    except StartError as why:
        with suppress(BrokenPipeError):  # for example `raftkv get x 2>&1 | true`
            _report(why, argv[0] if argv else "")
        return why.exit_code
    except KeyboardInterrupt:
        with suppress(BrokenPipeError):  # Ctrl-C has ended the reader, too
            sys.stderr.write("raftkv: interrupted\n")
        return EXIT_INTERRUPTED
    except BrokenPipeError:  # for example `raftkv serve --help | head`
        return code
    except OSError as failure:
        from raftkv.system.remedies import remedy_for

        remedy = remedy_for(failure)
        if not remedy:
            raise
        sys.stderr.write(error_text(f"the operating system refused a request: {failure}", remedy))
        return StartError.exit_code
    finally:
        _drop_unwritable_output()
    return code


def _drop_unwritable_output() -> None:
    """At its end the interpreter writes what is left for stdout. If that fails, the exit code becomes 120."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _report(why: StartError, name: str) -> None:
    sys.stderr.write(error_text(why.text, why.hint))
    if isinstance(why, UsageError) and "--help" not in why.hint:
        if program_name() != "raftkv":
            sys.stderr.write(f"See `{program_name()} --help`.\n")
            return
        command, topic = (name, f" {name}") if name in COMMANDS else ("<command>", "")
        sys.stderr.write(f"Usage: raftkv {command} [arguments]; see `raftkv help{topic}`.\n")


def command_first(argv: Sequence[str]) -> tuple[str, Sequence[str]]:
    """The name of the command, and the other words. As in etcdctl, its flags may come before it."""
    if not argv[0].startswith("-") or argv[0] in _SHORTHANDS:
        return _SHORTHANDS.get(argv[0], argv[0]), argv[1:]
    from raftkv.cli.framework.connection import GLOBAL
    from raftkv.cli.framework.flags import are_flags, first_argument

    # Only the flags of a command tell whether a word is its name or a value, as in `--data-dir backup snapshot`.
    names = (at for at, word in enumerate(argv) if not word.startswith("-"))
    at = next((at for at in names if are_flags(argv[:at], _flags_of(argv[at]))), None)
    if at is None and argv[0].lstrip("-").partition("=")[0] in (*GLOBAL, "w", "o", "d"):
        at = first_argument(argv, GLOBAL)  # the command says what is wrong with the flags
    if at is None:
        return argv[0], argv[1:]
    return argv[at], [*argv[:at], *argv[at + 1 :]]


def _flags_of(name: str) -> Mapping[str, Flag]:
    """The flags that may come before a command of this name."""
    from raftkv.cli.commands.tables import VERBS
    from raftkv.cli.framework.command import find_by_beginning, flags_of
    from raftkv.cli.framework.connection import GLOBAL

    if name == "snapshot" or program_name() == "etcdutl":  # its commands take flags of `snapshot`
        from raftkv.cli.commands.snapshot import all_flags

        return all_flags()
    verb = None if name in COMMANDS else find_by_beginning(name, VERBS.values())
    return GLOBAL if verb is None else flags_of(verb)


def find(name: str) -> Command:
    command = COMMANDS.get(name)
    if command is not None:
        return command
    if name == "__complete":  # what the script of `raftkv completion` calls
        from raftkv.cli.commands.completion.command import answer

        return Command(name, "", lambda argv: answer(COMMANDS, argv), overview)
    if name.startswith("-"):
        raise UsageError(f"{name} is given before a command", f"To start a member, write: raftkv serve {name} …")
    from raftkv.cli.commands.tables import KV, VERBS
    from raftkv.cli.framework.command import find_by_beginning

    verb = KV if name == KV.name else find_by_beginning(name, VERBS.values())
    if verb is not None:
        return _of_verb(verb)
    from raftkv.config.nearest import nearest

    match = nearest(name, (*COMMANDS, *VERBS), 0.6)
    raise UsageError(f"unknown command {name!r}", f"Did you mean {match}?" if match else "")


def _of_verb(verb: Verb | Group) -> Command:
    def run_verb(argv: Sequence[str]) -> int:
        from raftkv.cli.framework.runner import run as run_it

        return run_it(verb, argv)

    def usage() -> str:
        from raftkv.cli.framework.help import usage as usage_of

        return usage_of(verb)

    return Command(verb.name, verb.summary, run_verb, usage)
