"""Command declarations: everything that dispatch, help and completion need, without importing the command."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from raftkv.cli.framework.connection import GLOBAL_FLAGS
from raftkv.cli.framework.failures import EXIT_FAILED
from raftkv.cli.framework.flags import Flag, by_name, choice_flag

# The --write-out formats that a command supports.
MESSAGES: Final = frozenset({"simple", "json", "fields", "protobuf"})
WITHOUT_FIELDS: Final = frozenset({"simple", "json", "protobuf"})
WITHOUT_PROTOBUF: Final = frozenset({"simple", "json", "fields"})
TABLES: Final = frozenset({"simple", "json", "fields", "table"})
EVERY_FORMAT: Final = frozenset({"simple", "json", "fields", "protobuf", "table"})
SIMPLE_ONLY: Final = frozenset({"simple"})

HELP: Final = Flag("help", "show help for this command", short="h")
OUTPUT: Final = choice_flag("output", "output format (text)", ("text", "json"), "o")
"""For admin commands. Client commands have it among the global flags."""


class Command(NamedTuple):
    name: str
    usage: str
    """Its positional arguments, such as "KEY [END]"."""
    summary: str
    """One line for command lists, without a full stop."""
    run: str
    """`module:function` in raftkv.cli.commands. It takes a Session and returns the exit code, or None for 0."""
    flags: tuple[Flag, ...] = ()
    details: str = ""
    """Paragraphs, separated by empty lines. They are rewrapped to the terminal; "- " starts a list item."""
    examples: tuple[str, ...] = ()
    formats: frozenset[str] = MESSAGES
    """The values of --write-out that etcdctl supports for this command."""
    takes: tuple[str, ...] = ()
    """How to complete each positional argument, such as "key" or "file". The last entry repeats."""
    failure_code: int = EXIT_FAILED
    """The exit code if the server rejects a request."""
    is_extension: bool = False
    """A client command that etcdctl does not have. It has none of etcdctl's formats but the plain one."""
    is_admin: bool = False
    """False: a client command, which follows etcdctl. It has the global flags and ETCDCTL_* variables, may be
    abbreviated, and checks its own arguments, with etcdctl's exit codes.

    True: it has only the flags that it declares, its arguments are counted against `usage`, and any invalid command
    line exits with 2."""
    needs_linux: bool = False
    """It runs members or opens their files. Other commands also work on macOS."""
    keeps_running: bool = False
    """A client command that may run for days. It does not import lazily."""
    is_raw: bool = False
    """`run` takes the unparsed arguments instead of a Session."""
    load_flags: Callable[[], Mapping[str, tuple[Flag, ...]]] | None = None
    """For help and completion of a raw command whose flags are slow to import: heading -> flags."""


class Group(NamedTuple):
    name: str
    summary: str
    commands: tuple[Command, ...]
    details: str = ""
    examples: tuple[str, ...] = ()

    @property
    def is_admin(self) -> bool:
        return self.commands[0].is_admin

    @property
    def is_extension(self) -> bool:
        return all(command.is_extension for command in self.commands)


class Program(NamedTuple):
    """The commands that are available under one program name."""

    summary: str
    sections: Mapping[str, tuple[Command | Group, ...]]
    """Heading in the help -> commands."""
    unlisted: tuple[Command | Group, ...] = ()
    """Available, but left out of the help."""
    details: str = ""
    examples: tuple[str, ...] = ()
    unsupported: Mapping[str, str] = {}
    """A command of the etcd program with this name -> what to do instead."""

    @property
    def listed(self) -> tuple[Command | Group, ...]:
        return tuple(command for commands in self.sections.values() for command in commands)

    @property
    def commands(self) -> tuple[Command | Group, ...]:
        return (*self.listed, *self.unlisted)


def find(name: str, commands: Iterable[Command | Group]) -> Command | Group | None:
    """By its name or, as in etcdctl, by an unambiguous prefix. A prefix that selects a command in etcdctl selects the
    same one here, even if an extension also matches."""
    found = [each for each in commands if each.name == name or (each.name.startswith(name) and not each.is_admin)]
    exact = [each for each in found if each.name == name]
    of_etcdctl = [each for each in found if not each.is_extension]
    return next((each[0] for each in (exact, of_etcdctl, found) if len(each) == 1), None)


def flags_of(command: Command | Group) -> dict[str, Flag]:
    """Every flag that it accepts. A group accepts the flags of all its subcommands."""
    commands = command.commands if isinstance(command, Group) else (command,)
    return by_name(() if command.is_admin else GLOBAL_FLAGS, *(each.flags for each in commands), (HELP,))
