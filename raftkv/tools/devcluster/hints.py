"""Suggested commands, which can be pasted into a shell in the current directory."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from raftkv.system.paths import exists
from raftkv.tools.devcluster.directory import DEFAULT_SIZE, LocalCluster

DEFAULT_DIR: Final = Path("raftkv.cluster")


def typed(directory: Path, subcommand: str, *words: str) -> str:
    """`raftkv cluster SUBCOMMAND …` for the cluster in that directory."""
    where = [] if directory == DEFAULT_DIR else ["--dir", str(directory)]
    return shlex.join([program(), "cluster", subcommand, *words, *where])


def on_other_ports(cluster: LocalCluster, directory: Path) -> str:
    """The command that creates a cluster of the same size in `directory`, on ports that are probably free."""
    port = cluster.members[0].client_port
    words = ["--base-port", str(port + 10_000 if port < 50_000 else 12379)]
    if len(cluster.members) != DEFAULT_SIZE:
        words += ["--size", str(len(cluster.members))]
    return typed(directory, "start", *words)


def what_next(cluster: LocalCluster, needs_login: bool = False) -> str:
    """Commands to try after the first start of a cluster."""
    directory = cluster.directory
    rows = {
        typed(directory, "status", "--watch"): "watch the cluster (in a second terminal)",
        typed(directory, "kill", "leader"): "kill the leader; the others elect a new one",
        typed(directory, "start"): "start the stopped members",
        typed(directory, "isolate", "leader"): "cut the leader's links",
        typed(directory, "heal"): "restore all links",
        typed(directory, "stop"): "stop all members; data is kept",
        f'eval "$({typed(directory, "env")})"': "point clients at the members; then:",
        f"{shlex.quote(program())} put greeting hello{' --user root' if needs_login else ''}": "",
    }
    width = max(map(len, rows))
    return "\nTry:\n" + "\n".join(f"  {command:<{width}}   {what}".rstrip() for command, what in rows.items())


def how_to_undo(directory: Path, stopped: Sequence[str], paused: Sequence[str], has_link_faults: bool) -> Iterator[str]:
    """A line with a command for each kind of fault in force."""
    if has_link_faults:
        yield f"To restore the links: {typed(directory, 'heal')}"
    for subcommand, names in (("start", stopped), ("resume", paused)):
        if names:
            yield f"To {subcommand} {', '.join(names)}: {typed(directory, subcommand, *names)}"


def program() -> str:
    """`raftkv` if this environment's executable is on PATH or does not exist; otherwise the path to it."""
    ours = Path(sys.executable).parent / "raftkv"
    found = shutil.which("raftkv")
    if not exists(ours) or (found is not None and Path(found).resolve() == ours.resolve()):
        return "raftkv"
    return os.path.relpath(ours) if ours.is_relative_to(Path.cwd()) else str(ours)
