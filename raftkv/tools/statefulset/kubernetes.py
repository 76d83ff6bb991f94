"""The calls that the members' pods and the chart's hooks make to the Kubernetes API, with their service accounts."""

from __future__ import annotations

import json
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlencode

from raftkv.errors import StartError
from raftkv.tools.statefulset.plan import NotYet, Release
from raftkv.tools.statefulset.pods import MAX_SIZE
from raftkv.version import USER_AGENT

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from raftkv.tools.statefulset.pods import Pods

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
TIMEOUT_S: Final = 5.0
_STATE: Final = "ETCD_INITIAL_CLUSTER_STATE"
_RELEASE_LABEL: Final = "raftkv/release-hash"
_QUESTION: Final = "raftkv/can-leave"


class ApiUnreachable(NotYet):
    """The API server has not responded, or has a problem of its own."""


class Record(NamedTuple):
    """What pods and hooks have written to the ConfigMap."""

    has_served: bool
    question: str
    """A random text, with which a hook asks whether the pods could remove members now. Empty if none has."""
    answers: Mapping[int, str]
    """To that question, by ordinal: why the pod could not, or nothing."""


class Kubernetes:
    """Its methods raise NotYet."""

    def __init__(self, pods: Pods, environ: Mapping[str, str]) -> None:
        """Raises StartError unless this process runs in a pod with a service account."""
        try:
            self._address = environ["KUBERNETES_SERVICE_HOST"], int(environ["KUBERNETES_SERVICE_PORT"])
            namespace = (SERVICE_ACCOUNT / "namespace").read_text().strip()
        except (KeyError, ValueError, OSError) as failure:
            raise StartError(
                f"the members follow `replicas` only in pods with a service account, and this has none ({failure})",
                "Use the Helm chart or the manifests of this release",
            ) from failure
        self._pods = pods
        self._statefulsets = f"/apis/apps/v1/namespaces/{namespace}/statefulsets"
        self._statefulset = f"{self._statefulsets}/{pods.statefulset}"
        self._configmap = f"/api/v1/namespaces/{namespace}/configmaps/{pods.statefulset}"
        self._claims = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims"

    def replicas(self) -> int:
        """0 if the StatefulSet is deleted, as it is by an uninstall."""
        statefulset = self._call("GET", self._statefulset)
        if not statefulset or statefulset["metadata"].get("deletionTimestamp"):
            return 0
        return int(statefulset["spec"]["replicas"])

    def release(self) -> Release | None:
        """None if it is not installed. Raises StartError if something else is."""
        statefulset, configmap = self._call("GET", self._statefulset), self._call("GET", self._configmap)
        if not statefulset and not configmap:
            return None
        metadata, status = statefulset.get("metadata", {}), statefulset.get("status", {})
        if statefulset and _RELEASE_LABEL not in metadata.get("labels", {}):
            raise StartError(
                f"the StatefulSet {self._pods.statefulset} exists, and was not made by this chart",
                "Nothing was changed. Its pods and claims cannot be taken over: move its data as a snapshot. See "
                "docs/operations/bitnami.md",
            )
        settings, replicas = configmap.get("data", {}), statefulset.get("spec", {}).get("replicas", 0)
        annotations = metadata.get("annotations", {})
        pods, updated = status.get("replicas", 0), status.get("updatedReplicas", 0)
        return Release(
            replicas=replicas,
            ready_replicas=status.get("readyReplicas", 0),
            outdated_replicas=pods - updated,
            unsettled_replicas=pods - min(updated, status.get("availableReplicas", 0)),
            template_hash=annotations.get("raftkv/template-hash", ""),
            claim_hash=annotations.get("raftkv/claim-hash", ""),
            size=replicas or len(settings.get("MEMBERS", "").split()),
            restored_from=settings.get("RAFTKV_RESTORE_FROM", ""),
            scheme=settings.get("SCHEME", ""),
            has_served=settings.get(_STATE) == "existing",
        )

    def names_of(self, release_hash: str) -> list[str]:
        """The StatefulSets that this release has from this chart."""
        query = urlencode({"labelSelector": f"{_RELEASE_LABEL}={release_hash}"})
        return [each["metadata"]["name"] for each in self._call("GET", f"{self._statefulsets}?{query}")["items"]]

    def claim(self, ordinal: int) -> Any:
        """Empty if it does not exist."""
        return self._call("GET", f"{self._claims}/{self._pods.claim(ordinal)}")

    def earlier_claims(self, ordinals: Iterable[int]) -> list[int]:
        """Those whose claim has a volume, and is older than the ConfigMap, which records any later cluster."""
        installed = self._call("GET", self._configmap).get("metadata", {}).get("creationTimestamp")
        claims = {each: self.claim(each) for each in ordinals}
        return [
            ordinal
            for ordinal, claim in claims.items()
            if claim.get("spec", {}).get("volumeName")
            and (installed is None or claim["metadata"]["creationTimestamp"] < installed)  # both are UTC
        ]

    def record(self) -> Record:
        configmap = self._call("GET", self._configmap)
        notes = configmap.get("metadata", {}).get("annotations", {})
        question = notes.get(_QUESTION, "")
        parts = {each: notes.get(f"{_QUESTION}-{each}", "").partition(":") for each in range(MAX_SIZE)}
        answers = {each: obstacle for each, (asked, _, obstacle) in parts.items() if asked and asked == question}
        return Record(configmap.get("data", {}).get(_STATE) == "existing", question, answers)

    def ask(self, question: str) -> None:
        self._annotate(_QUESTION, question)

    def answer(self, ordinal: int, question: str, obstacle: str) -> None:
        self._annotate(f"{_QUESTION}-{ordinal}", f"{question}:{obstacle}")

    def _annotate(self, key: str, value: str) -> None:
        self._call("PATCH", self._configmap, {"metadata": {"annotations": {key: value}}})

    def record_has_served(self) -> None:
        """From now on pods with empty volumes never found a cluster. The chart has no such key, so upgrades keep it."""
        self._call("PATCH", self._configmap, {"data": {_STATE: "existing"}})

    def delete_statefulset(self) -> None:
        """With its pods, but not its claims."""
        self._call("DELETE", self._statefulset)

    def _call(self, method: str, path: str, patch: object = None) -> Any:
        """Returns an empty dict if the object does not exist."""
        try:
            # The files are read each time, because the kubelet renews them.
            headers = {
                "Authorization": f"Bearer {(SERVICE_ACCOUNT / 'token').read_text().strip()}",
                "Content-Type": "application/json" if patch is None else "application/merge-patch+json",
                "User-Agent": USER_AGENT,
            }
            with closing(HTTPSConnection(*self._address, timeout=TIMEOUT_S, context=_trust())) as connection:
                connection.request(method, path, None if patch is None else json.dumps(patch), headers)
                response = connection.getresponse()
                body = response.read()
        except (OSError, HTTPException) as failure:
            hint = "If a NetworkPolicy restricts this namespace, let this pod reach the API server"
            raise ApiUnreachable(f"the Kubernetes API does not respond ({failure})", hint) from failure
        if response.status in (HTTPStatus.OK, HTTPStatus.ACCEPTED):
            return json.loads(body)
        if response.status == HTTPStatus.NOT_FOUND:
            return {}
        text = f"the Kubernetes API has answered {method} {path} with {response.status} {response.reason}"
        if response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            # Not final: a Role that is new may not have reached this API server.
            raise NotYet(text, "Unless the release is being uninstalled, check its Roles and RoleBindings")
        raise ApiUnreachable(text, "Check the API server")


def _trust() -> ssl.SSLContext:
    """As kubectl's: the cluster's CA may be an intermediate, and may lack a key usage."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(SERVICE_ACCOUNT / "ca.crt")
    return context
