"""Finds the command that a command line names, parses its flags and runs it."""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from raftkv.cli.framework.command import SIMPLE_ONLY, Command, Group, Program, find, flags_of
from raftkv.cli.framework.connection import GLOBAL, print_global_flags, with_environment
from raftkv.cli.framework.failures import ArgumentError, translating_client_errors
from raftkv.cli.framework.flags import Flag, ParsedArgs, first_positional, read, see_help
from raftkv.cli.framework.help import command_help, program_help
from raftkv.cli.framework.program import EXIT_OK, program_name
from raftkv.cli.framework.session import Session
from raftkv.cli.framework.suggestions import did_you_mean
from raftkv.cli.output.stdio import write_stderr, write_stdout
from raftkv.errors import StartError, UsageError, require_linux

_SHORTHANDS: Final = {"-h": "help", "-help": "help", "--help": "help", "--version": "version"}


def dispatch(program: Program, argv: Sequence[str]) -> int:
    """Run a command line and return its exit code. Raises StartError."""
    if not argv:
        write_stderr(program_help(program))
        return UsageError.exit_code
    name, rest = _split_command(program, argv)
    if name == "help":
        write_stdout(_help_topic(program, rest))
        return EXIT_OK
    command = _top_level(program, name)
    with _usage_exit_code(command):
        return _run(command, rest, command.name)


def _split_command(program: Program, argv: Sequence[str]) -> tuple[str, Sequence[str]]:
    """The name of the command, and the other words. As in etcdctl, flags may come before the name."""
    if not argv[0].startswith("-") or argv[0] in _SHORTHANDS:
        return _SHORTHANDS.get(argv[0], argv[0]), argv[1:]

    # Only a command's own flags decide whether a word is its name or a value, as in `--data-dir backup snapshot`.
    def is_name(at: int) -> bool:
        command = find(argv[at], program.commands)
        return _are_flags(argv[:at], {**GLOBAL, **(flags_of(command) if command else {})})

    at = next((at for at, word in enumerate(argv) if not word.startswith("-") and is_name(at)), None)
    if at is None and argv[0].lstrip("-").partition("=")[0] in (*GLOBAL, "w", "o", "d"):
        at = first_positional(argv, GLOBAL)  # the command will report the invalid flag
    return (argv[0], argv[1:]) if at is None else (argv[at], [*argv[:at], *argv[at + 1 :]])


def _are_flags(words: Sequence[str], table: Mapping[str, Flag]) -> bool:
    try:
        return not read(words, table, "").positional
    except ArgumentError:
        return False


def _top_level(program: Program, name: str) -> Command | Group:
    """Raises StartError."""
    if name in program.unsupported:
        raise StartError(f"this {program_name()} is raftkv, which does not support `{name}`", program.unsupported[name])
    command = find(name, program.commands)
    if command is not None:
        return command
    if not name.startswith("-"):
        raise UsageError(f"unknown command {name!r}", did_you_mean(name, program.listed))
    hint = f"To start a member, run: raftkv serve {name} …" if program_name() == "raftkv" else ""
    raise UsageError(f"unknown flag {name}, or no command follows it", hint)


def _subcommand(group: Group, name: str) -> Command | Group:
    """Raises ArgumentError."""
    command = find(name, group.commands)
    if command is None:
        hint = did_you_mean(name, group.commands, group.name) or see_help(group.name)
        raise ArgumentError(f"unknown command {name!r} for `{program_name()} {group.name}`", hint)
    return command


@contextmanager
def _usage_exit_code(command: Command | Group) -> Iterator[None]:
    try:
        yield
    except ArgumentError as error:
        if command.is_admin:
            raise UsageError(error.text, error.hint) from None
        raise


def _run(command: Command | Group, argv: Sequence[str], path: str) -> int:
    """`path`: the full name of the command, such as "member add"."""
    table = flags_of(command)
    if isinstance(command, Group):
        at = first_positional(argv, table)
        if at is not None:
            subcommand = _subcommand(command, argv[at])
            return _run(subcommand, [*argv[:at], *argv[at + 1 :]], f"{path} {subcommand.name}")
        is_error = command.is_admin and not _asks_for_help(argv)
        (write_stderr if is_error else write_stdout)(command_help(command, path))
        return UsageError.exit_code if is_error else EXIT_OK
    if command.is_raw:
        return _load(command, path)(argv) or EXIT_OK
    if command.is_admin and _asks_for_help(argv):
        argv = ["--help"]  # even if the rest is invalid
    args = read(argv, table, path, is_strict=command.is_admin)
    if args["help"]:
        write_stdout(command_help(command, path))
        return EXIT_OK
    if command.is_admin:
        _check_argument_count(command, args, path)
        session = Session(args, frozenset())
    else:
        args = with_environment(args, os.environ)
        if args["debug"]:
            print_global_flags(args)
        session = Session(args, SIMPLE_ONLY if command.is_extension else command.formats)
    with translating_client_errors(command.failure_code), _lazy_imports(command):
        return _load(command, path)(session) or EXIT_OK


@contextmanager
def _lazy_imports(command: Command) -> Iterator[None]:
    """Imports take most of the time of a short command, which uses little of the client and of protobuf.

    Others import everything at their start, because an upgrade may replace the files while they run."""
    if sys.version_info >= (3, 15) and not command.is_admin and not command.keeps_running:
        mode = sys.get_lazy_imports()
        sys.set_lazy_imports_filter(_may_be_lazy)
        sys.set_lazy_imports("all")
        try:
            yield
        finally:
            sys.set_lazy_imports(mode)
            sys.set_lazy_imports_filter(None)
    else:
        yield


def _may_be_lazy(importer: str, _imported: str, _names: object) -> bool:
    """Generated modules import others only to register their messages. Other libraries may rely on such effects too."""
    return importer.startswith(("raftkv.", "google.protobuf.")) and not importer.endswith("_pb2")


def _asks_for_help(argv: Sequence[str]) -> bool:
    flags = argv[: argv.index("--")] if "--" in argv else argv
    return "-h" in flags or "--help" in flags


def _check_argument_count(command: Command, args: ParsedArgs, path: str) -> None:
    """In `usage`, [NAME] is optional and NAME... may be repeated. Raises ArgumentError."""
    names, count = command.usage.split(), len(args.positional)
    required = [name for name in names if not name.startswith("[")]
    if count < len(required):
        raise ArgumentError(f"missing argument {required[count].removesuffix('...')}", see_help(path))
    # `version --debug true`: a command without arguments tolerates values after the boolean flags that it ignores.
    switches = [flag for flag in command.flags if flag.is_ignored and not flag.kind.metavar and args.has(flag.name)]
    if count > (len(names) or len(switches)) and "..." not in command.usage:
        raise ArgumentError(f"unexpected argument {args.positional[len(names)]!r}", see_help(path))


def _load(command: Command, path: str) -> Any:
    if command.needs_linux:
        require_linux(f"`{program_name()} {path}`")
    module, function = command.run.split(":")
    return getattr(importlib.import_module(f"raftkv.cli.commands.{module}"), function)


def _help_topic(program: Program, words: Sequence[str]) -> str:
    """The output of `help WORDS...`. Raises StartError."""
    if not words or words[0].startswith("-") or words[0] == "help":
        return program_help(program)
    command = _top_level(program, words[0])
    at = first_positional(words[1:], flags_of(command))
    if not isinstance(command, Group) or at is None:
        return command_help(command, command.name)
    with _usage_exit_code(command):
        subcommand = _subcommand(command, words[1 + at])
    return command_help(subcommand, f"{command.name} {subcommand.name}")
