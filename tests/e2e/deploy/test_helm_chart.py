"""deploy/helm/raftkv: what it renders. tests/e2e/kubeadm runs it."""

from __future__ import annotations

import re
import shutil
from itertools import product
from pathlib import Path

import pytest
import yaml

from raftkv.config.loader import load
from raftkv.tools.statefulset import extra_variables
from raftkv.tools.statefulset.pods import MAX_SIZE, Pods
from raftkv.version import RAFTKV_VERSION
from tests.e2e.deploy.helm_support import (
    CHART,
    EVERY_POD,
    MONITORED,
    NAME,
    NAMESPACE,
    SECURE,
    Object,
    Objects,
    helm,
    manifests,
    render,
    selects,
    validate,
)
from tests.support.cli import parse

HOOKS = ("resize", "settle")
READING = {("get", "statefulsets", NAME), ("get", "configmaps", NAME)} | {
    ("get", "persistentvolumeclaims", f"data-{NAME}-{each}") for each in range(MAX_SIZE)
}
BITNAMI = Path(__file__).with_name("bitnami_values.yaml").read_text()
CERT_MANAGER = "tls: {certManager: {issuerRef: {name: ca, kind: ClusterIssuer}, extraDnsNames: [kv.example]}}\n"
VARIANTS = {
    "default": "",
    "one": "replicaCount: 1",
    "everything": f"replicaCount: 7\n{SECURE}{EVERY_POD}{MONITORED}",
    "no client certificates": "tls: {existingSecret: a, clientCertAuth: false}\n" + EVERY_POD,
    "bitnami": BITNAMI + EVERY_POD,
    "cloud": CERT_MANAGER
    + """
serviceAccount: {create: true, name: stores, annotations: {role: backups}}
backup: {enabled: true, s3: {url: s3://b/new, existingSecret: s3}, encryptTo: [age1abc, age1def]}
restore: {from: s3://b/old, to: 10 minutes ago, existingSecret: s3, identitySecret: age}
service: {type: LoadBalancer, nodePorts: {client: 31379}, loadBalancerSourceRanges: [10.0.0.0/8]}
networkPolicy:
  allowExternal: false
  ingressNSMatchLabels: {team: shop}
  extraIngress: [{ports: [{port: 9}]}]
  allowExternalEgress: false
  extraEgress: [{ports: [{port: 9000}]}]
  apiServer: {cidrs: [192.0.2.0/28, "2001:db8::/64"], ports: [8443]}
""",
    "extras": """
fullnameOverride: "no"
affinity: {podAffinity: {}, podAntiAffinity: {}}
nodeAffinityPreset: {type: soft, key: disk, values: [ssd]}
persistence: {storageClass: "-", selector: {matchLabels: {a: b}}, labels: {a: 1}, annotations: {a: 1}}
initContainers: [{name: first, image: other}]
sidecars: [{name: second, image: other}]
extraVolumes: [{name: more, emptyDir: {}}]
extraVolumeMounts: [{name: more, mountPath: /more}]
extraEnvVars: [{name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
backup: {enabled: true, persistence: {existingClaim: mine}}
networkPolicy: {allowExternal: false}
""",
    "nothing": """
podAntiAffinityPreset: ""
resourcesPreset: none
pdb: {create: false}
networkPolicy: {enabled: false}
metrics: {enabled: false}
podSecurityContext: {enabled: false}
containerSecurityContext: {enabled: false}
livenessProbe: {enabled: false}
nodeSelector:
extraEnvVars:
affinity:
""",
}
each_variant = pytest.mark.parametrize("values", VARIANTS.values(), ids=VARIANTS)


def flags(objects: Objects, pod: str) -> dict[str, str]:
    return dict(word.split("=", 1) for word in objects.command(pod) if word.startswith("--"))


def template_hash(objects: Objects) -> str:
    found: str = objects.one("StatefulSet")["metadata"]["annotations"]["raftkv/template-hash"]
    assert flags(objects, "resize")["--template-hash"] == flags(objects, "settle")["--template-hash"] == found
    return found


