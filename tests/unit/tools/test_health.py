"""The findings and remedies for each state of a cluster."""

from __future__ import annotations

import pytest

from raftkv.cli.status.report import as_text
from raftkv.observability.health.collector import Collector
from raftkv.observability.health.commands import Caller
from raftkv.observability.health.findings import Level, findings
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.readings import entries_behind
from raftkv.observability.health.summary import as_json
from raftkv.observability.health.view import Alarm, ClusterView, MemberView, Outage, Pages, Unreachable
from raftkv.pb import rpc_pb2
from tests.support.health_views import NOW_S, down, healthy, only, view


def expiring(kind: str, left_days: float, lifetime_days: float) -> str:
    return (
        f'raftkv_tls_{kind}_expiry_timestamp_seconds{{side="peer"}} {NOW_S + left_days * 86400}\n'
        f'raftkv_tls_{kind}_lifetime_seconds{{side="peer"}} {lifetime_days * 86400}\n'
    )


def test_a_healthy_cluster() -> None:
    whole = view(healthy(1), healthy(2), healthy(3))
    assert findings(whole, NOW_S, Caller()) == []
    text = as_text(whole, []).replace("\n", " ")  # the terminal's width decides where it wraps
    assert text == "The cluster is healthy. 3 of 3 members are up. n1 is the leader. It can tolerate 1 more failure."
    assert as_json(whole, [])["verdict"] == "healthy"


@pytest.mark.parametrize(
    ("member", "text", "command"),
    [
        (down(3), "n3 is down: connection refused.", "systemctl start raftkv"),
        (down(3)._replace(error="starting", outage=Outage.STARTING), "n3 does not serve yet: starting.", ""),
        (down(3, is_connected=True), "n3 is connected to its peers, but unreachable from here", ""),
        (
            down(3)._replace(error="TLS: certificate has expired", outage=Outage.TLS),
            "n3 accepts connections, but the request failed",
            "",
        ),
        (healthy(3, isLearner=True), "n3 is a learner", "raftkv member promote 3"),
        (healthy(3, leader=0), "n3 has no leader, but other members do.", "raftkv doctor network http://10.0.0.1:2380"),
        (healthy(3, raftAppliedIndex=100), "n3 is 8,900 log entries behind.", "raftkv status"),
        (healthy(3, metrics="raftkv_disk_full 1.0\n"), "The disk on n3 is full", "df -h"),
        (
            healthy(3, page={"recent_sync_p99_s": 1.2}),
            "The disk on n3 is slow: fsync p99 is up to 1.2 s.",
            "raftkv doctor disk",
        ),
        (healthy(3, metrics=expiring("ca", 29, 365)), "A CA of n3 expires on", ""),
        (healthy(3, metrics=expiring("certificate", 0.1, 1)), "A certificate of n3 expires on", ""),
        (
            healthy(3, metrics='raftkv_tls_files_unusable{side="peer"} 1\n'),
            "n3 cannot use its new TLS files (peer)",
            "",
        ),
        (healthy(3, metrics=f"raftkv_scrub_bad_page_timestamp_seconds {NOW_S}\n"), "n3 has found pages", ""),
        (healthy(3, metrics="raftkv_content_hash_overdue_seconds 2e5\n"), "The comparison of the data of n3", ""),
        (healthy(3, metrics="raftkv_disk_stalled 1.0\n"), "The disk on n3 is stalled", ""),
        (
            healthy(3, dbSizeInUse=600, metrics="raftkv_history_bytes 500\nraftkv_history_fills_quota_seconds 7e5\n"),
            (
                "The store on n3 uses 60% of its quota. At 100%, puts are rejected. "
                "History takes 500 B, and will fill the store in about 8 days."
            ),
            "raftkv compact 70",
        ),
        (
            healthy(3, dbSizeInUse=900, metrics="raftkv_history_bytes 50\nraftkv_auto_compaction_on_quota 1\n"),
            "The store on n3 uses 90% of its quota.",
            "raftkv compact 70",
        ),
        (healthy(3, dbSizeInUse=850), "The store on n3 uses 85% of its quota.", "raftkv compact 70"),
        (
            healthy(3, page={"peers": [{"mean_rtt_s": 0.2}, {"mean_rtt_s": None}]}),
            "A round trip from n3",
            "raftkv doctor",
        ),
        (
            healthy(3, metrics=f'raftkv_tls_certificate_expiry_timestamp_seconds{{side="peer"}} {NOW_S + 86400}\n'),
            "A certificate of n3 expires on 2027-01-16 at 08:00 UTC.",
            "",
        ),
        (
            healthy(3, metrics='raftkv_build_info{version="1.9.0"} 1.0\n'),
            "n3 runs raftkv 1.9.0, but other members run raftkv 1.10.0.",
            "",
        ),
    ],
)
def test_each_member_problem_has_a_description_and_a_remedy(member: MemberView, text: str, command: str) -> None:
    others = [healthy(1), healthy(2)]
    if "runs raftkv" in text:
        others = [healthy(each, metrics='raftkv_build_info{version="1.10.0"} 1.0\n') for each in (1, 2)]
    found = only(findings(view(*others, member), NOW_S, Caller()))
    assert found.level is Level.ATTENTION
    assert found.text.startswith(text)
    assert found.remedy
    assert found.command.startswith(command)


