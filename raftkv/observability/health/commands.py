"""The commands that remedies suggest, adapted to the members' supervisor and the caller's connection flags.

A word in capitals, such as DIR, is a placeholder for what cannot be known here.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView

SUPERVISOR_VARIABLE: Final = "RAFTKV_SUPERVISOR"
SYSTEMD: Final = "systemd"
COMPOSE: Final = "compose"
LOCAL: Final = "cluster"
"""`raftkv cluster`."""
_SUPERVISOR: Final = re.compile(rf"({SYSTEMD}|{COMPOSE}):(\w[\w.-]*)|{LOCAL}", re.ASCII)

_COMPOSE_PROJECTS: Final = ("raftkv", "raftkv5", "raftkv-tls")
"""deploy/cluster.sh finds these by itself."""
# As in deploy/Dockerfile and deploy/compose.tls.yaml.
_COMPOSE_DATA_DIR: Final = "/var/lib/raftkv"
_COMPOSE_TLS: Final = ("--cacert=/etc/raftkv/ca.pem", "--cert=/etc/raftkv/cert.pem", "--key=/etc/raftkv/key.pem")
_PEER_TLS: Final = ("--cacert=PEER-CA-FILE", "--cert=PEER-CERT-FILE", "--key=PEER-KEY-FILE")


class Supervisor(NamedTuple):
    """The program that starts and stops the members."""

    kind: str = ""
    """Empty if unknown. Then no start or stop command is suggested."""
    name: str = ""
    """The systemd unit, or the Compose project."""

    @classmethod
    def parse(cls, text: object) -> Supervisor:
        """`systemd:UNIT`, `compose:PROJECT` or `cluster`. Strict, because a member's text ends up in commands."""
        found = _SUPERVISOR.fullmatch(text) if isinstance(text, str) else None
        return cls() if found is None else cls(found[1] or LOCAL, found[2] or "")


def supervisor_of(view: ClusterView) -> Supervisor:
    """Members that are down are assumed to have the same supervisor as the others, if those agree."""
    found = {Supervisor.parse(each.pages.member.get("supervisor")) for each in view.members if each.pages is not None}
    return found.pop() if len(found) == 1 else Supervisor()


class Caller(NamedTuple):
    """How the user connects to the cluster."""

    program: str = "raftkv"
    flags: tuple[str, ...] = ()
    """Connection flags, without secrets."""
    service: str = ""
    """The Compose service in whose container the caller runs."""
    cluster_dir: str = "DIR"
    """The --dir of `raftkv cluster`."""