def restore_job(objects: Objects) -> Object:
    (job,) = (each for each in objects.of("Job") if "-restore-" in each["metadata"]["name"])
    return job


# --- every variant ----------------------------------------------------------------------------------------------------


@each_variant
def test_kubernetes_accepts_the_objects(values: str) -> None:
    validate(render(values))


@each_variant
def test_helm_lint_passes(values: str) -> None:
    done = helm("lint", "--strict", CHART, values=values)
    assert done.returncode == 0, done.stdout


@each_variant
def test_helm_3_renders_the_same(values: str) -> None:
    assert render(values, program="helm3") == render(values)


@each_variant
def test_an_upgrade_renders_the_same_as_an_install(values: str) -> None:
    assert render(values, "--is-upgrade") == render(values)


def test_templates_depend_only_on_values() -> None:
    """Argo CD and Flux render them without a cluster, again and again."""
    impure = r"\b(lookup|rand[A-Z]\w+|uuidv4|now|gen[A-Z]\w+|tpl|IsInstall|IsUpgrade|Revision|Capabilities)\b"
    for path in (CHART / "templates").rglob("*.*"):
        assert not re.search(rf"\{{\{{[^}}]*{impure}", path.read_text()), path


@each_variant
def test_raftkv_accepts_the_settings_and_the_commands(values: str) -> None:
    objects = render(values)
    config = objects.config()
    assert config.notices == ()
    assert len(config.initial_cluster) == objects.one("StatefulSet")["spec"]["replicas"]
    assert config.max_learners == MAX_SIZE - 1
    for name in objects.pods():
        program, *arguments = objects.command(name)
        assert program == "raftkv"
        parse(*arguments)


@each_variant
def test_the_tools_use_the_addresses_of_the_members(values: str) -> None:
    objects = render(values)
    configs = [objects.config(each) for each in range(objects.one("StatefulSet")["spec"]["replicas"])]
    for name in objects.pods().keys() - {"raftkv"}:
        assert flags(objects, name)["--endpoints"] == ",".join(str(each.advertise_client_urls[0]) for each in configs)
        if variables := {each["name"]: each["value"] for each in objects.container(name).get("env", ())}:
            assert Pods.from_environment(variables) == Pods.from_environment(objects.environment())


@each_variant
def test_the_files_that_a_pod_names_are_mounted(values: str) -> None:
    objects = render(values)
    for name, pod in objects.pods().items():
        mounts = {each["name"]: each["mountPath"] for each in objects.container(name).get("volumeMounts", ())}
        assert mounts.keys() - {"data"} == {each["name"] for each in pod["spec"].get("volumes", ())}
        words = objects.environment().values() if name == "raftkv" else objects.command(name)
        for path in (Path(word.rpartition("=")[2]) for word in words):
            assert not path.is_absolute() or any(map(path.is_relative_to, mounts.values())), (name, path)


# --- pods -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("variant", ["default", "everything", "bitnami", "cloud"])
def test_pods_pass_the_restricted_level(variant: str) -> None:
    for name, pod in render(VARIANTS[variant]).pods().items():
        spec = pod["spec"]
        assert not spec.keys() & {"hostNetwork", "hostPID", "hostIPC"}
        kinds = {"secret", "emptyDir", "persistentVolumeClaim", "projected"}
        assert all(each.keys() & kinds for each in spec.get("volumes", ()))
        assert spec["automountServiceAccountToken"] is (name in HOOKS)
        (container,) = spec["containers"]
        security = spec["securityContext"] | container["securityContext"]
        assert (security["runAsNonRoot"], security["allowPrivilegeEscalation"]) == (True, False)
        assert security["runAsUser"] > 0
        assert security["readOnlyRootFilesystem"]
        assert not security.get("privileged")
        assert security["seccompProfile"] == {"type": "RuntimeDefault"}
        assert security["capabilities"] == {"drop": ["ALL"]}


