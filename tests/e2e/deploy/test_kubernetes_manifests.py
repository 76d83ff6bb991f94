"""deploy/kubernetes: the objects fit together, raftkv accepts their settings, and so does a cluster of 0.6.0.

They are generated from the chart, so test_helm_chart.py covers what they have in common with it.
"""

from __future__ import annotations

import re
import stat

import pytest
import yaml

from raftkv.cli.framework.connection import GLOBAL_FLAGS, variable
from raftkv.config.inputs import SPELLINGS
from raftkv.config.settings import env_name
from raftkv.tools.statefulset.start import ROOT_SECRET
from tests.e2e.deploy.helm_support import DEPLOY, NAMESPACE, manifests, validate
from tests.support.manual import examples, section

MANUAL = "docs/operations/statefulset.md"
SETTINGS = ("settings.yaml", "settings-tls.yaml")
each_settings = pytest.mark.parametrize("settings_file", SETTINGS)


def named_ports() -> dict[str, int]:
    return {port["name"]: port["containerPort"] for port in manifests().container()["ports"]}


@each_settings
def test_kubernetes_accepts_the_objects(settings_file: str) -> None:
    validate(manifests(settings_file))


def test_nothing_of_helm_or_of_a_namespace_is_left() -> None:
    for each in manifests():
        assert each["metadata"].keys() == {"name", "labels"}
        assert each["metadata"]["labels"] == {"app.kubernetes.io/name": "raftkv"}
    assert manifests().container()["image"] == "raftkv:VERSION"


# --- a cluster that runs from the manifests of 0.6.0 ------------------------------------------------------------------


def test_immutable_fields_are_those_of_0_6_0() -> None:
    objects = manifests()
    spec = objects.one("StatefulSet", "raftkv")["spec"]
    mutable = ("replicas", "template", "updateStrategy", "minReadySeconds")
    assert {field: value for field, value in spec.items() if field not in mutable} == {
        "serviceName": "raftkv-members",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"app.kubernetes.io/name": "raftkv"}},
        "volumeClaimTemplates": [
            {
                "metadata": {"name": "data"},
                "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}},
            }
        ],
    }
    assert spec["replicas"] == 3
    addresses = {each["metadata"]["name"]: each["spec"].get("clusterIP") for each in objects.of("Service")}
    assert addresses == {"raftkv-members": "None", "raftkv": None}
    for selector in objects.member_selectors():
        assert selector == {"app.kubernetes.io/name": "raftkv"}, "it must find the old pods too"


@pytest.mark.parametrize(("settings_file", "scheme"), list(zip(SETTINGS, ("http", "https"), strict=True)))
def test_members_keep_the_identity_of_0_6_0(settings_file: str, scheme: str) -> None:
    objects = manifests(settings_file)
    hosts = {f"raftkv-{each}": f"{scheme}://raftkv-{each}.raftkv-members.{NAMESPACE}.svc" for each in range(3)}
    for ordinal, (name, host) in enumerate(hosts.items()):
        config = objects.config(ordinal)
        assert (config.name, str(config.data_dir)) == (name, "/var/lib/raftkv/data")
        assert config.initial_cluster_token == "raftkv-1"
        assert [str(url) for url in config.advertise_client_urls] == [f"{host}:2379"]
        assert config.initial_advertise_peer_urls == config.initial_cluster[name]
        assert {each: str(url) for each, (url,) in config.initial_cluster.items()} == {
            each: f"{url}:2380" for each, url in hosts.items()
        }
    assert {"name": "data", "mountPath": "/var/lib/raftkv"} in objects.container()["volumeMounts"]


def test_an_old_pod_that_restarts_finds_its_settings() -> None:
    plain = {
        "SCHEME": "http",
        "ETCD_INITIAL_CLUSTER_TOKEN": "raftkv-1",
        "ETCD_LEARNER_AUTO_PROMOTE": "true",
        "ETCD_AUTO_COMPACTION_MODE": "periodic",
        "ETCD_AUTO_COMPACTION_RETENTION": "1h",
        "ETCD_INITIAL_AUTO_COMPACTION_ON_QUOTA": "true",
        "ETCD_QUOTA_BACKEND_BYTES": "8589934592",
        "ETCD_LOG_FORMAT": "json",
    }
    cert, key, ca = (f"/etc/raftkv/tls/{name}" for name in ("tls.crt", "tls.key", "ca.crt"))
    tls = {"SCHEME": "https", "ETCDCTL_CERT": cert, "ETCDCTL_KEY": key, "ETCDCTL_CACERT": ca}
    for side in ("ETCD_", "ETCD_PEER_"):
        tls |= {f"{side}CERT_FILE": cert, f"{side}KEY_FILE": key, f"{side}TRUSTED_CA_FILE": ca}
        tls[f"{side}CLIENT_CERT_AUTH"] = "true"
    new = {"ETCD_MAX_LEARNERS": "6"}
    # Neither has MEMBERS or ETCD_INITIAL_CLUSTER_STATE, since `kubectl apply` resets every key that its file has.
    assert [manifests(each).settings() for each in SETTINGS] == [plain | new, plain | tls | new]


