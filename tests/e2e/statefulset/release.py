"""A stand-in for Helm and the Kubernetes API around a `StatefulSet`. The hooks are real, and run in this process."""

import itertools
import json
import ssl
import threading
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler

from raftkv.client import EtcdError
from raftkv.tools.statefulset import kubernetes
from tests.e2e.statefulset.support import NAME
from tests.support.certificates import Authority
from tests.support.cli import run_raising
from tests.support.http_server import serving
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

STATE = "ETCD_INITIAL_CLUSTER_STATE"
_HASHES = ("--release-hash=db", "--claim-hash=20Gi")
_STATEFULSETS = "/apis/apps/v1/namespaces/stores/statefulsets"
_STATEFULSET = f"{_STATEFULSETS}/{NAME}"
_CONFIGMAP = f"/api/v1/namespaces/stores/configmaps/{NAME}"


class Release:
    def __init__(self, cluster):
        self.cluster = cluster
        self.replicas = None
        """None while there is no StatefulSet."""
        self.template = "first"
        self.statuses = []
        """What differs from a settled StatefulSet in each of the next responses."""

    def before(self, size, *flags, template=None, wait_s=2 * PATIENCE_S):
        """Raises StartError."""
        self._hook(size, wait_s, "--hook=before", *_HASHES, f"--template-hash={template or self.template}", *flags)

    def after(self, size, *flags, wait_s=2 * PATIENCE_S):
        """Raises StartError."""
        self._hook(size, wait_s, "--hook=after", *flags)

    def _hook(self, size, wait_s, *flags):
        connection = (*self.cluster.flags(range(size)), f"--command-timeout={PATIENCE_S}s")
        assert run_raising("statefulset", "resize", str(size), f"--wait={wait_s}s", *connection, *flags) == 0

    def apply(self, size, schedulable=None):
        self.replicas = size
        self.cluster.config_map["SCHEME"] = self.cluster.scheme
        self.cluster.set_members(size)
        self.cluster.scale(schedulable or size)

    def install(self, size):
        self.apply(size)
        self.after(size)

    def upgrade(self, size):
        self.before(size)
        self.install(size)

    def uninstall(self):
        self.delete_statefulset()
        del self.cluster.config_map[STATE], self.cluster.config_map["SCHEME"]

    def delete_statefulset(self):
        self.cluster.scale(0)
        self.replicas = None

    def members(self):
        """Name -> id. All must be voters."""
        with self.cluster.client() as client:
            members = client.members.list()
        assert not any(each.is_learner for each in members), members
        return {each.name: each.id for each in members}

    def find(self, path):
        if path.startswith(f"{_STATEFULSETS}?"):
            is_found = path.endswith("?labelSelector=raftkv%2Frelease-hash%3Ddb") and self.replicas is not None
            return {"items": [{"metadata": {"name": NAME}}] * is_found}
        if path == _CONFIGMAP and "SCHEME" in self.cluster.config_map:
            return {"data": self.cluster.config_map}
        if path != _STATEFULSET or self.replicas is None:
            return None
        ready = len(self.cluster.running) if len(self.cluster.running) > self.replicas // 2 else 0
        counts = dict.fromkeys(("replicas", "updatedReplicas", "availableReplicas"), self.replicas)
        counts |= {"readyReplicas": ready} | (self.statuses.pop(0) if self.statuses else {})
        return {
            "metadata": {"annotations": {"raftkv/template-hash": self.template, "raftkv/claim-hash": "20Gi"}},
            "spec": {"replicas": self.replicas},
            "status": {name: count for name, count in counts.items() if count},
        }


@contextmanager
def release_of(cluster, monkeypatch):
    release = Release(cluster)

    class Api(BaseHTTPRequestHandler):
        def do_GET(self):
            found = release.find(self.path)
            status = HTTPStatus.OK if found else HTTPStatus.NOT_FOUND
            self.send_response(status if self.headers["Authorization"] == "Bearer t" else HTTPStatus.UNAUTHORIZED)
            self.end_headers()
            self.wfile.write(json.dumps(found).encode())

        def do_PATCH(self):
            assert (self.path, self.headers["Content-Type"]) == (_CONFIGMAP, "application/merge-patch+json")
            cluster.config_map |= json.loads(self.rfile.read(int(self.headers["Content-Length"])))["data"]
            self.do_GET()

        def do_DELETE(self):
            assert self.path == _STATEFULSET
            release.delete_statefulset()
            self.do_GET()

    account = cluster.directory / "account"
    authority = Authority(account)
    (account / "ca.crt").write_bytes(authority.ca.read_bytes())
    (account / "namespace").write_text("stores")
    (account / "token").write_text("t")
    pair, tls = authority.server(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pair.cert, pair.key)
    with serving(Api, tls) as url:
        host, port = url.removeprefix("https://").split(":")
        variables = {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port, **cluster.variables}
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr(kubernetes, "SERVICE_ACCOUNT", account)
        yield release


@contextmanager
def writing(cluster):
    """Puts keys during the block. Afterwards every pod must have each one that was acknowledged."""
    acknowledged, stop = set(), threading.Event()

    def write():
        with cluster.client(*range(5)) as client:
            for key in (f"written/{number}".encode() for number in itertools.count()):
                with suppress(EtcdError):
                    client.put(key, "")
                    acknowledged.add(key)
                if stop.wait(0.02):
                    return

    thread = threading.Thread(target=write)
    thread.start()
    try:
        wait_until("a write is acknowledged", lambda: acknowledged)
        yield
    finally:
        stop.set()
        thread.join()
    for ordinal in cluster.running:
        with cluster.client(ordinal) as client:
            assert acknowledged <= {each.key for each in client.scan(prefix="written/")}, ordinal
