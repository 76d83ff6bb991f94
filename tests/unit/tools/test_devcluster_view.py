"""The status of a local cluster, from the members' pages to text and JSON."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.cli.devcluster import table
from raftkv.cli.devcluster.changes import MAX_LINES, ChangeLog
from raftkv.observability.health.collector import collect
from raftkv.observability.health.member_page import report_from_page
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.view import Pages, Unreachable
from raftkv.tools.devcluster.directory import LocalCluster, write_faults
from raftkv.tools.devcluster.faults import Faults
from raftkv.tools.devcluster.hints import typed
from raftkv.tools.devcluster.view import View, make_view

IDS = {"m1": "a1", "m2": "b2", "m3": "c3"}


@pytest.fixture
def cluster(tmp_path: Path) -> LocalCluster:
    return LocalCluster.plan(tmp_path / "cluster", 3, 4000)


def page(name: str, role: str = "follower", term: int = 4, commit: int = 120, **fields: Any) -> dict[str, Any]:
    """The response to GET /raftkv/member. Unless it is given, the leader is known only to itself."""
    peers = [
        {
            "id": id_,
            "name": peer,
            "url": "",
            "rtt_s": 0.00042,
            "progress": {"match_index": 100} if role == "leader" else None,
        }
        for peer, id_ in IDS.items()
        if peer != name
    ]
    return {
        "name": name,
        "id": IDS[name],
        "cluster_id": "c",
        "leader": IDS[name] if role == "leader" else None,
        "revision": 1,
        "role": role,
        "is_learner": False,
        "term": term,
        "commit_index": commit,
        "applied_index": commit,
        "db": {"size_bytes": 73_728, "in_use_bytes": 1, "quota_bytes": 1},
        "alarms": [],
        "peers": peers,
        "members": [
            {"id": id_, "name": each, "peer_urls": [], "client_urls": [], "is_learner": False}
            for each, id_ in IDS.items()
        ],
    } | fields


def view_of(cluster: LocalCluster, *responses: str | dict[str, Any]) -> View:
    """A page, or the state of a member that has none."""
    results = {
        name: Unreachable(name, each)
        if isinstance(each, str)
        else report_from_page(name, Pages(Metrics(""), each, None))
        for name, each in zip(IDS, responses, strict=True)
    }
    return make_view(cluster, collect(SimpleNamespace(fetch=results.get, endpoints_of=lambda _: ()), list(IDS)))


@pytest.fixture
def failover(cluster: LocalCluster) -> View:
    """m2 leads, m3 lags behind, m1 is stopped."""
    return view_of(cluster, "dead", page("m2", "leader", commit=123), page("m3", applied_index=118))


def test_as_text(failover: View, cluster: LocalCluster) -> None:
    assert table.as_text(failover) == (
        "MEMBER  STATE    ROLE      TERM  INDEX  APPLIED  LAG  DB SIZE     RTT  PID  ID\n"
        "m1      stopped  -            -      -        -   23        -       -    -  a1\n"
        "m2      running  leader       4    123      123    0    74 kB       -    -  b2\n"
        "m3      running  follower     4    120      118    5    74 kB  0.4 ms    -  c3\n"
        f"To start m1: {typed(cluster.directory, 'start', 'm1')}\n"
        "m2 is the leader in term 4, 2 of 3 members serving\n"
    )


def test_each_fault_is_shown_with_the_command_that_undoes_it(cluster: LocalCluster) -> None:
    cluster.directory.mkdir()
    write_faults(cluster.faults_file, Faults({("m1", "m2")}, {}))
    view = view_of(cluster, page("m1"), "paused", "dead")
    commands = [typed(cluster.directory, *each) for each in (["heal"], ["start", "m3"], ["resume", "m2"])]
    assert [line.partition(": ")[2] for line in view.advice] == commands
    assert all(each in table.as_text(view) and each in rendered(view, 500) for each in commands)


def test_a_removed_member_is_not_to_be_started(cluster: LocalCluster) -> None:
    leader = page("m1", "leader")
    del leader["peers"][1], leader["members"][2]
    assert view_of(cluster, leader, "starting", "dead").advice == ()


def test_as_json(failover: View, cluster: LocalCluster) -> None:
    text = table.as_json(failover, cluster)
    assert text.count("\n") == 1
    whole = json.loads(text)
    assert (whole["leader"], whole["term"], whole["alarms"]) == ("m2", 4, [])
    dead, _, behind = whole["members"]
    assert (dead["state"], dead["pid"], dead["role"], dead["page"]) == ("dead", None, None, None)
    assert (behind["name"], behind["id"], behind["lag"], behind["rtt_s"]) == ("m3", "c3", 5, 0.00042)
    assert behind["client_url"] == "http://127.0.0.1:4004"
    assert behind["page"]["db"]["size_bytes"] == 73_728


@pytest.mark.parametrize(("width", "ids"), [(80, False), (120, True)])
def test_on_a_terminal(width: int, ids: bool, failover: View) -> None:
    """With 80 columns the ids are left out, and nothing is cut off."""
    text = rendered(failover, width)
    lines = [line.split() for line in text.splitlines()]
    assert lines[0] == ["MEMBER", "STATE", "ROLE", "TERM", "INDEX", "APPLIED", "LAG", "DB", "SIZE", "RTT", "PID"] + (
        ["ID"] if ids else []
    )
    assert lines[3][:3] == ["m3", "running", "follower"]
    assert "…" not in text
    assert "m2 is the leader in term 4" in text


def rendered(view: View, width: int, *log: str) -> str:
    from rich.console import Console

    console = Console(width=width, color_system=None)
    with console.capture() as captured:
        console.print(table.as_rich(view, width, log))
    return captured.get()


def test_no_leader(cluster: LocalCluster) -> None:
    view = view_of(cluster, page("m1", "pre-candidate"), "starting", "dead")
    assert (view.leader, [row.lag for row in view.rows]) == (None, [None, None, None])
    assert table.as_text(view).endswith("no leader, 1 of 3 members serving\n")
    assert "no leader" in rendered(view, 80)
    alone = view_of(cluster, page("m1", "pre-candidate"), "paused", "dead")
    assert table.as_text(alone).endswith("waiting for a majority: 1 of 3 members running\n")


def test_no_member_responds(cluster: LocalCluster) -> None:
    view = view_of(cluster, "no answer", "paused", "dead")
    assert (view.leader, view.term) == (None, None)
    assert [row.state for row in view.rows] == ["no answer", "paused", "dead"]


def test_a_paused_leader_is_no_longer_the_leader(cluster: LocalCluster) -> None:
    """RF-30: it does not know the new leader yet, and claims to be leader; the higher term wins."""
    view = view_of(cluster, page("m1", "leader", term=4, commit=90), page("m2", "leader", term=5), page("m3", term=5))
    assert (view.leader, view.term) == ("m2", 5)
    assert view.row("m1").lag == 30


def test_leader_that_has_stepped_down_is_not_reported(cluster: LocalCluster) -> None:
    assert view_of(cluster, page("m1"), page("m2", leader="a1"), "dead").leader is None


def test_lag_is_never_negative(cluster: LocalCluster) -> None:
    """The members do not respond at the same instant."""
    view = view_of(cluster, page("m1", "leader", commit=100), page("m2", commit=130), "dead")
    assert view.row("m2").lag == 0


def test_lag_of_a_member_unknown_to_the_leader(cluster: LocalCluster) -> None:
    leader = page("m1", "leader")
    leader["peers"][1]["progress"]["match_index"] = 0
    view = view_of(cluster, leader, page("m2"), "dead")
    assert (view.row("m3").lag, view.row("m3").id) == (None, "c3")


def test_learner_and_alarm(cluster: LocalCluster) -> None:
    """AL-11."""
    alarms = [{"alarm": "CORRUPT", "member": "c3"}, {"alarm": "NOSPACE", "member": "ffff"}]
    view = view_of(cluster, page("m1", "leader", alarms=alarms), page("m2", is_learner=True, alarms=alarms), "dead")
    assert view.row("m2").role == "learner"
    assert view.alarms == ("CORRUPT at m3", "NOSPACE at ffff")
    assert "\nalarm: CORRUPT at m3\nalarm: NOSPACE at ffff\n" in table.as_text(view)
    assert "alarm: CORRUPT at m3" in rendered(view, 80)


def test_change_log_of_a_failover(cluster: LocalCluster) -> None:
    log = ChangeLog()
    before = view_of(cluster, page("m1", "leader"), page("m2"), page("m3"))
    between = view_of(cluster, "dead", page("m2"), page("m3"))
    after = view_of(cluster, "dead", page("m2", "leader", term=5), page("m3", term=5))
    assert log.record(before, "12:00:00", 0.0) == []
    assert log.record(before, "12:00:01", 0.5) == []
    assert log.record(between, "12:00:01", 1.0) == ["12:00:01  m1 is stopped", "12:00:01  no leader"]
    assert log.record(between, "12:00:02", 1.5) == []
    assert log.record(after, "12:00:02", 2.1) == ["12:00:02  m2 is the leader in term 5, after 1.1 s without a leader"]
    assert rendered(after, 80, *log.lines).endswith("after 1.1 s without a leader\n")


def test_change_log_of_an_election_between_two_polls(cluster: LocalCluster) -> None:
    log = ChangeLog()
    log.record(view_of(cluster, page("m1", "leader"), page("m2"), page("m3")), "12:00:00", 0.0)
    moved = view_of(cluster, page("m1", term=5), page("m2", "leader", term=5), page("m3", term=5))
    assert log.record(moved, "12:00:01", 0.5) == ["12:00:01  m2 is the leader in term 5"]


def test_change_log_keeps_only_the_newest_lines(cluster: LocalCluster) -> None:
    log = ChangeLog()
    for number in range(3 * MAX_LINES):
        state = "paused" if number % 2 else "running"
        log.record(view_of(cluster, state, "dead", "dead"), f"{number}", float(number))
    assert len(log.lines) == MAX_LINES
    assert log.lines[-1] == f"{3 * MAX_LINES - 1}  m1 is paused"
