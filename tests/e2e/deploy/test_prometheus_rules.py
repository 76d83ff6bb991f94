"""deploy/prometheus/raftkv.rules.yaml: promtool accepts it, and its limits hold. See also tests/e2e/alerts."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.deploy.prometheus_support import RULE_TESTS, RULES, alerts, known_names, names_in, records, rules, tool

MANUAL = RULES.parents[2] / "docs" / "operations" / "health.md"
SEVERITIES = {"critical", "warning", "info"}


def run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_promtool_can_read_the_rules() -> None:
    checked = run(tool("promtool"), "check", "rules", str(RULES))
    assert checked.returncode == 0, checked.stdout + checked.stderr
    assert f"{len(rules())} rules found" in checked.stdout


@pytest.mark.parametrize("path", RULE_TESTS, ids=lambda path: path.stem)
def test_alerts_fire_when_they_should_and_only_then(path: Path) -> None:
    tested = run(tool("promtool"), "test", "rules", str(path))
    assert tested.returncode == 0, tested.stdout + tested.stderr


@pytest.mark.parametrize("alert", alerts(), ids=lambda alert: f"{alert['alert']}-{alert['labels']['severity']}")
def test_alert_has_summary_description_and_runbook(alert: dict[str, Any]) -> None:
    assert re.fullmatch(r"Raftkv([A-Z][a-z]+)+", alert["alert"])
    assert alert["labels"].keys() == {"severity"}
    assert alert["labels"]["severity"] in SEVERITIES
    texts = alert["annotations"]
    assert texts.keys() == {"summary", "description", "runbook"}
    assert texts["summary"].endswith(".")
    assert "{{" not in texts["summary"]
    assert "{{ $labels." in texts["description"], "it must name the member or the cluster"
    assert texts["runbook"] == f"docs/operations/alerts.md#{alert['alert'].lower()}"


def test_rules_use_only_existing_metrics() -> None:
    queried = {name for rule in rules() for name in names_in(rule["expr"])}
    assert len(queried) > 40
    assert queried <= known_names()
    documented = names_in(" ".join(re.findall(r"`([\w:]+)`", MANUAL.read_text())))
    assert set(records()) <= queried | documented, "every recording rule must be used by a rule, or documented"
