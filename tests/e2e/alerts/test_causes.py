"""Every alert has a real cause that makes it fire, keeps it firing for hours, and ends it when it is removed.

Each test names all alerts that its cause keeps firing. Slow disks, bad pages, a bit flip and a bug cannot be had on
demand, so `faulty_raftkv.py` injects those below the code that notices them.
"""

import os
import re
import resource
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from cryptography.x509 import load_pem_x509_certificate

from bench.harness.ports import free_port
from raftkv import testing
from raftkv.pb import rpc_pb2
from raftkv.server.maintenance.store_checkpoints import INTERVAL_S
from raftkv.system.certificates import generate_key, key_pem, write_private
from raftkv.system.launcher.ports import HOST
from tests.e2e.alerts.recording import (
    COMMITS,
    FAILOVERS,
    FSYNCS,
    HOUR,
    LAGS,
    MINUTE,
    REQUESTS,
    SLOW_REQUESTS,
    Alert,
    Recording,
    Target,
)
from tests.e2e.alerts.support import (
    YEAR,
    is_in_step,
    new_ca,
    new_certificate,
    status,
    wait_for_heartbeats,
    wait_for_increase,
    wait_for_metric,
)
from tests.e2e.conditions.testbed import Faults, Testbed
from tests.e2e.deploy.prometheus_support import DEPLOY, JOB, alerts
from tests.e2e.metrics.scrape_support import scrape
from tests.support.backup_service import Backup
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member
from tests.support.elections import STABLE_LEADER
from tests.support.member_client import HAS_LEADER, NO_LEADER, NO_SPACE, outcome
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program, Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.sources

CAUSES: dict[str, set[str]] = {}
"""The name of a test -> its alerts, each as `name severity` without the prefix."""
COMMITTED = "etcd_server_proposals_committed_total"
APPLIED = "etcd_server_proposals_applied_total"
IN_USE = "etcd_mvcc_db_total_size_in_use_in_bytes"
LINKS = "etcd_network_active_peers"
AGE = "raftkv_checkpoint_age_seconds"
BEHIND = "raftkv_peer_behind_entries"
LAG = "raftkv_watch_lag_revisions"
QUOTA_BYTES = 16 << 20
DOWN = ("MemberDown critical", "MemberCutOff warning")


def fires(*names: str) -> Callable[[Callable], Callable]:
    def register(test: Callable) -> Callable:
        CAUSES[test.__name__] = set(names)
        return test

    return register


def test_every_alert_has_a_cause() -> None:
    defined = {f"{each['alert'].removeprefix('Raftkv')} {each['labels']['severity']}" for each in alerts()}
    assert set().union(*CAUSES.values()) == defined