@pytest.mark.parametrize(
    "member",
    [
        healthy(3, metrics=expiring("certificate", 0.2, 1) + expiring("ca", 15, 90)),
        healthy(3, metrics=expiring("certificate", 15, 365)),
        healthy(3, metrics=f"raftkv_scrub_bad_page_timestamp_seconds {NOW_S - 86400}\n"),
        healthy(3, page={"peers": [{"mean_rtt_s": 0.2, "connected_for_s": 3}]}),
        healthy(3, metrics="raftkv_election_timeout_seconds 3\n", page={"peers": [{"mean_rtt_s": 0.4}]}),
        healthy(3, metrics="raftkv_election_timeout_seconds 3\n", page={"recent_sync_p99_s": 1.2}),
    ],
)
def test_what_is_ordinary_or_intended_is_no_finding(member: MemberView) -> None:
    assert findings(view(healthy(1), healthy(2), member), NOW_S, Caller()) == []


def test_a_learner_beside_three_voters_may_be_intended() -> None:
    members = (healthy(1), healthy(2), healthy(3), healthy(4, isLearner=True))
    assert only(findings(view(*members), NOW_S, Caller())).level is Level.HEALTHY


def test_the_leader_knows_who_is_behind_although_reports_are_read_in_turn() -> None:
    behind = 'raftkv_peer_behind_entries{peer="n2"} 0\nraftkv_peer_behind_entries{peer="n3"} 7000\n'
    later = {"raftIndex": 20000, "raftAppliedIndex": 20000}
    cluster = view(healthy(1, metrics=behind), healthy(2), healthy(3, **later), healthy(4))
    assert [entries_behind(cluster, each) for each in cluster.members] == [0, 0, 7000, 11000]


def test_unparsable_peer_url_is_shown_as_is() -> None:
    """Clients can store any URL, and Python 3.14 rejects more of them than 3.11."""
    member = down(3)
    member.info.peerURLs[:] = ["http://[::1]x:2380", "http://[n3]:2380"]
    found = only(findings(view(healthy(1), healthy(2), member), NOW_S, Caller()))
    assert "http://[n3]:2380" in found.remedy


def test_a_slow_disk() -> None:
    bucket = "etcd_disk_wal_fsync_duration_seconds_bucket"
    counts = (("0.001", 10), ("0.512", 900), ("1.024", 2000), ("+Inf", 2000))
    text = "".join(f'{bucket}{{le="{bound}"}} {count}\n' for bound, count in counts)
    found = only(findings(view(healthy(1, metrics=text)), NOW_S, Caller()))
    assert "since its start is up to 1.0 s" in found.text
    assert found.command.startswith("raftkv doctor disk")
    for recent_s in (None, 0.01):
        assert findings(view(healthy(1, metrics=text, page={"recent_sync_p99_s": recent_s})), NOW_S, Caller()) == []
    few = text.replace(" 2000", " 950")
    assert findings(view(healthy(1, metrics=few)), NOW_S, Caller()) == []


def test_without_a_majority_the_cluster_is_down() -> None:
    found = findings(view(healthy(1, leader=0), down(2), down(3), leader=0), NOW_S, Caller())
    assert [each.level for each in found] == [Level.DOWN, Level.ATTENTION, Level.ATTENTION]
    assert found[0].text == "Quorum is lost: only 1 of 3 voting members can be reached, and 2 are needed."
    assert "Start n2 or n3 again" in found[0].remedy


