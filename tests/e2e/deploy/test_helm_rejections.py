"""deploy/helm/raftkv: the values that it rejects, and what it says."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from tests.e2e.deploy.helm_support import CHART, OPEN, SECURE, helm, render

PASSWORD, TLS = "auth.rbac.existingSecret", "tls.existingSecret"
QUOTA, SMALL = "ETCD_QUOTA_BACKEND_BYTES", "persistence: {size: 1Gi}\n"
NO_CERTIFICATES = "tls: {existingSecret: a, clientCertAuth: false}\n"
UNSUPPORTED = yaml.safe_load((CHART / "files" / "unsupported.yaml").read_text())
SCHEMA = json.loads((CHART / "values.schema.json").read_text())


def rejection(values: str, release: str = "db") -> str:
    done = helm("template", release, CHART, values=values)
    assert done.returncode != 0
    assert "schema(s)" in done.stderr or "have problems" in done.stderr, done.stderr
    return done.stderr


def variable(name: str, value: str) -> str:
    return f"extraEnvVars: [{{name: {name}, value: '{value}'}}]"


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ("replicas: 3", "replicas"),
        ("replicaCount: 0", "replicaCount"),
        ("replicaCount: 8", "replicaCount"),
        ("image: {tag: 1.10}", "tag"),
        ("persistence: {size: 20GB}", "size"),
        ("persistence: {storageClassName: fast}", "storageClassName"),
        ("resources: {limit: {cpu: 1}}", "limit"),
        ("restore: {from: /backup}", "pvc://"),
        ("tls: true", "tls"),
        ("tls:", "tls"),
        ("tls: {secretName: a}", "secretName"),
        ("auth: {enabled: true}", "enabled"),
        ("auth: {client: {secureTransprot: true}}", "secureTransprot"),
        ("auth: {rbac: {create: 'true'}}", "create"),
        ("auth: {rbac: {existingSecret: '{{ .Release.Name }}'}}", "existingSecret"),
        # a password
        ("auth: {rbac: {create: true}}", PASSWORD),
        ("auth: {rbac: {enabled: true}}", PASSWORD),
        ("auth: {rbac: {allowNoneAuthentication: false}}", PASSWORD),
        ("auth: {rbac: {existingSecretPasswordKey: a}}", PASSWORD),
        ("auth: {rbac: {create: false, rootPassword: hunter2}}", PASSWORD),
        ("auth: {rbac: {create: false, existingSecret: a}}", "Remove one"),
        ("auth: {rbac: {existingSecret: a}, token: {type: jwt}}", "ETCD_AUTH_TOKEN"),
        (variable("ETCD_ROOT_PASSWORD", "hunter2"), PASSWORD),
        (variable("ETCD_INITIAL_ROOT_PASSWORD_FILE", "/a"), PASSWORD),
        (variable("ALLOW_NONE_AUTHENTICATION", "no"), PASSWORD),
        ("extraEnvVars: [{name: ETCD_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: a, key: b}}}]", PASSWORD),
        # TLS
        ("tls: {enabled: true}", TLS),
        ("tls: {enabled: false, existingSecret: a}", "Remove one"),
        ("tls: {existingSecret: a, certManager: {issuerRef: {name: b}}}", "Remove one"),
        ("tls: {certManager: {issuerRef: {kind: ClusterIssuer}}}", "names no issuer"),
        ("tls: {existingSecret: a, certManager: {commonName: b}}", "names no issuer"),
        ("auth: {client: {secureTransport: true}}", TLS),
        ("auth: {peer: {useAutoTLS: true}}", TLS),
        (variable("ETCD_CERT_FILE", "/a"), TLS),
        (variable("ETCD_PEER_AUTO_TLS", "true"), TLS),
        (variable("ETCD_CLIENT_CERT_AUTH", "true"), TLS),
        (SECURE + variable("ETCD_PEER_CLIENT_CERT_AUTH", "false"), TLS),
        ("tls: {clientCertAuth: true}", TLS),
        (SECURE + variable("ETCD_CLIENT_CERT_AUTH", "false"), "set tls.clientCertAuth=false"),
        (SECURE + "extraEnvVars: [{name: ETCD_CLIENT_CERT_AUTH, valueFrom: {a: b}}]", "set tls.clientCertAuth=false"),
        (NO_CERTIFICATES + variable("ETCD_CLIENT_CERT_AUTH", "true"), "needs client certificates"),
        (NO_CERTIFICATES + variable("ETCD_CLIENT_CRL_FILE", "/a"), "needs client certificates"),
        # others
        ("image: {repository: bitnamilegacy/etcd}", "image.repository"),
        ("image: {tag: 3.5.21-debian-12-r5}", "image.tag"),
        ("persistence: {enabled: false}", "persistence.enabled=false"),
        (SMALL + variable(QUOTA, str(2**30 + 1)), "raise persistence.size"),
        (SMALL + variable(QUOTA, "0"), "allows 2147483648 bytes"),
        (f"extraEnvVars: [{{name: {QUOTA}, value: {2**35}}}]", f"allows {2**35} bytes"),
        ("startFromSnapshot: {enabled: true}", "restore.from"),
        ("disasterRecovery: {enabled: true}", "backup.enabled"),
        ("podLabels: {app.kubernetes.io/name: etcd}", "selects the chart's pods"),
        ("backup: {podLabels: {app.kubernetes.io/instance: a}}", "backup.podLabels must not set"),
        ("resourcesPreset: micro", "Set resources"),
        ("autoCompactionMode: revision", "number of revisions"),
        ("pdb: {minAvailable: 2, maxUnavailable: 0}", "Remove one"),
        ("nodeAffinityPreset: {type: hard}", "nodeAffinityPreset.key"),
        ("metrics: {prometheusRule: {enabled: true}}", "metrics.podMonitor.enabled"),
        ("networkPolicy: {enabled: false, allowExternalEgress: false}", "Set networkPolicy.enabled"),
        ("networkPolicy: {extraEgress: [{ports: [{port: 9}]}]}", "allowExternalEgress=false"),
        ("networkPolicy: {apiServer: {cidrs: [192.0.2.0/28]}}", "allowExternalEgress=false"),
        ("networkPolicy: {allowExternalEgress: false, apiServer: {cidrs: [192.0.2.1]}}", "cidrs"),
        ("restore: {to: 5}", "restore.from"),
        ("backup: {enabled: true, s3: {existingSecret: a}}", "backup.s3.url"),
        ("backup: {enabled: true, s3: {url: s3://a}, persistence: {existingClaim: b}}", "Remove one"),
        ("restore: {history: 20261221T160000Z-1f2e3d4c}", "restore.from"),
        ("restore: {from: s3://a/b, history: newest}", "history"),
    ],
)
def test_rejected(values: str, said: str) -> None:
    message = rejection(values)
    assert said in message
    assert "hunter2" not in message


@pytest.mark.parametrize(
    "values",
    [
        "auth: {rbac: {create: true, enabled: true, allowNoneAuthentication: false, existingSecret: a}}",
        "tls: {enabled: true, existingSecret: a}",
        "tls: {enabled: false}",
        variable("ETCD_ROOT_PASSWORD", ""),
        variable("ETCD_AUTO_TLS", "false"),
        SMALL + variable(QUOTA, str(2**30)),
        SMALL + f"extraEnvVars: [{{name: {QUOTA}, valueFrom: {{configMapKeyRef: {{name: a, key: b}}}}}}]",
        SECURE + variable("ALLOW_NONE_AUTHENTICATION", "no"),
        SECURE + variable("ETCD_CLIENT_CERT_AUTH", "true"),
        NO_CERTIFICATES + variable("ETCD_CLIENT_CERT_AUTH", "false"),
        NO_CERTIFICATES + variable("ETCD_PEER_CRL_FILE", "/a"),
        "backup: {enabled: true, persistence: {name: new}}\nrestore: {from: pvc://db-raftkv-backup/}",
        "backup: {enabled: true, s3: {url: s3://a/b}}\nrestore: {from: s3://a/b}",
    ],
)
def test_accepted(values: str) -> None:
    assert render(values)


@pytest.mark.parametrize(
    ("values", "is_open"),
    [
        ("", True),
        ("auth: {rbac: {create: false}}", True),
        ("networkPolicy: {allowExternal: false}", True),
        (variable("ALLOW_NONE_AUTHENTICATION", "yes"), True),
        ("auth: {rbac: {existingSecret: a}}", False),
        (NO_CERTIFICATES, True),
        (NO_CERTIFICATES + "auth: {rbac: {existingSecret: a}}", False),
        ("tls: {existingSecret: a}", False),
        ("tls: {existingSecret: a}\nauth: {client: {enableAuthentication: false}}", False),
        ("tls: {certManager: {issuerRef: {name: a}}}", False),
    ],
)
def test_an_open_cluster_is_a_choice(values: str, is_open: bool) -> None:
    done = helm("template", "db", CHART, values=values, allow_open=False)
    assert (done.returncode != 0, f"set {OPEN}" in done.stderr) == (is_open, is_open)
    assert render(values)


def test_a_release_name_that_no_service_can_have() -> None:
    assert "Set fullnameOverride" in rejection("", release="1.db")


def test_extra_variables_cannot_replace_those_of_the_chart() -> None:
    names = {each["name"] for each in render().container()["env"]}
    names |= {
        "MEMBERS",
        "RAFTKV_RESTORE_FROM",
        "ETCD_INITIAL_CLUSTER",
        "ETCD_INITIAL_CLUSTER_STATE",
        "ETCD_CONFIG_FILE",
    }
    names |= {"ETCD_MAX_LEARNERS", "ETCD_LEARNER_AUTO_PROMOTE", "ETCD_REPLACE_LOST_MEMBER", "ETCD_FORCE_NEW_CLUSTER"}
    message = rejection(json.dumps({"extraEnvVars": [{"name": name, "value": "a"} for name in names]}))
    assert {name for name in names if f"must not set {name}. " not in message} == set()


def test_every_unsupported_value_gets_its_advice() -> None:
    values: dict[str, Any] = {}
    for group in UNSUPPORTED:
        for path in group["values"]:
            *parents, key = path.split(".")
            place = values
            for each in parents:
                place = place.setdefault(each, {})
            place[key] = False if group.get("harmless") == [True] else "a"
    lines = rejection(json.dumps(values)).splitlines()
    for group in UNSUPPORTED:
        for path in group["values"]:
            assert any(line.startswith(f"- {path}") and group["advice"] in line for line in lines), path


def left_to_the_checks(schema: dict[str, Any], path: str = "") -> Iterator[str]:
    if schema.get("$ref") == "#/definitions/checked":
        yield path
    schema = SCHEMA["definitions"].get(schema.get("$ref", "").rpartition("/")[2], schema)
    for key, each in schema.get("properties", {}).items():
        yield from left_to_the_checks(each, f"{path}.{key}".lstrip("."))


def test_no_value_passes_both_the_schema_and_the_checks_unseen() -> None:
    """Except for the details of a feature whose switch is checked."""
    checked = {path for group in UNSUPPORTED for path in group["values"]}
    switches = ("enabled", "secureTransport", "existingSecret")
    features = {path.rpartition(".")[0] for path in checked if path.endswith(switches)} - {"service"} | {"auth.token"}
    assert [
        path for path in left_to_the_checks(SCHEMA) if not {path, path.rpartition(".")[0]} & (checked | features)
    ] == []
