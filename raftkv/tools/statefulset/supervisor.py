"""The first process of a member's container: it runs `raftkv serve`, and keeps the cluster in step with the pods.

Kubernetes signals only this process, so a pod beyond `replicas` can leave the cluster before its member stops. The
member never waits for the Kubernetes API to start or to serve.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from raftkv.client import EtcdError, PermissionDenied
from raftkv.errors import StartError
from raftkv.server.security.tls import load_tls
from raftkv.system.process_tree import start_bound_child
from raftkv.system.reexec import STOP_SIGNALS
from raftkv.tools.statefulset import other_cluster
from raftkv.tools.statefulset.kubernetes import TIMEOUT_S, ApiUnreachable
from raftkv.tools.statefulset.peers import ask_peers_and_leader, views
from raftkv.tools.statefulset.pods import MAX_SIZE
from raftkv.tools.statefulset.resize import Resize
from raftkv.tools.statefulset.view import login_needed

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from raftkv.config import Config
    from raftkv.tools.statefulset.kubernetes import Kubernetes
    from raftkv.tools.statefulset.peers import Responses
    from raftkv.tools.statefulset.start import Pod

_log = logging.getLogger(__name__)

POLL_S: Final = 5.0
RETRY_S: Final = 1.0
API_PATIENCE_S: Final = 10.0
"""How long a pod that stops tries to learn whether it should leave, and so delays a restart without the API."""


class Supervisor:
    def __init__(
        self,
        pod: Pod,
        config: Config,
        kubernetes: Kubernetes | None,
        command: Sequence[str],
        environ: Mapping[str, str],
    ) -> None:
        """Starts the member with `command`. Raises StartError and OSError."""
        self._pod = pod
        self._config = config
        self._kubernetes = kubernetes
        self._tls = load_tls(config).to_peers
        self._replicas = 0
        """At the last reading."""
        self._has_recorded = False
        self._reasons: dict[str, str] = {}
        """For each warning, the reason that was logged last."""
        self._failure: StartError | None = None
        self._stopping = threading.Event()
        self._member = start_bound_child(command, environ, signal.SIGKILL)

    def run(self) -> int:
        """Returns the member's exit code. Raises StartError."""
        for each in STOP_SIGNALS:
            signal.signal(each, self._on_signal)
        threading.Thread(target=self._watch, name="watch", daemon=True).start()
        code = self._member.wait()
        if self._failure is not None:
            raise self._failure
        return code if code >= 0 else 128 - code

    def _on_signal(self, _number: int, _frame: object) -> None:
        if self._stopping.is_set():
            self._member.terminate()
        else:
            self._stopping.set()
            # In its own thread, so that a poll that waits for a peer does not delay a restart.
            threading.Thread(target=self._stop, name="stop", daemon=True).start()

    # --- while the pod runs -------------------------------------------------------------------------------------------

    def _watch(self) -> None:
        wait_s = 0.0
        while not self._stopping.wait(wait_s):
            wait_s = POLL_S
            with self._reporting("cannot keep the members in step with the StatefulSet"):
                responses = asyncio.run(ask_peers_and_leader(self._peer_urls(), self._tls))
                own = views(responses).get(self._pod.pods.peer_url(self._pod.ordinal))
                if own is None:
                    wait_s = RETRY_S
                elif not self._may_serve(own.cluster_id, responses):
                    return
                if self._kubernetes is not None:
                    self._follow(self._kubernetes, responses, has_data=own is not None)

    def _peer_urls(self) -> set[str]:
        pod = self._pod
        others = map(pod.pods.peer_url, range(min(self._replicas, MAX_SIZE))) if self._replicas else pod.peer_urls
        return {pod.pods.peer_url(pod.ordinal), *others}

    def _may_serve(self, cluster_id: int, responses: Responses) -> bool:
        try:
            other_cluster.check(self._config, self._pod.pods, cluster_id, responses)
        except other_cluster.OtherCluster as failure:
            self._failure = failure
            self._member.terminate()
        return self._failure is None

    def _follow(self, kubernetes: Kubernetes, responses: Responses, *, has_data: bool) -> None:
        self._replicas = kubernetes.replicas()
        if has_data and self._replicas and not self._has_recorded:
            with self._reporting("cannot record that the cluster exists"):
                kubernetes.record_has_served()
                self._has_recorded = True
        Resize(self._pod, self._config, kubernetes).follow(self._replicas, responses)

    @contextmanager
    def _reporting(self, message: str) -> Iterator[None]:
        """Logs a failure, unless it is the same as last time. The member runs on, and the next attempt may succeed."""
        try:
            yield
        except Exception as failure:
            reason = str(login_needed(failure) if isinstance(failure, PermissionDenied) else failure)
            if self._reasons.get(message) != reason:
                self._reasons[message] = reason
                is_bug = not isinstance(failure, StartError | EtcdError | OSError)
                _log.warning(message, exc_info=is_bug, extra={"kv": {"reason": reason}})
        else:
            self._reasons.pop(message, None)

    # --- when it stops ------------------------------------------------------------------------------------------------

    def _stop(self) -> None:
        with self._reporting("stopping without leaving the cluster"):
            # Pod 0 is a member at every size, and an empty pod has no vote.
            if self._kubernetes is not None and self._pod.ordinal and self._config.has_data():
                self._leave(self._kubernetes)
        self._member.terminate()

    def _leave(self, kubernetes: Kubernetes) -> None:
        """A member that cannot leave serves until the kubelet kills it, because the quorum may depend on it."""
        if not 0 < _patiently_read_replicas(kubernetes) <= self._pod.ordinal:
            return
        may_stop = False
        while not may_stop:
            with self._reporting("this pod is beyond the StatefulSet's replicas, but cannot leave yet"):
                Resize(self._pod, self._config, kubernetes).leave()
                may_stop = True
            time.sleep(0 if may_stop else RETRY_S)


def _patiently_read_replicas(kubernetes: Kubernetes) -> int:
    """Raises NotYet."""
    deadline = time.monotonic() + API_PATIENCE_S
    while time.monotonic() < deadline - TIMEOUT_S:
        with suppress(ApiUnreachable):
            return kubernetes.replicas()
        time.sleep(RETRY_S)
    return kubernetes.replicas()