class Trial(Recording):
    """Call `watch`, then bring about the cause and call `persists`, then remove it and call `has_ended`."""

    def __init__(self, directory: Path, expected: set[str], stack: ExitStack) -> None:
        super().__init__(directory)
        self._expected = expected
        self._stack = stack
        self.endpoints: list[str] = []
        """Those that `raftkv status` is given."""
        self._spans: list[tuple[int, int]] = []

    def owning(self, cluster: Cluster) -> Cluster:
        self._stack.callback(cluster.discard)
        self._stack.callback(lambda: print(cluster.logs()))
        return cluster

    def start(self, size: int, *flags: str, program: Program = RAFTKV) -> Cluster:
        cluster = self.owning(Cluster(program, self._directory, size, flags))
        self.watch(cluster.start().members)
        return cluster

    def start_testbed(self, *victim_flags: str, faults: str = "") -> Testbed:
        testbed = Testbed(self._directory, *victim_flags)
        testbed.set_fault(faults)
        self.owning(testbed.cluster)
        testbed.cluster.start().let_lead(testbed.healthy)
        self.watch(testbed.cluster.members, m0=testbed.metrics_port)
        return testbed

    def watch(self, members: list[Member] | tuple[testing.Member, ...], **ports: int) -> None:
        """Scrape these members, at their client URLs unless `ports` has their names."""
        self.endpoints = [each.endpoint for each in members]
        self.targets |= {Target(each.name): ports.get(each.name, int(each.endpoint.split(":")[1])) for each in members}
        self.step("before", 10 * MINUTE, accepts=is_in_step)
        self._spans = [(0, self.now_s)]

    def status(self) -> dict:
        return status(self.endpoints)

    def wait_finding(self, finding: str) -> None:
        """A member may take longer to respond than `raftkv status` waits."""
        wait_until(f"status says {finding!r}", lambda: finding in str(self.status().get("findings")))

    def has_begun(self, **options: object) -> None:
        """What has happened so far is not repeated."""
        self.step("it begins", 10 * MINUTE, **options)

    def persists(self, hours: int = 3, *, finding: str = "", **repetition: object) -> None:
        """The alerts must fire all through the last two hours. `finding`: what `raftkv status` says meanwhile."""
        self.step("it persists", hours * HOUR, **{"every_s": 1} | repetition)
        self._spans.append((self.now_s - 2 * HOUR, self.now_s))
        if finding:
            self.wait_finding(finding)

    def has_ended(self, within_s: int = 20 * MINUTE, *, is_healthy: bool = True) -> list[Alert]:
        """Checks all three phases, and returns the alerts of the cause. `is_healthy`: `raftkv status` says so now."""
        if is_healthy:
            wait_until("status is healthy", lambda: self.status().get("verdict") == "healthy")
        self.step("it ends", 10 * MINUTE, accepts=is_in_step)
        wait_for_heartbeats(port for port in self.targets.values() if f"{HOST}:{port}" in self.endpoints)
        for target, port in self.targets.items():
            if target.job == "backup":
                wait_for_increase(port, "raftkv_backup_confirmed_timestamp_seconds")
        self.step("after", within_s, every_s=1, accepts=is_in_step)
        evaluate_s = 10 * MINUTE if self.now_s < 6 * HOUR else HOUR  # each evaluation takes promtool 25 ms
        spans = [*self._spans, (self.now_s - evaluate_s, self.now_s)]
        before, during, after = self.replay(
            spans, scrape_s=MINUTE if evaluate_s < HOUR else 2 * MINUTE, evaluate_s=evaluate_s
        )
        assert not before.ever
        assert {f"{each.name.removeprefix('Raftkv')} {each.severity}" for each in during.always} == self._expected
        assert not after.ever
        return during.always


@pytest.fixture
def trial(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Trial]:
    with ExitStack() as stack:
        yield Trial(tmp_path, CAUSES[request.function.__name__], stack)


def labels(fired: list[Alert], name: str, label: str = "instance") -> set[str]:
    return {each.labels[label] for each in fired if each.name == f"Raftkv{name}"}


def ports(*members: Member) -> list[int]:
    return [each.client_port for each in members]


def raftkv(member: Member, *arguments: str) -> None:
    done = run_cli((*arguments, f"--endpoints={member.endpoint}"))
    assert done.returncode == 0, done.stderr


# --- members and the network ------------------------------------------------------------------------------------------


@fires(*DOWN)
def test_a_member_is_lost_and_then_removed_while_it_stays_a_target(trial: Trial) -> None:
    cluster = trial.start(3, STABLE_LEADER, "--strict-reconfig-check=false")
    lost = cluster.followers()[0]
    lost.kill9()
    for each in cluster.serving():
        wait_for_metric(each.client_port, LINKS, 1)
    trial.has_begun()
    wait_for_heartbeats(ports(*cluster.serving()))
    trial.persists(finding=f"{lost.name} is down")
    cluster.remove(lost, cluster.leader())
    for each in cluster.members:
        wait_until("the link is closed", lambda each=each: len(scrape(each.client_port).samples[LINKS]) == 1)
    trial.endpoints.remove(lost.endpoint)
    fired = trial.has_ended()
    assert (labels(fired, "MemberDown"), labels(fired, "MemberCutOff", "To")) == ({lost.name}, {f"{lost.id:x}"})


