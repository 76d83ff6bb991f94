"""Simulates the kubelets of some nodes, without containers: a pod that is bound to a node "runs" immediately."""

from __future__ import annotations

import datetime
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import Final

from bench.kubernetes.client import STRATEGIC, ApiClient, ApiError, Json

HEARTBEAT_S: Final = 10.0
RETRY_S: Final = 0.2
WORKERS: Final = 8
"""Parallel updates of pods."""
_LEASES: Final = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
_GONE: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT)
"""Another event has overtaken this one."""


class Kubelets:
    """The nodes exist for the duration of a `with` block."""

    def __init__(self, client: ApiClient, nodes: int, pods_per_node: int) -> None:
        self._client: Final = client
        self._names: Final = [f"node-{number}" for number in range(nodes)]
        self._max_pods: Final = pods_per_node
        self._stopping: Final = threading.Event()
        self._workers: Final = ThreadPoolExecutor(WORKERS, "kubelet")
        self._threads: Final = [
            threading.Thread(target=self._repeat, args=(loop,), name=loop.__name__, daemon=True)
            for loop in (self._follow_pods, self._heartbeat)
        ]

    def __enter__(self) -> Kubelets:
        """Raises ApiError if the nodes cannot be created."""
        for name in self._names:
            self._client.create(
                "/api/v1/nodes", {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}}
            )
            self._client.patch(f"/api/v1/nodes/{name}/status", {"status": self._node_status()}, STRATEGIC)
            self._client.create(_LEASES, {"metadata": {"name": name}, "spec": self._lease(name)})
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_failure: object) -> None:
        self._stopping.set()
        self._workers.shutdown(wait=True, cancel_futures=True)

    def _repeat(self, loop: Callable[[], None]) -> None:
        while not self._stopping.is_set():
            try:
                loop()
            except ApiError:
                self._stopping.wait(RETRY_S)

    def _heartbeat(self) -> None:
        for name in self._names:
            self._client.patch(f"{_LEASES}/{name}", {"spec": self._lease(name)})
        self._stopping.wait(HEARTBEAT_S)

    def _follow_pods(self) -> None:
        """Runs until the watch closes. The next list picks up any changes that were missed."""
        found = self._client.get("/api/v1/pods")
        for pod in found["items"]:
            self._reconcile(pod)
        for event in self._client.watch("/api/v1/pods", found["metadata"]["resourceVersion"]):
            if self._stopping.is_set():
                return
            if event["type"] in ("ADDED", "MODIFIED"):
                self._reconcile(event["object"])

    def _reconcile(self, pod: Json) -> None:
        if "nodeName" not in pod["spec"]:
            return
        if "deletionTimestamp" in pod["metadata"]:
            self._workers.submit(self._update, self._delete, pod)
        elif pod["status"].get("phase") == "Pending":
            self._workers.submit(self._update, self._run, pod)

    def _update(self, update: Callable[[str, Json], None], pod: Json) -> None:
        """Retries until it succeeds, because there may be no further event for this pod."""
        path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"
        while not self._stopping.is_set():
            try:
                update(path, pod)
                return
            except ApiError as error:
                if error.status in _GONE:
                    return
            time.sleep(RETRY_S)

    def _run(self, path: str, pod: Json) -> None:
        now = _now()
        containers = [
            {
                "name": container["name"],
                "image": container["image"],
                "imageID": container["image"],
                "ready": True,
                "restartCount": 0,
                "state": {"running": {"startedAt": now}},
            }
            for container in pod["spec"]["containers"]
        ]
        conditions = [
            {"type": kind, "status": "True", "lastTransitionTime": now}
            for kind in ("Initialized", "ContainersReady", "Ready")
        ]
        status = {"phase": "Running", "startTime": now, "conditions": conditions, "containerStatuses": containers}
        uid = pod["metadata"]["uid"]
        self._client.patch(f"{path}/status", {"metadata": {"uid": uid}, "status": status}, STRATEGIC)

    def _delete(self, path: str, pod: Json) -> None:
        self._client.delete(path, {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}})

    def _node_status(self) -> Json:
        capacity = {"cpu": "1000", "memory": "1000Gi", "pods": str(self._max_pods)}
        ready = {"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": _now()}
        return {"capacity": capacity, "allocatable": capacity, "conditions": [ready]}

    def _lease(self, name: str) -> Json:
        return {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": _now()}


def _now() -> str:
    return datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
