"""The files under deploy/ that Prometheus and Grafana read, and a real Prometheus to try them with."""

from __future__ import annotations

import json
import math
import re
import shutil
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv.observability.metrics.family import Kind
from raftkv.observability.metrics.tables import BY_NAME
from raftkv.system.launcher.process import Process
from raftkv.tools.backup.health import _FAMILIES as OF_BACKUPS
from tests.support.patience import PATIENCE_S
from tests.support.processes import clean_environment, free_port

DEPLOY = Path(__file__).parents[3] / "deploy"
RULES = DEPLOY / "prometheus" / "raftkv.rules.yaml"
RULE_TESTS = sorted((DEPLOY / "prometheus" / "tests").glob("*.yaml"))
DASHBOARD = DEPLOY / "grafana" / "dashboards" / "raftkv.json"
JOB = "etcd"
_NAME = re.compile(r"\b(?:etcd|raftkv|grpc|process|os|instance|member|job)[a-z0-9_:]*[_:][a-z0-9_]+")
_IN_BRACES = re.compile(r"\{[^}]*\}|\b(?:by|on|group_left|group_right|without|ignoring) \([^)]*\)|\"[^\"]*\"")

OF_PROMETHEUS_CLIENT = {
    "process_cpu_seconds_total",
    "process_open_fds",
    "process_max_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
}
EXPECTED = {"job:cluster:expected", "instance:backup:expected"}
"""The Helm chart records these, or an operator."""


def tool(name: str) -> str:
    """The path of a program of Debian's package prometheus; skips the test without it."""
    found = shutil.which(name)
    if found is None:
        pytest.skip(f"no {name} on the PATH: it is in Debian's package prometheus")
    return found


# --- the files --------------------------------------------------------------------------------------------------------


def rules() -> list[dict[str, Any]]:
    groups = yaml.safe_load(RULES.read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def alerts() -> list[dict[str, Any]]:
    return [rule for rule in rules() if "alert" in rule]


def records() -> dict[str, str]:
    return {rule["record"]: rule["expr"] for rule in rules() if "record" in rule}


def dashboard() -> dict[str, Any]:
    parsed: dict[str, Any] = json.loads(DASHBOARD.read_text())
    return parsed


def panels(*, with_collapsed: bool = True) -> list[dict[str, Any]]:
    """Excludes row headers."""
    listed = dashboard()["panels"]
    collapsed = [panel for row in listed for panel in row.get("panels", ())] if with_collapsed else []
    return [panel for panel in listed if panel["type"] != "row"] + collapsed


def dashboard_queries(window: str, of: list[dict[str, Any]] | None = None) -> Iterator[tuple[str, str]]:
    """Title and legend -> query as Grafana would send it, for all members of the cluster. `of`: only these panels."""
    values = {"$cluster": JOB, "$instance": ".*", "$__rate_interval": window}
    for panel in of or panels():
        for target in panel["targets"]:
            query = target["expr"]
            for variable, value in values.items():
                query = query.replace(variable, value)
            yield f"{panel['title']}: {target['legendFormat']}", query


def names_in(query: str) -> set[str]:
    """The names of the series that a query selects."""
    return set(_NAME.findall(_IN_BRACES.sub("", query)))


def known_names() -> set[str]:
    """Every series that a member or the backup service exports, and those that the rules record."""
    names = OF_PROMETHEUS_CLIENT | EXPECTED | set(records()) | {family.name for family in OF_BACKUPS}
    for name, family in BY_NAME.items():
        suffixes = ("_bucket", "_sum", "_count") if family.kind is Kind.HISTOGRAM else ("",)
        names |= {name + suffix for suffix in suffixes}
    return names


# --- Prometheus -------------------------------------------------------------------------------------------------------


class Prometheus:
    """A Prometheus that scrapes every two seconds and evaluates raftkv's rules."""

    def __init__(self, directory: Path, members: dict[str, str], backup: str = "") -> None:
        """`members`: name -> address; `backup`: the address of the backup service."""
        self._directory = directory
        self.url = f"http://127.0.0.1:{free_port()}"
        self._process = Process("Prometheus", directory / "prometheus.log", new_session=False)
        named = [{"targets": [address], "labels": {"instance": name}} for name, address in members.items()]
        config = {
            "global": {"scrape_interval": "2s", "scrape_timeout": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [
                {"job_name": JOB, "static_configs": named},
                {"job_name": "backup", "static_configs": [{"targets": [backup] if backup else []}]},
            ],
        }
        (directory / "prometheus.yaml").write_text(yaml.safe_dump(config))

    def start(self) -> Prometheus:
        command = [
            tool("prometheus"),
            f"--config.file={self._directory / 'prometheus.yaml'}",
            f"--storage.tsdb.path={self._directory / 'data'}",
            f"--web.listen-address={self.url.removeprefix('http://')}",
            "--log.level=warn",
        ]
        self._process.spawn(command, clean_environment())
        self._process.wait_ready(self._is_ready)
        return self

    def _is_ready(self) -> bool:
        try:
            with urllib.request.urlopen(f"{self.url}/-/ready", timeout=PATIENCE_S):
                return True
        except OSError:
            return False

    def stop(self) -> None:
        self._process.stop()

    def get(self, path: str, **parameters: str) -> Any:
        url = f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.urlopen(url, timeout=PATIENCE_S) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as rejection:
            raise AssertionError(f"{parameters}: {rejection.read().decode()}") from None

    def values(self, query: str) -> list[tuple[dict[str, str], float]]:
        """The labels and the value of each series in an instant query, except NaNs."""
        found = self.get("query", query=query)["result"]
        series = [(each["metric"], float(each["value"][1])) for each in found]
        return [(labels, value) for labels, value in series if not math.isnan(value)]
