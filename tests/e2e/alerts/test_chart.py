"""The Helm chart's PrometheusRule, on real members whose targets come and go as those of pods do.

A pod that is Pending has no address, so Prometheus has no target for it, and no series `up`.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from raftkv.system.launcher.ports import HOST
from tests.e2e.alerts.recording import MINUTE, Recording, Target
from tests.e2e.alerts.support import is_in_step, wait_for_increase, wait_for_metric
from tests.e2e.deploy.helm_support import MONITORED, NAME, NAMESPACE, render
from tests.e2e.metrics.scrape_support import scrape
from tests.support.backup_service import Backup
from tests.support.cluster import Cluster, Member, when_in_sync
from tests.support.elections import STABLE_LEADER
from tests.support.processes import RAFTKV
from tests.support.waiting import wait_until

MEMBERS = f"raftkv/{NAMESPACE}/{NAME}"
BACKUP = Target(f"{NAME}-backup", f"backup/{NAMESPACE}/db-Raftkv")
LINKS = "etcd_network_active_peers"
SLOW_START_S = 8 * MINUTE
"""A pod waits for a new node, its volume and the image."""
STUCK_S = 12 * MINUTE


def responds(port: int) -> bool:
    with suppress(ConnectionError):
        return "raftkv_serving" in scrape(port).samples
    return False


class Pods(Cluster):
    """As in the chart, each member has a port for Prometheus, which also responds while it waits for the others."""

    def __init__(self, directory: Path) -> None:
        self.ports: dict[str, int] = {}
        super().__init__(RAFTKV, directory, 3, (STABLE_LEADER, "--strict-reconfig-check=false"))

    def new_member(self, name: str, data_dir: Path | None = None) -> Member:
        self.ports[name] = free_port()
        flags = [*self.flags, f"--listen-metrics-urls=http://{HOST}:{self.ports[name]}"]
        return Member(self.program, self.directory / name, name, flags, data_dir)


class Release(Recording):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.cluster = Pods(directory)
        self.rule_files = [directory / "rules.yaml"]

    def render(self, values: str = "") -> None:
        objects = render(MONITORED + values, "--set=auth.rbac.allowNoneAuthentication=true")
        self.rule_files[0].write_text(json.dumps(objects.one("PrometheusRule")["spec"]))

    def schedule(self, *members: Member) -> None:
        for member in members:
            member.spawn()
            port = self.targets[Target(member.name, MEMBERS)] = self.cluster.ports[member.name]
            wait_until(f"{member.name} can be scraped", lambda port=port: responds(port))

    def start(self, *members: Member) -> None:
        self.schedule(*members)
        for member in self.cluster.members:
            member.wait_serving()
        self.cluster.leader()

    def delete(self, member: Member) -> None:
        member.terminate()
        del self.targets[Target(member.name, MEMBERS)]
        left = self.cluster.serving()
        for other in left:
            wait_for_metric(other.client_port, LINKS, len(left) - 1)

    def rests(self, name: str) -> None:
        self.step(name, 2 * MINUTE, accepts=is_in_step)

    def alerts(self) -> dict[str, set[str]]:
        """For each step whose last minute has any: each alert as `name severity subject`."""
        spans = [(step.end_s - MINUTE, step.end_s) for step in self.steps]
        found: dict[str, set[str]] = {}
        for step, fired in zip(self.steps, self.replay(spans, scrape_s=30, evaluate_s=30), strict=True):
            for name, severity, labels in fired.ever:
                assert labels["namespace"] == NAMESPACE
                subject = labels.get("peer") or labels.get("instance") or labels["job"]
                found.setdefault(step.name, set()).add(f"{name.removeprefix('Raftkv')} {severity} {subject}")
        return found


@pytest.fixture
def release(tmp_path: Path) -> Iterator[Release]:
    release = Release(tmp_path)
    yield release
    print(release.cluster.logs())
    release.cluster.discard()


@pytest.fixture
def backup(release: Release, tmp_path: Path) -> Iterator[Backup]:
    (tmp_path / "target").mkdir()
    backup = Backup(str(tmp_path / "target"), ",".join(each.endpoint for each in release.cluster.members), tmp_path)
    yield backup
    backup.kill()


def test_an_install_a_rolling_update_and_resizing_raise_no_alert(release: Release) -> None:
    cluster = release.cluster
    release.render()
    release.step("the install", MINUTE)
    release.schedule(cluster.members[0])
    release.targets[Target("m1", MEMBERS)] = cluster.ports["m1"]
    release.step("one pod waits, one is in an init container, and one is Pending", SLOW_START_S - MINUTE)
    release.start(*cluster.members[1:])
    release.rests("installed")
    for member in reversed(cluster.members):
        release.delete(member)
        cluster.leader()
        release.step(f"{member.name} is replaced", SLOW_START_S)
        release.start(member)
        release.rests(f"{member.name} is back")
    for name in ("m3", "m4"):
        member, _ = cluster.add(name, cluster.leader(), learner=True)
        release.step(f"{name} is added", MINUTE)
        release.start(member)
        when_in_sync(lambda member=member: cluster.leader().client.promote_member(member.id))
    release.rests("five members")
    cluster.let_lead(cluster.members[0])
    for member in reversed(cluster.members[1:]):
        cluster.remove(member, cluster.members[0])
        member.end()
        del release.targets[Target(member.name, MEMBERS)]
    port = cluster.members[0].client_port
    wait_until("its links are closed", lambda: not scrape(port).samples.get(LINKS))
    release.step("one member", STUCK_S, accepts=is_in_step)
    (fired,) = release.replay([(0, release.now_s)], scrape_s=30, evaluate_s=30)
    assert not fired.ever


def test_pending_pods_page_until_they_run(release: Release) -> None:
    cluster = release.cluster
    *first, last = cluster.members
    release.render()
    release.step("no pod has ever started", STUCK_S)
    release.schedule(*first)
    release.step("one has never started", 5 * MINUTE)
    release.start(last)
    release.rests("all run")
    lost = cluster.followers()[0]
    release.delete(lost)
    release.step("one is Pending", STUCK_S)
    release.start(lost)
    release.rests("it is back")
    targets, release.targets = release.targets, {}
    release.step("all are Pending", STUCK_S)
    release.targets = targets
    release.rests("all are back")
    cut_off, nobody = f"MemberCutOff warning {MEMBERS}", f"ClusterMissing critical {MEMBERS}"
    waiting = {f"MemberNotServing critical {each.name}" for each in first}
    assert release.alerts() == {
        "no pod has ever started": {nobody},
        "one has never started": {f"QuorumLost critical {MEMBERS}", *waiting},
        "one is Pending": {f"MemberMissing critical {lost.name}", cut_off},
        "all are Pending": {nobody},
    }


def test_an_outage_right_after_the_install_pages_at_once(release: Release) -> None:
    release.render()
    release.start(*release.cluster.members)
    release.rests("installed")
    release.cluster.kill9(*release.cluster.members)
    release.step("all have crashed", 5 * MINUTE)
    down = {f"MemberDown critical {each.name}" for each in release.cluster.members}
    assert release.alerts() == {"all have crashed": {f"QuorumLost critical {MEMBERS}", *down}}


def test_the_backups_pod_is_expected_while_it_is_enabled_and_is_no_member(release: Release, backup: Backup) -> None:
    release.start(*release.cluster.members)
    release.step("it has never started", STUCK_S, accepts=is_in_step)
    backup.start("--every=1s")
    backup.wait_for(1)
    members, port = release.targets, int(backup.address.split(":")[1])

    def runs(name: str, lasts_s: int, others: dict[Target, int]) -> None:
        wait_for_increase(port, "raftkv_backup_confirmed_timestamp_seconds")
        release.targets = others | {BACKUP: port}
        release.step(name, lasts_s, every_s=1)
        release.targets = members

    runs("it runs", 2 * MINUTE, members)
    release.step("it is replaced", SLOW_START_S)
    runs("only it runs", STUCK_S, {})
    release.step("it is gone", STUCK_S)
    behind, nobody = f"BackupBehind warning {BACKUP.instance}", f"ClusterMissing critical {MEMBERS}"
    release.render("backup: {enabled: true}")
    assert release.alerts() == {"it has never started": {behind}, "only it runs": {nobody}, "it is gone": {behind}}
    release.render()
    assert release.alerts() == {"only it runs": {nobody}}