@fires(
    *DOWN,
    "QuorumLost critical",
    "NoLeader critical",
    "RequestsFail warning",
    "RequestsFail critical",
    "ProposalsFail warning",
    "ContentUnchecked warning",
)
def test_the_majority_is_down(trial: Trial) -> None:
    cluster = trial.start(3, "--corrupt-check-time=1s")
    left, *lost = cluster.members
    cluster.kill9(*lost)
    wait_until("it has no leader", lambda: not left.client.status().leader)
    trial.has_begun()
    put = rpc_pb2.PutRequest(key=b"k")
    assert outcome(lambda: left.client.calls.KV.Put(put, timeout=PATIENCE_S, metadata=HAS_LEADER)) == NO_LEADER
    with pytest.raises(grpc.RpcError):
        left.client.put(b"waits for the request timeout")
    wait_for_increase(left.client_port, "raftkv_content_hash_overdue_seconds")
    trial.persists(every_s=0.1, rising=["raftkv_content_hash_overdue_seconds"], finding="Quorum is lost")
    cluster.start()
    wait_for_metric(left.client_port, "raftkv_content_hash_overdue_seconds", 0)
    trial.has_ended()


@fires("MemberDown critical", "QuorumLost critical")
def test_all_members_are_down(trial: Trial) -> None:
    cluster = trial.start(1)
    cluster.kill9(*cluster.members)
    trial.persists()
    cluster.start()
    trial.has_ended()


@fires("MemberMissing critical", "MemberCutOff warning")
def test_a_member_is_down_and_no_target(trial: Trial) -> None:
    cluster = trial.start(3, STABLE_LEADER)
    lost = cluster.followers()[0]
    lost.kill9()
    del trial.targets[Target(lost.name)]
    for each in cluster.serving():
        wait_for_metric(each.client_port, LINKS, 1)
    trial.has_begun()
    wait_for_heartbeats(ports(*cluster.serving()))
    trial.persists(finding=f"{lost.name} is down")
    cluster.restart(lost)
    trial.targets[Target(lost.name)] = lost.client_port
    assert labels(trial.has_ended(), "MemberMissing", "peer") == {lost.name}


@fires("ClusterMissing critical")
def test_no_member_is_a_target(trial: Trial, tmp_path: Path) -> None:
    (rule,) = re.findall(r"```yaml\n(- \{record: .*)", (DEPLOY.parent / "docs/operations/alerts.md").read_text())
    (tmp_path / "own.yaml").write_text(f"groups:\n- name: own\n  rules:\n  {rule}\n")
    trial.rule_files.insert(0, tmp_path / "own.yaml")
    trial.start(1)
    targets, trial.targets = trial.targets, {}
    trial.persists()
    trial.targets = targets
    assert labels(trial.has_ended(), "ClusterMissing", "job") == {JOB}


@fires("NoLeader critical", "MemberCutOff warning", "LinkDown warning")
def test_a_member_is_partitioned(trial: Trial) -> None:
    with testing.Cluster(3) as cluster:
        trial.watch(cluster.members)
        alone, *others = sorted(cluster.members, key=lambda each: each is cluster.leader)
        cluster.isolate(alone)
        for each in cluster.members:
            wait_for_metric(each.port, LINKS, int(each is not alone))
        wait_for_metric(alone.port, "etcd_server_has_leader", 0)
        trial.has_begun()
        wait_for_heartbeats(each.port for each in others)
        trial.persists(finding="The network is partitioned")
        cluster.heal()
        fired = trial.has_ended(is_healthy=False)  # the link counts as unstable for ten seconds
        [(own_id,)] = (dict(each).values() for each in scrape(alone.port).samples["etcd_server_id"])
    assert (labels(fired, "NoLeader"), labels(fired, "MemberCutOff", "To")) == ({alone.name}, {own_id})


@fires("PeerSlow warning", "RequestsSlow warning", "SlowRequests warning")
def test_the_network_is_slow(trial: Trial) -> None:
    flags = ["--metrics=extensive", "--election-timeout=2000"]
    with testing.Cluster(2, flags=flags) as cluster, cluster.client(timeout=PATIENCE_S) as client:
        trial.watch(cluster.members)
        cluster.delay("200ms")
        trial.has_round_trips = True
        for each in cluster.members:
            wait_until(
                "the median rises", lambda each=each: scrape(each.port).value("raftkv_peer_round_trip_seconds") > 0.4
            )
        trial.has_begun()
        client.put("k", "v")
        wait_for_heartbeats(each.port for each in cluster.members)
        trial.persists(every_s=0.1, rising=(REQUESTS, SLOW_REQUESTS), finding="A round trip from")
        cluster.heal()
        trial.has_ended()