# --- the members' settings --------------------------------------------------------------------------------------------


@each_settings
def test_settings_are_known(settings_file: str) -> None:
    """Every variable is one of raftkv's, or is used by one; and none causes a warning."""
    settings = manifests(settings_file).environment()
    others = {name for name in settings if not name.startswith("ETCD_")} - set(map(variable, GLOBAL_FLAGS))
    assert others == {"POD", "NAMESPACE", "SCHEME", "DOMAIN", "RAFTKV_STATEFULSET", "RAFTKV_PEER_URL"}
    assert {name for name in settings if name.startswith("ETCD_")} <= {env_name(name) for name in SPELLINGS}
    assert not any("$" in value for value in settings.values()), "an unexpanded reference"
    assert manifests(settings_file).config().notices == ()


def test_members_listen_on_the_container_ports() -> None:
    config = manifests().config()
    urls = {"client": config.listen_client_urls, "peer": config.listen_peer_urls, "metrics": config.listen_metrics_urls}
    assert {name: url.port for name, (url,) in urls.items()} == named_ports()


@pytest.mark.parametrize(
    ("heading", "name", "directory"),
    [("A root password", "root", str(ROOT_SECRET)), ("Settings with TLS", "tls", "/etc/raftkv/tls")],
)
def test_the_documented_secrets_reach_the_members(heading: str, name: str, directory: str) -> None:
    secret = examples(section(MANUAL, heading))[0].command.partition(" generic ")[2].split()[0]
    objects = manifests()
    (volume,) = (each["secret"] for each in objects.pods()["raftkv"]["spec"]["volumes"] if each["name"] == name)
    assert (volume["secretName"], volume["optional"]) == (secret, True)
    assert "items" not in volume, "a misnamed key must stop a new cluster"
    assert volume["defaultMode"] & stat.S_IRGRP, "the member reads it through fsGroup"
    assert {"name": name, "mountPath": directory, "readOnly": True} in objects.container()["volumeMounts"]


# --- how the objects fit together -------------------------------------------------------------------------------------


def test_referenced_ports_exist() -> None:
    objects, ports = manifests(), named_ports()
    for service in objects.of("Service"):
        for port in service["spec"]["ports"]:
            assert (port["targetPort"], port["port"]) == (port["name"], ports[port["targetPort"]])
    allowed = [port["port"] for rule in objects.one("NetworkPolicy")["spec"]["ingress"] for port in rule["ports"]]
    assert sorted(allowed) == sorted(ports)
    assert objects.pods()["raftkv"]["metadata"]["annotations"]["prometheus.io/port"] == str(ports["metrics"])


def test_probes_use_the_plaintext_port() -> None:
    """H-55: alive without a quorum, ready only with one."""
    probes = {name: value["httpGet"] for name, value in manifests().container().items() if name.endswith("Probe")}
    assert probes == {
        "startupProbe": {"path": "/livez", "port": "metrics"},
        "livenessProbe": {"path": "/livez", "port": "metrics"},
        "readinessProbe": {"path": "/readyz", "port": "metrics"},
    }


def test_the_members_service_knows_members_that_are_not_ready() -> None:
    """Without it no member finds another, and none is ever ready."""
    assert manifests().one("Service", "raftkv-members")["spec"]["publishNotReadyAddresses"]


def test_a_quorum_stays_when_nodes_are_drained() -> None:
    unavailable = manifests().one("PodDisruptionBudget")["spec"]["maxUnavailable"]
    assert unavailable <= (manifests().one("StatefulSet")["spec"]["replicas"] - 1) // 2


def test_members_run_as_the_user_of_the_image_and_are_not_throttled() -> None:
    security = manifests().pods()["raftkv"]["spec"]["securityContext"]
    assert f"\nUSER {security['runAsUser']}:{security['runAsGroup']}\n" in (DEPLOY / "Dockerfile").read_text()
    assert "cpu" not in manifests().container()["resources"]["limits"]


def test_api_server_uses_all_members_over_tls() -> None:
    """The external etcd of kubeadm."""
    external = yaml.safe_load((DEPLOY / "kubernetes" / "kubeadm.yaml").read_text())["etcd"]["external"]
    assert len(set(external["endpoints"])) == 3
    assert all(re.fullmatch(r"https://[0-9.]+:2379", each) for each in external["endpoints"])
    assert {"caFile", "certFile", "keyFile"} <= external.keys()
