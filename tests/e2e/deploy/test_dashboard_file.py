"""deploy/grafana: the dashboard file is current, and all its metrics exist."""

from __future__ import annotations

import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import pytest
import yaml

from tests.e2e.deploy.prometheus_support import (
    DASHBOARD,
    DEPLOY,
    JOB,
    dashboard,
    dashboard_queries,
    known_names,
    names_in,
    panels,
    tool,
)

GRAFANA = DEPLOY / "grafana"
COLUMNS = 24


def test_the_file_is_current() -> None:
    generator = [sys.executable, str(GRAFANA / "make_dashboard.py")]
    generated = subprocess.run(generator, capture_output=True, text=True, check=True, timeout=60).stdout
    assert DASHBOARD.read_text() == generated, (
        "run: python deploy/grafana/make_dashboard.py > deploy/grafana/dashboards/raftkv.json"
    )


def test_queries_use_only_existing_metrics() -> None:
    used = {name for _, query in dashboard_queries("1m") for name in names_in(query)}
    assert len(used) > 60
    assert used <= known_names()


def test_every_panel_is_filtered_by_cluster() -> None:
    for panel in panels():
        assert panel["datasource"]["uid"] == "${datasource}"
        for target in panel["targets"]:
            assert 'job="$cluster"' in target["expr"], panel["title"]
            assert "$S" not in target["expr"]


def test_a_change_of_the_leader_is_marked(tmp_path: Path) -> None:
    """Also if Prometheus scrapes once a minute, as it does by default."""
    [line] = dashboard()["annotations"]["list"]
    query = line["expr"].replace("$cluster", JOB)
    series = f'etcd_server_leader_changes_seen_total{{job="{JOB}", instance="a"}}'
    checks = [
        {"expr": query, "eval_time": "5m30s", "exp_samples": []},
        {"expr": query, "eval_time": "6m30s", "exp_samples": [{"labels": "{}", "value": 1}]},
    ]
    case = {"interval": "1m", "input_series": [{"series": series, "values": "1x5 2x20"}], "promql_expr_test": checks}
    check_with_promtool(case, tmp_path)


def test_members_are_shown_by_name_or_else_by_address(tmp_path: Path) -> None:
    """The member at b is etcd."""
    series = (
        'up{job="etcd", instance="a"}',
        'up{job="etcd", instance="b"}',
        'raftkv_member_info{job="etcd", instance="a", member="n1"}',
        'raftkv_peer_info{job="etcd", instance="a", member="n1", To="2", peer="n2"}',
        'etcd_network_active_peers{job="etcd", instance="a", Remote="2"}',
        'etcd_network_active_peers{job="etcd", instance="b", Remote="1"}',
    )
    query = dict(dashboard_queries("1m"))["Links: {{member}} to {{peer}}"]
    expected = [{"labels": each, "value": 1} for each in ('{member="n1", peer="n2"}', '{member="b", peer="1"}')]
    check = {"expr": f"sum by (member, peer) ({query})", "eval_time": "1m", "exp_samples": expected}
    inputs = [{"series": each, "values": "1 1"} for each in series]
    check_with_promtool({"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}, tmp_path)


@pytest.mark.parametrize(
    ("states", "shown", "value"),
    [
        pytest.param(("leader", "follower", "candidate"), "n0", 1, id="a leader"),
        pytest.param(("candidate", "candidate", "silent"), "none", 0, id="no leader"),
        pytest.param(("silent", "follower", "candidate"), "unknown", 0, id="the leader is not scraped"),
        pytest.param(("silent", "silent", "silent"), "unknown", 0, id="no member is scraped"),
        pytest.param((), "unknown", 0, id="no targets"),
    ],
)
def test_the_leader_tile_is_never_blank(states: tuple[str, ...], shown: str, value: int, tmp_path: Path) -> None:
    """The tile shows the label `member`, and is red at 0."""
    series = {}
    for number, state in enumerate(states):
        labels = f'job="{JOB}", instance="{number}"'
        series[f"up{{{labels}}}"] = state != "silent"
        if state != "silent":
            series[f'raftkv_member_info{{{labels}, member="n{number}"}}'] = True
            series[f"etcd_server_is_leader{{{labels}}}"] = state == "leader"
            series[f"etcd_server_has_leader{{{labels}}}"] = state != "candidate"
    query = dict(dashboard_queries("1m"))["Leader: {{member}}"]
    expected = [{"labels": f'{{member="{shown}"}}', "value": value}]
    check = {"expr": f"sum by (member) ({query})", "eval_time": "1m", "exp_samples": expected}
    inputs = [{"series": name, "values": f"{is_set:d}x1"} for name, is_set in series.items()]
    check_with_promtool({"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}, tmp_path)


def check_with_promtool(case: object, directory: Path) -> None:
    (directory / "test.yaml").write_text(yaml.safe_dump({"tests": [case]}))
    tested = subprocess.run(
        [tool("promtool"), "test", "rules", str(directory / "test.yaml")], capture_output=True, text=True, check=False
    )
    assert tested.returncode == 0, tested.stdout + tested.stderr


def test_panels_do_not_overlap() -> None:
    everything = dashboard()["panels"]
    assert len({panel["id"] for panel in everything}) == len(everything)
    taken: set[tuple[int, int]] = set()
    for panel in everything:
        grid = panel["gridPos"]
        cells = {(grid["x"] + x, grid["y"] + y) for x in range(grid["w"]) for y in range(grid["h"])}
        assert grid["x"] + grid["w"] <= COLUMNS
        assert not cells & taken, panel["title"]
        taken |= cells
    tops = [panel["gridPos"]["y"] for panel in everything]
    assert all(upper <= lower for upper, lower in pairwise(tops)), "in reading order"