@fires("Restarts critical", "LeaderChanges warning")
def test_a_member_crashes_whenever_it_leads(trial: Trial) -> None:
    cluster = trial.start(3)
    leader = cluster.leader()
    leader.kill9()
    cluster.leader()
    cluster.restart(leader)
    wait_for_heartbeats(ports(*cluster.members))
    trial.persists(every_s=3 * MINUTE, rising=[FAILOVERS], accepts=is_in_step)
    assert labels(trial.has_ended(), "Restarts") == {leader.name}


@fires("TwoLeaders critical")
def test_two_clusters_share_a_job(trial: Trial) -> None:
    trial.start(1)
    with testing.Server() as other:
        trial.targets[Target("other")] = other.port
        trial.has_begun()
        trial.persists()
        trial.targets[Target("other", "another-etcd")] = trial.targets.pop(Target("other"))
        trial.has_ended()


# --- disks and data ---------------------------------------------------------------------------------------------------


def check_fault(trial: Trial, fault: str, finding: str) -> list[Alert]:
    testbed = trial.start_testbed()
    testbed.enter(fault)
    trial.has_begun()
    wait_for_heartbeats(ports(*testbed.cluster.members[1:]))
    trial.persists(finding=finding)
    testbed.leave(fault)
    return trial.has_ended()


@fires("DiskFull critical", "MemberNotServing critical")
def test_a_disk_is_full(trial: Trial) -> None:
    assert labels(check_fault(trial, "full", "The disk on m0 is full"), "DiskFull") == {"m0"}


@fires("DiskStalled critical", "MemberNotServing critical")
def test_a_disk_is_stalled(trial: Trial) -> None:
    assert labels(check_fault(trial, "stalled", "The disk on m0 is stalled"), "DiskStalled") == {"m0"}


@fires("RepairSlow warning", "MemberNotServing critical", "MemberCutOff warning")
def test_a_repair_does_not_finish(trial: Trial) -> None:
    assert labels(check_fault(trial, "corrupt", "m0 is offline to repair"), "RepairSlow") == {"m0"}


@fires("MemberBehind warning", "StateUnchecked warning")
def test_a_member_applies_too_slowly(trial: Trial) -> None:
    testbed = trial.start_testbed()
    testbed.set_fault("lagging")

    def write() -> None:
        testbed.healthy.client.put(b"k")
        wait_until("all know of it", lambda: len({each.metric(COMMITTED) for each in testbed.cluster.members}) == 1)
        wait_for_heartbeats(ports(*testbed.cluster.members[1:]))

    write()
    trial.has_begun()
    write()
    trial.persists(
        every_s=0.1,
        rising=(COMMITTED, APPLIED),
        accepts=lambda page: is_in_step(page) or page.value("raftkv_member_info", member="m0"),
    )
    testbed.set_fault("")
    assert labels(trial.has_ended(), "MemberBehind") == {"m0"}


@fires("MemberBehind warning", "StateUnchecked warning")
def test_a_member_stores_entries_too_slowly(trial: Trial) -> None:
    """The member itself cannot tell, as it knows of no entries that wait at the leader."""
    testbed = trial.start_testbed(faults="no_kernel_sync")
    testbed.set_fault("slow_wal")
    testbed.healthy.client.put(b"k")
    trial.has_begun()
    for _ in range(2):
        testbed.healthy.client.put(b"k")

    def is_reported() -> bool:
        behind = scrape(testbed.healthy.client_port).value(BEHIND, peer="m0")
        return behind >= 3 and [each["entries_behind"] for each in trial.status().get("members", ())] == [behind, 0, 0]

    wait_until("status agrees with the leader", is_reported)
    wait_for_heartbeats(ports(*testbed.cluster.members[1:]))
    trial.persists(every_s=0.1, rising=[BEHIND])
    testbed.set_fault("")
    assert labels(trial.has_ended(), "MemberBehind") == {"m0"}


