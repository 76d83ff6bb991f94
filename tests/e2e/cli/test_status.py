"""`raftkv status`: what it says about a cluster, and on real members."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.cli.commands import doctor
from raftkv.cli.status.report import as_text
from raftkv.client import Client
from raftkv.observability.health.commands import Caller
from raftkv.observability.health.findings import Level, findings
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.summary import as_json
from raftkv.observability.health.view import EARLIER, Alarm, NoResponse, Pages, Seen, view_of
from raftkv.pb import rpc_pb2
from tests.support.cluster import Cluster
from tests.support.forked_cli import ForkedCli
from tests.support.health_views import NOW_S, only, seen, silent, view
from tests.support.old_releases import SECOND_COMMIT, HistoryMissingError, first_release
from tests.support.processes import RAFTKV, Server, clean_environment, free_port
from tests.support.secure import SecureCluster, SecureServer, ctl_flags
from tests.support.terminal import on_terminal
from tests.support.waiting import wait_until


def test_a_healthy_cluster() -> None:
    whole = view(seen(1), seen(2), seen(3))
    assert findings(whole, NOW_S, Caller()) == []
    assert as_text(whole, []) == "The cluster is healthy. 3 of 3 members are up. n1 leads. 1 more may fail."
    assert as_json(whole, [])["verdict"] == "healthy"


@pytest.mark.parametrize(
    ("member", "text", "command"),
    [
        (silent(3), "n3 is down: connection refused.", "systemctl start raftkv"),
        (silent(3, is_connected=True)._replace(why=EARLIER), f"n3 does not answer here: {EARLIER}.", ""),
        (silent(3, is_connected=True), "n3 runs, because other members are connected to it.", ""),
        (silent(3)._replace(why="TLS: certificate has expired"), "n3 cannot be asked, but a program listens there", ""),
        (seen(3, isLearner=True), "n3 is a learner", "raftkv member promote 3"),
        (seen(3, leader=0), "n3 has no leader, but others have.", "raftkv doctor network http://10.0.0.1:2380"),
        (seen(3, raftAppliedIndex=100), "n3 is 8,900 log entries behind.", "raftkv status"),
        (seen(3, metrics="raftkv_disk_full 1.0\n"), "The disk of n3 is full", "df -h"),
        (seen(3, dbSizeInUse=850), "The store of n3 uses 85% of its quota.", "raftkv compact 70"),
        (seen(3, page={"peers": [{"mean_rtt_s": 0.2}, {"mean_rtt_s": None}]}), "A message from n3", "raftkv doctor"),
        (
            seen(3, metrics=f'raftkv_tls_certificate_expiry_timestamp_seconds{{side="peer"}} {NOW_S + 86400}\n'),
            "A certificate of n3 ends on 2027-01-16.",
            "",
        ),
        (
            seen(3, metrics='raftkv_build_info{version="1.9.0"} 1.0\n'),
            "n3 runs raftkv 1.9.0, and other members raftkv 1.10.0.",
            "",
        ),
    ],
)
def test_what_needs_attention_has_a_sentence_and_a_remedy(member: Seen, text: str, command: str) -> None:
    others = [seen(1), seen(2)]
    if "runs raftkv" in text:
        others = [seen(each, metrics='raftkv_build_info{version="1.10.0"} 1.0\n') for each in (1, 2)]
    found = only(findings(view(*others, member), NOW_S, Caller()))
    assert found.level is Level.ATTENTION
    assert found.text.startswith(text)
    assert found.remedy
    assert found.command.startswith(command)


def test_a_peer_url_that_python_cannot_split() -> None:
    """Clients may have written any. Python 3.14 splits fewer of them than 3.11."""
    down = silent(3)
    down.member.peerURLs[:] = ["http://[::1]x:2380", "http://[n3]:2380"]
    found = only(findings(view(seen(1), seen(2), down), NOW_S, Caller()))
    assert "http://[n3]:2380" in found.remedy


def test_a_slow_disk() -> None:
    bucket = "etcd_disk_wal_fsync_duration_seconds_bucket"
    counts = (("0.001", 10), ("0.512", 900), ("1.024", 2000), ("+Inf", 2000))
    text = "".join(f'{bucket}{{le="{bound}"}} {count}\n' for bound, count in counts)
    found = only(findings(view(seen(1, metrics=text)), NOW_S, Caller()))
    assert "takes up to 1.0 s" in found.text
    assert doctor.make_parser().read_verb(found.command.split()[2:]).verb == "disk"
    few = text.replace(" 2000", " 950")
    assert findings(view(seen(1, metrics=few)), NOW_S, Caller()) == []


def test_without_a_majority_the_cluster_is_down() -> None:
    found = findings(view(seen(1, leader=0), silent(2), silent(3), leader=0), NOW_S, Caller())
    assert [each.level for each in found] == [Level.DOWN, Level.ATTENTION, Level.ATTENTION]
    assert found[0].text == "The quorum is lost: only 1 of 3 voting members can be reached, and 2 are needed."
    assert "Start n2 or n3 again" in found[0].remedy


def test_a_lone_member_waits_for_one_that_was_added() -> None:
    """That one has no data, and the advice for lost members would end with --force-new-cluster."""
    added = silent(2)
    added.member.name = ""
    found = findings(view(seen(1, leader=0), added, leader=0), NOW_S, Caller())
    assert [each.level for each in found] == [Level.DOWN, Level.ATTENTION]
    assert (found[0].remedy, found[0].command) == ("Start 2, as `raftkv member add` said.", "")
    lost = findings(view(seen(1, leader=0), added, silent(3), leader=0), NOW_S, Caller())
    assert lost[0].remedy.startswith("Start n3 again, with its data.")


def test_expired_certificates_are_no_lost_majority() -> None:
    """The advice for lost members would end with --force-new-cluster."""
    expired = [silent(each)._replace(why="TLS: certificate has expired") for each in (2, 3)]
    found = findings(view(seen(1, leader=0), *expired, leader=0), NOW_S, Caller())
    assert [each.level for each in found] == [Level.DOWN, Level.ATTENTION, Level.ATTENTION]
    assert all("'When certificates have expired'" in each.remedy and not each.command for each in found)


def test_members_that_do_not_reach_each_other() -> None:
    found = only(findings(view(seen(1, leader=0), seen(2, leader=0), leader=0), NOW_S, Caller()))
    assert (found.level, found.text) == (Level.DOWN, "There is no leader, though enough members are up.")


@pytest.mark.parametrize(("active_peers", "leader"), [(1, 3), (0, 0)])
def test_a_leader_that_has_just_died_leads_no_more(active_peers: int, leader: int) -> None:
    """The others name it until they elect a new one."""
    metrics = f'etcd_network_active_peers{{Local="1",Remote="3"}} {active_peers}\n'
    members = [seen(each, metrics=metrics, leader=3) for each in (1, 2)]
    responses = {each.member.ID: each.answer for each in members if each.answer is not None}
    found = view_of(0xC, [each.member for each in (*members, silent(3))], responses, {3: "connection refused"})
    assert found.leader_id == leader


def test_alarms() -> None:
    full = only(findings(view(seen(1, dbSizeInUse=999), alarms=(Alarm(1, "NOSPACE"),)), NOW_S, Caller()))
    assert (full.level, full.command) == (Level.DOWN, "raftkv compact 70")
    disk = findings(view(seen(1, metrics="raftkv_disk_full 1.0\n"), alarms=(Alarm(1, "NOSPACE"),)), NOW_S, Caller())[0]
    assert (disk.level, disk.command, disk.is_there) == (Level.DOWN, "df -h", True)
    left = only(findings(view(seen(1), alarms=(Alarm(1, "NOSPACE"),)), NOW_S, Caller()))
    assert (left.level, left.command, left.is_there) == (Level.DOWN, "raftkv alarm disarm", False)
    corrupt = only(findings(view(seen(1), seen(2), alarms=(Alarm(2, "CORRUPT"),)), NOW_S, Caller()))
    assert corrupt.command == "raftkv rebuild --data-dir DIR --from http://10.0.0.1:2380"


def test_the_member_whose_smaller_quota_blocks_writes_is_named() -> None:
    members = [seen(each, dbSizeInUse=990, dbSizeQuota=quota) for each, quota in ((1, 8000), (2, 1000), (3, 8000))]
    blocked, differs = findings(view(*members, alarms=(Alarm(2, "NOSPACE"),)), NOW_S, Caller())
    assert (blocked.level, blocked.member, blocked.command) == (Level.DOWN, "n2", "")
    assert blocked.text.startswith("n2 has a smaller quota than other members, 1,000 bytes, and has reached it")
    assert blocked.remedy.startswith("Restart n2 with --quota-backend-bytes=8000.")
    assert differs.text.startswith("The members differ in --quota-backend-bytes: 1000 on n2; 8000 on n1, n3.")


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
        ({"election-timeout": "2000"}, None, None),  # an earlier release
    ],
)
def test_only_settings_that_matter_are_compared(most, third, text) -> None:
    found = findings(view(seen(1, settings=most), seen(2, settings=most), seen(3, settings=third)), NOW_S, Caller())
    if text is None:
        assert found == []
    else:
        assert (only(found).level, only(found).member) == (Level.ATTENTION, "n3")
        assert text in only(found).text


@pytest.mark.parametrize("member", [seen(3, leader=0), seen(3, metrics="raftkv_disk_full 1.0\n")])
def test_a_member_that_acknowledges_no_writes_is_no_reserve(member: Seen) -> None:
    assert "No other one may fail now." in as_json(view(seen(1), seen(2), member), [])["text"]


def test_advice_that_would_not_help_is_not_given() -> None:
    corrupt = view(seen(1), seen(2), silent(3), alarms=(Alarm(3, "CORRUPT"),))
    assert only(findings(corrupt, NOW_S, Caller())).command.startswith("raftkv rebuild")
    replaced = view(seen(1), seen(2), alarms=(Alarm(9, "CORRUPT"),))
    assert only(findings(replaced, NOW_S, Caller())).command == "raftkv alarm disarm"
    unchecked = view(seen(1), seen(2), silent(3), alarms=(Alarm(3, "NOSPACE"),))
    assert findings(unchecked, NOW_S, Caller())[0].text.startswith("n3 has raised the alarm NOSPACE and does not")
    hangs = view(seen(1), seen(2), silent(3)._replace(why="timed out"))
    assert only(findings(hangs, NOW_S, Caller())).command == "systemctl restart raftkv"
    lost = findings(view(seen(1, leader=0), *map(silent, (2, 3, 4, 5)), leader=0), NOW_S, Caller())
    assert lost[0].remedy.startswith("Start at least 2 of n2, n3, n4, n5 again")
    assert not any("member replace" in each.remedy for each in lost)


def test_a_failed_login_is_not_healthy() -> None:
    member = seen(1)
    member = member._replace(answer=member.answer._replace(login_error="timed out"))
    assert only(findings(view(member), NOW_S, Caller())).text.endswith("the login there failed: timed out.")


def test_a_corrupt_member_without_peers_is_restored_from_a_backup() -> None:
    found = only(findings(view(seen(1), alarms=(Alarm(1, "CORRUPT"),)), NOW_S, Caller()))
    assert "restore a backup" in found.remedy
    assert not found.command


def test_a_corrupt_member_of_etcd_is_replaced() -> None:
    """`raftkv rebuild` cannot write etcd's store."""

    def of_etcd(member: Seen) -> Seen:
        assert member.answer is not None
        return member._replace(answer=member.answer._replace(pages=Pages(Metrics(""), {}, None)))

    found = only(findings(view(of_etcd(seen(1)), of_etcd(seen(2)), alarms=(Alarm(2, "CORRUPT"),)), NOW_S, Caller()))
    assert found.command == "raftkv member replace n2 http://10.0.0.2:2380"


