"""What a verb is: everything that its help, its completion and its run need to know of it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple, TypeVar

from raftkv.cli.framework.connection import GLOBAL_FLAGS
from raftkv.cli.framework.failures import EXIT_FAILED
from raftkv.cli.framework.flags import Flag, by_name

MESSAGES: Final = frozenset({"simple", "json", "fields", "protobuf"})
WITHOUT_FIELDS: Final = frozenset({"simple", "json", "protobuf"})
WITHOUT_PROTOBUF: Final = frozenset({"simple", "json", "fields"})
TABLES: Final = frozenset({"simple", "json", "fields", "table"})
EVERY_FORMAT: Final = frozenset({"simple", "json", "fields", "protobuf", "table"})

HELP: Final = Flag("help", "explain this command", short="h")


class Verb(NamedTuple):
    name: str
    usage: str
    """Its arguments."""
    summary: str
    """What it does, for lists of commands. No full stop."""
    run: str
    """`module:function`, below this package. The function takes a Session and returns the exit code, or None for 0."""
    flags: tuple[Flag, ...] = ()
    details: str = ""
    examples: tuple[str, ...] = ()
    formats: frozenset[str] = MESSAGES
    """Those of --write-out, as etcdctl has them for this command."""
    takes: tuple[str, ...] = ()
    """What its arguments name, for the completion. The last one may be repeated."""
    failure_code: int = EXIT_FAILED
    """Exit code if the server refuses."""
    is_own: bool = False
    """etcdctl has no such command."""


class Group(NamedTuple):
    name: str
    summary: str
    verbs: tuple[Verb, ...]

    def find(self, name: str) -> Verb | None:
        """By its name, or the beginning of its name."""
        return find_by_beginning(name, self.verbs)


C = TypeVar("C", Verb, "Verb | Group")


def find_by_beginning(name: str, commands: Iterable[C]) -> C | None:
    """By its name, or by the beginning of its name as in etcdctl. A beginning that means one command of etcdctl never
    means one of raftkv's own."""
    found = [command for command in commands if command.name.startswith(name)]
    exact = [command for command in found if command.name == name]
    of_etcdctl = [command for command in found if isinstance(command, Group) or not command.is_own]
    return next((each[0] for each in (exact, of_etcdctl, found) if len(each) == 1), None)


def flags_of(command: Verb | Group) -> dict[str, Flag]:
    """Those of a group are the flags of all its verbs."""
    verbs = command.verbs if isinstance(command, Group) else (command,)
    return by_name(GLOBAL_FLAGS, *(verb.flags for verb in verbs), (HELP,))
