"""deploy/kubernetes: the objects fit together, and raftkv accepts their settings."""

from __future__ import annotations

import re
import stat
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv.cli.framework.connection import GLOBAL_FLAGS
from raftkv.config import load
from raftkv.config.inputs import SPELLINGS
from raftkv.config.model import Config
from raftkv.config.root_password import RootPasswordFile
from raftkv.config.settings import env_name
from raftkv.errors import ConfigError
from tests.support.manual import examples, section

DEPLOY = Path(__file__).parents[3] / "deploy"
HERE = DEPLOY / "kubernetes"
MANUAL = "docs/operations/statefulset.md"
NAMESPACE = "stores"
SETTINGS = ("settings.yaml", "settings-tls.yaml")
REFERENCE = re.compile(r"\$\(([A-Z_]+)\)")

Object = dict[str, Any]


def objects(file: str) -> list[Object]:
    return list(yaml.safe_load_all((HERE / file).read_text()))


def one(file: str, kind: str, name: str = "raftkv") -> Object:
    (found,) = (each for each in objects(file) if (each["kind"], each["metadata"]["name"]) == (kind, name))
    return found


def stateful_set() -> Object:
    return one("statefulset.yaml", "StatefulSet")


def pod() -> Object:
    template: Object = stateful_set()["spec"]["template"]
    return template


def container() -> Object:
    (only,) = pod()["spec"]["containers"]
    assert isinstance(only, dict)
    return only


def root_mount() -> str:
    (mount,) = (each for each in container()["volumeMounts"] if each["name"] == "root")
    return str(mount["mountPath"])


def named_ports() -> dict[str, int]:
    return {port["name"]: port["containerPort"] for port in container()["ports"]}


# --- the members' settings --------------------------------------------------------------------------------------------


def value_of(entry: Object, pod_name: str, settings: Mapping[str, str], before: Mapping[str, str]) -> str:
    """As the kubelet computes it: only references to earlier entries are expanded."""
    source = entry.get("valueFrom")
    if source is None:
        return REFERENCE.sub(lambda match: before.get(match[1], match[0]), entry["value"])
    if "fieldRef" in source:
        return {"metadata.name": pod_name, "metadata.namespace": NAMESPACE}[source["fieldRef"]["fieldPath"]]
    reference = source["configMapKeyRef"]
    assert reference["name"] == "raftkv"
    return settings[reference["key"]]


def environment(pod_name: str, settings_file: str, **patched: str) -> dict[str, str]:
    settings: dict[str, str] = one(settings_file, "ConfigMap")["data"] | patched
    assert all(isinstance(value, str) for value in settings.values()), "Kubernetes accepts only strings"
    assert [each["configMapRef"]["name"] for each in container()["envFrom"]] == ["raftkv"]
    own: dict[str, str] = {}
    for entry in container()["env"]:
        own[entry["name"]] = value_of(entry, pod_name, settings, own)
    return settings | own


def config(pod_name: str, settings_file: str, secret: Path | None = None, **patched: str) -> Config:
    """Runs the container's script, up to the program that it starts. `secret`: in place of the volume of raftkv-root.
    `patched`: keys added to the ConfigMap."""
    *shell, script = container()["command"]
    assert "$(" not in script, "the kubelet would expand it"
    assert "$$" not in script, "the kubelet would make one $ of it"
    variables = environment(pod_name, settings_file, **patched)
    script = script.replace(root_mount(), str(secret or HERE / "no-secret")).replace("exec ", "env && echo ")
    *exported, started = subprocess.check_output([*shell, script], env=variables, text=True).splitlines()
    program, command, *flags = started.split()
    assert (program, command) == ("raftkv", "serve")
    return load(flags, dict(line.split("=", 1) for line in exported))


def pods() -> list[str]:
    return [f"raftkv-{number}" for number in range(stateful_set()["spec"]["replicas"])]


@pytest.mark.parametrize("settings_file", SETTINGS)
def test_settings_are_known(settings_file: str) -> None:
    """Every variable is one of raftkv's, or is used by one; and none causes a warning."""
    settings = environment("raftkv-0", settings_file)
    for_client = {f"ETCDCTL_{flag.name.upper().replace('-', '_')}" for flag in GLOBAL_FLAGS}
    others = {name for name in settings if not name.startswith("ETCD_")} - for_client
    assert others == {"POD", "NAMESPACE", "SCHEME", "DOMAIN"}
    assert {name for name in settings if name.startswith("ETCD_")} <= {env_name(name) for name in SPELLINGS}
    assert not any("$" in value for value in settings.values()), "an unexpanded reference"
    assert config("raftkv-0", settings_file).notices == ()