def test_all_pods_get_the_image_and_the_placement() -> None:
    objects = render(VARIANTS["bitnami"])
    assert objects.pods().keys() == {"raftkv", *HOOKS, "restore", "backup", "test"}
    for name, pod in objects.pods().items():
        spec = pod["spec"]
        assert objects.container(name)["image"] == f"mirror.example/raftkv:{RAFTKV_VERSION}"
        assert spec["imagePullSecrets"] == [{"name": "mirror"}, {"name": "own"}]
        assert (spec["nodeSelector"], spec["tolerations"][0]["key"]) == ({"stores": "true"}, "stores")
        assert "nodeAffinity" in spec["affinity"]
        assert name == "raftkv" or objects.container(name)["resources"]["requests"]["cpu"] == "50m"
        must_end = spec.get("restartPolicy") == "Never"
        assert selects({"sidecar.istio.io/inject": "false"}, pod) is must_end


def test_every_pod_gets_its_labels_and_annotations() -> None:
    def own(name: str) -> Object:
        return {
            "podLabels": {"of": name, "sidecar.istio.io/inject": True},
            "podAnnotations": {"linkerd.io/inject": name},
        }

    values = own("members") | {"commonLabels": {"team": "shop"}, "resizeJob": own("hooks")}
    values |= {name: each | own(name) for name, each in yaml.safe_load(EVERY_POD).items()}
    expected = {"raftkv": "members", "backup": "backup", "restore": "restore"} | dict.fromkeys(
        (*HOOKS, "test"), "hooks"
    )
    pods = render(yaml.safe_dump(values)).pods()
    assert {name: pod["metadata"]["annotations"]["linkerd.io/inject"] for name, pod in pods.items()} == expected
    for name, pod in pods.items():
        assert selects({"of": expected[name], "team": "shop", "sidecar.istio.io/inject": "true"}, pod)


def test_the_versions_are_raftkvs() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == RAFTKV_VERSION, "set both in Chart.yaml"


def test_secrets_are_readable_without_an_fs_group() -> None:
    secrets = render(SECURE + "podSecurityContext: {enabled: false}").secrets()
    assert [each["defaultMode"] for each in secrets] == [0o444, 0o444]


def rights(objects: Objects, pod: str) -> set[tuple[str, str, str]]:
    """What the account of a pod may do, as verb, resource and name."""
    account = {"kind": "ServiceAccount", "name": objects.pods()[pod]["spec"]["serviceAccountName"]}
    (binding,) = (
        each for each in objects.of("RoleBinding") if each["subjects"] == [account | {"namespace": NAMESPACE}]
    )
    return {
        right
        for rule in objects.one("Role", binding["roleRef"]["name"])["rules"]
        for right in product(rule["verbs"], rule["resources"], rule.get("resourceNames", ["*"]))
    }


@pytest.mark.parametrize(
    ("values", "account", "is_created"),
    [("{}", NAME, True), ("{name: mine}", "mine", False), ("{create: true, name: mine}", "mine", True)],
)
def test_the_members_may_read_their_own_objects_and_patch_their_settings(
    values: str, account: str, is_created: bool
) -> None:
    objects = render(f"serviceAccount: {values}")
    assert objects.pods()["raftkv"]["spec"]["serviceAccountName"] == account
    assert (account in [each["metadata"]["name"] for each in objects.of("ServiceAccount")]) is is_created
    assert rights(objects, "raftkv") == READING | {("patch", "configmaps", NAME)}