@fires(
    "FsyncSlow warning",
    "FsyncSlow critical",
    "CommitSlow warning",
    "CheckpointOld warning",
    "LoopLag warning",
    "LoopLag critical",
)
def test_a_machine_lacks_disk_speed_memory_and_cpu(trial: Trial, tmp_path: Path) -> None:
    set_faults = Faults(tmp_path / "faults")
    set_faults("no_kernel_sync")
    [member] = trial.start(1, program=set_faults.program()).members
    set_faults("slow_fsync page_faults slow_checkpoint")
    wait_until("status agrees", lambda: member.client.put(b"k") and "The disk on m0 is slow" in str(trial.status()))
    wait_until("a checkpoint begins", lambda: scrape(member.client_port).value(AGE) > INTERVAL_S + 1)
    trial.has_begun()
    member.client.put(b"k")
    member.client.hash_kv()  # commits
    member.pause()  # as a CPU limit does
    time.sleep(0.7)
    member.resume()
    wait_for_increase(member.client_port, "raftkv_loop_lag_seconds_count")
    trial.persists(every_s=5, rising=(FSYNCS, COMMITS, LAGS, AGE))
    set_faults("")
    wait_for_increase(member.client_port, "raftkv_checkpoint_duration_seconds_count")
    trial.has_ended(is_healthy=False)


@fires("Corrupt critical", "StateDiffers warning", *DOWN)
def test_a_member_diverges_and_may_not_repair_itself(trial: Trial) -> None:
    testbed = trial.start_testbed("--auto-repair=false")
    victim, healthy, victim_id = testbed.victim, testbed.healthy, testbed.victim.id
    testbed.set_fault("diverged")
    wait_until("the difference shows", lambda: outcome(lambda: healthy.client.put(b"k")) and not victim.is_running())
    wait_until("the alarm is raised", healthy.client.alarms)
    for each in testbed.cluster.serving():
        wait_for_metric(each.client_port, LINKS, 1)
    trial.has_begun()
    wait_for_heartbeats(ports(*testbed.cluster.serving()))
    trial.persists(finding="The data on m0 has diverged")
    assert run_cli(("rebuild", f"--data-dir={victim.data_dir}", f"--from={healthy.peer_url}")).returncode == 0
    testbed.cluster.restart(victim)
    healthy.client.disarm(victim_id, rpc_pb2.CORRUPT)
    assert labels(trial.has_ended(within_s=22 * HOUR), "Corrupt", "server_id") == {f"{victim_id:x}"}


@fires("RepeatedRepairs warning", "BadPages warning")
def test_a_disk_keeps_corrupting_data_until_it_is_replaced(trial: Trial) -> None:
    testbed = trial.start_testbed("--scrub-interval=100ms")
    victim = testbed.victim
    for _ in range(2):
        testbed.enter("corrupt")
        testbed.leave("corrupt")
    passes = victim.metric("raftkv_scrub_passes_total")
    testbed.set_fault("bad_page")
    wait_until(
        "a page is bad", lambda: victim.metric("raftkv_scrub_bad_pages_total") or "no direct I/O" in victim.log_text()
    )
    if not victim.metric("raftkv_scrub_bad_pages_total"):
        pytest.skip(f"the file system of {victim.data_dir} has no direct I/O, so no page is compared with the disk")
    testbed.set_fault("")
    wait_until("it is rewritten", lambda: victim.metric("raftkv_scrub_passes_total") > passes + 1)
    trial.has_begun(accepts=is_in_step)
    wait_for_heartbeats(ports(*testbed.cluster.members))
    trial.persists(finding="m0 has repaired corrupt data 2 times")
    trial.wait_finding("corrupt on its disk")
    victim.kill9()
    victim.wipe()
    testbed.cluster.restart(victim)
    trial.has_ended(within_s=22 * HOUR)