@pytest.mark.parametrize("settings_file", SETTINGS)
def test_members_agree_on_the_initial_cluster(settings_file: str) -> None:
    """Their URLs use the DNS names of the headless Service."""
    scheme = one(settings_file, "ConfigMap")["data"]["SCHEME"]
    service = stateful_set()["spec"]["serviceName"]
    configs = [config(name, settings_file) for name in pods()]
    assert len({str(each.initial_cluster) for each in configs}) == 1
    assert list(configs[0].initial_cluster) == pods()
    for name, each in zip(pods(), configs, strict=True):
        assert each.name == name
        assert each.initial_advertise_peer_urls == each.initial_cluster[name]
        assert [str(url) for url in each.initial_advertise_peer_urls] == [
            f"{scheme}://{name}.{service}.{NAMESPACE}.svc:2380"
        ]
        assert [str(url) for url in each.advertise_client_urls] == [f"{scheme}://{name}.{service}.{NAMESPACE}.svc:2379"]


@pytest.mark.parametrize("settings_file", SETTINGS)
def test_a_member_joins_by_the_config_map_alone(settings_file: str) -> None:
    """A change of the pod template would restart the healthy members."""
    names = [*pods(), "raftkv-3"]
    joining = config("raftkv-3", settings_file, MEMBERS=" ".join(names), ETCD_INITIAL_CLUSTER_STATE="existing")
    assert (list(joining.initial_cluster), joining.initial_cluster_state) == (names, "existing")
    assert joining.initial_cluster["raftkv-3"] == joining.initial_advertise_peer_urls
    assert joining.learner_auto_promote
    assert joining.replace_lost_member
    assert joining.feature_gates["LeaseCheckpoint"]


@pytest.mark.parametrize("settings_file", SETTINGS)
def test_applying_the_settings_again_keeps_members_and_state(settings_file: str) -> None:
    """`kubectl apply` resets every key that its file has."""
    assert not {"MEMBERS", "ETCD_INITIAL_CLUSTER_STATE"} & one(settings_file, "ConfigMap")["data"].keys()
    assert config("raftkv-0", settings_file).initial_cluster_state == "new"


@pytest.mark.parametrize("settings_file", SETTINGS)
def test_members_listen_on_the_container_ports(settings_file: str) -> None:
    settings = config("raftkv-0", settings_file)
    listening = {
        "client": settings.listen_client_urls,
        "peer": settings.listen_peer_urls,
        "metrics": settings.listen_metrics_urls,
    }
    assert {name: [url.port for url in urls] for name, urls in listening.items()} == {
        name: [port] for name, port in named_ports().items()
    }


def mount_secret(directory: Path, **keys: str) -> Path:
    """As the kubelet does. The volume of an optional Secret that is missing has the hidden entries too."""
    (directory / "..version").mkdir()
    (directory / "..data").symlink_to("..version")
    for key, value in keys.items():
        (directory / "..data" / key).write_text(value)
        (directory / key).symlink_to(f"..data/{key}")
    return directory


@pytest.mark.parametrize("settings_file", SETTINGS)
def test_the_documented_secret_reaches_the_members(settings_file: str, tmp_path: Path) -> None:
    [create] = examples(section(MANUAL, "A root password"))
    *_, name, source = create.command.split()
    key = source.removeprefix("--from-file=")
    (volume,) = (each["secret"] for each in pod()["spec"]["volumes"] if each["name"] == "root")
    assert (volume["secretName"], volume["optional"]) == (name, True)
    assert f"<{root_mount()}/{key}" in section(MANUAL, "Check the password")
    assert volume["defaultMode"] & stat.S_IRGRP, "the member reads it through fsGroup"
    settings = config("raftkv-0", settings_file, mount_secret(tmp_path, **{key: "hunter2"}))
    assert settings.initial_root_password_file is not None
    assert settings.initial_root_password_file.read() == "hunter2"
    assert "hunter2" not in str(settings.given)


def test_without_the_secret_no_password_is_set(tmp_path: Path) -> None:
    assert config("raftkv-0", "settings.yaml", mount_secret(tmp_path)).initial_root_password_file is None


def test_a_secret_with_another_key_stops_a_new_cluster(tmp_path: Path) -> None:
    file = config("raftkv-0", "settings.yaml", mount_secret(tmp_path, other="hunter2")).initial_root_password_file
    assert file is not None
    with pytest.raises(ConfigError, match="No such file"):
        file.read()


@pytest.mark.parametrize("keys", [{}, {"other": "hunter2"}])
def test_the_config_map_may_name_the_password_file(tmp_path: Path, keys: dict[str, str]) -> None:
    path = f"{root_mount()}/other"
    settings = config("raftkv-0", "settings.yaml", mount_secret(tmp_path, **keys), ETCD_INITIAL_ROOT_PASSWORD_FILE=path)
    assert settings.initial_root_password_file == RootPasswordFile(path)


def test_tls_is_all_that_differs() -> None:
    plain, secure = (one(file, "ConfigMap")["data"] for file in SETTINGS)
    more = {name for name in secure if name not in plain}
    assert {name for name in plain if plain[name] != secure.get(name)} == {"SCHEME"}
    files = [secure[name] for name in more if name.endswith("_FILE") or name.startswith("ETCDCTL_")]
    (mount,) = (each for each in container()["volumeMounts"] if each["name"] == "tls")
    assert {str(Path(file).parent) for file in files} == {mount["mountPath"]}
    settings = config("raftkv-0", "settings-tls.yaml")
    assert settings.client_tls.client_cert_auth
    assert settings.peer_tls.client_cert_auth