def test_an_endpoint_of_another_cluster() -> None:
    stranger = seen(9, header=rpc_pb2.ResponseHeader(cluster_id=0xD, member_id=9)).answer
    found = only(findings(view(seen(1), strangers=(stranger,)), NOW_S, Caller()))
    assert found.text == "10.0.0.9:2379 belongs to another cluster: its id is d, not c."


def test_an_endpoint_that_is_of_no_use() -> None:
    found = only(findings(view(seen(1), silent=(NoResponse("10.0.0.7:2379", "timed out"),)), NOW_S, Caller()))
    assert found.remedy == "Correct --endpoints."


def test_metrics_that_are_no_numbers_are_left_out() -> None:
    metrics = Metrics('a{x="1"} 2\na nonsense\n# TYPE a gauge\nb_bucket{le="x"} 1\nb_bucket{le="+Inf"} 5\nc{')
    assert [(each.labels, each.value) for each in metrics.all("a")] == [({"x": "1"}, 2.0)]
    assert metrics.quantile("b", 0.99, 1) is None
    assert metrics.one("c") is None


# --- real members -----------------------------------------------------------------------------------------------------


def test_status_of_one_member(cli: ForkedCli, member: Server) -> None:
    done = cli.run(("status", f"--endpoints={member.endpoint}"))
    assert done.returncode == 0, done.stdout
    assert done.stdout.startswith(b"The cluster is healthy. It has a single member")
    found = json.loads(cli.run(("status", f"--endpoints={member.endpoint}", "-o", "json")).stdout)
    assert (found["verdict"], found["findings"]) == ("healthy", [])
    assert found["members"][0]["state"] == "leader"
    assert found["members"][0]["version"].startswith("raftkv ")


