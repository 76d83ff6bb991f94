"""`make kubernetes` without a control plane: its Go module, and the nodes that its pods run on."""

import re
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.kubernetes import programs
from bench.kubernetes.client import ApiError, Json
from bench.kubernetes.kubelets import Kubelets
from tests.support.waiting import wait_until

MODULE = Path(programs.__file__).parent.parent / "kubernetes_module" / "go.mod"


def test_the_version_is_that_of_the_module() -> None:
    module = MODULE.read_text()
    assert f"k8s.io/kubernetes v{programs.VERSION} " in module
    assert all(f"k8s.io/kubernetes/cmd/{name}\n" in module for name in programs.PROGRAMS)


def test_all_parts_have_the_version_of_the_whole() -> None:
    replaced = re.findall(r"=> (k8s\.io/\S+) (v\S+)", MODULE.read_text())
    assert len(replaced) > 30
    assert {version for _, version in replaced} == {"v0." + programs.VERSION.removeprefix("1.")}


class _Api:
    """An API server with these pods, and no changes after that."""

    def __init__(self, pods: list[Json], rejections: int = 0) -> None:
        self.calls: list[tuple[str, str, Any]] = []
        self._pods = pods
        self._rejections = rejections
        self._ended = threading.Event()

    def get(self, _path: str) -> Json:
        return {"metadata": {"resourceVersion": "7"}, "items": self._pods}

    def watch(self, _path: str, revision: str) -> Iterator[Json]:
        assert revision == "7"
        self._ended.wait(20)
        yield from ()

    def create(self, path: str, resource: Json) -> Json:
        return self._note("create", path, resource)

    def patch(self, path: str, change: Json, _kind: str = "") -> Json:
        return self._note("patch", path, change)

    def delete(self, path: str, options: Json) -> Json:
        return self._note("delete", path, options)

    def end(self) -> None:
        self._ended.set()

    def changes(self, pod: str) -> list[tuple[str, Any]]:
        return [(call, body) for call, path, body in self.calls if f"/pods/{pod}" in path]

    def _note(self, call: str, path: str, body: Json) -> Json:
        if "/pods/" in path and self._rejections:
            self._rejections -= 1
            raise ApiError(500, "etcdserver: leader changed")
        self.calls.append((call, path, body))
        return {}


def _pod(name: str, **metadata: str) -> Json:
    spec = {"nodeName": "node-0", "containers": [{"name": "main", "image": "example/web:1"}]}
    return {
        "metadata": {"name": name, "namespace": "default", "uid": name, **metadata},
        "spec": spec,
        "status": {"phase": "Pending"},
    }


@pytest.mark.parametrize("rejections", [0, 2])
def test_pods_of_a_node_run_and_end(rejections: int) -> None:
    unbound = _pod("unbound")
    del unbound["spec"]["nodeName"]
    api = _Api([_pod("new"), _pod("old", deletionTimestamp="2026-01-01T00:00:00Z"), unbound], rejections)
    client: Any = api
    with Kubelets(client, nodes=2, pods_per_node=10):
        wait_until("both pods have changed", lambda: api.changes("new") and api.changes("old"))
        api.end()
    [(_, change)] = api.changes("new")
    assert change["status"]["phase"] == "Running"
    assert change["status"]["containerStatuses"][0]["ready"]
    [(call, options)] = api.changes("old")
    assert (call, options["gracePeriodSeconds"]) == ("delete", 0)
    assert not api.changes("unbound")
    assert [path for call, path, _ in api.calls if call == "create"].count("/api/v1/nodes") == 2