def test_quorum_lost_by_member_add_advises_starting_the_new_member() -> None:
    """--force-new-cluster is safe only if no other voter has data."""
    added = down(2)
    added.info.name = ""
    found = findings(view(healthy(1, leader=0), added, leader=0), NOW_S, Caller())
    assert [each.level for each in found] == [Level.DOWN, Level.ATTENTION]
    assert found[0].remedy.startswith("Start 2 with the settings that `raftkv member add` printed. If that is")
    assert "restart n1 once with --force-new-cluster" in found[0].remedy
    lost = findings(view(healthy(1, leader=0), added, down(3), leader=0), NOW_S, Caller())
    assert lost[0].remedy.startswith("Start n3 again, with its data.")
    second = down(4)
    second.info.name = ""
    pair = findings(view(healthy(1, leader=0), added, healthy(3, leader=0), second, leader=0), NOW_S, Caller())
    assert not any("--force-new-cluster" in each.remedy for each in (*lost, *pair))


def test_removing_an_unstarted_member_is_advised_only_with_a_quorum() -> None:
    added = down(2)
    added.info.name = ""
    assert "raftkv member remove 2" in only(findings(view(healthy(1), added, healthy(3)), NOW_S, Caller())).remedy
    for leader in (0, 1):  # a leader takes an election timeout to step down
        found = findings(view(healthy(1, leader=leader), added, leader=leader), NOW_S, Caller())
        assert not any("member remove" in each.remedy or "remove it" in each.remedy for each in found)


def test_expired_certificates_are_not_treated_as_lost_members() -> None:
    """The advice for lost members would end with --force-new-cluster."""
    expired = [down(each)._replace(error="TLS: certificate has expired", outage=Outage.TLS) for each in (2, 3)]
    found = findings(view(healthy(1, leader=0), *expired, leader=0), NOW_S, Caller())
    assert [each.level for each in found] == [Level.DOWN, Level.ATTENTION, Level.ATTENTION]
    assert all("'When certificates have expired'" in each.remedy and not each.command for each in found)


def test_members_that_do_not_reach_each_other() -> None:
    found = only(findings(view(healthy(1, leader=0), healthy(2, leader=0), leader=0), NOW_S, Caller()))
    assert (found.level, found.text) == (Level.DOWN, "There is no leader, although enough members are up.")


@pytest.mark.parametrize(("active_peers", "leader"), [(1, 3), (0, 0)])
def test_dead_leader_is_not_reported_as_leader(active_peers: int, leader: int) -> None:
    """The followers still name it until they elect a new one."""
    metrics = f'etcd_network_active_peers{{Local="1",Remote="3"}} {active_peers}\n'
    members = [*(healthy(each, metrics=metrics, leader=3) for each in (1, 2)), down(3)]
    collector = Collector(0xC, [each.info for each in members])
    for each in members:
        collector.add(each.id, each.report or each.error)
    assert collector.view().leader_id == leader


def test_a_full_member_that_cannot_defragment_says_why() -> None:
    member = healthy(1, dbSizeInUse=999, page={"defragmentation_error": "free 80 MB on its disk"})
    full = only(findings(view(member, alarms=(Alarm(1, "NOSPACE"),)), NOW_S, Caller()))
    assert "cannot defragment its store, and keeps trying: free 80 MB on its disk" in full.remedy


def test_work_that_waits_for_disk_space_is_named() -> None:
    member = healthy(1, page={"postponed_for_disk_space": ["compacting", "expiring leases"]})
    found = only(findings(view(member), NOW_S, Caller()))
    assert found.level is Level.ATTENTION
    assert found.text.endswith("is nearly full. The member is not compacting or expiring leases.")


