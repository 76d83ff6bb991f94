"""Starting members of a local cluster, and waiting until they serve.

Owns the order: check all ports, so that nothing is started if one is taken; start all processes, because none can
serve before there is a quorum; then wait, until they serve or one of them ends.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from raftkv.errors import StartError
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember, reject_taken_ports
from raftkv.tools.devcluster.hints import on_other_ports
from raftkv.tools.devcluster.processes import State
from raftkv.tools.devcluster.view import View, look

WAIT_S: Final = 60.0
_POLL_S: Final = 0.1
_TAIL_LINES: Final = 8

Say = Callable[[str], None]


def spawn(cluster: LocalCluster, members: Sequence[LocalMember], say: Say, join: bool = False) -> None:
    """Raises StartError if a port is taken, before anything is started. The caller holds the lock of the directory."""
    # A cluster keeps its ports, so another one needs a directory of its own.
    reject_taken_ports(members, on_other_ports(cluster, Path(f"{cluster.directory}2")))
    for member in members:
        state = ["--initial-cluster-state=existing"] if join else []
        pid = member.process.start([*cluster.command(member), *state], member.log)
        say(f"{member.name}  pid {pid:<7} clients {member.client_url}  peers {member.peer_url}  log {member.log}")


def can_elect(cluster: LocalCluster) -> bool:
    """Whether a quorum is running."""
    running = sum(each.process.state is State.RUNNING for each in cluster.members)
    return running >= cluster.quorum


def wait_serving(cluster: LocalCluster, started: Sequence[LocalMember], progress: Say) -> View:
    """Returns when there is a leader and all started members serve. `progress` gets what it is waiting for.

    Raises StartError when one of them ends, or after WAIT_S.
    """
    deadline = time.monotonic() + WAIT_S
    while True:
        view = look(cluster)
        for member in started:
            if member.process.state is State.DEAD:
                raise StartError(
                    f"{member.name} stopped while starting. Its last log lines:\n{tail(member.log, _TAIL_LINES)}",
                    f"See {member.log}",
                )
        waiting = [each.name for each in started if view.row(each.name).page is None]
        if not waiting and view.leader is not None:
            return view
        if time.monotonic() > deadline:
            missing = f"{', '.join(waiting)} did not start serving" if waiting else "no leader was elected"
            raise StartError(f"{missing} within {WAIT_S:.0f} s", f"See the logs in {cluster.directory}")
        progress(f"waiting for {', '.join(waiting)}" if waiting else "waiting for a leader")
        time.sleep(_POLL_S)


def tail(path: Path, lines: int) -> str:
    """The last lines of a log; empty if the file does not exist."""
    try:
        with path.open("rb") as log:
            log.seek(max(0, path.stat().st_size - 512 * lines))
            text = log.read().decode(errors="replace")
    except FileNotFoundError:
        return ""
    return "".join(text.splitlines(keepends=True)[-lines:]).rstrip("\n")
