"""Upgrades lose no acknowledged write: member by member from the previous release, and with all stopped from any."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.server.transport.protocol import HOW_TO_UPGRADE, TEXT_PROTOCOL
from raftkv.version import OLDEST_PEER
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have, checked_registers
from tests.cluster.load import History, value_of
from tests.cluster.peer_calls import call, claim
from tests.e2e.etcdfiles.workload import log_in
from tests.support.archive_workload import text
from tests.support.cli import run_cli, run_raising
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import client_of
from tests.support.old_releases import COMMITS, FORMAT_2, PREVIOUS, TOO_OLD, Releases
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, START_S, Program
from tests.support.quotas import quotas_of, set_quota
from tests.support.state_dump import dump_state
from tests.support.waiting import wait_until

pytestmark = pytest.mark.crash

NewCluster = Callable[..., Cluster]

_SHORT_LOGS = "--snapshot-catchup-entries=50"
_MISSED_ENTRIES = 300
_CATCH_UP_S = 60.0


def _upgrade(cluster: Cluster, member: Member, program: Program = RAFTKV) -> None:
    if member.is_running():
        assert member.terminate() == 0, member.tail()
    member.program = program
    cluster.restart(member)


def _miss_entries(cluster: Cluster, name: str) -> dict[bytes, int]:
    """Write more entries than a leader with a short log keeps. Returns key -> revision."""
    client = cluster.leader().client
    keys = [b"%s/%05d" % (name.encode(), number) for number in range(_MISSED_ENTRIES)]
    return {key: client.put(key, value_of(key)).header.revision for key in keys}


def _check_has(member: Member, revisions: dict[bytes, int]) -> None:
    """Check these keys in the member's local store once it has caught up."""
    last = max(revisions.values())
    wait_until(
        f"{member.name} has revision {last}", lambda: member.client.status().header.revision >= last, _CATCH_UP_S
    )
    stored = member.client.range(min(revisions), max(revisions) + b"\0", serializable=True).kvs
    assert {kv.key: kv.mod_revision for kv in stored} == revisions
    assert all(kv.value == value_of(kv.key) for kv in stored)


# --- beside the previous release --------------------------------------------------------------------------------------


def test_rolling_upgrade_under_load_loses_nothing(new_cluster: NewCluster, releases: Releases) -> None:
    """Followers first, as in docs/operations/upgrading.md. Midway, one member of each release is killed."""
    cluster, history = new_cluster(3, program=releases(PREVIOUS), failover=True).start(), History()
    last = cluster.leader()
    first, second = cluster.others(last)
    with ClusterLoad(cluster.members, "upgrade", history=history) as load:
        load.wait_more(100)
        _upgrade(cluster, first)
        load.wait_more(100)
        for member in (first, last):
            member.kill9()
            load.wait_more(50)
            cluster.restart(member)
        load.wait_more(50)
        _upgrade(cluster, second)
        load.wait_more(100)
        _upgrade(cluster, last)
        load.wait_more(100)
    check_all_members_have(cluster, history)


def test_the_peer_port_is_closed_once_no_member_runs_the_previous_release(
    new_cluster: NewCluster, releases: Releases
) -> None:
    cluster = new_cluster(3, program=releases(PREVIOUS), failover=True).start()
    first, second, last = cluster.members

    def is_open_to(claimed: Member) -> bool:
        return isinstance(call(first, "Probe", claim(cluster, claimed, first)), bytes)

    for member in (first, second):
        _upgrade(cluster, member)
    wait_until("only the old member can be claimed", lambda: is_open_to(last) and not is_open_to(second))
    last.kill9()
    wait_until("no member can be claimed", lambda: not is_open_to(last))
    cluster.restart(last)
    assert is_open_to(last)
    _upgrade(cluster, last)
    wait_until("no member can be claimed", lambda: not is_open_to(last))


def test_a_restore_that_the_previous_release_has_served_makes_no_jump_at_the_upgrade(
    new_cluster: NewCluster, releases: Releases, tmp_path: Path
) -> None:
    """The members that are not upgraded yet would stop at it."""
    source, backup = new_cluster(1).start(), tmp_path / "backup.db"
    with Client(source.leader().endpoint, timeout=60) as client:
        client.maintenance.snapshot(backup)
    source.end()
    cluster = new_cluster(3, program=releases(PREVIOUS), failover=True)
    for member in cluster.members:
        assert run_raising("snapshot", "restore", str(backup), *member.config().restore_flags()) == 0
    revision = cluster.start().leader().client.put(b"k").header.revision
    for member in cluster.members:
        _upgrade(cluster, member)
        assert cluster.wait_same_hash() == revision