def test_only_the_members_own_container_gets_their_token() -> None:
    pods = render(VARIANTS["extras"] + "serviceAccount: {create: true}\nrestore: {from: s3://a/b}").pods()
    spec = pods["raftkv"]["spec"]
    (volume,) = (each for each in spec["volumes"] if "projected" in each)
    assert {"serviceAccountToken": {"path": "token"}} in volume["projected"]["sources"]
    assert [
        (container["name"], mount["mountPath"])
        for container in spec["initContainers"] + spec["containers"]
        for mount in container.get("volumeMounts", ())
        if mount["name"] == volume["name"]
    ] == [("raftkv", "/var/run/secrets/kubernetes.io/serviceaccount")]
    for name in ("raftkv", "backup", "restore"):
        assert pods[name]["spec"]["automountServiceAccountToken"] is False


# --- changes ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("values", ["replicaCount: 1", "replicaCount: 5", EVERY_POD, MONITORED])
def test_these_restart_no_member(values: str) -> None:
    before, after = render(SECURE), render(SECURE + values)
    assert after.pods()["raftkv"] == before.pods()["raftkv"]
    assert template_hash(after) == template_hash(before)


@pytest.mark.parametrize("values", ["logLevel: debug", "image: {tag: next}", "commonLabels: {a: b}", SECURE])
def test_these_roll_the_members_and_change_nothing_immutable(values: str) -> None:
    before, after = render(), render(values)
    assert after.pods()["raftkv"] != before.pods()["raftkv"]
    assert template_hash(after) != template_hash(before)
    for field in ("selector", "serviceName", "volumeClaimTemplates"):
        assert after.one("StatefulSet")["spec"][field] == before.one("StatefulSet")["spec"][field]


def test_a_new_version_of_the_chart_alone_changes_no_spec(tmp_path: Path) -> None:
    chart = shutil.copytree(CHART, tmp_path / "raftkv")
    (chart / "Chart.yaml").write_text(re.sub(r"(?m)^version: .*", "version: 9.0.0", (CHART / "Chart.yaml").read_text()))
    for path in (chart / "templates").glob("*.tpl"):
        path.write_text(path.read_text().replace("# ", "# Reworded. "))
    before, after = render(EVERY_POD), render(EVERY_POD, chart=chart)
    assert [each.get("spec") for each in after] == [each.get("spec") for each in before]


@pytest.mark.parametrize(
    ("role", "phase", "events"),
    [
        ("resize", "before", "pre-upgrade,pre-rollback"),
        ("settle", "after", "post-install,post-upgrade,post-rollback"),
    ],
)
def test_a_hook_starts_without_the_release_and_may_touch_only_it(role: str, phase: str, events: str) -> None:
    objects = render(SECURE)
    job = objects.one("Job", f"{NAME}-{role}")["metadata"]["annotations"]
    assert (job["helm.sh/hook"], flags(objects, role)["--hook"]) == (events, phase)
    for kind in ("ServiceAccount", "Role", "RoleBinding"):
        right = objects.one(kind, f"{NAME}-resize")["metadata"]["annotations"]
        assert set(events.split(",")) <= set(right["helm.sh/hook"].split(","))
        assert int(right["helm.sh/hook-weight"]) < int(job["helm.sh/hook-weight"])
    assert rights(objects, role) == READING | {
        ("delete", "statefulsets", NAME),
        ("list", "statefulsets", "*"),
        ("patch", "configmaps", NAME),
    }
    assert (
        objects.one("Job", f"{NAME}-{role}")["spec"].get("activeDeadlineSeconds")
        == {"before": 300, "after": None}[phase]
    )
    assert all(each["secret"]["optional"] for each in objects.pods()[role]["spec"]["volumes"])
    assert "envFrom" not in objects.container(role)
    assert "ETCD_INITIAL_CLUSTER_STATE" not in objects.settings(), "an upgrade would undo the pods' patch"


def test_the_hook_finds_the_statefulset_under_its_former_name() -> None:
    label = render().one("StatefulSet")["metadata"]["labels"]["raftkv/release-hash"]
    assert flags(render("fullnameOverride: other"), "resize")["--release-hash"] == label
    assert flags(render(release="other"), "resize")["--release-hash"] != label


