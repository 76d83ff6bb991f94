"""Every alert links to its runbook in docs/operations/alerts.md."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[3]
PAGE = "docs/operations/alerts.md"


def test_alerts_and_runbooks_match() -> None:
    groups = yaml.safe_load((ROOT / "deploy/prometheus/raftkv.rules.yaml").read_text())["groups"]
    alerts = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    runbooks = re.findall(r"^## (\w+)\n\S", (ROOT / PAGE).read_text(), re.MULTILINE)
    assert {(rule["alert"], rule["annotations"]["runbook"]) for rule in alerts} == {
        (name, f"{PAGE}#{name.lower()}") for name in runbooks
    }
