"""Runs or parses a raftkv command line in this process, or runs it in another."""

import shlex
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from raftkv.cli.commands.tables import RAFTKV
from raftkv.cli.framework.command import Command, Group, find, flags_of
from raftkv.cli.framework.flags import ParsedArgs, read
from raftkv.cli.framework.runner import dispatch
from raftkv.system.launcher.command import clean_environment

Run = Callable[..., subprocess.CompletedProcess[bytes]]
"""`run("put", "k", stdin=b"v")`: a command for a certain member."""


def run_cli(
    argv: Sequence[str], stdin: bytes = b"", cwd: Path | None = None, environ: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Runs `raftkv argv...` in a process of its own."""
    command, variables = [sys.executable, "-m", "raftkv", *argv], {**clean_environment(), **(environ or {})}
    return subprocess.run(command, input=stdin, capture_output=True, cwd=cwd, env=variables, check=False)


def raftkv_script(directory: Path) -> Path:
    """`directory/raftkv`: the command as one file, for the PATH of a shell."""
    script = directory / "raftkv"
    script.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m raftkv "$@"\n')
    script.chmod(0o755)
    return script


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