def test_helm_3_finds_a_log_for_every_hook_of_the_test() -> None:
    """It asks for them after it has applied the policies, whatever their kind."""
    annotations = [(each["kind"], each["metadata"].get("annotations", {})) for each in render(VARIANTS["cloud"])]
    hooks = [
        (kind, each["helm.sh/hook-delete-policy"]) for kind, each in annotations if each.get("helm.sh/hook") == "test"
    ]
    assert hooks == [("Pod", "before-hook-creation")]


def test_nothing_deletes_a_claim() -> None:
    objects = render(EVERY_POD)
    assert "persistentVolumeClaimRetentionPolicy" not in objects.one("StatefulSet")["spec"]
    claim = objects.one("PersistentVolumeClaim", f"{NAME}-backup")
    assert claim["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


# --- TLS, password and restore ----------------------------------------------------------------------------------------


def test_members_do_not_start_without_their_secrets() -> None:
    objects = render(
        "tls: {existingSecret: a}\nauth: {rbac: {create: true, existingSecret: b, existingSecretPasswordKey: c}}"
    )
    tls, root = objects.secrets()
    assert [(each["secretName"], each["optional"]) for each in (tls, root)] == [("a", False), ("b", False)]
    assert root["items"] == [{"key": "c", "path": "password"}]
    assert objects.config().client_tls.client_cert_auth
    assert objects.config().peer_tls.client_cert_auth
    assert flags(objects, "resize")["--user"] == flags(objects, "test")["--user"] == "root"


@pytest.mark.parametrize("domain", ["", "corp.example"])
def test_the_certificate_names_every_possible_member(domain: str) -> None:
    objects = render(f"{CERT_MANAGER}replicaCount: 1\nclusterDomain: '{domain}'")
    spec = objects.one("Certificate")["spec"]
    hosts = [objects.config(each).initial_advertise_peer_urls[0].host for each in range(MAX_SIZE)]
    assert spec["dnsNames"][:MAX_SIZE] == hosts
    assert {NAME, f"{NAME}.{NAMESPACE}.svc", "kv.example"} <= set(spec["dnsNames"])
    assert {"server auth", "client auth"} <= set(spec["usages"])
    assert spec["secretName"] == objects.secrets()[0]["secretName"]


def test_the_certificate_has_a_common_name_only_if_asked() -> None:
    assert "commonName" not in render(CERT_MANAGER).one("Certificate")["spec"]
    named = render("tls: {certManager: {issuerRef: {name: ca}, commonName: kv.example}}")
    assert named.one("Certificate")["spec"]["commonName"] == "kv.example"


@pytest.mark.parametrize(("to", "text"), [("1000000", "1000000"), ("'a: $(b) #\"'", 'a: $(b) #"')])
def test_the_source_of_a_restore_stays_text(to: str, text: str) -> None:
    objects = render(f"restore: {{from: 'pvc://old/a b$$', to: {to}}}")
    assert objects.settings()["RAFTKV_RESTORE_FROM"] == f"pvc://old/a b$$@{text}"
    assert flags(objects, "resize")["--restored-from"] == f"pvc://old/a b$$@{text}"
    assert objects.command("restore")[3:5] == ["/restore/a b$$", f"--to={text}"]


def test_the_chosen_history_is_a_part_of_the_source() -> None:
    history = "20261221T160000Z-1f2e3d4c"
    objects = render(f"restore: {{from: 's3://a/b', history: {history}}}")
    assert flags(objects, "restore")["--history"] == history
    assert objects.settings()["RAFTKV_RESTORE_FROM"] == f"s3://a/b#{history}"


@pytest.mark.parametrize("claim", [f"{NAME}-backup", "other"])
def test_a_restore_from_the_claim_of_the_backup_runs_beside_its_pod(claim: str) -> None:
    pods = render(f"backup: {{enabled: true}}\nrestore: {{from: 'pvc://{claim}/'}}").pods()
    affinity = pods["restore"]["spec"].get("affinity", {}).get("podAffinity", {})
    terms = affinity.get("requiredDuringSchedulingIgnoredDuringExecution", [])
    expected = [] if claim == "other" else [pods["backup"]["metadata"]["labels"]]
    assert [each["labelSelector"]["matchLabels"] for each in terms] == expected


def test_the_backup_is_probed_but_never_killed() -> None:
    [container] = render("backup: {enabled: true}").pods()["backup"]["spec"]["containers"]
    assert [name for name in container if name.endswith("Probe")] == ["readinessProbe"]
    assert container["readinessProbe"]["httpGet"] == {"path": "/health", "port": container["ports"][0]["name"]}


def test_the_restore_job_is_replaced_when_it_changes() -> None:
    jobs = [restore_job(render(f"{EVERY_POD}image: {{tag: {tag}}}", release="a" * 53)) for tag in "ab"]
    assert jobs[0]["metadata"]["name"] != jobs[1]["metadata"]["name"]
    assert len(jobs[0]["metadata"]["name"]) <= 63
    assert "annotations" not in jobs[0]["metadata"], "as a hook, it would wait for the members that wait for it"


@pytest.mark.parametrize(("port", "admitted"), [("peer", {"raftkv", "restore"}), ("client", None)])
def test_the_network_policy_admits_the_tools(port: str, admitted: set[str] | None) -> None:
    objects = render(EVERY_POD + "networkPolicy: {allowExternal: false}")
    rules = objects.one("NetworkPolicy", NAME)["spec"]["ingress"]
    (rule,) = (each for each in rules if each["ports"][0]["port"] == port)
    selectors = [each["podSelector"]["matchLabels"] for each in rule["from"]]
    found = {name for name, pod in objects.pods().items() if any(selects(each, pod) for each in selectors)}
    assert found == (admitted or objects.pods().keys())


def test_the_first_member_can_call_back_the_restore_job_and_no_other_pod() -> None:
    objects = render(EVERY_POD)
    pods, url = objects.pods(), f"http://{NAME}-restore.{NAMESPACE}.svc:2380"
    assert objects.settings()["RAFTKV_RESTORE_URL"] == url
    assert {"name": "RAFTKV_RESTORE_URL", "value": url} in pods["restore"]["spec"]["containers"][0]["env"]
    service, policy = (objects.one(kind, f"{NAME}-restore")["spec"] for kind in ("Service", "NetworkPolicy"))
    for selector in (service["selector"], policy["podSelector"]["matchLabels"]):
        assert [name for name, pod in pods.items() if selects(selector, pod)] == ["restore"]
    assert selects(policy["ingress"][0]["from"][0]["podSelector"]["matchLabels"], pods["raftkv"])


# --- neighbors --------------------------------------------------------------------------------------------------------


def test_selectors_find_only_the_members_of_their_release() -> None:
    neighbors = [render(EVERY_POD + MONITORED, release=name) for name in ("a" * 52 + "b", "a" * 52 + "c", "db")]
    neighbors.append(manifests())
    names = [(each["kind"], each["metadata"]["name"]) for objects in neighbors for each in objects]
    assert len(set(names)) == len(names)
    pods = [pod for objects in neighbors for pod in objects.pods().values()]
    for objects in neighbors:
        for selector in objects.member_selectors():
            assert [pod for pod in pods if selects(selector, pod)] == [objects.pods()["raftkv"]]


@pytest.mark.parametrize("program", ["helm", "helm3"])
def test_as_a_subchart(tmp_path: Path, program: str) -> None:
    shutil.copytree(CHART, tmp_path / "charts" / "raftkv")
    dependency = {"name": "raftkv", "version": RAFTKV_VERSION}
    aliases = [dependency | {"alias": each, "condition": f"{each}.enabled"} for each in ("etcd", "lockStore", "unused")]
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": aliases}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    values = {
        "global": {"storageClass": "fast", "tls": "of another chart", "image": {"tag": 1}},
        "etcd": yaml.safe_load(BITNAMI),
        "lockStore": yaml.safe_load(MONITORED + SECURE) | {"replicaCount": 1},
        "unused": {"enabled": False},
    }
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    objects = render(release="shop", chart=tmp_path, program=program)
    sets = {each["metadata"]["name"]: each["spec"] for each in objects.of("StatefulSet")}
    assert {name: spec["replicas"] for name, spec in sets.items()} == {"shop-etcd": 3, "shop-lockstore": 1}
    assert {spec["volumeClaimTemplates"][0]["spec"]["storageClassName"] for spec in sets.values()} == {"fast"}
    assert objects.one("PrometheusRule")["spec"]["groups"]


