"""Starts the members of a local cluster, and waits until they serve.

All ports are checked first, so that nothing is started if one is taken. All processes are started before waiting,
because none can serve without a quorum.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from raftkv.errors import StartError
from raftkv.system.launcher.process import tail
from raftkv.tools.devcluster import password, proxies
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember, reject_taken_ports
from raftkv.tools.devcluster.hints import on_other_ports, typed
from raftkv.tools.devcluster.processes import State
from raftkv.tools.devcluster.view import View, view_of

WAIT_S: Final = 60.0
_POLL_S: Final = 0.1
_TAIL_LINES: Final = 8

Output = Callable[[str], None]


def spawn(
    cluster: LocalCluster, members: Sequence[LocalMember], output: Output, join: bool = False, direct: bool = False
) -> None:
    """Raises StartError if a port is taken, before anything is started. The caller holds the lock of the directory."""
    if all(each.process.state is State.DEAD for each in cluster.members):
        cluster.faults_file.unlink(missing_ok=True)
    if direct and members and proxies.LocalNetwork(cluster).faults().lines():
        raise StartError("--direct would bypass the current faults", f"First: {typed(cluster.directory, 'heal')}")
    proxies.revive(cluster)
    for member in members:
        proxies.stop(member)
    # A cluster keeps its ports, so other ports need another directory.
    reject_taken_ports(members, on_other_ports(cluster, Path(f"{cluster.directory}2")))
    variables = password.member_variables(cluster)
    for member in members:
        state = ["--initial-cluster-state=existing"] if join else []
        pid = member.process.start([*cluster.command(member, direct), *state], member.log, variables)
        if not direct:
            proxies.start(member)
        output(f"{member.name}  pid {pid:<7} clients {member.client_url}  peers {member.peer_url}  log {member.log}")


def can_elect(cluster: LocalCluster) -> bool:
    """Whether a quorum is running."""
    running = sum(each.process.state is State.RUNNING for each in cluster.members)
    return running >= cluster.quorum


def wait_serving(cluster: LocalCluster, started: Sequence[LocalMember], progress: Output) -> View:
    """Returns when there is a leader and all started members serve. Reports the current wait to `progress`.

    Raises StartError if one of them exits, or after WAIT_S.
    """
    deadline = time.monotonic() + WAIT_S
    while True:
        view = view_of(cluster)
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
            late = (each for each in started if each.name in waiting)
            reasons = "".join(f"\n{view.row(each.name).why_not_serving or tail(each.log, 1)}" for each in late)
            raise StartError(f"{missing} within {WAIT_S:.0f} s{reasons}", f"See the logs in {cluster.directory}")
        progress(f"waiting for {', '.join(waiting)}" if waiting else "waiting for a leader")
        time.sleep(_POLL_S)
