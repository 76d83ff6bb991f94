"""Writes dashboards/raftkv.json: `python deploy/grafana/make_dashboard.py > deploy/grafana/dashboards/raftkv.json`.

`panels` has the content. This module adds what Grafana needs: ids, positions, and the options that all panels share. A
test compares the file with this output.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from itertools import starmap
from typing import Any

from panels import OPTIONAL_ROWS, ROWS, Panel, Stat

SCHEMA = 41
"""The schema of Grafana 12, which newer versions can read."""
SELECTOR = 'job="$cluster", instance=~"$instance"'
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
WIDTH, HEIGHT = 8, 7
STAT_WIDTH, STAT_HEIGHT = 4, 3
COLUMNS = 24


def dashboard() -> dict[str, Any]:
    return {
        "uid": "raftkv",
        "title": "raftkv",
        "description": "A cluster of raftkv or etcd. Metrics whose names start with etcd_ work for both.",
        "tags": ["raftkv", "etcd"],
        "schemaVersion": SCHEMA,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "10s",
        "time": {"from": "now-30m", "to": "now"},
        "timezone": "browser",
        "templating": {"list": list(_variables())},
        "annotations": {"list": [_leader_changes()]},
        "panels": list(_panels()),
    }


def _variables() -> Iterator[dict[str, Any]]:
    yield {"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus"}
    members = "etcd_server_has_leader"
    for name, label, values in (
        ("cluster", "Cluster", f"label_values({members}, job)"),
        ("instance", "Members", f'label_values({members}{{job="$cluster"}}, instance)'),
    ):
        variable: dict[str, Any] = {"name": name, "label": label, "type": "query", "datasource": SOURCE}
        variable |= {"query": {"query": values, "refId": name}, "definition": values, "refresh": 2, "sort": 1}
        if name == "instance":
            variable |= {
                "multi": True,
                "includeAll": True,
                "allValue": ".*",
                "current": {"text": "All", "value": "$__all"},
            }
        yield variable


def _leader_changes() -> dict[str, Any]:
    # Long enough for two scrapes, which are a minute apart by default.
    query = 'max(changes(etcd_server_leader_changes_seen_total{job="$cluster"}[2m])) > 0'
    line = {"name": "Leader changes", "enable": True, "iconColor": "orange", "datasource": SOURCE}
    return line | {"expr": query, "titleFormat": "The leader changed", "step": "15s"}


def _panels() -> Iterator[dict[str, Any]]:
    number = y = 0
    for title, row in (ROWS | OPTIONAL_ROWS).items():
        number += 1
        header = {
            "id": number,
            "type": "row",
            "title": title,
            "collapsed": title in OPTIONAL_ROWS,
            "gridPos": {"x": 0, "y": y, "w": COLUMNS, "h": 1},
            "panels": [],
        }
        y += 1
        x = height = 0
        placed = []
        for panel in row:
            is_stat = isinstance(panel, Stat)
            w, h = (STAT_WIDTH, STAT_HEIGHT) if is_stat else (WIDTH, HEIGHT)
            if x + w > COLUMNS:
                x, y = 0, y + height
            number += 1
            height = h
            grid = {"x": x, "y": y, "w": w, "h": h}
            head = {
                "id": number,
                "title": panel.title,
                "description": panel.description,
                "datasource": SOURCE,
                "gridPos": grid,
            }
            placed.append(
                head | (_stat(panel) if isinstance(panel, Stat) else _graph(panel)) | {"targets": list(_targets(panel))}
            )
            x += w
        y += height
        # Grafana keeps the panels of a collapsed row inside it, and the others after their row.
        yield from [header | {"panels": placed}] if title in OPTIONAL_ROWS else [header, *placed]


def _with_names(legend: str, query: str) -> tuple[str, str]:
    """etcd exports no names, so its members keep their addresses and ids."""
    if "{{To}}" in legend:
        ids = f'label_replace(group by (instance, To) ({query}), "peer", "$1", "To", "(.*)")'
        query = f"({query}) * on (instance, To) group_left (peer) (raftkv_peer_info{{$S}} or on (instance, To) {ids})"
    if "{{instance}}" in legend:
        addresses = 'label_replace(group by (instance) (up{$S}), "member", "$1", "instance", "(.*)")'
        query = f"({query}) * on (instance) group_left (member) (raftkv_member_info{{$S}} or on (instance) {addresses})"
    return legend.replace("{{instance}}", "{{member}}").replace("{{To}}", "{{peer}}"), query


def _targets(panel: Panel | Stat) -> Iterator[dict[str, Any]]:
    for at, (legend, query) in enumerate(starmap(_with_names, panel.queries.items())):
        otherwise = f" or on () {panel.otherwise}" if isinstance(panel, Stat) and panel.otherwise else ""
        yield {
            "refId": chr(ord("A") + at),
            "datasource": SOURCE,
            "editorMode": "code",
            "expr": (query + otherwise).replace("$S", SELECTOR),
            "legendFormat": legend,
            "instant": isinstance(panel, Stat),
            "range": not isinstance(panel, Stat),
        }


def _graph(panel: Panel) -> dict[str, Any]:
    lines = {"drawStyle": "line", "lineWidth": 1, "fillOpacity": 8, "showPoints": "never", "spanNulls": False}
    legend = {"displayMode": "list", "placement": "bottom", "showLegend": True}
    return {
        "type": "timeseries",
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0, "custom": lines}, "overrides": []},
        "options": {"legend": legend, "tooltip": {"mode": "multi", "sort": "desc"}},
    }


def _stat(panel: Stat) -> dict[str, Any]:
    # The first step also colors a tile without data. A count of members is never green: how many there should be is
    # not known here.
    colors = {None: "text", 0: "green", 1: "red"} if panel.is_bad_above_zero else {None: "red", 1: "text"}
    steps = [{"color": color, "value": value} for value, color in colors.items()]
    reduced = {"calcs": ["lastNotNull"], "fields": "", "values": False}
    return {
        "type": "stat",
        "fieldConfig": {
            "defaults": {
                "unit": panel.unit,
                "noValue": "unknown",
                "thresholds": {"mode": "absolute", "steps": steps},
            },
            "overrides": [],
        },
        "options": {
            "reduceOptions": reduced,
            "colorMode": "value",
            "graphMode": "none",
            "textMode": "name" if panel.shows_name else "value",
        },
    }


def text() -> str:
    return json.dumps(dashboard(), indent=1) + "\n"


if __name__ == "__main__":
    sys.stdout.write(text())