# --- values -----------------------------------------------------------------------------------------------------------


def test_values_for_bitnamis_chart_take_effect() -> None:
    objects = render(VARIANTS["bitnami"])
    pod, environment = objects.pods()["raftkv"], objects.environment()
    assert all(each["metadata"]["labels"]["team"] == "shop" for each in objects)
    assert all(each["metadata"]["annotations"]["owner"] == "shop" for each in objects)
    assert selects({"app": "etcd", "logging": "true", "team": "shop"}, pod)
    assert selects(pod["spec"]["topologySpreadConstraints"][0]["labelSelector"]["matchLabels"], pod)
    assert objects.container()["resources"] == {"limits": {"memory": "512Mi"}}, "a default request would exceed it"
    assert objects.container()["readinessProbe"]["periodSeconds"] == 20
    assert objects.config().quota_backend_bytes == 4 << 30
    assert environment["DOMAIN"].endswith(".svc.cluster.local")
    assert (environment["ETCD_AUTO_COMPACTION_RETENTION"], environment["ETCD_LOG_LEVEL"]) == ("1000", "warn")
    assert objects.one("PodDisruptionBudget")["spec"]["minAvailable"] == "51%"
    assert "nodePort" not in objects.one("Service", NAME)["spec"]["ports"][0], "a ClusterIP Service must have none"