def test_emptied_first_member_rejoins_members_of_the_previous_release(
    new_cluster: NewCluster, releases: Releases
) -> None:
    """It lists only itself, so it depends on their calls."""
    cluster = new_cluster(1, "--strict-reconfig-check=false", program=releases(PREVIOUS), failover=True).start()
    (first,) = cluster.members
    first.client.put(b"kept")
    for name in ("second", "third"):
        cluster.restart(cluster.add(name, first)[0])
    old_id = first.id
    first.kill9()
    first.wipe()
    _upgrade(cluster, first)
    assert first.id != old_id
    assert first.client.value(b"kept") == b"v"


@pytest.mark.parametrize("upgraded", [1, 2])
def test_reads_stay_linearizable_between_releases(new_cluster: NewCluster, releases: Releases, upgraded) -> None:
    """Each member leads in turn, and is paused until it is replaced, so that it resumes with reads in its sockets."""
    cluster = new_cluster(3, program=releases(PREVIOUS), failover=True).start()
    for member in cluster.members[:upgraded]:
        _upgrade(cluster, member)
    with ClusterLoad(cluster.members, "mixed") as load, checked_registers(cluster.members):
        for leader in cluster.members:
            cluster.let_lead(leader)
            load.wait_more(50)
            leader.pause()
            cluster.leader()
            load.wait_more(50)
            leader.resume()
            load.wait_more(50)
    check_all_members_have(cluster, load.history)


def test_members_of_both_releases_install_each_others_snapshots(new_cluster: NewCluster, releases: Releases) -> None:
    cluster = new_cluster(3, _SHORT_LOGS, program=releases(PREVIOUS)).start()
    new, old = cluster.followers()
    for away, leader, program in ((new, cluster.leader(), RAFTKV), (old, new, releases(PREVIOUS))):
        cluster.let_lead(leader)
        away.kill9()
        missed = _miss_entries(cluster, away.name)
        _upgrade(cluster, away, program)
        _check_has(away, missed)
        away.wait_logged("installed snapshot from leader")
        cluster.wait_same_hash()


def test_lease_checkpoints_hold_during_a_rolling_upgrade(new_cluster: NewCluster, releases: Releases) -> None:
    """An old leader, which need not have the gate, resumes from a new one's checkpoints, and resets them on renewal."""
    cluster, ttl_s = new_cluster(3, program=releases(PREVIOUS)).start(), 40
    new, old = cluster.followers()
    _upgrade(cluster, new)
    cluster.let_lead(new)
    dead, late = new.client.grant(ttl_s), new.client.grant(ttl_s)
    wait_until("half of the TTL has passed", lambda: ttl_s / 2 - 3 > new.client.time_to_live(late).TTL, ttl_s)
    new.client.put(b"after the checkpoints")
    cluster.let_lead(old)
    assert 0.75 * ttl_s > old.client.time_to_live(late).TTL
    renewed_s = time.monotonic()
    assert ttl_s == old.client.keep_alive(late).TTL
    for member in cluster.others(new):
        _upgrade(cluster, member)
    cluster.let_lead(new)
    assert ttl_s - 1 - (time.monotonic() - renewed_s) <= new.client.time_to_live(late).TTL
    assert 0.75 * ttl_s > new.client.time_to_live(dead).TTL
    cluster.wait_same_hash()


# --- older releases ---------------------------------------------------------------------------------------------------


def _modified_ns(member: Member) -> dict[Path, int]:
    files = [each for folder in ("snap", "wal") for each in (member.data_dir / "member" / folder).glob("*")]
    return {each: each.stat().st_mtime_ns for each in files}


def _check_refuses_to_start(member: Member) -> None:
    """With this release. The member is stopped, and keeps its program and its data."""
    before, program, member.program = _modified_ns(member), member.program, RAFTKV
    member.spawn()
    assert member.wait_exit(START_S) == 1
    assert f"needs {OLDEST_PEER} or later on all members" in member.log_text()
    assert HOW_TO_UPGRADE in member.log_text()
    assert _modified_ns(member) == before
    member.program = program


