"""What `raftkv status` says about links. tests/sim/test_broken_links.py compares it with what happens."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.cli.status.report import print_table
from raftkv.observability.health import collector
from raftkv.observability.health.commands import Caller
from raftkv.observability.health.findings import findings
from raftkv.observability.health.readings import is_up
from raftkv.observability.health.summary import as_json
from raftkv.observability.health.view import ClusterView, Outage, Report, Unreachable
from tests.support.health_views import NOW_S, down, healthy, only, view


def status(of: ClusterView) -> dict[str, Any]:
    return as_json(of, findings(of, NOW_S, Caller()))


def with_cuts(size: int, cuts: str) -> ClusterView:
    """`cuts`: "23" means that n2 cannot reach n3. n1 leads."""
    numbers = range(1, size + 1)
    return view(*(healthy(one, cannot_reach=[to for to in numbers if f"{one}{to}" in cuts]) for one in numbers))


@pytest.mark.parametrize(
    ("size", "cuts", "tolerated"),
    [
        (3, "", 1),
        (3, "23", 0),
        (3, "21 31", None),
        (5, "", 2),
        (5, "45", 1),  # n3 reaches n4 and n5, but its log may be older than theirs
        (5, "25 35 45", 1),
        (5, "34 35 45", 0),
    ],
)
def test_tolerance_follows_from_the_links(size: int, cuts: str, tolerated: int | None) -> None:
    found = status(with_cuts(size, cuts))
    assert found["failures_tolerated"] == tolerated
    assert found["verdict"] == ("down" if tolerated is None else "attention" if cuts else "healthy")


@pytest.mark.parametrize(
    ("cuts", "text"),
    [
        ("23 24 32", "Links between running members are down: n2 cannot reach n3, n4; n3 cannot reach n2."),
        ("21 23 25 41 43 45", "The network is partitioned: n1, n3, n5 | n2, n4."),
    ],
)
def test_broken_links_are_named_in_one_finding(cuts: str, text: str) -> None:
    assert [each["text"] for each in status(with_cuts(5, cuts))["findings"]] == [text]


def test_a_partition_is_not_repeated_for_each_member_beyond_it() -> None:
    majority = [healthy(each, cannot_reach=(4, 5)) for each in (1, 2, 3)]
    minority = [healthy(each, leader=0, cannot_reach=(1, 2, 3)) for each in (4, 5)]
    [found] = status(view(*majority, *minority))["findings"]
    assert found["text"] == "The network is partitioned: n1, n2, n3 | n4, n5."


def test_unchecked_links_are_not_promised() -> None:
    found = status(view(healthy(1), down(2, is_connected=True), down(3, is_connected=True)))
    assert found["text"].endswith("It can tolerate 1 more failure, if the links that could not be checked are up.")
    assert found["failures_tolerated"] == 0


@pytest.mark.parametrize(
    ("outage", "is_from_member", "are_down"),
    [
        (Outage.REFUSED, False, True),
        (Outage.OTHER, False, False),
        (Outage.REFUSED, True, False),  # in a container, the others' client URLs lead nowhere
    ],
)
def test_recovery_is_mentioned_only_if_the_others_are_known_to_be_down(
    outage: Outage, is_from_member: bool, are_down: bool
) -> None:
    others = [down(each)._replace(outage=outage) for each in (2, 3)]
    found = status(view(healthy(1, leader=0, cannot_reach=(2, 3)), *others, leader=0, is_from_member=is_from_member))
    assert (found["verdict"], found["may_have_quorum_elsewhere"]) == ("down", not are_down)
    for claim in ("recovery.md", "Quorum is lost", "n2 is down", "The cluster is not accepting writes"):
        assert (claim in str(found)) == are_down, claim
    assert found["members"][1]["state"] == ("down" if are_down else "unreachable")


@pytest.mark.parametrize(
    ("outage", "is_from_member", "claim"),
    [(Outage.REFUSED, False, "up"), (Outage.OTHER, False, "reachable"), (Outage.REFUSED, True, "reachable")],
)
def test_members_that_may_be_cut_off_are_not_counted_as_down(outage: Outage, is_from_member: bool, claim: str) -> None:
    found = status(view(healthy(1), healthy(2), down(3)._replace(outage=outage), is_from_member=is_from_member))
    assert f"2 of 3 members are {claim}." in found["text"]


def test_members_that_fail_alike_share_a_finding() -> None:
    majority = [healthy(each, cannot_reach=(4, 5)) for each in (1, 2, 3)]
    found, other = status(view(*majority, down(4), down(5), is_from_member=True))["findings"]
    assert (found["member"], other) == ("n4", found | {"member": "n5"}), "programs find an entry for each member"
    assert found["text"] == "n4, n5 are down or partitioned."
    for part in ("start them on 10.0.0.4, 10.0.0.5", "`raftkv member replace n4 ", "`raftkv member replace n5 "):
        assert part in found["remedy"]

    timed_out = [down(each)._replace(error=f"n{each}:2379 timed out", outage=Outage.OTHER) for each in (4, 5)]
    text = only(findings(view(*majority, *timed_out), NOW_S, Caller())).text
    assert text == "n4, n5 are down or partitioned: n4:2379 timed out; n5:2379 timed out."


@pytest.mark.parametrize(
    ("cluster", "text"),
    [
        pytest.param(
            view(healthy(1), healthy(2), healthy(3), healthy(4, leader=0), healthy(5, leader=0)),
            "n4, n5 have no leader, but other members do. They are partitioned from the leader.",
            id="the links are not down yet",
        ),
        pytest.param(
            with_cuts(3, "12 13 21 31"),
            "The leader cannot reach a majority. The network is partitioned: n2, n3 | n1.",
            id="the leader has not stepped down yet",
        ),
        pytest.param(
            view(down(1), *(healthy(each, cannot_reach=(1,)) for each in (2, 3)), leader=0, is_from_member=True),
            "There is no leader, although enough members are up. n1 is down or partitioned.",
            id="the majority has not elected one yet",
        ),
        pytest.param(
            view(healthy(1, cannot_reach=(3,)), healthy(2, cannot_reach=(3,)), healthy(3, raftAppliedIndex=100)),
            "The network is partitioned: n1, n2 | n3.",
            id="the minority falls behind",
        ),
    ],
)
def test_a_partition_is_one_finding_in_each_phase(cluster: ClusterView, text: str) -> None:
    assert only(findings(cluster, NOW_S, Caller())).text == text


def test_a_silent_connection_is_down_only_in_its_own_direction() -> None:
    """n3 runs a release that does not report silence, so its own silence counts."""
    first = healthy(1, page={"peers": [{"id": each, "is_silent": True, "mean_rtt_s": 0.2} for each in "23"]})
    second = healthy(2, page={"peers": [{"id": each, "is_silent": False} for each in "13"]})
    found = status(view(first, second, healthy(3)))
    assert [each["from"] + each["to"] for each in found["links"] if each["state"] == "down"] == ["n1n3", "n2n1", "n3n1"]
    assert found["members"][0]["round_trip_s"] is None


def test_reports_are_renewed_after_waiting_for_a_silent_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """n1 was the leader when it was paused. Only a tunnel leads to n2."""
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(collector, "time", SimpleNamespace(monotonic=lambda: clock.now))
    fetched = []

    def fetch(endpoint: str) -> Report | Unreachable:
        fetched.append(endpoint)
        if endpoint != "tunnel":
            clock.now = 3.0
            return Unreachable(endpoint, "timed out")
        member = healthy(2, leader=2, page={"peers": [{"id": "1", "is_silent": True}]}) if clock.now else healthy(2)
        return member.report._replace(members=tuple(healthy(each).info for each in (1, 2, 3)))

    found = collector.collect(SimpleNamespace(fetch=fetch, endpoints_of=lambda member: [member.name]), ["tunnel"])
    assert (found.leader_id, [is_up(each) for each in found.members]) == (2, [False, True, True])
    assert sorted(fetched) == ["n1", "n3", "tunnel", "tunnel"]


@pytest.mark.parametrize("fault", ["unstable", "congested"])
def test_a_link_that_is_up_but_faulty_needs_attention(fault: str, capsys: pytest.CaptureFixture[str]) -> None:
    peers = [{"id": "2", "fault": None}, {"id": "3", "fault": fault}]
    cluster = view(healthy(1, page={"peers": peers}), healthy(2), healthy(3))
    found = status(cluster)
    assert found["verdict"] == "attention"
    assert [each["text"] for each in found["findings"]] == [f"Writes may time out on some links: n1 to n3 is {fault}."]
    print_table(cluster, NOW_S, is_pretty=False)
    assert capsys.readouterr().out.splitlines()[-3].split() == ["n1", "-", "up", fault]


def test_table_shows_each_direction(capsys: pytest.CaptureFixture[str]) -> None:
    """n2 has only a histogram, like etcd."""
    bucket = "etcd_network_peer_round_trip_time_seconds_bucket"
    first = healthy(1, cannot_reach=(3,), page={"peers": [None, {"id": "2", "mean_rtt_s": 0.0021}]})
    second = healthy(2, metrics=f'{bucket}{{To="1",le="0.004"}} 1\n{bucket}{{To="9",le="0.001"}} 50\n')
    third = down(3)
    third.info.name = "[/n3]"  # not markup
    print_table(view(first, second, third), NOW_S, is_pretty=False)
    header, _, *rows = (" ".join(line.split()) for line in capsys.readouterr().out.splitlines()[-5:])
    assert header == "LINK FROM to n1 to n2 to [/n3]"
    assert rows == ["n1 - 2.1 ms down", "n2 4.0 ms - up", "[/n3] unknown unknown -"]


@pytest.mark.parametrize(
    ("cluster", "expected"),
    [
        pytest.param(with_cuts(3, "23 32"), [True, True, True], id="between followers"),
        pytest.param(with_cuts(3, "13"), [True, True, False], id="from the leader"),
        pytest.param(with_cuts(3, "31"), [True, True, False], id="to the leader"),
        pytest.param(with_cuts(3, "12 13"), [False] * 3, id="isolated leader"),
        pytest.param(view(healthy(1), healthy(2), healthy(3, leader=0)), [True, True, False], id="leaderless"),
        pytest.param(view(healthy(1), down(2), down(3)), [False] * 3, id="links not down yet"),
        pytest.param(view(down(1, is_connected=True), healthy(2), healthy(3)), [False] * 3, id="silent leader"),
        pytest.param(view(down(1), down(2), healthy(3, leader=0), leader=0), [False] * 3, id="minority"),
    ],
)
def test_a_cut_off_member_is_not_shown_as_up_to_date(
    cluster: ClusterView, expected: list[bool], capsys: pytest.CaptureFixture[str]
) -> None:
    members = status(cluster)["members"]
    assert [each["is_replicating"] for each in members] == expected
    assert {each["entries_behind"] for each in members} <= {0, None}
    print_table(cluster, NOW_S, is_pretty=False)
    assert [" 0 " in row for row in capsys.readouterr().out.splitlines()[2:5]] == expected


@pytest.mark.parametrize(("count", "cell", "p99_s"), [(1, "mean 3.0 ms", None), (1000, "p99 4.0 ms", 0.004)])
def test_fsync_latency_is_shown_from_the_first_one(
    count: int, cell: str, p99_s: float | None, capsys: pytest.CaptureFixture[str]
) -> None:
    name = "etcd_disk_wal_fsync_duration_seconds"
    metrics = f'{name}_bucket{{le="0.004"}} {count}\n{name}_sum {0.003 * count}\n{name}_count {count}\n'
    cluster = view(healthy(1, metrics=metrics))
    (member,) = status(cluster)["members"]
    assert (member["sync_mean_s"], member["sync_p99_s"]) == (pytest.approx(0.003), p99_s)
    print_table(cluster, NOW_S, is_pretty=False)
    assert cell in capsys.readouterr().out
