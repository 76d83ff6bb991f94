"""The program under the names `etcd`, `etcdctl` and `etcdutl`: the commands and exit codes of each."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from raftkv.cli.commands.tables.etcd_tools import ETCD_TOOLS
from raftkv.cli.commands.tables.local import SERVE, SERVE_SYNTAX
from raftkv.cli.framework.program import program_name
from raftkv.cli.framework.runner import dispatch
from raftkv.errors import StartError, UsageError, require_linux

_ETCD_DEFAULTS: Final = ("--convert-etcd-data", "--log-format=json")
_ETCD: Final = SERVE._replace(
    name="",
    details=f"{SERVE_SYNTAX} Under this name, the defaults are --log-format=json and --convert-etcd-data=true.",
    examples=tuple(example.replace("raftkv serve", "etcd") for example in SERVE.examples),
)

_ARG_START: Final = 45
"""Index of arg_start among the fields that follow the command name in /proc/self/stat; arg_end is next."""


def run(argv: Sequence[str]) -> int:
    """The exit code of the command line. Raises StartError."""
    if program_name() == "etcd":
        return _etcd(argv)
    try:
        return dispatch(ETCD_TOOLS[program_name()], argv or ["help"])
    except UsageError as error:
        error.exit_code = 1  # to scripts for etcdctl, 2 means a bad connection
        raise


def _etcd(argv: Sequence[str]) -> int:
    require_linux("`etcd`")
    from raftkv.cli.commands import serve

    if argv and argv[0] in ("gateway", "grpc-proxy"):
        hint = "Run it from an etcd release, or give clients the addresses of the members"
        raise StartError(f"this etcd is raftkv, which does not support `{argv[0]}`", hint)
    _set_process_title(["etcd", *argv])
    return serve.run(argv, _ETCD, _ETCD_DEFAULTS)


def _set_process_title(words: Sequence[str]) -> None:
    """Remove the interpreter's path from the output of `ps`. Start scripts find the server with `pgrep -f ^etcd`."""
    title = b"\0".join(map(os.fsencode, words))
    with suppress(OSError), open("/proc/self/stat", "rb") as stat, open("/proc/self/mem", "r+b", 0) as memory:
        start, end = map(int, stat.read().rpartition(b")")[2].split()[_ARG_START : _ARG_START + 2])
        if len(title) < end - start:
            memory.seek(start)
            memory.write(title.ljust(end - start, b"\0"))
