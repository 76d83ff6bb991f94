"""A stand-in for the chart's StatefulSet and its kubelets, with real members on loopback.

    with StatefulSet(tmp_path, 3) as cluster:
        cluster.scale(3)
        cluster.wait_ready()

Pod N has the address 127.0.0.1N, and all pods have the same ports.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final, Self

from bench.harness.ports import free_port
from raftkv.client import Client, EtcdError
from raftkv.system.launcher.command import clean_environment
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import Process, tail
from raftkv.testing._reaper import DIRECTORY_FLAG, reaper
from raftkv.tools.statefulset.pods import MAX_SIZE, Pods
from tests.e2e.statefulset.api import NAME, STATE, Api
from tests.support.certificates import Authority
from tests.support.cli import run_cli
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

_CONTAINER: Final = Path(__file__).with_name("container.py")
_HOST: Final = "127.0.0.1{ordinal}"
_RESTART_S: Final = 0.2


class StatefulSet:
    """It starts without pods. `size` is that of MEMBERS."""

    def __init__(self, directory: Path, size: int = 3, *, tls: bool = False, password: str = "") -> None:
        self.directory = directory / NAME
        reaper.add(str(self.directory))
        self.directory.mkdir(parents=True)
        self.password = password
        self.password_file = self.directory / "password"
        self.scheme = "https" if tls else "http"
        self._client_port, self._peer_port, self._metrics_port = free_port(), free_port(), free_port()
        self.pods = Pods(NAME, f"{self.scheme}://{_HOST}:{self._peer_port}")
        self.variables = {"RAFTKV_STATEFULSET": NAME, "RAFTKV_PEER_URL": self.pods.peer_url_pattern}
        """Those of every pod that runs `raftkv statefulset`."""
        self.config_map = {
            "ETCD_INITIAL_CLUSTER_TOKEN": "raftkv-1",
            "ETCD_LEARNER_AUTO_PROMOTE": "true",
            "ETCD_MAX_LEARNERS": "6",
            "ETCD_LOG_FORMAT": "json",
            "SCHEME": self.scheme,
        }
        """Read at each start of a container."""
        self.set_members(size)
        self.tls_files: dict[str, Any] = {}
        """The arguments `ca`, `cert` and `key` of a client."""
        if tls:
            self._use_tls()
        if password:
            self.password_file.write_text(password)
            self.config_map["ETCD_INITIAL_ROOT_PASSWORD_FILE"] = str(self.password_file)
        self._containers: dict[int, Process] = {}
        self._terminating: dict[int, Process] = {}
        self.api = Api(self.config_map, self.directory / "account", self._count_ready, self.delete)
        self._exits = ExitStack()
        self.variables |= self._exits.enter_context(self.api.serving())
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._kubelet = threading.Thread(target=self._restart_exited, daemon=True)
        self._kubelet.start()

    def _use_tls(self) -> None:
        self.authority = Authority(self.directory / "tls")
        # Connections between loopback addresses come from HOST.
        pair = self.authority.issue("tls", NAME, names=(HOST, *map(self.host, range(MAX_SIZE))))
        self.tls_files = {"ca": str(self.authority.ca), "cert": str(pair.cert), "key": str(pair.key)}
        for prefix in ("ETCD_", "ETCD_PEER_"):
            self.config_map |= {
                f"{prefix}CERT_FILE": str(pair.cert),
                f"{prefix}KEY_FILE": str(pair.key),
                f"{prefix}TRUSTED_CA_FILE": str(self.authority.ca),
                f"{prefix}CLIENT_CERT_AUTH": "true",
            }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stopping.set()
        self._kubelet.join()
        for each in (*self._containers.values(), *self._terminating.values()):
            _kill(each)
        self._exits.close()
        for log in sorted(self.directory.glob("*.log")):  # pytest shows it if the test has failed
            sys.stdout.write(f"--- end of {log.name} ---\n{tail(log, 30)}\n")
        shutil.rmtree(self.directory)
        reaper.remove(str(self.directory))

    # --- names

    def host(self, ordinal: int) -> str:
        return _HOST.format(ordinal=ordinal)

    def client_url(self, ordinal: int) -> str:
        return f"{self.scheme}://{self.host(ordinal)}:{self._client_port}"

    def volume(self, ordinal: int) -> Path:
        return self.directory / f"data-{self.pods.name(ordinal)}"

    @property
    def running(self) -> list[int]:
        """The ordinals of the pods that exist."""
        return sorted(self._containers)

    def _count_ready(self) -> int:
        return len(self.running) if len(self.running) > (self.api.replicas or 0) // 2 else 0

    # --- what Kubernetes does

    def set_members(self, size: int) -> None:
        self.config_map["MEMBERS"] = " ".join(map(self.pods.name, range(size)))

    def scale(self, replicas: int, *, schedulable: int = MAX_SIZE) -> None:
        """Like `kubectl scale`, it does not change MEMBERS. Returns when the surplus pods are gone."""
        self.api.install()
        self.api.replicas = replicas
        self.stop(*(each for each in self.running if each >= replicas))
        for each in range(replicas):
            self.api.claim(each)
        self.start(*(each for each in range(min(replicas, schedulable)) if each not in self.running))

    def delete(self) -> None:
        """The StatefulSet, with its pods."""
        self.api.replicas = None
        self.stop(*self.running)

    def uninstall(self) -> None:
        self.api.installed = None
        self.delete()
        self.config_map.pop(STATE, None)

    def start(self, *ordinals: int) -> None:
        with self._lock:
            for each in ordinals:
                assert each not in self._containers, f"pod {each} exists already"
                self.volume(each).mkdir(exist_ok=True)
                self.api.claim(each)
                self._containers[each] = Process(self.pods.name(each), self._log_path(each))
                self._spawn(each)

    def stop(self, *ordinals: int, kill: bool = False) -> None:
        """Delete these pods until `start`. `kill`: without a grace period, as when their nodes fail."""
        self.begin_stop(*ordinals, kill=kill)
        self.wait_stopped(*ordinals)

    def begin_stop(self, *ordinals: int, kill: bool = False) -> None:
        """Begin to delete these pods. Their containers are no longer restarted."""
        with self._lock:
            for each in ordinals:
                if each in self._containers:
                    self._terminating[each] = self._containers.pop(each)
                if kill:
                    _kill(self._terminating[each])
                else:
                    self._terminating[each].send_signal(signal.SIGTERM)

    def wait_stopped(self, *ordinals: int) -> list[int | None]:
        """Returns their exit codes."""
        for each in ordinals:
            self._terminating[each].wait(2 * PATIENCE_S)
        return [self._terminating.pop(each).exit_code for each in ordinals]

    def kill(self, ordinal: int) -> None:
        """Kill the container, which is then started again."""
        with self._lock:
            _kill(self._containers[ordinal])

    def pid(self, ordinal: int) -> int:
        """Of the container's first process."""
        with self._lock:
            return self._containers[ordinal].pid

    def send_signal(self, ordinal: int, number: signal.Signals, *, to_member: bool = True) -> None:
        """To the container's first process, and by default to its member too."""
        (os.killpg if to_member else os.kill)(self.pid(ordinal), number)

    def lose_volume(self, *ordinals: int) -> None:
        """The pods that existed start again, with empty volumes."""
        existed = [each for each in ordinals if each in self.running]
        self.stop(*existed, kill=True)
        for each in ordinals:
            shutil.rmtree(self.volume(each))
            del self.api.claims[each]
        self.start(*existed)

    def environment(self, ordinal: int) -> dict[str, str]:
        client_url, peer_url = self.client_url(ordinal), self.pods.peer_url(ordinal)
        own = {
            "ETCD_NAME": self.pods.name(ordinal),
            "ETCD_DATA_DIR": str(self.volume(ordinal) / "data"),
            "ETCD_LISTEN_CLIENT_URLS": client_url,
            "ETCD_ADVERTISE_CLIENT_URLS": client_url,
            "ETCD_LISTEN_PEER_URLS": peer_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer_url,
            "ETCD_LISTEN_METRICS_URLS": self._metrics_url(ordinal),
            "ETCDCTL_ENDPOINTS": client_url,
            "SERVICE_ACCOUNT": str(self.api.account / "pod"),
        }
        return self.config_map | self.variables | own

    def _spawn(self, ordinal: int) -> None:
        # The interpreter ignores this option. The reaper finds the process by it.
        python = (sys.executable, "-P", "-X", f"{DIRECTORY_FLAG}{self.volume(ordinal)}")
        command = (*python, str(_CONTAINER), "statefulset", "serve")
        self._containers[ordinal].spawn(command, clean_environment() | self.environment(ordinal))

    def _restart_exited(self) -> None:
        while not self._stopping.wait(_RESTART_S):
            with self._lock:
                for ordinal, container in self._containers.items():
                    if not container.is_running:
                        self._spawn(ordinal)

    # --- observing

    def _metrics_url(self, ordinal: int) -> str:
        return f"http://{self.host(ordinal)}:{self._metrics_port}"

    def probe(self, ordinal: int, path: str = "/readyz") -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            opener.open(self._metrics_url(ordinal) + path, timeout=PATIENCE_S).close()
        except urllib.error.HTTPError as response:
            response.close()
            return False
        except OSError:
            return False
        return True

    def wait_ready(self, *ordinals: int) -> None:
        """Default: all pods."""
        for each in ordinals or self.running:
            wait_until(f"pod {each} is ready", lambda each=each: self.probe(each))

    def _log_path(self, ordinal: int) -> Path:
        return self.directory / f"{self.pods.name(ordinal)}.log"

    def log(self, ordinal: int) -> str:
        """The output of all containers that this pod has had."""
        return self._log_path(ordinal).read_text(errors="replace")

    def wait_logged(self, ordinal: int, text: str, times: int = 1) -> None:
        wait_until(f"pod {ordinal} has logged {text!r}", lambda: self.log(ordinal).count(text) >= times)

    # --- clients

    def client(self, *ordinals: int) -> Client:
        """Default: for all pods. It logs in as root if there is a password."""
        login: dict[str, Any] = {"user": "root", "password": self.password} if self.password else {}
        urls = [self.client_url(each) for each in ordinals or self.running]
        return Client(urls, timeout=PATIENCE_S, **self.tls_files, **login)

    def flags(self, ordinals: Iterable[int], *, login: bool = True) -> list[str]:
        """The connection flags of the chart's Jobs."""
        flags = [f"--endpoints={','.join(map(self.client_url, ordinals))}"]
        flags += [f"--{'cacert' if name == 'ca' else name}={path}" for name, path in self.tls_files.items()]
        return flags + (["--user=root", f"--password-file={self.password_file}"] if login and self.password else [])

    def job(self, *argv: str, environ: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[bytes]:
        """Runs `raftkv statefulset argv...` to its end."""
        return run_cli(["statefulset", *argv], environ={**self.variables, **(environ or {})})

    def members(self) -> dict[str, int]:
        """Name -> id, once the members are those of the StatefulSet's pods, and all vote."""
        names = sorted(map(self.pods.name, range(self.api.replicas)))

        def complete() -> dict[str, int] | None:
            with suppress(EtcdError), self.client() as client:
                members = client.members.list()
                if sorted(each.name for each in members) == names and not any(each.is_learner for each in members):
                    return {each.name: each.id for each in members}
            return None

        return wait_until(f"the voters are {names}", complete, 2 * PATIENCE_S)


def _kill(container: Process) -> None:
    if container.is_running:
        os.killpg(container.pid, signal.SIGKILL)
    container.kill()
