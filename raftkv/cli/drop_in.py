"""The program under the names `etcd`, `etcdctl` and `etcdutl`: which commands each name has, and their exit codes."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from raftkv.cli.framework.program import EXIT_OK, program_name
from raftkv.cli.main import COMMANDS, command_first, find, listing
from raftkv.errors import StartError, UsageError

_SERVE_DEFAULTS: Final = ("--convert-etcd-data", "--log-format=json")

_PROXY: Final = "Run it from an etcd release, or give clients the addresses of the members"
_COMPLETION: Final = "`raftkv completion` sets it up for the name raftkv"
_UNSUPPORTED: Final[Mapping[str, Mapping[str, str]]] = {
    "etcd": {"gateway": _PROXY, "grpc-proxy": _PROXY},
    "etcdctl": {
        "check": "Run it with the etcdctl of an etcd release, or try `raftkv doctor`",
        "options": "`etcdctl get --help` lists the flags that all commands take",
        "completion": _COMPLETION,
    },
    "etcdutl": {
        "migrate": "It rewrites etcd's own files. For raftkv's, see docs/operations/upgrading.md",
        "completion": _COMPLETION,
    },
}
"""Program -> command of the real one -> what to do instead."""

_ETCDUTL_COMMANDS: Final[Mapping[str, str]] = {
    "snapshot": "Inspect and restore snapshots: status, restore.",
    "hashkv": "Print the hash of the keys and revisions in a snapshot.",
    "defrag": "Defragment the store of a stopped member.",
    "version": "Print the version.",
}

_OVERVIEW: Final = """\
{name}: raftkv, standing in for etcd's program of this name.

Usage:
  {name} <command> [arguments]

{commands}
`{name} <command> --help` explains a command.
"""

_ARG_START: Final = 45
"""Index of arg_start among the fields that follow the command name in /proc/self/stat; arg_end is next."""


def dispatch(argv: Sequence[str]) -> int:
    """The exit code of the command line. Raises StartError."""
    if program_name() == "etcd":
        return _etcd(argv)
    try:
        return _tool(argv)
    except UsageError as error:
        error.exit_code = 1  # to scripts for etcdctl, 2 means a bad connection
        raise


def _etcd(argv: Sequence[str]) -> int:
    from raftkv.cli.commands import serve

    _reject_unsupported(argv[0] if argv else "")
    _set_process_title(["etcd", *argv])
    return serve.run(argv, defaults=_SERVE_DEFAULTS)


def _set_process_title(words: Sequence[str]) -> None:
    """Drops the interpreter's path from what `ps` shows. Start scripts find the server with `pgrep -f ^etcd`."""
    title = b"\0".join(map(os.fsencode, words))
    with suppress(OSError), open("/proc/self/stat", "rb") as stat, open("/proc/self/mem", "r+b", 0) as memory:
        start, end = map(int, stat.read().rpartition(b")")[2].split()[_ARG_START : _ARG_START + 2])
        if len(title) < end - start:
            memory.seek(start)
            memory.write(title.ljust(end - start, b"\0"))


def _tool(argv: Sequence[str]) -> int:
    name, rest = command_first(argv or ["help"])
    if name == "help":
        if not rest or rest[0].startswith("-"):
            sys.stdout.write(_OVERVIEW.format(name=program_name(), commands=listing(_sections())))
            return EXIT_OK
        name, rest = rest[0], [*rest[1:], "--help"]
    _reject_unsupported(name)
    run = _etcdctl_command(name) if program_name() == "etcdctl" else _etcdutl_command(name)
    if run is None:
        problem = f"unknown flag {name}, or no command follows it" if name[:1] == "-" else f"unknown command {name!r}"
        raise UsageError(problem, f"See `{program_name()} --help`")
    return run(rest)


def _reject_unsupported(name: str) -> None:
    instead = _UNSUPPORTED[program_name()].get(name)
    if instead is not None:
        raise StartError(f"this {program_name()} is raftkv, which does not support `{name}`", instead)


def _etcdctl_command(name: str) -> Callable[[Sequence[str]], int] | None:
    """Not raftkv's `backup` or `serve`: an old script that says `etcdctl backup` means something else."""
    if name.startswith("-") or (name in COMMANDS and name not in ("snapshot", "version")):
        return None
    return find(name).run


def _etcdutl_command(name: str) -> Callable[[Sequence[str]], int] | None:
    if name == "defrag":
        from raftkv.cli.commands import defrag

        return defrag.run
    if name == "hashkv":
        return lambda argv: find("snapshot").run(["hashkv", *argv])
    return find(name).run if name in _ETCDUTL_COMMANDS else None


def _sections() -> dict[str, list[tuple[str, str]]]:
    if program_name() == "etcdutl":
        return {"Commands": list(_ETCDUTL_COMMANDS.items())}
    from raftkv.cli.commands.tables import SECTIONS
    from raftkv.cli.framework.command import Group

    sections = {
        title: [(verb.name, f"{verb.summary}.") for verb in verbs if isinstance(verb, Group) or not verb.is_own]
        for title, verbs in SECTIONS.items()
    }
    return sections | {"Others": [(name, COMMANDS[name].summary) for name in ("snapshot", "version")]}