@fires("HistoryLost warning")
def test_history_is_corrupt_on_all_members(trial: Trial) -> None:
    """The alert ends after a day. `status` goes by the real clock, so it still reports the loss."""
    cluster = trial.start(2)
    for value in (b"1000 coins", b"second", b"third"):
        cluster.leader().client.put(b"k", value)
    cluster.wait_same_hash()
    for member in cluster.members:
        assert member.terminate() == 0
        member.rot(b"1000 coins", b"9000 coins")
    cluster.start()
    trial.has_begun(accepts=is_in_step)
    wait_for_heartbeats(ports(*cluster.members))
    trial.persists(accepts=is_in_step, finding="has lost the history")
    trial.has_ended(within_s=22 * HOUR, is_healthy=False)


# --- space ------------------------------------------------------------------------------------------------------------


def fill(member: Member, share: float, prefix: bytes = b"/big/") -> None:
    """Until this share of the quota is in use, or a put is rejected."""
    while member.client.status().dbSizeInUse < share * QUOTA_BYTES:
        if outcome(lambda: member.client.put(prefix + os.urandom(8), os.urandom(100_000))) == NO_SPACE:
            return
        member.client.hash_kv(1)  # the size changes at a commit


def empty(member: Member) -> None:
    member.client.compact(member.client.delete(b"/big/", b"/big0").header.revision)
    wait_until("the space is free", lambda: member.metric(IN_USE) < QUOTA_BYTES / 10 and not member.client.alarms())


@fires("NoSpace critical", "DatabaseNearQuota warning", "DatabaseNearQuota critical", "PrefixNearQuota warning")
def test_the_store_is_full(trial: Trial) -> None:
    [member] = trial.start(1, f"--quota-backend-bytes={QUOTA_BYTES}").members
    raftkv(member, "quota", "set", "/big/", f"--bytes={QUOTA_BYTES}")
    fill(member, 2)
    wait_until("the alarm is raised", member.client.alarms)
    trial.has_begun()
    trial.persists(finding="has no space left")
    empty(member)
    trial.has_ended()


@fires("DatabaseGrows warning")
def test_the_store_grows_by_a_seventh_of_its_quota_in_an_hour(trial: Trial) -> None:
    [member] = trial.start(1, f"--quota-backend-bytes={QUOTA_BYTES}").members
    fill(member, 0.45)
    trial.has_begun()
    before = member.metric(IN_USE)
    fill(member, 0.46)
    trial.persists(hours=4, every_s=HOUR * 7 * (member.metric(IN_USE) - before) / QUOTA_BYTES, rising=[IN_USE])
    trial.has_ended(within_s=HOUR)


@fires("DatabaseFragmented info")
def test_most_keys_are_deleted(trial: Trial) -> None:
    [member] = trial.start(1, f"--quota-backend-bytes={QUOTA_BYTES}").members
    fill(member, 0.4)
    empty(member)
    trial.has_begun()
    trial.persists(hours=9)
    raftkv(member, "defrag")
    trial.has_ended(within_s=HOUR)


# --- backups ----------------------------------------------------------------------------------------------------------


@fires("BackupMissing warning")
def test_the_nightly_snapshot_stops(trial: Trial, tmp_path: Path) -> None:
    """The last one is saved right after a restart, where an increase of a counter would not show."""
    [member] = (cluster := trial.start(1)).members
    raftkv(member, "snapshot", "save", str(tmp_path / "first.db"))
    trial.has_begun()
    trial.persists(hours=30, every_s=None)
    member.terminate()
    cluster.start()
    raftkv(member, "snapshot", "save", str(tmp_path / "second.db"))
    trial.has_ended(within_s=HOUR)


@pytest.fixture
def backup(trial: Trial, tmp_path: Path) -> Iterator[Backup]:
    [member] = trial.start(1).members
    (tmp_path / "target").mkdir()
    backup = Backup(str(tmp_path / "target"), member.endpoint, tmp_path)
    yield backup
    backup.kill()


def start_service(trial: Trial, backup: Backup, *flags: str) -> int:
    """At a new address, which replaces the old one as a target. Returns its port."""
    backup.kill()
    backup.address = f"{HOST}:{(port := free_port())}"
    backup.start(*flags)
    backup.wait_for(1)
    trial.targets = {target: each for target, each in trial.targets.items() if target.job != "backup"}
    trial.targets[Target(backup.address, "backup")] = port
    return port


