"""Starts and stops kube-apiserver, kube-controller-manager and kube-scheduler on a store."""

from __future__ import annotations

import json
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from bench.harness import certificate
from bench.harness.errors import ServerError
from bench.harness.servers import ERROR_LOG_BYTES, HOST, STOP_TIMEOUT_S, Cluster, clean_environment, free_ports
from bench.kubernetes.client import ApiClient, ApiError
from bench.kubernetes.programs import Programs

START_TIMEOUT_S: Final = 180.0
"""On two busy cores the first start takes a minute."""
_POLL_S: Final = 0.2
_CALLS_PER_S: Final = 1000
"""Their own limit would be 20 or 50, so that they and not the store would be slow."""


class ControlPlane:
    def __init__(self, programs: Programs, cluster: Cluster, directory: Path) -> None:
        """`cluster`: the members that store everything. Creates `directory`. Raises OSError, ServerError."""
        directory.mkdir(parents=True)
        self._directory: Final = directory
        files = certificate.make(directory, HOST)
        token = secrets.token_hex(16)
        tokens = directory / "tokens.csv"
        tokens.write_text(f"{token},admin,admin,system:masters\n")
        port, *others = free_ports(3)
        self.client: Final = ApiClient(port, files.cert, token)
        access = self._write_access(port, files.cert, token)
        limits = (f"--kube-api-qps={_CALLS_PER_S}", f"--kube-api-burst={_CALLS_PER_S}")
        shared = (f"--kubeconfig={access}", "--leader-elect=false", f"--bind-address={HOST}", *limits)
        self._commands: Final = {
            "kube-apiserver": (
                str(programs.api_server),
                f"--etcd-servers={','.join(f'http://{HOST}:{server.port}' for server in cluster.servers)}",
                f"--bind-address={HOST}",
                f"--advertise-address={HOST}",
                f"--secure-port={port}",
                f"--tls-cert-file={files.cert}",
                f"--tls-private-key-file={files.key}",
                f"--token-auth-file={tokens}",
                "--authorization-mode=RBAC",
                "--service-cluster-ip-range=10.96.0.0/16",
                "--service-account-issuer=https://kubernetes.default.svc",
                f"--service-account-key-file={files.cert}",
                f"--service-account-signing-key-file={files.key}",
                # Loopback is no address for the endpoints of the service "kubernetes".
                "--endpoint-reconciler-type=none",
            ),
            "kube-controller-manager": (
                str(programs.controller_manager),
                *shared,
                f"--secure-port={others[0]}",
                f"--service-account-private-key-file={files.key}",
                f"--root-ca-file={files.cert}",
            ),
            "kube-scheduler": (str(programs.scheduler), *shared, f"--secure-port={others[1]}"),
        }
        self._processes: Final[dict[str, subprocess.Popen[bytes]]] = {}

    def start(self) -> None:
        """Returns when the API answers. Raises ServerError."""
        self._start("kube-apiserver")
        self._wait_ready()
        for name in self._commands:
            if name not in self._processes:
                self._start(name)

    def check_running(self) -> None:
        """Raises ServerError if one of the programs has ended."""
        for name, process in self._processes.items():
            if process.poll() is not None:
                tail = self._log(name).read_bytes()[-ERROR_LOG_BYTES:].decode("utf-8", "replace")
                raise ServerError(f"{name} ended with exit code {process.returncode}\n{tail}")

    def stop(self) -> None:
        """Does nothing for programs that are not running."""
        for process in reversed(self._processes.values()):
            process.terminate()
        for process in self._processes.values():
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self._processes.clear()

    def _start(self, name: str) -> None:
        with self._log(name).open("ab") as log:
            self._processes[name] = subprocess.Popen(
                self._commands[name],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=clean_environment(),
                cwd=self._directory,
                start_new_session=True,
            )

    def _log(self, name: str) -> Path:
        return self._directory / f"{name}.log"

    def _wait_ready(self) -> None:
        def is_ready() -> bool:
            self.check_running()
            try:
                self.client.get("/readyz")
            except ApiError:
                return False
            return True

        if not wait_for(is_ready, START_TIMEOUT_S):
            raise ServerError(
                f"kube-apiserver is not ready after {START_TIMEOUT_S:g} s; see {self._log('kube-apiserver')}"
            )

    def _write_access(self, port: int, ca_file: Path, token: str) -> Path:
        """The file with address and token for the other programs."""
        path = self._directory / "kubeconfig"
        access = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [
                {
                    "name": "here",
                    "cluster": {"server": f"https://{HOST}:{port}", "certificate-authority": str(ca_file)},
                }
            ],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "here", "context": {"cluster": "here", "user": "admin"}}],
            "current-context": "here",
        }
        path.write_text(json.dumps(access))
        return path


@contextmanager
def running_on(programs: Programs, cluster: Cluster, directory: Path) -> Iterator[ControlPlane]:
    """A control plane that stores everything in this cluster. Raises ServerError."""
    plane = ControlPlane(programs, cluster, directory)
    with ExitStack() as ending:
        ending.callback(plane.stop)
        plane.start()
        yield plane


def wait_for(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Whether the condition became true in time."""
    give_up_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > give_up_s:
            return False
        time.sleep(_POLL_S)
    return True
