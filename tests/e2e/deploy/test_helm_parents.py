"""deploy/helm/raftkv in place of Bitnami's chart, inside the stand-ins of parents.yaml and with the manual's values."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest
import yaml

from tests.e2e.deploy.helm_support import CHART, NAMESPACE, Objects, helm, render, selects
from tests.support.manual import blocks, section

PAGE = "docs/operations/bitnami.md"
PARENTS = yaml.safe_load(Path(__file__).with_name("parents.yaml").read_text())
each_parent = pytest.mark.parametrize("name", PARENTS)
each_helm = pytest.mark.parametrize("program", ["helm", "helm3"])


def write_chart(directory: Path, templates: dict[str, str], **fields: object) -> None:
    (directory / "templates").mkdir(parents=True)
    chart = {"apiVersion": "v2", "name": directory.name, "version": "1.0.0", **fields}
    (directory / "Chart.yaml").write_text(yaml.safe_dump(chart))
    for file, text in templates.items():
        (directory / "templates" / file).write_text(text)


def config_map(name: str, data: str) -> str:
    return f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata:\n{re.sub('(?m)^', '  ', data)}"


def parent(directory: Path, name: str) -> Path:
    chart = directory / "parent"
    dependencies = yaml.safe_load(blocks("yaml", section(PAGE, "Inside another chart"))[0])
    write_chart(chart, {"own.yaml": config_map("parent", PARENTS[name]["data"])}, **dependencies)
    (chart / "values.yaml").write_text(yaml.safe_dump(PARENTS[name]["values"]))
    shutil.copytree(CHART, chart / "charts" / "raftkv")
    return chart


def documented(name: str) -> str:
    (values,) = blocks("yaml", section(PAGE, name))
    return str(values)


def reaches_a_member(address: str, objects: Objects, domain: str = "cluster.local") -> bool:
    """From a pod of the same namespace. A pod has a name only under the Service that its StatefulSet names."""
    host, _, port = address.lower().rpartition(":")
    host = re.sub(rf"\.{NAMESPACE}(\.svc(\.{re.escape(domain)})?)?$", "", host)
    pod, _, service = host.rpartition(".")
    members = objects.one("StatefulSet")
    pods = [f"{members['metadata']['name']}-{each}" for each in range(members["spec"]["replicas"])]
    if pod and (pod not in pods or service != members["spec"]["serviceName"]):
        return False
    return any(
        selects(each["spec"]["selector"], members["spec"]["template"])
        and {"name": "client", "port": int(port), "targetPort": "client"} in each["spec"]["ports"]
        for each in objects.of("Service")
        if each["metadata"]["name"] == service
    )


@each_parent
@each_helm
@pytest.mark.parametrize("domain", ["", "corp.example"])
def test_the_addresses_that_a_parent_builds_resolve(tmp_path: Path, name: str, program: str, domain: str) -> None:
    flags = [f"--set=etcd.clusterDomain={domain}"] if domain else []
    objects = render(documented(name), *flags, release="app", chart=parent(tmp_path, name), program=program)
    first, *others = objects.one("ConfigMap", "parent")["data"]["addresses"].split()
    assert all(reaches_a_member(each, objects, domain or "cluster.local") for each in (first, *others))


def test_under_milvus_the_members_call_each_other_by_the_names_that_resolve(tmp_path: Path) -> None:
    flag = "--set=etcd.tls.certManager.issuerRef.name=ca"
    objects = render(documented("Milvus"), flag, release="app", chart=parent(tmp_path, "Milvus"))
    assert "-members." not in yaml.safe_dump([*objects.of("StatefulSet"), *objects.of("Job")])
    assert objects.one("Service", "app-etcd-headless")["spec"]["publishNotReadyAddresses"]
    assert f"app-etcd-6.app-etcd-headless.{NAMESPACE}.svc" in objects.one("Certificate")["spec"]["dnsNames"]


@each_parent
def test_without_the_manuals_values_the_error_names_the_page(tmp_path: Path, name: str) -> None:
    assert PAGE in helm("template", "app", parent(tmp_path, name)).stderr


def test_apisix_is_admitted_and_finds_the_password(tmp_path: Path) -> None:
    objects = render(documented("APISIX"), release="app", chart=parent(tmp_path, "APISIX"))
    data = objects.one("ConfigMap", "parent")["data"]
    (rule,) = (each for each in objects.one("NetworkPolicy")["spec"]["ingress"] if each["ports"][0]["port"] == "client")
    assert {"podSelector": {"matchLabels": {data["label"]: "true"}}} in rule["from"]
    (secret,) = objects.secrets()
    assert data["password"] == f"{secret['secretName']}/{secret['items'][0]['key']}"
    assert data["metricsHaveTheirOwnPort"] == "true"


@pytest.mark.parametrize(
    ("value", "said"),
    [
        ("replicaCuont=5", "replicaCuont"),
        ("persistence.sise=1Gi", "sise"),
        ("auth.rbac.existingSecert=a", "existingSecert"),
        ("preUpgradeJob.podLabels.team=shop", "team"),
        ("auth.tls.enabled=true", "auth.tls.enabled asks for TLS"),
        ("auth.tls.existingSecret=a", "auth.tls.existingSecret asks for TLS"),
        ("auth.client.secureTransport=true", "tls.existingSecret"),
        ("auth.rbac.rootPassword=a", "auth.rbac.existingSecret"),
    ],
)
def test_mistakes_beside_a_parents_keys_still_fail(tmp_path: Path, value: str, said: str) -> None:
    done = helm("template", "app", parent(tmp_path, "APISIX"), f"--set=etcd.{value}", values=documented("APISIX"))
    assert done.returncode != 0
    assert said in done.stderr


def test_apisix_may_ask_for_tls_that_the_members_have(tmp_path: Path) -> None:
    flag = "--set=etcd.auth.tls.enabled=true,etcd.auth.tls.existingSecret=client,etcd.tls.existingSecret=members"
    objects = render(documented("APISIX"), flag, release="app", chart=parent(tmp_path, "APISIX"))
    assert objects.settings()["SCHEME"] == "https"


@each_helm
@pytest.mark.parametrize("path", ["charts/cache", "charts/queue/charts/cache"])
def test_another_chart_keeps_its_own_names(tmp_path: Path, program: str, path: str) -> None:
    """One of Bitnami's, whose library defines the same template."""
    chart = parent(tmp_path, "Mayastor")
    write_chart(chart / "charts" / "queue", {})
    write_chart(chart / path, {"own.yaml": config_map("cache", 'name: {{ include "common.names.fullname" . }}')})
    library = {"_names.tpl": '{{ define "common.names.fullname" }}its-own{{ end }}'}
    write_chart(chart / path / "charts" / "common", library, type="library")
    objects = render(documented("Mayastor"), release="app", chart=chart, program=program)
    assert objects.one("ConfigMap", "cache")["data"] == {"name": "its-own"}