@fires("BackupBehind warning")
@pytest.mark.parametrize("fault", ["it exits", "it leaves service discovery", "it cannot write"])
def test_the_backup_service_fails_and_returns_at_another_address(trial: Trial, backup: Backup, fault: str) -> None:
    start_service(trial, backup)
    target = Path(backup.target)
    trial.has_begun()
    if fault == "it cannot write":
        target.rename(target.with_name("unmounted"))
        target.touch()
        assert run_cli(("put", "k", "v", f"--endpoints={trial.endpoints[0]}")).returncode == 0
        wait_until("a write fails", lambda: backup.metrics()["raftkv_backup_failures_total"])
        trial.has_begun()
    else:
        backup.kill()
    if fault == "it leaves service discovery":
        del trial.targets[Target(backup.address, "backup")]
    trial.persists()
    if fault == "it cannot write":
        target.unlink()
        target.with_name("unmounted").rename(target)
    start_service(trial, backup)
    trial.has_ended()


@fires("BackupUnverified warning")
def test_a_backup_does_not_restore(trial: Trial, backup: Backup) -> None:
    port = start_service(trial, backup, "--verify-every=1s")
    [base] = Path(backup.target).glob("*/base-*.db")
    intact = base.read_bytes()
    base.write_bytes(intact[:-1])
    wait_for_metric(port, "raftkv_backup_verify_failed", 1)
    trial.has_begun()
    wait_for_increase(port, "raftkv_backup_confirmed_timestamp_seconds")
    trial.persists(hours=4)
    base.write_bytes(intact)
    wait_for_metric(port, "raftkv_backup_verify_failed", 0)
    start_service(trial, backup, "--verify-every=24h")
    trial.has_ended()


@fires("BackupUnverified warning")
def test_old_files_of_a_backup_cannot_expire(trial: Trial, backup: Backup) -> None:
    start_service(trial, backup, "--base-every=1s")
    wait_until("there are several snapshots", lambda: len(list(Path(backup.target).glob("*/base-*.json"))) > 2)
    backup.kill()
    intact = {each: each.read_bytes() for each in Path(backup.target).glob("*/base-*.db")}
    for base, data in intact.items():
        base.write_bytes(data[:-1])
    stopped_s = time.time()
    wait_until("they are older than --keep", lambda: time.time() > stopped_s + 3)
    port = start_service(trial, backup, "--keep=1s")
    wait_for_metric(port, "raftkv_backup_expiry_blocked", 1)
    trial.has_begun()
    wait_for_increase(port, "raftkv_backup_confirmed_timestamp_seconds")
    trial.persists(hours=4)
    for base, data in intact.items():
        base.write_bytes(data)
    start_service(trial, backup, "--keep=1s")
    trial.has_ended()


# --- clients and TLS --------------------------------------------------------------------------------------------------


def send(port: int, data: bytes) -> None:
    """Returns when the member has closed the connection."""
    with socket.create_connection((HOST, port), timeout=PATIENCE_S) as connection, suppress(ConnectionError):
        connection.sendall(data)
        while connection.recv(4096):
            pass


@fires("HandlerErrors warning", "RequestsFail warning", "RequestsFail critical", "Abuse info", "WatchersBehind info")
def test_clients_meet_a_bug_violate_the_protocol_and_do_not_read(trial: Trial, tmp_path: Path) -> None:
    set_faults = Faults(tmp_path / "faults")
    [member] = trial.start(1, program=set_faults.program()).members
    watch = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"watched"))
    unread = member.client.calls.Watch.Watch(iter([watch]))
    assert next(unread).created
    wait_until("the watcher lags", lambda: member.client.put(b"watched", bytes(1 << 20)) and member.metric(LAG) > 1)
    trial.has_begun()
    member.client.put(b"watched")
    set_faults("bug")
    assert outcome(lambda: member.client.put(b"k"))[0] is grpc.StatusCode.INTERNAL
    send(member.client_port, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(9))  # DATA where SETTINGS must come
    trial.persists(every_s=0.1, rising=[LAG])
    set_faults("")
    unread.cancel()
    wait_for_metric(member.client_port, LAG, 0)
    trial.has_ended()


