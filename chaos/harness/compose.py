"""A Compose cluster that is already running, as the subject of a run.

It belongs to the user. So a run keeps to a key prefix of its own, administers nothing, and undoes its faults.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from chaos.errors import CannotRunError
from chaos.harness.access import PLAIN, Access
from chaos.harness.admin import ROOT, TIMEOUT_S
from chaos.harness.cluster import Cluster
from chaos.harness.links import START_TIMEOUT_S, Links
from chaos.harness.member import LOG_TAIL_LINES, Member, State
from chaos.harness.programs import REPOSITORY, Program
from raftkv.client import EtcdError, Refused
from raftkv.config.passwords import read_password

_LABEL: Final = "com.docker.compose"
_DOCKER_TIMEOUT_S: Final = 60.0
_DELETE_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.1


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    """In its own session, so that Ctrl-C does not leave a change half done. Raises CannotRunError."""
    try:
        return subprocess.run(
            command, cwd=REPOSITORY, capture_output=True, text=True, timeout=_DOCKER_TIMEOUT_S, start_new_session=True
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotRunError(f"cannot run {command[0]}: {error}") from error


def _docker(*words: str) -> str:
    """With the command that deploy/project.sh chooses. Raises CannotRunError."""
    docker = os.environ.get("DOCKER", "").split() or ["docker" if shutil.which("docker") else "podman"]
    done = _run(*docker, *words)
    if done.returncode:
        raise CannotRunError(f"`{' '.join((*docker, *words))}` failed: {done.stderr.strip()}")
    return done.stdout + (done.stderr if words[0] == "logs" else "")


def _inspect(container: str) -> dict[str, Any]:
    return dict(json.loads(_docker("inspect", container))[0])


def _port(container: str, port: int) -> int:
    return int(_docker("port", container, str(port)).rpartition(":")[2])


class Container(Member):
    def __init__(self, name: str, container: str, directory: Path) -> None:
        number, endpoint = int(name.removeprefix("node")), f"127.0.0.1:{_port(container, 2379)}"
        super().__init__(number, directory, name=name, endpoint=endpoint)
        self.id: Final = container
        self._on_started()

    def _on_started(self) -> None:
        self._started = _inspect(self.id)["State"]
        self.state = State.RUNNING

    @property
    def pid(self) -> int:
        """The child of the container's init. 0 if it is not visible from here."""
        init = self._started["Pid"]
        try:
            return int(Path(f"/proc/{init}/task/{init}/children").read_text().split()[0])
        except (OSError, IndexError):
            return 0

    def start(self) -> None:
        _docker("start", self.id)
        self._on_started()

    def kill9(self) -> None:
        self.inspect()
        if self.state is not State.DOWN:
            self.state = State.DOWN
            _docker("kill", self.id)

    def pause(self) -> None:
        """On a busy machine the kernel may not stop all threads in time, and Docker gives up."""
        try:
            _docker("pause", self.id)
        except CannotRunError:
            _docker("pause", self.id)
        self.state = State.PAUSED

    def resume(self) -> None:
        _docker("unpause", self.id)
        self.state = State.RUNNING

    def detect_crash(self) -> None:
        """Docker is too slow to be polled, and restarts the member anyway. `inspect` finds crashes afterwards."""

    def inspect(self) -> None:
        """Takes the state from Docker, and records any exit that the run has not caused."""
        now = _inspect(self.id)["State"]
        if self.state is not State.DOWN and (now["StartedAt"], now["Running"]) != (self._started["StartedAt"], True):
            self.crashes.append(f"{self.name} exited at {now['FinishedAt']}\n{self.log_tail()}")
        self._started = now
        self.state = State.PAUSED if now["Paused"] else State.RUNNING if now["Running"] else State.DOWN

    def log_tail(self) -> str:
        return _docker("logs", f"--tail={LOG_TAIL_LINES}", self.id)