def test_alarms() -> None:
    full = only(findings(view(healthy(1, dbSizeInUse=999), alarms=(Alarm(1, "NOSPACE"),)), NOW_S, Caller()))
    assert (full.level, full.command) == (Level.DOWN, "raftkv compact 70")
    assert "A new retention may first wait" in full.remedy
    disk = findings(view(healthy(1, metrics="raftkv_disk_full 1.0\n"), alarms=(Alarm(1, "NOSPACE"),)), NOW_S, Caller())[
        0
    ]
    assert (disk.level, disk.command, disk.is_there) == (Level.DOWN, "df -h", True)
    left = only(findings(view(healthy(1), alarms=(Alarm(1, "NOSPACE"),)), NOW_S, Caller()))
    assert (left.level, left.command, left.is_there) == (Level.DOWN, "raftkv alarm disarm", False)
    corrupt = only(findings(view(healthy(1), healthy(2), alarms=(Alarm(2, "CORRUPT"),)), NOW_S, Caller()))
    assert corrupt.command == "raftkv rebuild --data-dir DIR --from http://10.0.0.1:2380"


def test_the_member_whose_smaller_quota_blocks_writes_is_named() -> None:
    members = [healthy(each, dbSizeInUse=990, dbSizeQuota=quota) for each, quota in ((1, 8000), (2, 1000), (3, 8000))]
    blocked, differs = findings(view(*members, alarms=(Alarm(2, "NOSPACE"),)), NOW_S, Caller())
    assert (blocked.level, blocked.member, blocked.command) == (Level.DOWN, "n2", "")
    assert blocked.text.startswith("n2 has a smaller quota than other members, 1,000 bytes, and has reached it")
    assert blocked.remedy.startswith("Restart n2 with --quota-backend-bytes=8000.")
    assert differs.text.startswith("The members disagree on --quota-backend-bytes: 1000 on n2; 8000 on n1, n3.")


JWT = "jwt,priv-key=FILE,pub-key=FILE,sign-method=RS256"


@pytest.mark.parametrize(
    ("most", "third", "text"),
    [
        ({"election-timeout": "2000"}, {}, "--election-timeout: the default on n3; 2000 on n1, n2."),
        ({"audit-log": "FILE"}, {}, "--audit-log: not set on n3; set on n1, n2."),
        ({"auth-token": JWT}, {}, "--auth-token: the default on n3; jwt,sign-method=RS256 on n1, n2."),
        ({"auth-token": JWT}, {"auth-token": "jwt,pub-key=/k,sign-method=RS256"}, None),
        ({"audit-log": "/a"}, {"audit-log": "/b"}, None),
        ({"workers": "2", "log-level": "debug"}, {}, None),
        ({"election-timeout": "2000"}, None, None),  # an older release
    ],
)
def test_only_settings_that_matter_are_compared(most, third, text) -> None:
    found = findings(
        view(healthy(1, settings=most), healthy(2, settings=most), healthy(3, settings=third)), NOW_S, Caller()
    )
    if text is None:
        assert found == []
    else:
        assert (only(found).level, only(found).member) == (Level.ATTENTION, "n3")
        assert text in only(found).text


@pytest.mark.parametrize("member", [healthy(3, leader=0), healthy(3, metrics="raftkv_disk_full 1.0\n")])
def test_member_that_cannot_acknowledge_writes_adds_no_fault_tolerance(member: MemberView) -> None:
    assert "It cannot tolerate another failure." in as_json(view(healthy(1), healthy(2), member), [])["text"]


def test_stalled_disks_count_against_the_quorum() -> None:
    second, third = (healthy(number, errors=["the disk of this member is stalled: ..."]) for number in (2, 3))
    one = view(healthy(1), healthy(2), third)
    assert only(findings(one, NOW_S, Caller())).level is Level.ATTENTION
    assert "It cannot tolerate another failure." in as_json(one, [])["text"]
    assert [each.level for each in findings(view(healthy(1), second, third), NOW_S, Caller())] == [Level.DOWN] * 2


def test_only_repeated_recent_repairs_need_attention() -> None:
    def repaired(*days_ago: int) -> ClusterView:
        page: dict[str, object] = {"repairs": [{"time_s": NOW_S - days * 86400} for days in days_ago]}
        return view(healthy(1), healthy(2), healthy(3, page=page))

    assert findings(repaired(8, 1), NOW_S, Caller()) == []
    assert "n3 has repaired corrupt data 2 times" in only(findings(repaired(8, 6, 1), NOW_S, Caller())).text
    assert as_json(repaired(1), [])["members"][2]["repairs"] == [{"time_s": NOW_S - 86400}]


