"""Checks that every change that the API accepts takes effect, and that nothing is lost, while members fail."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from bench.harness.servers import Cluster, Server
from bench.harness.status import wait_caught_up, wait_leader
from bench.kubernetes.client import ApiError, Json
from bench.kubernetes.controlplane import ControlPlane, wait_for
from bench.load.meter import close, connect
from bench.scenarios.whole_store import Tool, backup_tool
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST

NAMESPACE: Final = "default"
DEPLOYMENTS: Final = f"/apis/apps/v1/namespaces/{NAMESPACE}/deployments"
PODS: Final = f"/api/v1/namespaces/{NAMESPACE}/pods"
CONVERGE_TIMEOUT_S: Final = 300.0
RETRY_S: Final = 0.5
CREATORS: Final = 16
"""Parallel calls that create pods."""
_HASH_PATH: Final = b"/etcdserverpb.Maintenance/HashKV"


class CheckError(Exception):
    """An expected state was not reached."""


Log = Callable[[str], None]


class Check:
    """The steps of `make kubernetes`. All raise CheckError, LoadError and ServerError."""

    def __init__(self, cluster: Cluster, plane: ControlPlane, log: Log) -> None:
        self._cluster: Final = cluster
        self._plane: Final = plane
        self._client: Final = plane.client
        self._log: Final = log

    def survive_the_leader(self, replicas: int) -> None:
        """Kills the leader during a rollout, and waits until the desired state is reached."""
        self._retry(lambda: self._client.get(f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default"))
        self._log(f"creating a deployment of {replicas} pods")
        self._client.create(DEPLOYMENTS, _deployment("web", replicas, "example/web:1"))
        self._converge("web", replicas, "example/web:1")

        leader = wait_leader(self._cluster).server
        self._log("rolling out another image, and half as many pods again")
        self._retry(lambda: self._client.patch(f"{DEPLOYMENTS}/web", _change(replicas * 3 // 2, "example/web:2")))
        time.sleep(RETRY_S)  # so that the rollout is in progress
        self._log(f"killing {leader.name}, the leader of the store")
        leader.kill()
        self._converge("web", replicas * 3 // 2, "example/web:2")

        leader.start()
        successor = wait_leader(self._cluster).server
        wait_caught_up(self._cluster, successor, leader)
        self._log(f"{leader.name} is back, and has caught up")

        self._retry(lambda: self._client.delete(f"{DEPLOYMENTS}/web", {"propagationPolicy": "Foreground"}))
        self._wait("the pods are gone", lambda: not self._client.get(PODS)["items"])
        self._compare_members()

    def survive_a_restore(self, replicas: int) -> None:
        """Restores all members with the default flags, while the control plane and its caches keep running."""
        servers, directory = self._cluster.servers, self._cluster.directory
        tool, snapshot = backup_tool(servers[0].program), str(directory / "backup.db")
        self._client.create(DEPLOYMENTS, _deployment("shop", replicas, "example/shop:1"))
        self._converge("shop", replicas, "example/shop:1")
        Tool((*tool.save, snapshot, f"--endpoints={servers[0].url}"), servers[0].program, directory / "tool.log").run()
        self._retry(lambda: self._client.patch(f"{DEPLOYMENTS}/shop", _change(replicas * 3 // 2, "example/shop:2")))
        self._converge("shop", replicas * 3 // 2, "example/shop:2")

        self._log("killing all members, and restoring a snapshot from before the last rollout")
        self._cluster.kill()
        for server in servers:
            shutil.rmtree(server.data_dir)
            Tool(
                (*tool.restore, snapshot, *server.config.restore_flags()), server.program, directory / "tool.log"
            ).run()
            server.start()
        self._wait("the API server's cache has the restored pods", lambda: self._running() == replicas)
        self._converge("shop", replicas, "example/shop:1")
        self._retry(lambda: self._client.patch(f"{DEPLOYMENTS}/shop", _change(replicas, "example/shop:3")))
        self._converge("shop", replicas, "example/shop:3")
        self._compare_members()

    def create_pods(self, count: int) -> tuple[float, float]:
        """Seconds until all pods were created, and until all were running."""
        self._retry(lambda: self._client.get(f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default"))
        started_s = time.monotonic()
        with ThreadPoolExecutor(CREATORS) as creators:
            list(creators.map(lambda number: self._client.create(PODS, _pod(f"pod-{number}")), range(count)))
        created_s = time.monotonic() - started_s
        self._wait(f"{count:,} pods run", lambda: self._running() == count)
        return created_s, time.monotonic() - started_s

    def _running(self) -> int:
        # Without a resource version the response would be as costly as the pods themselves.
        listed = self._client.get(f"{PODS}?resourceVersion=0&fieldSelector=status.phase%3DRunning")
        return len(listed["items"])

    def _converge(self, name: str, replicas: int, image: str) -> None:
        def is_done() -> bool:
            found = self._client.get(f"{DEPLOYMENTS}/{name}")
            status = found["status"]
            counts = {status.get(count, 0) for count in ("replicas", "updatedReplicas", "availableReplicas")}
            return status.get("observedGeneration") == found["metadata"]["generation"] and counts == {replicas}

        self._wait(f"{replicas} pods are available", is_done)
        pods = self._client.get(PODS)["items"]
        images = {pod["spec"]["containers"][0]["image"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}
        if images != {image}:
            raise CheckError(f"the pods have the images {images}, and not {image}")

    def _retry(self, call: Callable[[], Json]) -> None:
        """Retries until the API accepts the call."""
        self._wait("the API accepts a call", lambda: bool(call()))

    def _wait(self, what: str, condition: Callable[[], bool]) -> None:
        """The API may briefly reject calls while the store has no leader."""
        started_s = time.monotonic()
        rejection = ""

        def holds() -> bool:
            nonlocal rejection
            self._plane.check_running()
            try:
                return condition()
            except ApiError as error:
                rejection = f"; the last error was {error}"
                return False

        if not wait_for(holds, CONVERGE_TIMEOUT_S):
            raise CheckError(f"timed out after {CONVERGE_TIMEOUT_S:g} s waiting until {what}{rejection}")
        took_s = time.monotonic() - started_s
        if took_s > 1:
            self._log(f"{what} after {took_s:.1f} s")

    def _compare_members(self) -> None:
        hashes = asyncio.run(_hashes(self._cluster.servers))
        if len(set(hashes)) != 1:
            raise CheckError(f"the members of the store have different data: {hashes}")
        self._log(f"all members have the same data, at revision {hashes[0][0]:,}")


async def _hashes(servers: tuple[Server, ...]) -> list[tuple[int, int]]:
    """Revision and hash of each member, all at the revision of the first."""
    found: list[tuple[int, int]] = []
    for server in servers:
        channels = await connect(HOST, server.port, 1)
        try:
            request = rpc_pb2.HashKVRequest(revision=found[0][0] if found else 0).SerializeToString()
            response = rpc_pb2.HashKVResponse.FromString(await channels[0].unary_future(_HASH_PATH, request))
        finally:
            close(channels)
        found.append((response.hash_revision if not found else found[0][0], response.hash))
    return found


def _pod_spec(image: str) -> Json:
    return {"containers": [{"name": "main", "image": image}], "terminationGracePeriodSeconds": 1}


def _pod(name: str) -> Json:
    return {"metadata": {"name": name, "labels": {"app": "made"}}, "spec": _pod_spec("example/made:1")}


def _deployment(name: str, replicas: int, image: str) -> Json:
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": _pod_spec(image)}
    return {
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template},
    }


def _change(replicas: int, image: str) -> Json:
    return {"spec": {"replicas": replicas, "template": {"spec": _pod_spec(image)}}}