@fires("ConnectionsRefused warning", "DescriptorsRunOut warning")
def test_clients_open_too_many_connections(trial: Trial, tmp_path: Path) -> None:
    [member] = trial.start(1, "--max-client-connections=100", program=Faults(tmp_path / "faults").program()).members
    port, limit = member.client_port, len(os.listdir(f"/proc/{member.pid}/fd")) + 120
    resource.prlimit(member.pid, resource.RLIMIT_NOFILE, (limit, limit))
    with ExitStack() as connections:
        for _ in range(101):
            connections.enter_context(socket.create_connection((HOST, port)))
        wait_until("descriptors are counted", lambda: member.metric("os_fd_used") > 0.8 * limit)
        trial.persists(every_s=MINUTE)
    wait_until("they are closed", lambda: member.metric("os_fd_used") < 0.5 * limit)
    trial.has_ended()


@fires(
    "CertificateEnds warning",
    "CertificateEnds critical",
    "CaEnds warning",
    "CaEnds critical",
    "CertificateUnusable warning",
    "HandshakesFail warning",
    "HandshakesFail info",
)
def test_a_renewal_fails_halfway_and_strangers_connect(trial: Trial, tmp_path: Path) -> None:
    ca_file, cert_file, key_file = (tmp_path / f"{name}.pem" for name in ("ca", "cert", "key"))

    def renew(**validity: timedelta) -> None:
        new_certificate(new_ca(ca_file, **validity), "m0", **validity).save(cert_file, key_file)
        expiry_s = load_pem_x509_certificate(cert_file.read_bytes()).not_valid_after_utc.timestamp()
        for side in ("client", "peer", "to_peers"):
            wait_for_metric(port, "raftkv_tls_certificate_expiry_timestamp_seconds", expiry_s, side=side)
        wait_for_metric(port, "raftkv_tls_files_unusable", 0)

    new_certificate(new_ca(ca_file), "m0").save(cert_file, key_file)
    files = {"cert-file": cert_file, "key-file": key_file, "trusted-ca-file": ca_file}
    flags = [f"--{side}{flag}={path}" for side in ("", "peer-") for flag, path in files.items()]
    cluster = trial.owning(Cluster(RAFTKV, tmp_path, 1, flags))
    [member] = cluster.members
    port, tls_port = member.client_port, free_port()
    member.once = (f"--listen-client-urls={member.client_url},https://{HOST}:{tls_port}",)
    member.peer_url = member.peer_url.replace("http:", "https:")
    cluster.use_initial_cluster([member])
    trial.watch(cluster.start().members)
    renew(left=timedelta(days=1), age=YEAR)
    write_private(key_file, key_pem(generate_key()))
    wait_for_metric(port, "raftkv_tls_files_unusable", 3)
    trial.has_begun()
    for side, each in (("client", tls_port), ("peer", member.peer_port)):
        send(each, b"this is no handshake\n" * 10)
        wait_for_metric(port, "raftkv_tls_handshakes_failed_total", 1, port=side)
    trial.persists(finding="m0 cannot use its new TLS files")
    trial.wait_finding("A certificate of m0 expires")
    trial.wait_finding("A CA of m0 expires")
    renew()
    trial.has_ended()


@fires("AuthenticationOff warning")
def test_authentication_is_disabled_while_a_password_is_set(trial: Trial, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("secret")
    cluster = trial.owning(Cluster(RAFTKV, tmp_path, 1))
    [member] = cluster.members
    member.once = (f"--initial-root-password-file={tmp_path}/password",)
    member.spawn()
    Server.wait_serving(member)  # a Member would ask for its id without a login
    trial.watch([member])
    raftkv(member, "auth", "disable", "--user=root:secret")
    trial.has_begun()
    trial.persists(finding="a root password is set on m0")
    raftkv(member, "auth", "enable")
    wait_until("status is healthy", lambda: status(trial.endpoints, "--user=root:secret").get("verdict") == "healthy")
    trial.has_ended(is_healthy=False)
