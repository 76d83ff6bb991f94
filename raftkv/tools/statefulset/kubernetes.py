"""The calls that the chart's hooks make to the Kubernetes API, with the service account of its pod."""

from __future__ import annotations

import json
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

from raftkv.errors import StartError
from raftkv.tools.statefulset.plan import NotYet, Release
from raftkv.version import USER_AGENT

if TYPE_CHECKING:
    from collections.abc import Mapping

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_S: Final = 10.0
_STATE: Final = "ETCD_INITIAL_CLUSTER_STATE"


class Kubernetes:
    def __init__(self, name: str, environ: Mapping[str, str]) -> None:
        """`name`: that of the StatefulSet and the ConfigMap. Raises StartError."""
        try:
            self._address = environ["KUBERNETES_SERVICE_HOST"], int(environ["KUBERNETES_SERVICE_PORT"])
            self._tls = ssl.create_default_context(cafile=SERVICE_ACCOUNT / "ca.crt")
            namespace = (SERVICE_ACCOUNT / "namespace").read_text().strip()
        except (KeyError, ValueError, OSError) as failure:
            raise StartError(
                f"--hook needs a pod with a service account: {failure}", "Omit it, except in the chart's hooks"
            ) from failure
        self._token = SERVICE_ACCOUNT / "token"
        self._statefulsets = f"/apis/apps/v1/namespaces/{namespace}/statefulsets"
        self._statefulset = f"{self._statefulsets}/{name}"
        self._configmap = f"/api/v1/namespaces/{namespace}/configmaps/{name}"

    def release(self) -> Release | None:
        """None if it is not installed. Raises StartError."""
        statefulset, configmap = self._call("GET", self._statefulset), self._call("GET", self._configmap)
        if not statefulset and not configmap:
            return None
        settings, replicas = configmap.get("data", {}), statefulset.get("spec", {}).get("replicas", 0)
        annotations = statefulset.get("metadata", {}).get("annotations", {})
        status = statefulset.get("status", {})
        settled = min(status.get("updatedReplicas", 0), status.get("availableReplicas", 0))
        return Release(
            replicas=replicas,
            ready_replicas=status.get("readyReplicas", 0),
            unsettled_replicas=status.get("replicas", 0) - settled,
            template_hash=annotations.get("raftkv/template-hash", ""),
            claim_hash=annotations.get("raftkv/claim-hash", ""),
            size=len(settings.get("MEMBERS", "").split()) or replicas,
            restored_from=settings.get("RAFTKV_RESTORE_FROM", ""),
            scheme=settings.get("SCHEME", ""),
            has_served=settings.get(_STATE) == "existing",
        )

    def names_of(self, release_hash: str) -> list[str]:
        """The StatefulSets that this release has from this chart. Raises StartError."""
        query = urlencode({"labelSelector": f"raftkv/release-hash={release_hash}"})
        return [each["metadata"]["name"] for each in self._call("GET", f"{self._statefulsets}?{query}")["items"]]

    def record_has_served(self) -> None:
        """From now on pods with empty volumes never found a cluster. The chart has no such key, so upgrades keep it.
        Raises StartError."""
        self._call("PATCH", self._configmap, {"data": {_STATE: "existing"}})

    def delete_statefulset(self) -> None:
        """With its pods, but not its claims. Raises StartError."""
        self._call("DELETE", self._statefulset)

    def _call(self, method: str, path: str, patch: object = None) -> Any:
        """Returns an empty dict if the object does not exist."""
        try:
            headers = {
                "Authorization": f"Bearer {self._token.read_text().strip()}",  # each time: the kubelet renews it
                "Content-Type": "application/json" if patch is None else "application/merge-patch+json",
                "User-Agent": USER_AGENT,
            }
            with closing(HTTPSConnection(*self._address, timeout=TIMEOUT_S, context=self._tls)) as connection:
                connection.request(method, path, None if patch is None else json.dumps(patch), headers)
                response = connection.getresponse()
                body = response.read()
        except (OSError, HTTPException) as failure:
            hint = "If a NetworkPolicy restricts this namespace, let the hook's pod reach the API server"
            raise NotYet(f"the Kubernetes API does not respond ({failure})", hint) from failure
        if response.status in (HTTPStatus.OK, HTTPStatus.ACCEPTED):
            return json.loads(body)
        if response.status == HTTPStatus.NOT_FOUND:
            return {}
        # Not final even if it is forbidden: the hook's Role is new, and may not have reached this API server.
        raise NotYet(
            f"the Kubernetes API has answered {method} {path} with {response.status} {response.reason}",
            "The hook needs the chart's Role and RoleBinding",
        )