@pytest.mark.parametrize(
    ("size", "quota"),
    [("20Gi", 8 << 30), ("1Ti", 8 << 30), ("2.5Gi", 1 << 30), ("500Mi", 200 << 20), ("5G", 2 * 10**9)],
)
def test_the_quota_follows_the_volume(size: str, quota: int) -> None:
    assert render(f"persistence: {{size: {size}}}").config().quota_backend_bytes == quota


def test_numbers_keep_their_digits() -> None:
    objects = render("image: {tag: 20270104}\nautoCompactionRetention: 0\npodAnnotations: {a: 1000000, b: '{{ c }}'}")
    assert objects.container()["image"] == "raftkv:20270104"
    assert objects.settings()["ETCD_AUTO_COMPACTION_RETENTION"] == "0"
    assert {"a": "1000000", "b": "{{ c }}"}.items() <= objects.pods()["raftkv"]["metadata"]["annotations"].items()


def test_unseen_variables_override_only_what_is_harmless() -> None:
    seen = SECURE + "extraEnvVars: [{name: ETCD_CLIENT_CERT_AUTH, value: true}]\n"
    objects = render(seen + "extraEnvVarsCM: more\nextraEnvVarsSecret: hidden")
    harmless = {"ETCD_QUOTA_BACKEND_BYTES": "1000000"}
    names = ("MEMBERS", "SCHEME", "ETCD_NAME", "ETCD_REPLACE_LOST_MEMBER", "ETCD_PEER_CLIENT_CERT_AUTH")
    environment = objects.environment(more=harmless, hidden=dict.fromkeys(names, "other"))
    assert environment == render(seen).environment() | harmless | {"ETCD_REPLACE_LOST_MEMBER": ""}
    assert load([], {"ETCD_REPLACE_LOST_MEMBER": ""}).replace_lost_member
    for hook in ("resize", "settle"):
        assert [each["prefix"] for each in objects.container(hook)["envFrom"]] == [extra_variables.PREFIX] * 2