class Commands:
    """Each method returns a line for a shell, or an empty one if there is no such command."""

    def __init__(self, supervisor: Supervisor, caller: Caller) -> None:
        self.kind: Final = supervisor.kind
        self._name = supervisor.name
        self._caller = caller

    @property
    def is_remote(self) -> bool:
        """Whether commands for one member must be run on its machine."""
        return self.kind not in (COMPOSE, LOCAL)

    def client(self, *words: str) -> str:
        """A command that calls the cluster."""
        caller = self._caller
        if self.kind == COMPOSE and caller.service:
            return self._compose("exec", caller.service, "raftkv", *words, *caller.flags)
        return shlex.join((caller.program, *words, *caller.flags))

    def control(self, action: str, *members: str) -> str:
        """`action`: a verb of the supervisor, such as start or stop."""
        if self.kind == COMPOSE:
            # `docker compose start` fails for a container that was removed.
            return self._script(action, *members) if action == "start" else self._compose(action, *members)
        if self.kind == LOCAL:
            return self._cluster(action, *members)
        return f"systemctl {action} {self._name}" if self.kind == SYSTEMD else ""

    def check(self) -> str:
        """Asks the supervisor whether the members run. On one machine, it also says how to undo each fault."""
        if self.kind == COMPOSE:
            return self._script("faults")
        return self._cluster("status") if self.kind == LOCAL else self.control("status")

    def heal(self) -> str:
        """Restores the links that were cut or delayed on purpose."""
        if self.kind == COMPOSE:
            return self._script("heal")
        return self._cluster("heal") if self.kind == LOCAL else ""

    def disk_usage(self, member: str) -> str:
        return self._compose("exec", member, "df", "-h") if self.kind == COMPOSE else "df -h"

    def doctor_disk(self, member: str) -> str:
        directory = {COMPOSE: _COMPOSE_DATA_DIR, LOCAL: self._caller.cluster_dir}.get(self.kind, "DIR")
        return self._on_member(member, "doctor", "disk", f"--dir={directory}")

    def doctor_network(self, member: str, peer_urls: Iterable[str]) -> str:
        urls = [url for url in peer_urls if url.startswith("http")]  # a Unix socket has no network to measure
        return self._on_member(member, "doctor", "network", *urls, *self._peer_tls(urls)) if urls else ""

    def rebuild(self, member: str, peer_url: str) -> str:
        source = ("--from", peer_url, *self._peer_tls([peer_url]))
        if self.kind == COMPOSE:
            return self._in_new_container(member, "rebuild", "--data-dir", _COMPOSE_DATA_DIR, *source)
        directory = self._local_data_dir(member) if self.kind == LOCAL else "DIR"
        return self._on_member(member, "rebuild", "--data-dir", directory, *source)

    def rejoin(self, member: str) -> list[str]:
        """The steps that start a member of Compose or of `raftkv cluster` again, without its data."""
        if self.kind == COMPOSE:
            up = self._compose("-f", "FILE", "up", "--detach", "--no-deps", member)
            wipe = self._in_new_container("--entrypoint=rm", member, "-rf", f"{_COMPOSE_DATA_DIR}/member")
            return [self.control("stop", member), wipe, f"RAFTKV_CLUSTER_STATE=existing {up}"]
        wipe = shlex.join(("rm", "-rf", self._local_data_dir(member)))
        return [self.control("stop", member), wipe, self._cluster("start", member, "--join")]

    def _on_member(self, member: str, *words: str) -> str:
        """A raftkv command that must run on the member's machine or in its container."""
        if self.kind == COMPOSE:
            return self._compose("exec", member, "raftkv", *words)
        return shlex.join((self._caller.program if self.kind == LOCAL else "raftkv", *words))

    def _peer_tls(self, urls: Sequence[str]) -> tuple[str, ...]:
        """Peer URLs require the member's own certificate, not the caller's."""
        if not any(url.startswith(("https:", "unixs:")) for url in urls):
            return ()
        return _COMPOSE_TLS if self.kind == COMPOSE else _PEER_TLS

    def _compose(self, *words: str) -> str:
        """With the project's name, Compose finds existing containers from any directory, without its files."""
        return shlex.join(("docker", "compose", "-p", self._name, *words))

    def _script(self, *words: str) -> str:
        project = "" if self._name in _COMPOSE_PROJECTS else f"COMPOSE_PROJECT_NAME={self._name} "
        return f"{project}deploy/cluster.sh {shlex.join(words)}"

    def _in_new_container(self, *words: str) -> str:
        return self._compose("-f", "FILE", "run", "--rm", "--no-deps", *words)

    def _cluster(self, *words: str) -> str:
        return shlex.join((self._caller.program, "cluster", *words, f"--dir={self._caller.cluster_dir}"))

    def _local_data_dir(self, member: str) -> str:
        return f"{self._caller.cluster_dir}/{member}"


_PLACEHOLDERS: Final = {
    " -f FILE ": "-f FILE stands for the -f flags that the project was started with.",
    "disk --dir=DIR": "DIR is the directory that holds the data.",
    "cluster .*--dir=DIR|--data-dir DIR/": "DIR is the directory of the cluster, by default raftkv.cluster.",
    "--data-dir DIR ": "DIR is its data directory.",
    "PEER-CA-FILE": "Use the files from its --peer-* settings.",
}
"""Regular expression -> explanation."""


def legend(command: str) -> str:
    """Explains the placeholders in a command."""
    return " ".join(text for pattern, text in _PLACEHOLDERS.items() if re.search(pattern, command))
