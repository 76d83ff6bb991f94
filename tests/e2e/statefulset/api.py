"""A stand-in for the Kubernetes API server, with the objects of one release."""

import itertools
import json
import ssl
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler

from tests.support.certificates import Authority
from tests.support.http_server import serving

NAME = "kv"
STATE = "ETCD_INITIAL_CLUSTER_STATE"
_STATEFULSETS = "/apis/apps/v1/namespaces/stores/statefulsets"
_STATEFULSET = f"{_STATEFULSETS}/{NAME}"
_CONFIGMAP = f"/api/v1/namespaces/stores/configmaps/{NAME}"
_CLAIMS = f"/api/v1/namespaces/stores/persistentvolumeclaims/data-{NAME}-"


class Api:
    def __init__(self, config_map, account, count_ready=lambda: 0, on_delete=lambda: None):
        """`account`: the directory for the files of a service account."""
        self.config_map = config_map
        self.account = account
        self.replicas = None
        """None while there is no StatefulSet."""
        self.metadata = {
            "labels": {"raftkv/release-hash": "db"},
            "annotations": {"raftkv/template-hash": "first", "raftkv/claim-hash": "20Gi"},
        }
        """Of the StatefulSet."""
        self.statuses = []
        """What differs from a settled StatefulSet in each of the next responses to a hook."""
        self.claims = {}
        """By ordinal."""
        self.installed = None
        """When the ConfigMap was created. None while there is none."""
        self.annotations = {}
        """Of the ConfigMap."""
        self.failure = None
        """The status of all responses to pods."""
        self.requests = 0
        self._count_ready, self._on_delete = count_ready, on_delete
        self._seconds = itertools.count()

    def install(self):
        self.installed = self.installed or self._now()

    def claim(self, ordinal, *, is_bound=True):
        claim = self.claims.setdefault(ordinal, {"metadata": {"creationTimestamp": self._now()}, "spec": {}})
        if is_bound:
            claim["spec"]["volumeName"] = f"volume-{ordinal}"

    def _now(self):
        return "2030-01-01T00:{:02}:{:02}Z".format(*divmod(next(self._seconds), 60))

    def _find(self, path, is_hook):
        if path.startswith(f"{_STATEFULSETS}?"):
            is_found = path.endswith("?labelSelector=raftkv%2Frelease-hash%3Ddb") and self.replicas is not None
            return {"items": [{"metadata": {"name": NAME}}] * is_found}
        if path.startswith(_CLAIMS):
            return self.claims.get(int(path.removeprefix(_CLAIMS)))
        if path == _CONFIGMAP and self.installed:
            metadata = {"creationTimestamp": self.installed, "annotations": dict(self.annotations)}
            return {"metadata": metadata, "data": dict(self.config_map)}
        if path != _STATEFULSET or (replicas := self.replicas) is None:
            return None
        counts = dict.fromkeys(("replicas", "updatedReplicas", "availableReplicas"), replicas)
        counts |= {"readyReplicas": self._count_ready()} | (self.statuses.pop(0) if is_hook and self.statuses else {})
        status = {name: count for name, count in counts.items() if count}
        return {"metadata": self.metadata, "spec": {"replicas": replicas}, "status": status}

    @contextmanager
    def serving(self, authority=None):
        """Yields the variables that lead to it. The hooks' account is `account`/hook, and the pods' `account`/pod."""
        api = self

        class Handler(BaseHTTPRequestHandler):
            def failure(self):
                return self.headers["Authorization"] == "Bearer pod" and api.failure

            def do_GET(self):
                api.requests += 1
                user = self.headers["Authorization"].removeprefix("Bearer ")
                assert user in ("hook", "pod"), user
                found = api._find(self.path, user == "hook")
                self.send_response(self.failure() or (HTTPStatus.OK if found else HTTPStatus.NOT_FOUND))
                self.end_headers()
                self.wfile.write(json.dumps(found).encode())

            def do_PATCH(self):
                assert (self.path, self.headers["Content-Type"]) == (_CONFIGMAP, "application/merge-patch+json")
                patch = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if api.installed and not self.failure():
                    api.config_map |= patch.get("data", {})
                    api.annotations |= patch.get("metadata", {}).get("annotations", {})
                self.do_GET()

            def do_DELETE(self):
                assert (self.path, self.headers["Authorization"]) == (_STATEFULSET, "Bearer hook")
                api._on_delete()
                self.do_GET()

        authority = authority or Authority(self.account)
        for user in ("hook", "pod"):
            (self.account / user).mkdir(parents=True)
            (self.account / user / "ca.crt").write_bytes(authority.ca.read_bytes())
            (self.account / user / "namespace").write_text("stores")
            (self.account / user / "token").write_text(user)
        pair, tls = authority.server(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pair.cert, pair.key)
        with serving(Handler, tls) as url:
            host, port = url.removeprefix("https://").split(":")
            yield {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": port}
