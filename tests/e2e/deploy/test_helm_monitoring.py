"""deploy/helm/raftkv: each release has its own jobs, alerts and dashboard."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.e2e.deploy.helm_support import EVERY_POD, MONITORED, NAME, NAMESPACE, Object, Objects, render, selects
from tests.e2e.deploy.prometheus_support import EXPECTED, dashboard, names_in, rules, tool

VALUES = EVERY_POD + MONITORED
OPEN = "--set=auth.rbac.allowNoneAuthentication=true"
OF_MEMBERS = re.compile(".*(etcd|raftkv).*")


def jobs(objects: Objects) -> dict[str, str]:
    """By the pod that is scraped."""
    found = {}
    for spec in (each["spec"] for each in objects.of("PodMonitor")):
        (name,) = (name for name, pod in objects.pods().items() if selects(spec["selector"]["matchLabels"], pod))
        (endpoint,) = spec["podMetricsEndpoints"]
        assert endpoint["port"] in [each["name"] for each in objects.container(name)["ports"]]
        (found[name],) = (each["replacement"] for each in endpoint["relabelings"] if each["targetLabel"] == "job")
    return found


def rules_of(objects: Objects) -> list[Object]:
    return [rule for group in objects.one("PrometheusRule")["spec"]["groups"] for rule in group["rules"]]


@pytest.mark.parametrize("name", ["kv", "etcd", "raftkv"])
def test_only_the_members_job_counts_as_a_cluster(name: str) -> None:
    found = jobs(render(f"{VALUES}fullnameOverride: {name}"))
    assert OF_MEMBERS.fullmatch(found["raftkv"])
    assert not OF_MEMBERS.fullmatch(found["backup"])


def test_rules_select_only_the_jobs_of_their_release() -> None:
    objects = render(VALUES)
    own = 'job=~"{raftkv}|{backup}"'.format_map(jobs(objects))
    scoped = [rule for rule in rules_of(objects) if rule.get("record") not in EXPECTED]
    for rule, original in zip(scoped, rules(), strict=True):
        if "alert" in original:
            original["labels"]["namespace"] = NAMESPACE
        assert rule | {"expr": rule["expr"].replace(f"{{{own}}}", "").replace(f"{own}, ", "")} == original
        rest = re.sub(rf"[\w:]+\{{{re.escape(own)}", "{", rule["expr"])
        assert not names_in(rest), rule["expr"]
        assert not re.search(r"\bup\b", rest), rule["expr"]


@pytest.mark.parametrize("program", ["helm", "helm3"])
def test_every_alert_has_the_namespace_of_the_release_unless_it_names_one(program: str) -> None:
    own = [
        {"alert": "Plain", "expr": "vector(1)"},
        {"alert": "Labelled", "expr": "vector(1)", "labels": {"team": "a"}},
        {"alert": "Elsewhere", "expr": "vector(1)", "labels": {"namespace": "apps"}},
        {"record": "job:own:one", "expr": "vector(1)"},
    ]
    rule = {"enabled": True, "namespace": "monitoring", "rules": own}
    values = {"metrics": {"podMonitor": {"enabled": True}, "prometheusRule": rule}}
    *shipped, plain, labelled, elsewhere, record = rules_of(render(json.dumps(values), OPEN, program=program))
    assert {each["labels"]["namespace"] for each in (*shipped, plain) if "alert" in each} == {NAMESPACE}
    assert labelled["labels"] == {"team": "a", "namespace": NAMESPACE}
    assert [elsewhere, record] == own[2:]


def test_rules_do_not_depend_on_the_size() -> None:
    """`kubectl scale` changes it without Helm."""
    assert rules_of(render(f"{VALUES}replicaCount: 1", OPEN)) == rules_of(render(f"{VALUES}replicaCount: 5", OPEN))


def test_promtool_can_read_the_rules(tmp_path: Path) -> None:
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(render(VALUES).one("PrometheusRule")["spec"]))
    subprocess.run([tool("promtool"), "check", "rules", tmp_path / "rules.yaml"], check=True)


def test_dashboards_of_two_releases_do_not_collide() -> None:
    (first,), (second,) = (
        render(VALUES, release=each).one("ConfigMap", f"{each}-raftkv-dashboard")["data"].items()
        for each in ("db", "b")
    )
    assert first[0] != second[0]
    one, other = json.loads(first[1]), json.loads(second[1])
    assert one["uid"] != other["uid"]
    assert one["title"] != other["title"]
    assert one["panels"] == dashboard()["panels"]
    assert one["templating"]["list"][1]["current"]["value"] == f"raftkv/{NAMESPACE}/{NAME}"
