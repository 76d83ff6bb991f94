"""deploy/helm/raftkv: the strategy of a rollout, and the settings that its first hook checks."""

from __future__ import annotations

import json

import pytest

from raftkv.errors import ConfigError, StartError
from raftkv.tools.statefulset.extra_variables import check_next_settings
from tests.e2e.deploy.helm_support import SECURE, Objects, manifests, render
from tests.e2e.deploy.test_helm_rejections import rejection

ALL_PODS = {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}


def strategy_of(objects: Objects) -> object:
    return objects.one("StatefulSet")["spec"]["updateStrategy"]


def variables(**settings: str) -> str:
    return f"extraEnvVars: {json.dumps([{'name': name, 'value': value} for name, value in settings.items()])}\n"


def run_check(objects: Objects, job: str = "resize") -> None:
    check_next_settings({each["name"]: each.get("value", "") for each in objects.container(job)["env"]})


@pytest.mark.parametrize(
    ("value", "strategy"),
    [
        ("{}", ALL_PODS),
        ("{rollingUpdate: {}}", ALL_PODS),
        ("{rollingUpdate: {maxUnavailable: 1}}", ALL_PODS),
        ("{rollingUpdate: {partition: 2}}", {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}),
        ("{type: OnDelete}", {"type": "OnDelete"}),
        ("{type: OnDelete, rollingUpdate: null}", {"type": "OnDelete"}),
    ],
)
def test_a_rolling_update_always_has_its_block(value: str, strategy: object) -> None:
    """Without it, Kubernetes 1.37 can delete one pod for ever."""
    assert strategy_of(render(f"updateStrategy: {value}")) == strategy


def test_the_plain_manifests_have_the_block() -> None:
    assert strategy_of(manifests()) == ALL_PODS


@pytest.mark.parametrize(
    ("value", "said"),
    [
        ("{rollingUpdate: {maxUnavailable: 2}}", "could lose the quorum"),
        ("{rollingUpdate: {maxUnavailable: 50%}}", "could lose the quorum"),
        ("{rollingUpdate: {maxSurge: 1}}", "maxSurge"),
        ("{rollingUpdate: {partition: -1}}", "partition"),
        ("{type: OnDelete, rollingUpdate: {partition: 2}}", "has no effect"),
        ("{type: Recreate}", "OnDelete"),
    ],
)
def test_other_strategies_are_rejected(value: str, said: str) -> None:
    assert said in rejection(f"updateStrategy: {value}")


def test_the_hook_checks_a_change_that_releases_pods() -> None:
    values = ("{}", "{type: OnDelete}", "{rollingUpdate: {partition: 2}}")
    rendered = [render(f"updateStrategy: {value}") for value in values]
    hashes = {word for each in rendered for word in each.command("resize") if word.startswith("--template-hash=")}
    assert len(hashes) == len(values)
    assert hashes.isdisjoint(render("image: {tag: next}").command("resize"))
    assert all(each.pods()["raftkv"] == rendered[0].pods()["raftkv"] for each in rendered)


@pytest.mark.parametrize(
    ("values", "said"),
    [
        (variables(ETCD_MAX_TXN_OPS="many"), "ETCD_MAX_TXN_OPS"),
        (variables(ETCD_FEATURE_GATES="LeaseCheckpoint=perhaps"), "LeaseCheckpoint"),
        ("autoCompactionRetention: soon", "auto-compaction-retention"),
    ],
)
def test_the_first_hook_rejects_a_setting_that_stops_a_member(values: str, said: str) -> None:
    objects = render(values)
    with pytest.raises(ConfigError, match=said):
        objects.config()
    with pytest.raises(StartError, match=f"no member would start.*{said}"):
        run_check(objects)
    run_check(objects, "settle")


@pytest.mark.parametrize(
    "values",
    [
        "",
        "autoCompactionMode: revision\nautoCompactionRetention: 1000000000",
        variables(ETCD_AUTO_COMPACTION_RETENTION="5m") + "autoCompactionRetention: overridden",
        variables(LIMIT="256", ETCD_MAX_TXN_OPS="$(LIMIT)", ETCD_SNAPSHOT_COUNT="", ETCD_UNKNOWN="1"),
        SECURE + variables(ETCD_CLIENT_CRL_FILE="/not/in/the/hook", ETCD_CACERT="/of/another/program"),
        "extraEnvVars: [{name: ETCD_QUOTA_BACKEND_BYTES, value: 4294967296}]",
    ],
)
def test_the_first_hook_accepts_what_a_member_does(values: str) -> None:
    objects = render(values)
    objects.config()
    run_check(objects)


def test_the_first_hook_accepts_settings_that_depend_on_other_objects() -> None:
    run_check(render(variables(ETCD_HEARTBEAT_INTERVAL="500") + "extraEnvVarsCM: with-the-election-timeout"))
    run_check(render("extraEnvVars: [{name: ETCD_MAX_TXN_OPS, valueFrom: {configMapKeyRef: {name: a, key: b}}}]"))
