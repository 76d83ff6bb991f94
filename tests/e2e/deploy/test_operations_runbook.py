"""docs/operations/alerts.md explains every alert, and what to do about it."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).parents[3]
RULES = ROOT / "deploy" / "prometheus" / "raftkv.rules.yaml"
PAGE = ROOT / "docs" / "operations" / "alerts.md"
PARTS = ("- **Means** ", "- **Look** ", "- **Do** ")


def alerts() -> dict[str, str]:
    """Name -> where its annotation says that the runbook is."""
    groups = yaml.safe_load(RULES.read_text())["groups"]
    rules = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    return {rule["alert"]: rule["annotations"]["runbook"] for rule in rules}


def sections() -> dict[str, str]:
    """Heading of an alert -> its text."""
    _, _, text = PAGE.read_text().partition("\n## What to alert on\n")
    chunks = re.split(r"^### ", text, flags=re.MULTILINE)[1:]
    return {heading: body for heading, _, body in (chunk.partition("\n") for chunk in chunks)}


def anchor(heading: str) -> str:
    """As GitHub makes it of a heading."""
    kept = re.sub(r"[^\w\- ]", "", heading.strip().lower())
    return kept.replace(" ", "-")


def test_every_alert_has_its_section_and_no_other() -> None:
    assert sorted(sections()) == sorted(alerts())


@pytest.mark.parametrize("alert", sorted(alerts()))
def test_a_section_says_what_it_means_and_what_to_do(alert: str) -> None:
    lines = sections()[alert].splitlines()
    assert [part for line in lines for part in PARTS if line.startswith(part)] == list(PARTS)
    assert alerts()[alert] == f"docs/operations/alerts.md#{anchor(alert)}"
