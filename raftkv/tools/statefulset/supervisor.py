"""The first process of a member's container: it runs `raftkv serve`, and keeps the cluster in step with the pods.

Kubernetes signals only this process, so a pod beyond `replicas` can leave the cluster before its member stops. A
member that has data needs the Kubernetes API neither to start nor to serve.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from raftkv.client import EtcdError
from raftkv.errors import StartError
from raftkv.server.security.tls import load_tls
from raftkv.system.process_tree import start_bound_child
from raftkv.system.reexec import STOP_SIGNALS
from raftkv.tools.statefulset import other_cluster
from raftkv.tools.statefulset.kubernetes import TIMEOUT_S, ApiUnreachable
from raftkv.tools.statefulset.peers import ask_peers_and_leader, views
from raftkv.tools.statefulset.pods import MAX_SIZE
from raftkv.tools.statefulset.resize import Resize, explain

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from raftkv.config.model import Config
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
        """At the last poll."""
        self._has_responded = False
        """Whether the member had data, and responded, at the last poll."""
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
        waiting = threading.Thread(target=self._member.wait, name="member", daemon=True)
        waiting.start()
        while waiting.is_alive():  # a signal that arrives just before a wait is not handled until that returns
            waiting.join(RETRY_S)
        if self._failure is not None:
            raise self._failure
        code = self._member.returncode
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
        while self._failure is None:
            self._attempt("cannot keep the members in step with the StatefulSet", self._poll)
            if self._stopping.wait(POLL_S if self._has_responded else RETRY_S):
                return

    def _poll(self) -> None:
        pod = self._pod
        own_url = pod.pods.peer_url(pod.ordinal)
        others = map(pod.pods.peer_url, range(min(self._replicas, MAX_SIZE))) if self._replicas else pod.peer_urls
        responses = asyncio.run(ask_peers_and_leader({own_url, *others}, self._tls))
        own = views(responses).get(own_url)
        self._has_responded = own is not None
        try:
            if own is not None:
                other_cluster.check(self._config, pod.pods, own.cluster_id, own.member_id, responses)
        except other_cluster.OtherCluster as failure:
            self._failure = failure
            self._member.terminate()
            return
        if self._kubernetes is not None:
            self._follow(self._kubernetes, responses)

    def _follow(self, kubernetes: Kubernetes, responses: Responses) -> None:
        self._replicas, resize = kubernetes.replicas(), Resize(self._pod, self._config, kubernetes)
        if self._has_responded and self._replicas:
            self._attempt("cannot update the ConfigMap", partial(self._update_record, kubernetes, resize))
        resize.follow(self._replicas, responses)

    def _update_record(self, kubernetes: Kubernetes, resize: Resize) -> None:
        record = kubernetes.record()
        if not record.has_served:
            kubernetes.record_has_served()
        if record.question and self._pod.ordinal not in record.answers:
            kubernetes.answer(self._pod.ordinal, record.question, resize.obstacle())

    def _attempt(self, warning: str, work: Callable[[], None]) -> bool:
        """Returns whether it has succeeded. A failure is logged unless it is the same as last time."""
        try:
            work()
        except Exception as failure:  # the member runs on, and the next attempt may succeed
            if self._reasons.get(warning) != (reason := explain(failure)):
                self._reasons[warning] = reason
                is_bug = not isinstance(failure, StartError | EtcdError | OSError)
                _log.warning(warning, exc_info=is_bug, extra={"kv": {"reason": reason}})
            return False
        self._reasons.pop(warning, None)
        return True

    # --- when it stops ------------------------------------------------------------------------------------------------

    def _stop(self) -> None:
        self._attempt("stopping without leaving the cluster", self._leave)
        self._member.terminate()

    def _leave(self) -> None:
        """A member that cannot leave serves until the kubelet kills it, because the quorum may depend on it."""
        # Pod 0 is a member at every size, and an empty pod has no vote.
        if self._kubernetes is None or not self._pod.ordinal or not self._config.has_data():
            return
        if 0 < _patiently_read_replicas(self._kubernetes) <= self._pod.ordinal:
            leave = Resize(self._pod, self._config, self._kubernetes).leave
            while not self._attempt("this pod is beyond the StatefulSet's replicas, but cannot leave yet", leave):
                time.sleep(RETRY_S)


def _patiently_read_replicas(kubernetes: Kubernetes) -> int:
    """Raises NotYet."""
    deadline = time.monotonic() + API_PATIENCE_S
    while time.monotonic() < deadline - TIMEOUT_S:
        with suppress(ApiUnreachable):
            return kubernetes.replicas()
        time.sleep(RETRY_S)
    return kubernetes.replicas()