def test_advice_that_would_not_help_is_not_given() -> None:
    corrupt = view(healthy(1), healthy(2), down(3), alarms=(Alarm(3, "CORRUPT"),))
    assert only(findings(corrupt, NOW_S, Caller())).command.startswith("raftkv rebuild")
    replaced = view(healthy(1), healthy(2), alarms=(Alarm(9, "CORRUPT"),))
    assert only(findings(replaced, NOW_S, Caller())).command == "raftkv alarm disarm"
    unchecked = view(healthy(1), healthy(2), down(3), alarms=(Alarm(3, "NOSPACE"),))
    assert findings(unchecked, NOW_S, Caller())[0].text.startswith("n3 has raised the NOSPACE alarm and is not")
    hangs = view(healthy(1), healthy(2), down(3)._replace(error="timed out", outage=Outage.OTHER))
    assert only(findings(hangs, NOW_S, Caller())).command == "systemctl status raftkv"
    lost = findings(view(healthy(1, leader=0), *map(down, (2, 3, 4, 5)), leader=0), NOW_S, Caller())
    assert lost[0].remedy.startswith("Start at least 2 of n2, n3, n4, n5 again")
    assert not any("member replace" in each.remedy for each in lost)


def test_a_failed_login_is_not_healthy() -> None:
    member = healthy(1)
    member = member._replace(report=member.report._replace(login_error="timed out"))
    assert only(findings(view(member), NOW_S, Caller())).text.endswith("logging in to it failed: timed out.")


def test_a_corrupt_member_without_peers_is_restored_from_a_backup() -> None:
    found = only(findings(view(healthy(1), alarms=(Alarm(1, "CORRUPT"),)), NOW_S, Caller()))
    assert "restore a backup" in found.remedy
    assert not found.command


def test_a_corrupt_member_of_etcd_is_replaced() -> None:
    """`raftkv rebuild` cannot write etcd's store."""

    def of_etcd(member: MemberView) -> MemberView:
        assert member.report is not None
        return member._replace(report=member.report._replace(pages=Pages(Metrics(""), {}, None)))

    found = only(
        findings(view(of_etcd(healthy(1)), of_etcd(healthy(2)), alarms=(Alarm(2, "CORRUPT"),)), NOW_S, Caller())
    )
    assert found.command == "raftkv member replace n2 http://10.0.0.2:2380"


def test_an_endpoint_of_another_cluster() -> None:
    foreign = healthy(9, header=rpc_pb2.ResponseHeader(cluster_id=0xD, member_id=9)).report
    found = only(findings(view(healthy(1), foreign=(foreign,)), NOW_S, Caller()))
    assert found.text == "10.0.0.9:2379 belongs to another cluster: its id is d, not c."


def test_unreachable_endpoint_is_reported_if_all_members_respond() -> None:
    found = only(findings(view(healthy(1), unreachable=(Unreachable("10.0.0.7:2379", "timed out"),)), NOW_S, Caller()))
    assert found.remedy == "Correct --endpoints."


def test_non_numeric_metrics_are_skipped() -> None:
    metrics = Metrics('a{x="1"} 2\na nonsense\n# TYPE a gauge\nb_bucket{le="x"} 1\nb_bucket{le="+Inf"} 5\nc{')
    assert [(each.labels, each.value) for each in metrics.all("a")] == [({"x": "1"}, 2.0)]
    assert metrics.quantile("b", 0.99, 1) is None
    assert metrics.one("c") is None


def test_history_that_a_member_compacts_by_itself_is_no_finding() -> None:
    member = healthy(1, dbSizeInUse=900, metrics="raftkv_history_bytes 400\nraftkv_auto_compaction_on_quota 1\n")
    assert findings(view(member), NOW_S, Caller()) == []


def test_a_password_that_is_not_in_force() -> None:
    member = healthy(3, page={"is_open_despite_root_password": True})
    [found] = findings(view(healthy(1), healthy(2), member), NOW_S, Caller())
    assert found.level is Level.ATTENTION
    assert "auth enable" in found.remedy


def test_a_placeholder_in_a_remedy_is_explained() -> None:
    members = [healthy(each, page={"supervisor": "cluster"}) for each in (1, 2)]
    [found] = findings(view(*members, down(3)), NOW_S, Caller())
    assert found.command.endswith("--dir=DIR")
    assert "DIR is the directory of the cluster" in found.remedy