def test_the_first_line_is_enough_for_some_scripts(member: Server) -> None:
    """As `raftkv status | head -n 1`. The exit code stays."""
    argv = (sys.executable, "-m", "raftkv", "status", f"--endpoints={member.endpoint}")
    with subprocess.Popen(argv, stdout=subprocess.PIPE, env=clean_environment()) as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"The cluster is healthy.")
        process.stdout.close()
        assert process.wait(60) == 0


def test_the_exit_code_stays_without_a_reader(member: Server) -> None:
    """As `raftkv status | true`."""
    reader, writer = os.pipe()
    os.close(reader)
    argv = (sys.executable, "-m", "raftkv", "status", f"--endpoints={member.endpoint}")
    try:
        assert subprocess.run(argv, stdout=writer, env=clean_environment(), check=False).returncode == 0
    finally:
        os.close(writer)


def test_status_is_readable_at_60_columns(member: Server) -> None:
    argv = (sys.executable, "-m", "raftkv", "status", f"--endpoints={member.endpoint}")
    shown = re.sub(r"\x1b\[[0-9;]*m", "", on_terminal(argv, columns=60, environ=clean_environment()).text)
    assert max(map(len, shown.splitlines())) <= 60
    assert re.search(r"default +leader", shown)


def test_status_over_tls_knows_when_the_certificate_ends(cli: ForkedCli, tmp_path: Path) -> None:
    server = SecureServer(RAFTKV, tmp_path)  # its certificate ends tomorrow
    server.start()
    try:
        flags = ctl_flags(server.authority, server.authority.client("admin"))
        done = cli.run(("status", f"--endpoints={server.endpoint}", *flags))
        assert done.returncode == 6, done.stderr
        assert b"- A certificate of default ends on " in done.stdout
        assert b"1 day   raftkv " in done.stdout
    finally:
        server.stop()


