"""Renders the chart, and reads Kubernetes objects as a kubelet would."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.tools.statefulset.start import Pod, settings

DEPLOY = Path(__file__).parents[3] / "deploy"
CHART = DEPLOY / "helm" / "raftkv"
NAMESPACE = "stores"
NAME = "db-raftkv"
_REFERENCE = re.compile(r"\$\$|\$\(([A-Z_]+)\)")

Object = dict[str, Any]

OPEN = "auth.rbac.allowNoneAuthentication=true"
SECURE = "tls: {existingSecret: db-tls}\nauth: {rbac: {existingSecret: db-root}}\n"
MONITORED = "metrics: {podMonitor: {enabled: true}, prometheusRule: {enabled: true}, dashboard: {enabled: true}}\n"
EVERY_POD = "backup: {enabled: true}\nrestore: {from: pvc://old/snapshot.db}\n"


def helm(
    *arguments: str | Path, values: str = "", program: str = "helm", allow_open: bool = True
) -> subprocess.CompletedProcess[str]:
    """`values`: YAML. `allow_open` allows an open cluster, unless they decide that. Skips the test without Helm."""
    if shutil.which(program) is None:
        pytest.skip(f"no {program} on the PATH: it is in conda-forge's kubernetes-helm")
    command = [program, *map(str, arguments), "--values=-", f"--namespace={NAMESPACE}"]
    if allow_open and "allowNoneAuthentication" not in values:
        command.append(f"--set={OPEN}")
    return subprocess.run(command, input=values, capture_output=True, text=True, check=False)


@cache
def _rendered(values: str, arguments: tuple[str | Path, ...], program: str) -> str:
    done = helm("template", *arguments, values=values, program=program)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def render(values: str = "", *flags: str, release: str = "db", chart: Path = CHART, program: str = "helm") -> Objects:
    return Objects(_rendered(values, (release, chart, *flags), program))


class _Loader(yaml.CSafeLoader):
    """Rejects a repeated key, as Kubernetes does."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        keys = [key.value for key, _ in node.value]
        assert len(set(keys)) == len(keys), keys
        return super().construct_mapping(node, deep)


class Objects(list[Object]):
    def __init__(self, text: str) -> None:
        super().__init__(each for each in yaml.load_all(text, _Loader) if each)

    def of(self, kind: str) -> list[Object]:
        return [each for each in self if each["kind"] == kind]

    def one(self, kind: str, name: str = "") -> Object:
        (found,) = (each for each in self.of(kind) if name in ("", each["metadata"]["name"]))
        return found

    def pods(self) -> dict[str, Object]:
        """The members' as "raftkv", and the others by their role: resize, settle, restore, backup or test."""
        name = self.one("StatefulSet")["metadata"]["name"]
        found = {}
        for each in self:
            if pod := each if each["kind"] == "Pod" else each.get("spec", {}).get("template"):
                role = each["metadata"]["labels"]["app.kubernetes.io/name"].removeprefix(name)
                found[role.lstrip("-") or "raftkv"] = pod
        return found

    def container(self, name: str = "raftkv") -> Object:
        found: Object = self.pods()[name]["spec"]["containers"][0]
        return found

    def secrets(self, name: str = "raftkv") -> list[Object]:
        return [each["secret"] for each in self.pods()[name]["spec"]["volumes"] if "secret" in each]

    def command(self, name: str) -> list[str]:
        return [_expanded(word, {}) for word in self.container(name)["command"]]

    def settings(self) -> dict[str, str]:
        data: dict[str, str] = self.one("ConfigMap", self.one("StatefulSet")["metadata"]["name"])["data"]
        return data

    def environment(self, ordinal: int = 0, **others: dict[str, str]) -> dict[str, str]:
        """Returns the variables that a member's container gets. `others` has more ConfigMaps and Secrets, by name."""
        name = self.one("StatefulSet")["metadata"]["name"]
        sources = {name: self.settings()} | others
        fields = {"metadata.name": f"{name}-{ordinal}", "metadata.namespace": NAMESPACE}
        shared: dict[str, str] = {}
        for source in self.container()["envFrom"]:
            (reference,) = source.values()
            shared |= sources[reference["name"]]
        own: dict[str, str] = {}
        names = [each["name"] for each in self.container()["env"]]
        assert len(set(names)) == len(names), "server-side apply rejects a repeated name"
        for entry in self.container()["env"]:
            match entry:
                case {"value": value}:
                    own[entry["name"]] = _expanded(value, own)
                case {"valueFrom": {"fieldRef": field}}:
                    own[entry["name"]] = fields[field["fieldPath"]]
                case {"valueFrom": {"configMapKeyRef": key}}:
                    if key["key"] in sources[key["name"]] or not key.get("optional"):
                        own[entry["name"]] = sources[key["name"]][key["key"]]
        assert all(isinstance(value, str) for value in (shared | own).values()), "Kubernetes accepts only strings"
        return shared | own

    def config(self, ordinal: int = 0) -> Config:
        assert self.command("raftkv") == ["raftkv", "statefulset", "serve"]
        environ = self.environment(ordinal)
        return load([], environ | settings(Pod.from_environment(environ), environ, DEPLOY / "no-secret"))

    def member_selectors(self) -> Iterator[dict[str, str]]:
        name = self.one("StatefulSet")["metadata"]["name"]
        services = [each for each in self.of("Service") if each["metadata"]["name"] != f"{name}-restore"]
        yield from (each["spec"]["selector"] for each in services)
        for kind in ("StatefulSet", "PodDisruptionBudget"):
            yield self.one(kind)["spec"]["selector"]["matchLabels"]
        policy, pod = self.one("NetworkPolicy", name)["spec"], self.pods()["raftkv"]["spec"]
        yield policy["podSelector"]["matchLabels"]
        yield policy["ingress"][0]["from"][0]["podSelector"]["matchLabels"]
        rules = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        yield from (each["labelSelector"]["matchLabels"] for each in (*rules, *pod["topologySpreadConstraints"]))


def _expanded(text: str, variables: Mapping[str, str]) -> str:
    return _REFERENCE.sub(lambda match: variables.get(match[1], match[0]) if match[1] else "$", text)


def selects(selector: Mapping[str, str], pod: Object) -> bool:
    return selector.items() <= pod["metadata"]["labels"].items()


def manifests(settings_file: str = "settings.yaml") -> Objects:
    files = (settings_file, "statefulset.yaml", "services.yaml", "disruption.yaml", "network-policy.yaml")
    return Objects("---\n".join((DEPLOY / "kubernetes" / name).read_text() for name in files))


def validate(objects: Objects) -> None:
    """Against the oldest Kubernetes that the chart admits, and the newest. There are no schemas of custom resources."""
    schemas = pytest.importorskip("kubernetes_validate.utils", reason="needs `pip install --group schemas`")
    oldest = re.findall(r'kubeVersion: ">=(\d+\.\d+)', (CHART / "Chart.yaml").read_text())
    for each in objects:
        if each["kind"] not in ("Certificate", "PodMonitor", "PrometheusRule") and json.dumps(each) not in _valid:
            for version in (*oldest, schemas.latest_version()):
                schemas.validate(each, version, strict=True)
            _valid.add(json.dumps(each))


_valid: set[str] = set()
