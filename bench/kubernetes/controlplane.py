"""Starts and stops kube-apiserver, kube-controller-manager and kube-scheduler on a store."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from bench.harness.errors import ServerError
from bench.harness.ports import free_port
from bench.harness.servers import Cluster, clean_environment, create_certificate
from bench.kubernetes.client import ApiClient, ApiError
from bench.kubernetes.programs import Programs
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import Process

START_TIMEOUT_S: Final = 180.0
"""On two busy cores the first start takes a minute."""
_POLL_S: Final = 0.2
_CALLS_PER_S: Final = 1000
"""With their default limits of 20 or 50, the controllers would be the bottleneck instead of the store."""


class ControlPlane:
    def __init__(self, programs: Programs, cluster: Cluster, directory: Path) -> None:
        """`cluster`: the members that store everything. Creates `directory`. Raises OSError, ServerError."""
        directory.mkdir(parents=True)
        self._directory: Final = directory
        files = create_certificate(directory)
        token = secrets.token_hex(16)
        tokens = directory / "tokens.csv"
        tokens.write_text(f"{token},admin,admin,system:masters\n")
        port, *others = (free_port() for _ in range(3))
        self.client: Final = ApiClient(port, files.cert, token)
        kubeconfig = self._write_kubeconfig(port, files.cert, token)
        limits = (f"--kube-api-qps={_CALLS_PER_S}", f"--kube-api-burst={_CALLS_PER_S}")
        shared = (f"--kubeconfig={kubeconfig}", "--leader-elect=false", f"--bind-address={HOST}", *limits)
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
                # A loopback address is not valid for the endpoints of the service "kubernetes".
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
        self._processes: Final[list[Process]] = []

    def start(self) -> None:
        """Returns when the API server is ready and the other components are started. Raises ServerError."""
        api_server, *others = self._commands
        self._spawn(api_server).wait_ready(self._is_ready, START_TIMEOUT_S, _POLL_S)
        for name in others:
            self._spawn(name)

    def check_running(self) -> None:
        """Raises ServerError if a component has exited."""
        for process in self._processes:
            process.check_running()

    def stop(self) -> None:
        while self._processes:
            self._processes.pop().stop()

    def _spawn(self, name: str) -> Process:
        process = Process(name, self._directory / f"{name}.log", cwd=self._directory, error=ServerError)
        self._processes.append(process)
        process.spawn(self._commands[name], clean_environment())
        return process

    def _is_ready(self) -> bool:
        try:
            self.client.get("/readyz")
        except ApiError:
            return False
        return True

    def _write_kubeconfig(self, port: int, ca_file: Path, token: str) -> Path:
        """Writes the address and the token that the other components use."""
        path = self._directory / "kubeconfig"
        kubeconfig = {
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
        path.write_text(json.dumps(kubeconfig))
        return path


@contextmanager
def running_on(programs: Programs, cluster: Cluster, directory: Path) -> Iterator[ControlPlane]:
    """A control plane that stores everything in this cluster. Raises ServerError."""
    plane = ControlPlane(programs, cluster, directory)
    with ExitStack() as cleanup:
        cleanup.callback(plane.stop)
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