@pytest.mark.parametrize("version", COMMITS)
def test_a_cluster_of_any_release_is_upgraded_with_all_members_stopped(
    new_cluster: NewCluster, releases: Releases, version: str
) -> None:
    """One member lags by more than the log, one is killed, and one stops cleanly."""
    cluster = new_cluster(3, _SHORT_LOGS, program=releases(version), failover=True).start()
    lagging = cluster.followers()[0]
    lagging.client.put(b"leased", lease=lagging.client.grant(3600))
    lagging.kill9()
    if version not in (PREVIOUS, FORMAT_2):  # run from its sources, FORMAT_2 reports the installed version
        _check_refuses_to_start(lagging)
    _miss_entries(cluster, "missed")
    killed, stopped = cluster.serving()
    killed.client.compact(killed.client.put(b"large", text("large", 50_000)).header.revision)
    killed.client.delete(b"missed/00000", b"missed/00010")
    with client_of([killed.endpoint], PATIENCE_S) as client:
        client.auth.add_user("root", "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
    log_in(killed.client, "root", "secret")
    expected = dump_state(killed.client)
    killed.kill9()
    assert stopped.terminate() == 0, stopped.tail()

    for member in cluster.members:
        member.program = RAFTKV
        member.spawn()
    for member in cluster.members:
        member.wait_serving()
        log_in(member.client, "root", "secret")
        assert dump_state(member.client) == expected
        assert HOW_TO_UPGRADE not in member.log_text()
    with Client(lagging.endpoint, user="root", password="secret", timeout=PATIENCE_S) as client:
        set_quota(client, b"missed/", max_keys=_MISSED_ENTRIES)  # the first releases' cluster version forbids it
        assert [each.used_keys for each in quotas_of(client)] == [_MISSED_ENTRIES - 10]
    cluster.wait_same_hash()
    assert len({member.client.calls.Maintenance.Hash(rpc_pb2.HashRequest()).hash for member in cluster.members}) == 1


def test_a_member_that_skips_a_release_refuses_to_start_and_is_upgraded_in_steps(
    new_cluster: NewCluster, releases: Releases
) -> None:
    cluster = new_cluster(3, program=releases(TOO_OLD), failover=True).start()
    member = cluster.followers()[0]
    written = {b"before": member.client.put(b"before", value_of(b"before")).header.revision}
    assert member.terminate() == 0, member.tail()
    _check_refuses_to_start(member)
    before, source = _modified_ns(member), cluster.leader().peer_url
    refused = run_cli(("rebuild", f"--data-dir={member.data_dir}", f"--from={source}"))
    assert (refused.returncode, _modified_ns(member)) == (1, before)
    assert HOW_TO_UPGRADE.encode() in refused.stderr
    aside = member.data_dir.rename(member.data_dir.with_name("aside"))
    _check_refuses_to_start(member)  # instead of having itself replaced
    member.wipe()
    aside.rename(member.data_dir)

    cluster.restart(member)
    for program in (releases(PREVIOUS), RAFTKV):
        for each in cluster.members:
            _upgrade(cluster, each, program)
    _check_has(member, written)
    cluster.wait_same_hash()


def test_an_older_member_is_rejected_while_the_others_serve_and_restart(
    new_cluster: NewCluster, releases: Releases
) -> None:
    """One is left behind by an upgrade with all stopped, and another one is added."""
    cluster = new_cluster(3, "--strict-reconfig-check=false", program=releases(TOO_OLD), failover=True).start()
    first, second, left = cluster.members
    cluster.kill9(*cluster.members)
    cluster.members.remove(left)
    first.program = second.program = RAFTKV
    cluster.start()
    added, _ = cluster.add("added", first, learner=True)
    cluster.members.remove(added)
    try:
        for old in (left, added):
            old.spawn()
            old.wait_logged(TEXT_PROTOCOL)
        first.wait_logged(f"it runs raftkv {TOO_OLD}, and this release needs {OLDEST_PEER} or later")
        first.wait_logged(HOW_TO_UPGRADE)
        finding = f"{left.name} does not serve: it runs raftkv {TOO_OLD}".encode()
        wait_until(
            "status names the cause", lambda: finding in run_cli(("status", "--endpoints", first.endpoint)).stdout
        )
        cluster.kill9(first, second)
        written = {b"later": cluster.start().leader().client.put(b"later", value_of(b"later")).header.revision}
    finally:
        cluster.members += [left, added]
    cluster.kill9(left, added)
    cluster.members.remove(added)
    _upgrade(cluster, left)
    _check_has(left, written)
    cluster.wait_same_hash()