# --- how the objects fit together -------------------------------------------------------------------------------------


def selectors() -> Iterator[tuple[str, dict[str, str]]]:
    for service in objects("services.yaml"):
        yield service["metadata"]["name"], service["spec"]["selector"]
    spec = stateful_set()["spec"]
    yield "StatefulSet", spec["selector"]["matchLabels"]
    yield "PodDisruptionBudget", one("disruption.yaml", "PodDisruptionBudget")["spec"]["selector"]["matchLabels"]
    policy = one("network-policy.yaml", "NetworkPolicy")["spec"]
    yield "NetworkPolicy", policy["podSelector"]["matchLabels"]
    yield "NetworkPolicy, from", policy["ingress"][0]["from"][0]["podSelector"]["matchLabels"]
    (rule,) = pod()["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    yield "anti-affinity", rule["labelSelector"]["matchLabels"]
    (spread,) = pod()["spec"]["topologySpreadConstraints"]
    yield "spread", spread["labelSelector"]["matchLabels"]


@pytest.mark.parametrize(("who", "selector"), list(selectors()))
def test_selectors_find_the_pods(who: str, selector: dict[str, str]) -> None:
    assert selector
    assert selector.items() <= pod()["metadata"]["labels"].items(), who


def test_referenced_ports_exist() -> None:
    ports = named_ports()
    for service in objects("services.yaml"):
        for port in service["spec"]["ports"]:
            assert (port["targetPort"], port["port"]) == (port["name"], ports[port["targetPort"]])
    allowed = [
        port["port"]
        for rule in one("network-policy.yaml", "NetworkPolicy")["spec"]["ingress"]
        for port in rule["ports"]
    ]
    assert sorted(allowed) == sorted(ports)
    assert pod()["metadata"]["annotations"]["prometheus.io/port"] == str(ports["metrics"])


def test_probes_use_the_plaintext_port() -> None:
    """H-55: alive without a quorum, ready only with one."""
    probes = {
        name: (container()[name]["httpGet"]["path"], container()[name]["httpGet"]["port"])
        for name in ("startupProbe", "livenessProbe", "readinessProbe")
    }
    assert probes == {
        "startupProbe": ("/livez", "metrics"),
        "livenessProbe": ("/livez", "metrics"),
        "readinessProbe": ("/readyz", "metrics"),
    }


def test_the_members_service_knows_members_that_are_not_ready() -> None:
    """Without it no member finds another, and none is ever ready."""
    spec = one("services.yaml", "Service", stateful_set()["spec"]["serviceName"])["spec"]
    assert (spec["clusterIP"], spec["publishNotReadyAddresses"]) == ("None", True)
    assert stateful_set()["spec"]["podManagementPolicy"] == "Parallel"


def test_a_quorum_stays_when_nodes_are_drained() -> None:
    unavailable = one("disruption.yaml", "PodDisruptionBudget")["spec"]["maxUnavailable"]
    assert unavailable <= (stateful_set()["spec"]["replicas"] - 1) // 2


def test_volumes_exist_and_hold_the_data() -> None:
    volumes = {each["name"] for each in pod()["spec"]["volumes"]}
    claims = {each["metadata"]["name"]: each["spec"] for each in stateful_set()["spec"]["volumeClaimTemplates"]}
    mounts = {each["name"]: each["mountPath"] for each in container()["volumeMounts"]}
    assert mounts.keys() == volumes | claims.keys()
    settings = config("raftkv-0", "settings.yaml")
    assert settings.data_dir.is_relative_to(mounts["data"])
    requested = claims["data"]["resources"]["requests"]["storage"]
    assert settings.quota_backend_bytes is not None
    assert int(requested.removesuffix("Gi")) << 30 > 2 * settings.quota_backend_bytes


def test_pod_is_locked_down() -> None:
    security = pod()["spec"]["securityContext"] | container()["securityContext"]
    assert security["runAsNonRoot"]
    assert security["readOnlyRootFilesystem"]
    assert not security["allowPrivilegeEscalation"]
    assert security["capabilities"] == {"drop": ["ALL"]}
    assert pod()["spec"]["automountServiceAccountToken"] is False
    assert "cpu" not in container()["resources"]["limits"]
    user = re.search(r"^USER (\d+):(\d+)$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)
    assert user is not None
    assert (security["runAsUser"], security["runAsGroup"]) == (int(user[1]), int(user[2]))


def test_api_server_uses_all_members_over_tls() -> None:
    """The external etcd of kubeadm."""
    (cluster,) = objects("kubeadm.yaml")
    external = cluster["etcd"]["external"]
    assert len(set(external["endpoints"])) == 3
    assert all(re.fullmatch(r"https://[0-9.]+:2379", each) for each in external["endpoints"])
    assert {"caFile", "certFile", "keyFile"} <= external.keys()
