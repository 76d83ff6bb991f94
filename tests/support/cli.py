"""Runs or parses a raftkv command line in this process."""

from raftkv.cli.commands.tables import RAFTKV
from raftkv.cli.framework.command import Command, Group, find, flags_of
from raftkv.cli.framework.flags import ParsedArgs, read
from raftkv.cli.framework.runner import dispatch


def run_raising(*argv: str) -> int:
    """Like `raftkv.cli.main.run`, but errors are raised instead of printed."""
    return dispatch(RAFTKV, argv)


def command_of(*argv: str) -> tuple[Command, tuple[str, ...]]:
    """The command that the first words name, and the other words."""
    command = find(argv[0], RAFTKV.commands)
    if isinstance(command, Group):
        command, argv = find(argv[1], command.commands), argv[1:]
    assert isinstance(command, Command), argv
    return command, argv[1:]


def parse(*argv: str) -> ParsedArgs:
    command, rest = command_of(*argv)
    return read(rest, flags_of(command), command.name)
