"""Starts and stops the proxies of a local cluster, and passes faults to them. Callers hold the directory's lock."""

from __future__ import annotations

import signal
import time
from collections.abc import Sequence, Set
from typing import Final

from raftkv.errors import StartError
from raftkv.system.launcher.command import RUN_MODULE
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember, read_faults, write_faults
from raftkv.tools.devcluster.faults import Faults, Pair
from raftkv.tools.devcluster.hints import typed
from raftkv.tools.devcluster.processes import State
from raftkv.tools.devcluster.view import view_of

_TIMEOUT_S: Final = 20.0
_POLL_S: Final = 0.02


def start(member: LocalMember) -> None:
    member.proxy_log.parent.mkdir(exist_ok=True)
    member.faults_file.unlink(missing_ok=True)
    command = [*RUN_MODULE, "raftkv.tools.devcluster.proxy", str(member.directory.absolute()), member.name]
    member.proxy.start(command, member.proxy_log)


def stop(member: LocalMember) -> None:
    """Frees the peer port of a stopped member now. The proxy would exit by itself a moment later."""
    member.proxy.send(signal.SIGKILL)
    member.proxy.wait_for(State.DEAD, _TIMEOUT_S)


def revive(cluster: LocalCluster) -> None:
    """Restarts the proxies that have died before their members."""
    for member in cluster.members:
        if member.is_behind_proxy and member.proxy.state is State.DEAD:
            start(member)


class LocalNetwork:
    """A `Network`."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.names: Sequence[str] = [each.name for each in cluster.members]

    def leader(self) -> str:
        leader = view_of(self._cluster).leader
        if leader is None or leader not in self.names:
            raise StartError("the cluster has no leader right now", f"See {typed(self._cluster.directory, 'status')}")
        return leader

    def faults(self) -> Faults:
        return read_faults(self._cluster.faults_file)

    def cut(self, pairs: Set[Pair]) -> None:
        self._require_proxies()
        cut, delays_ms = self.faults()
        self._apply(Faults(cut | pairs, delays_ms))

    def delay(self, pairs: Set[Pair], delay_ms: int) -> None:
        self._require_proxies()
        cut, delays_ms = self.faults()
        self._apply(Faults(cut, {**delays_ms, **dict.fromkeys(pairs, delay_ms)}))

    def heal(self) -> None:
        self._apply(Faults(set(), {}))

    def _require_proxies(self) -> None:
        directory = self._cluster.directory
        alive = [each for each in self._cluster.members if each.process.state is not State.DEAD]
        if not alive:
            raise StartError("no member is running", f"Start them: {typed(directory, 'start')}")
        if direct := [each.name for each in alive if not each.is_behind_proxy]:
            raise StartError(
                f"there is no proxy for {', '.join(direct)} (started with --direct)",
                f"A restart adds it: {typed(directory, 'restart', *direct)}",
            )

    def _apply(self, faults: Faults) -> None:
        write_faults(self._cluster.faults_file, faults)
        revive(self._cluster)
        deadline = time.monotonic() + _TIMEOUT_S
        for member in self._cluster.members:
            while member.is_behind_proxy and read_faults(member.faults_file) != faults:
                if time.monotonic() > deadline:
                    raise StartError(
                        f"the proxy of {member.name} did not apply the change within {_TIMEOUT_S:.0f} s",
                        f"See {member.proxy_log}, or restart it: {typed(member.directory, 'restart', member.name)}",
                    )
                time.sleep(_POLL_S)