class ComposeCluster(Cluster):
    def __init__(self, directory: Path, log: Callable[[str], None]) -> None:
        """Finds the cluster, and changes nothing. Raises CannotRunError."""
        self.project, services = _running_project()
        self._containers = [Container(name, id_, directory) for name, id_ in services.items() if name != "toxiproxy"]
        super().__init__(self._containers, len(self._containers))
        self._toxiproxy = services["toxiproxy"]
        self._log = log
        self.access = PLAIN
        """Set while the cluster is borrowed."""
        self.prefix: Final = f"raftkv-chaos/{secrets.token_hex(4)}/"
        names = {each.number: each.name for each in self._containers}
        self.links: Final = Links(names, _port(self._toxiproxy, 8474), self._restart_toxiproxy, log)
        versions = json.loads(_docker("exec", self._containers[0].id, "raftkv", "version", "-o", "json"))
        self.program: Final = Program("raftkv", versions["raftkv"], ())

    @property
    def crashes(self) -> list[str]:
        for each in self._containers:
            each.inspect()
        return super().crashes

    def revive(self) -> None:
        for each in self._containers:
            each.inspect()
        super().revive()

    @contextmanager
    def borrowed(self) -> Iterator[None]:
        """Heals the links first. However the block ends, undoes all faults and deletes the run's keys."""
        self._log(f"chaos: Compose project {self.project}, with keys under {self.prefix}")
        with TemporaryDirectory() as private:  # the run's own directory may be kept and shared
            self.access = _access_of(self._containers[0].id, Path(private))
            self.links.heal()
            asyncio.run(self._check_login())
            try:
                yield
            finally:
                with ExitStack() as steps:  # in reverse order, each even if another one fails
                    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                        steps.callback(signal.signal, number, signal.signal(number, signal.SIG_IGN))
                    steps.callback(lambda: asyncio.run(self._delete_keys()))
                    steps.callback(self.revive)
                    steps.callback(self.links.heal)

    async def _check_login(self) -> None:
        """Raises CannotRunError."""
        async with self.access.client([each.endpoint for each in self.members], _DELETE_TIMEOUT_S) as client:
            try:
                await client.delete(prefix=self.prefix)
            except Refused as error:
                raise CannotRunError(
                    f"{self.project} rejects the run ({error}). Set ETCDCTL_USER=root:PASSWORD"
                ) from error
            except EtcdError as error:
                raise CannotRunError(
                    f"{self.project} does not serve ({error}). See deploy/cluster.sh status"
                ) from error

    async def _delete_keys(self) -> None:
        give_up_s = time.monotonic() + _DELETE_TIMEOUT_S
        async with self.access.client([each.endpoint for each in self.members], TIMEOUT_S) as client:
            while True:
                try:
                    await client.delete(prefix=self.prefix)
                    return
                except EtcdError as error:
                    if time.monotonic() > give_up_s:
                        self._log(f"chaos: keys may be left ({error}). Delete them: etcdctl del --prefix {self.prefix}")
                        return
                await asyncio.sleep(_POLL_S)

    def _restart_toxiproxy(self) -> None:
        _docker("restart", "-t", "1", self._toxiproxy)
        give_up_s = time.monotonic() + START_TIMEOUT_S
        while _inspect(self._toxiproxy)["State"]["Health"]["Status"] != "healthy" and time.monotonic() < give_up_s:
            time.sleep(_POLL_S)


def _access_of(container: str, directory: Path) -> Access:
    """That of `cluster.sh status` in this member, with files in the directory. Raises CannotRunError."""
    settings = dict(each.partition("=")[::2] for each in _inspect(container)["Config"]["Env"])
    files = {}
    for name in ("CACERT", "CERT", "KEY"):
        if path := settings.get(f"ETCDCTL_{name}"):
            files[name] = directory / name
            files[name].write_text(_docker("exec", container, "cat", path))
    user, _, password = os.environ.get("ETCDCTL_USER", "").partition(":")
    if not user and (path := settings.get("ETCD_INITIAL_ROOT_PASSWORD_FILE")):
        with suppress(CannotRunError):  # the file is gone, and the members say whether it is needed
            (directory / ROOT).write_text(_docker("exec", container, "cat", path), "utf-8")
            user, password = ROOT, read_password(str(directory / ROOT))
    password = password or os.environ.get("ETCDCTL_PASSWORD", "")
    return Access(files.get("CACERT"), user or None, password, files.get("CERT"), files.get("KEY"))


def _running_project() -> tuple[str, dict[str, str]]:
    """The name of the one that cluster.sh acts on, and the container of each member and of Toxiproxy. Raises
    CannotRunError."""
    named = _run("deploy/cluster.sh", "name")
    if named.returncode:
        advice = named.stderr.strip().removeprefix("cluster: ")
        raise CannotRunError(advice.replace("deploy/cluster.sh name", "make chaos CHAOS=--compose"))
    project = named.stdout.strip()
    filters = (f"--filter=label={_LABEL}.oneoff=False", f"--filter=label={_LABEL}.project={project}")
    listing = _docker("ps", "--all", *filters, f'--format={{{{.Label "{_LABEL}.service"}}}} {{{{.State}}}} {{{{.ID}}}}')
    rows = sorted(line.split() for line in listing.splitlines() if re.match(r"(node\d+|toxiproxy) ", line))
    services = {service: id_ for service, _, id_ in rows}
    members = sorted(services.keys() - {"toxiproxy"})
    if idle := [f"{service} is {state}" for service, state, _ in rows if state != "running"]:
        raise CannotRunError(f"{', '.join(idle)}. First run deploy/cluster.sh up, or deploy/cluster.sh resume")
    first = _inspect(services[members[0]])
    if not any(each.startswith(f"{project}_links") for each in first["NetworkSettings"]["Networks"]):
        raise CannotRunError(
            "the members run without Toxiproxy. To add it: deploy/cluster.sh down && COMPOSE_FILE= deploy/cluster.sh up"
        )
    started = {"toxiproxy", *re.findall(r"//(node\d+)\.peer\.internal", " ".join(first["Config"]["Env"]))}
    if removed := sorted(started - services.keys()):
        raise CannotRunError(f"there is no container of {', '.join(removed)}. First run deploy/cluster.sh start")
    return project, services