def test_status_without_a_member(cli: ForkedCli) -> None:
    done = cli.run(("status", f"--endpoints=127.0.0.1:{free_port()}"))
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"raftkv: no member answers." in done.stderr
    assert b"Start the members (a new one with `raftkv serve`)" in done.stderr


@pytest.mark.slow
def test_status_while_members_fail(cli: ForkedCli, tmp_path: Path) -> None:
    cluster = Cluster(RAFTKV, tmp_path)
    try:
        cluster.start()
        first, second, third = cluster.members
        argv = ("status", f"--endpoints={first.endpoint}")
        assert cli.run(argv).returncode == 0
        cluster.kill9(third)
        cluster.leader()
        done = cli.run(argv)
        assert done.returncode == 6
        assert b"- m2 is down: " in done.stdout
        cluster.kill9(second)
        wait_until("m0 has no leader", lambda: not first.client.status().leader)
        done = cli.run(argv)
        assert done.returncode == 7
        assert done.stdout.startswith(b"The cluster takes no writes. 1 of 3 members are up.")
    finally:
        cluster.end()


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["tls", "earlier release", "etcd"])
def test_a_lost_quorum_is_reported_although_nobody_can_log_in(
    setup: str, cli: ForkedCli, tmp_path: Path, request
) -> None:
    flags, tls = [], {}
    if setup == "tls":
        cluster = SecureCluster(RAFTKV, tmp_path)
        flags = ctl_flags(cluster.authority, cluster.admin)
        tls = {"ca": cluster.authority.ca, "cert": cluster.admin.cert, "key": cluster.admin.key}
    elif setup == "etcd":
        cluster = Cluster(request.getfixturevalue("etcd_program"), tmp_path)
    else:
        try:
            cluster = Cluster(first_release(tmp_path / "release", SECOND_COMMIT), tmp_path)
        except HistoryMissingError as why:
            pytest.skip(str(why))
    first, *others = cluster.members
    flags += [f"--endpoints={first.client_url}", "--user=root:hunter2"]
    try:
        cluster.start()
        with Client(first.client_url, timeout=30, **tls) as client:
            client.auth.add_user("root", "hunter2")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        plan = cli.run(("member", "replace", "m2", others[1].peer_url.replace("127.0.0.1", "m9"), "--dry-run", *flags))
        assert plan.returncode == 0, plan.stderr
        assert (b"The members do not report their settings" in plan.stdout) == (setup != "tls")
        assert (f"--trusted-ca-file={tls.get('ca')}".encode() in plan.stdout) == (setup == "tls")

        cluster.kill9(*others)

        def report() -> bytes:
            done = cli.run(("status", *flags))
            return done.stdout + done.stderr if done.returncode == 7 else b""

        text = wait_until("status reports that no writes are taken", report)
        assert b"he quorum is lost" in text
        assert b"hunter2" not in text
        assert setup == "etcd" or text.startswith(b"The cluster takes no writes. 1 of 3 members are up.")
    finally:
        cluster.end()
