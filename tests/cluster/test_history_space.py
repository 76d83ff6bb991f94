"""History that outgrows the quota of real members."""

import os
import re
from contextlib import suppress

import grpc
import pytest

from raftkv.client import Client, Op, Refused
from tests.support.backup_service import Backup
from tests.support.cli import run_cli
from tests.support.member_client import WatchStream
from tests.support.waiting import stays_true, wait_until

QUOTA = f"--quota-backend-bytes={8 << 20}"
ON, INITIAL = "--auto-compaction-on-quota", "--initial-auto-compaction-on-quota"

pytestmark = pytest.mark.beyond_etcd("etcd has no such setting")


def update(member):
    """Takes a hundredth of the quota."""
    return member.client.put(b"k", os.urandom(80_000))


def is_enabled(member):
    return member.metric("raftkv_auto_compaction_on_quota")


def restart(cluster, member, *flags):
    member.terminate()
    member.once = flags
    cluster.restart(member)


def test_writes_a_watch_and_a_backup_outlast_twice_the_quota(new_cluster, tmp_path):
    cluster = new_cluster(3, QUOTA, INITIAL).start()
    writer, reader, source = cluster.members
    (tmp_path / "backup").mkdir()
    backup = Backup(str(tmp_path / "backup"), source.endpoint, tmp_path)
    backup.start()
    try:
        backup.wait_for(1)
        with WatchStream(reader.client, b"k", b"", 2) as watch:
            for revision in range(2, 202):
                wait_until("a put is accepted", lambda: update(writer))
                assert len(watch.events_until(revision)) == revision - 1
        backup.wait_for(revision)
    finally:
        backup.kill()
    assert sum(each.metric("raftkv_quota_compactions_total") for each in cluster.members) > 1
    assert backup.hash_at("10", tmp_path / "early.db")[1] == 10
    assert reader.client.range(b"k", revision=revision - 40).count == 1
    cluster.wait_same_hash()


@pytest.mark.parametrize("remedy", [(ON,), ("--auto-compaction-mode=revision", "--auto-compaction-retention=10")])
def test_status_warns_early_and_a_setting_revives_the_full_store(new_cluster, remedy):
    cluster = new_cluster(1, QUOTA).start()
    [member] = cluster.members

    def status():
        return " ".join(run_cli(["status", f"--endpoints={member.endpoint}"]).stdout.decode().split())

    for _ in range(60):
        update(member)
    wait_until("status warns", lambda: "will fill the store in about" in status())
    member.wait_logged(ON)
    with suppress(grpc.RpcError):
        for _ in range(60):
            update(member)
    wait_until("the alarm is raised", lambda: "no space left" in status())
    assert ON in status()
    restart(cluster, member, *remedy)
    wait_until("a put is accepted", lambda: update(member))


def test_the_command_of_status_revives_a_full_store_whose_retention_is_new(new_cluster):
    cluster = new_cluster(1, QUOTA).start()
    [member] = cluster.members
    with suppress(grpc.RpcError):
        for _ in range(120):
            update(member)
    restart(cluster, member, "--auto-compaction-retention=1h")
    wait_until(
        "the alarm is active", lambda: b"no space left" in run_cli(["status", f"--endpoints={member.endpoint}"]).stdout
    )
    status = " ".join(run_cli(["status", f"--endpoints={member.endpoint}"]).stdout.decode().split())
    assert "A new retention may first wait" in status
    [revision] = re.findall(r"raftkv compact (\d+)", status)
    assert run_cli(["compact", revision, f"--endpoints={member.endpoint}"]).returncode == 0
    wait_until("a put is accepted", lambda: update(member))


def test_the_initial_flag_applies_only_to_a_cluster_that_was_created_with_it(new_cluster):
    old, new = new_cluster(1).start(), new_cluster(1, INITIAL).start()
    for cluster in (old, new):
        restart(cluster, cluster.members[0], INITIAL)
        joined, _ = cluster.add("m1", cluster.members[0])
        joined.once = (INITIAL,)
        cluster.restart(joined)
    wait_until("both members have it", lambda: all(map(is_enabled, new.members)))
    assert not any(map(is_enabled, old.members))
    restart(new, joined, f"{ON}=false")
    assert not is_enabled(joined)


def test_a_founder_that_starts_late_does_not_enable_it(new_cluster):
    cluster = new_cluster(3)
    cluster.members[2].once = (INITIAL,)
    cluster.start()
    stays_true("it is off", lambda: not any(map(is_enabled, cluster.members)), 2)


@pytest.mark.parametrize("history", ["between live keys", "one large delete"])
def test_a_store_full_of_small_revisions_is_revived(new_cluster, history):
    cluster = new_cluster(1, f"--quota-backend-bytes={2 << 20}").start()
    [member] = cluster.members
    with Client(member.endpoint, timeout=60) as client:
        with suppress(Refused):
            for batch in range(1000):
                keys = (f"{batch if number % 2 else 0:030}/{number:030}" for number in range(99))
                client.txn().then(*(Op.put(key, bytes(100)) for key in keys)).commit()
        wait_until("the alarm is raised", client.maintenance.alarms)
        if history == "one large delete":
            client.delete(prefix="0")
    restart(cluster, member, ON)
    wait_until("a put is accepted", lambda: member.client.put(b"k", b"v"))
