"""On an ordinary day no alert fires, and `raftkv status` is healthy after each step.

The cluster has TLS, passwords, quotas and rate limits. It starts on the last release.
"""

import os
import socket
import struct
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from urllib.request import urlopen

import grpc
import pytest

from bench.harness.ports import free_port
from raftkv.client import Client, EtcdError
from raftkv.pb import rpc_pb2
from raftkv.system.certificates import KeyPair, key_pem, write_private
from raftkv.system.launcher.ports import HOST
from tests.e2e.alerts.recording import FAILOVERS, HOUR, MINUTE, Recording, Target
from tests.e2e.alerts.support import (
    is_in_step,
    new_ca,
    new_certificate,
    status,
    wait_for_heartbeats,
    wait_for_increase,
    wait_for_metric,
)
from tests.e2e.metrics.scrape_support import scrape
from tests.support.backup_service import Backup
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member, when_in_sync
from tests.support.elections import STABLE_LEADER
from tests.support.endpoints import secure
from tests.support.member_client import Code, WatchStream, outcome
from tests.support.old_releases import PREVIOUS, Releases
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program
from tests.support.waiting import wait_until

QUOTA_BYTES = 16 << 20
FLAGS = (
    STABLE_LEADER,
    "--strict-reconfig-check=false",  # it would wait five seconds before each change
    "--metrics=extensive",
    f"--quota-backend-bytes={QUOTA_BYTES}",
    "--rate-limit-overrides=batch=1",
)
INDEXES = ("etcd_server_proposals_committed_total", "etcd_server_proposals_applied_total")
EXPIRY = "raftkv_tls_certificate_expiry_timestamp_seconds"
PASSWORD = "batch-password"


class Site(Cluster):
    """Each member has its certificate in a directory like that of a Kubernetes Secret, and a port for Prometheus."""

    def __init__(self, program: Program, directory: Path) -> None:
        self.ca_file = directory / "ca.pem"
        self.ca = new_ca(self.ca_file)
        self.files = {"ca": self.ca_file, "cert": directory / "root.pem", "key": directory / "root.key"}
        new_certificate(self.ca, "root").save(self.files["cert"], self.files["key"])
        self.login = [f"--{'cacert' if flag == 'ca' else flag}={path}" for flag, path in self.files.items()]
        self.metrics_ports: dict[str, int] = {}
        super().__init__(program, directory, 3, FLAGS)

    def new_member(self, name: str, data_dir: Path | None = None) -> Member:
        secret, self.metrics_ports[name] = self.directory / f"{name}-tls", free_port()
        self.mount(secret, new_certificate(self.ca, name))
        files = {"cert-file": secret / "tls.crt", "key-file": secret / "tls.key", "trusted-ca-file": self.ca_file}
        flags = [f"--{side}{flag}={path}" for side in ("", "peer-") for flag, path in files.items()]
        flags += ["--client-cert-auth", f"--listen-metrics-urls=http://{HOST}:{self.metrics_ports[name]}"]
        member = Member(self.program, self.directory / name, name, [*self.flags, *flags], data_dir)
        member.client_url, member.peer_url = f"https://{member.endpoint}", f"https://{HOST}:{member.peer_port}"
        ca, key, cert = (self.files[each].read_bytes() for each in ("ca", "key", "cert"))
        secure(member.endpoint, grpc.ssl_channel_credentials(ca, key, cert), **self.files)
        return member

    @staticmethod
    def mount(secret: Path, pair: KeyPair) -> None:
        """As the kubelet does: both files change with one link."""
        version = secret / f"..{pair.cert.serial_number:x}"
        version.mkdir(parents=True)
        pair.save(version / "tls.crt", version / "tls.key")
        for name, target in (("..data", version.name), ("tls.crt", "..data/tls.crt"), ("tls.key", "..data/tls.key")):
            (secret / "..new").symlink_to(target)
            (secret / "..new").replace(secret / name)

    def port(self, member: Member) -> int:
        return self.metrics_ports[member.name]

    def raftkv(self, *arguments: str) -> None:
        done = run_cli((*arguments, f"--endpoints={self.members[0].client_url}", *self.login))
        assert done.returncode == 0, done.stderr


class Day(Recording):
    def __init__(self, site: Site) -> None:
        super().__init__(site.directory)
        self.site = site
        self.targets |= {Target(each.name): site.port(each) for each in site.members}

    def passes(self, name: str, lasts_s: int, **repetition: object) -> None:
        """A step after which the cluster is at rest."""
        if repetition:
            wait_for_heartbeats(map(self.site.port, self.site.members))
        self.step(name, lasts_s, accepts=is_in_step, **repetition)

        def report() -> dict | None:
            """On a busy machine, a member may take longer to respond than the command waits."""
            found = status((each.client_url for each in self.site.members), *self.site.login)
            return found if found and all(each["sync_mean_s"] for each in found["members"]) else None

        found = wait_until("all members respond", report)
        assert found["verdict"] == "healthy", f"after {name}: {found['findings']}"


@pytest.fixture
def site(releases: Releases, tmp_path: Path) -> Iterator[Site]:
    site = Site(releases(PREVIOUS), tmp_path)
    yield site
    print(site.logs())
    site.discard()


@pytest.fixture
def backup(site: Site, tmp_path: Path) -> Iterator[Backup]:
    (tmp_path / "target").mkdir()
    backup = Backup(str(tmp_path / "target"), ",".join(each.client_url for each in site.members), tmp_path)
    yield backup
    backup.kill()


def restart_each(day: Day, name: str, *, moves: bool = False) -> None:
    """The leader first each time, which changes it most often. `moves`: each returns as another target, like a pod."""
    site, left = day.site, list(day.site.members)
    while left:
        member = leader if (leader := site.leader()) in left else left[0]
        left.remove(member)
        with WatchStream(member.client, b"watched") as watch:
            watch.wait_created()
            assert member.terminate() == 0
        for other in site.serving():
            wait_for_metric(site.port(other), "etcd_network_active_peers", 1)
        site.leader()
        day.step(f"{name}: {member.name} is down", MINUTE, rising=[FAILOVERS])
        member.program = RAFTKV
        site.restart(member)
        if moves:
            day.targets[Target(f"new address of {member.name}")] = day.targets.pop(Target(member.name))
        day.step(f"{name}: {member.name} is back", MINUTE, accepts=is_in_step)
    day.passes(name, MINUTE)


def put_load(day: Day) -> None:
    site = day.site
    for number in range(100):
        site.members[number % 3].client.put(b"/registry/pods/%d" % number)
    site.members[0].client.range(b"/registry/", b"/registry0")
    day.passes("200 puts a second", 20 * MINUTE, every_s=0.5, rising=INDEXES)
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(site.members[0].client.put, (b"/burst/%d" % number for number in range(500))))
    day.passes("bursts", 20 * MINUTE, every_s=4 * MINUTE, rising=INDEXES)
    paused = site.followers()[0]
    paused.pause()
    time.sleep(1.5)  # longer than the interval of probes
    paused.resume()
    day.passes("a virtual machine is migrated", 10 * MINUTE)


def grow_and_shrink(day: Day) -> None:
    """Prometheus keeps scraping the two removed members, as it does with a static list of targets."""
    site = day.site
    site.program = RAFTKV
    for name in ("m3", "m4"):
        member, _ = site.add(name, site.leader(), learner=True)
        day.targets[Target(name)] = site.port(member)
        day.step(f"{name} is added", MINUTE)
        site.restart(member)
        if name == "m3":
            day.passes("a learner serves as a read replica", 10 * MINUTE)
        when_in_sync(lambda member=member: site.leader().client.promote_member(member.id))
    day.passes("five members", 2 * MINUTE)
    for member in site.members[3:]:
        site.remove(member, site.members[0])
        member.wait_exit()
        member.end()
    for each in site.members:
        wait_until(
            "its links are closed",
            lambda each=each: len(scrape(site.port(each)).samples["raftkv_peer_round_trip_seconds"]) == 2,
        )
    day.passes("three members again", 5 * MINUTE)


def maintain(day: Day) -> None:
    client = day.site.members[0].client
    for number in range(16):
        client.put(b"/import/%d" % number, os.urandom(QUOTA_BYTES // 32))
    for member in day.site.members:
        member.client.hash_kv()  # the size changes at a commit
    day.passes("an import fills half of the quota", 5 * MINUTE)
    day.passes("an idle hour", 70 * MINUTE, every_s=1)
    client.compact(client.delete(b"/import/", b"/import0").header.revision)
    day.passes("compaction", 15 * MINUTE, every_s=5 * MINUTE)
    day.site.raftkv("defrag", "--cluster")
    day.site.raftkv("snapshot", "save", str(day.site.directory / "snapshot.db"))
    day.passes("defragmentation and a snapshot", 2 * MINUTE)


def serve_clients(day: Day) -> None:
    """They log in, make mistakes, and reach their limits. A load balancer checks the members."""
    site, member = day.site, day.site.members[0]
    for command in (
        "user add root --no-password",
        "user grant-role root root",
        f"user add batch:{PASSWORD}",
        "user grant-role batch root",
        "quota set /limited/ --bytes=1000",
        "auth enable",
    ):
        site.raftkv(*command.split())
    day.passes("authentication is enabled", MINUTE)

    tls = {name: str(path) for name, path in site.files.items()}
    with Client(member.client_url, user="batch", password=PASSWORD, timeout=PATIENCE_S, **tls) as batch:

        def is_limited() -> bool:
            with suppress(EtcdError):
                batch.put("k", "v")
            return scrape(site.port(member)).value("raftkv_rate_limited_requests_total") > 0

        wait_until("the rate limit rejects a put", is_limited)
    client = member.client
    lease = client.grant(3600)
    login = rpc_pb2.AuthenticateRequest(name="batch", password="wrong")
    for code, mistake in (
        (Code.RESOURCE_EXHAUSTED, lambda: client.put(b"/limited/k", bytes(2000))),
        (Code.INVALID_ARGUMENT, lambda: client.put(b"too large", bytes(1600 << 10))),
        (Code.FAILED_PRECONDITION, lambda: client.grant(3600, lease=lease)),
        (Code.OUT_OF_RANGE, lambda: client.range(b"k", revision=1 << 40)),
        (Code.FAILED_PRECONDITION, lambda: client.promote_member(member.id)),
    ):
        assert outcome(mistake)[0] is code
    assert isinstance(outcome(lambda: client.calls.Auth.Authenticate(login, timeout=PATIENCE_S)), tuple)
    for each in site.members:
        socket.create_connection((HOST, each.client_port)).close()
        with socket.create_connection((HOST, each.client_port)) as reset:  # as HAProxy does
            reset.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        urlopen(f"http://{HOST}:{site.port(each)}/readyz", timeout=PATIENCE_S).close()
    day.passes("clients and a load balancer", 20 * MINUTE, every_s=0.5)


def renew_like_ansible(day: Day) -> None:
    """It copies the certificates to all hosts, and then the keys."""
    site = day.site
    pairs = {member: new_certificate(site.ca, member.name) for member in site.members}
    for member, pair in pairs.items():
        write_private(site.directory / f"{member.name}-tls" / "tls.crt", pair.cert_pem)
    for member in pairs:
        wait_for_metric(site.port(member), "raftkv_tls_files_unusable", 3)
    day.step("the certificates are copied", 2 * MINUTE)
    for member, pair in pairs.items():
        write_private(site.directory / f"{member.name}-tls" / "tls.key", key_pem(pair.key))
    wait_until_used(site, pairs)
    day.passes("the keys are copied", 10 * MINUTE)


def renew_like_cert_manager(site: Site) -> None:
    """With certificates of a day."""
    pairs = {member: new_certificate(site.ca, member.name, timedelta(days=1)) for member in site.members}
    for member, pair in pairs.items():
        site.mount(site.directory / f"{member.name}-tls", pair)
    wait_until_used(site, pairs)


def wait_until_used(site: Site, pairs: dict[Member, KeyPair]) -> None:
    for member, pair in pairs.items():
        wait_for_metric(site.port(member), EXPIRY, 3 * pair.cert.not_valid_after_utc.timestamp())
        wait_for_metric(site.port(member), "raftkv_tls_files_unusable", 0)


@pytest.mark.timeout(900)
def test_an_ordinary_day(site: Site, backup: Backup) -> None:
    day = Day(site)
    site.start()
    day.passes("the start", 2 * MINUTE)
    restart_each(day, "an upgrade")
    restart_each(day, "a rolling restart", moves=True)
    grow_and_shrink(day)
    put_load(day)
    renew_like_ansible(day)
    serve_clients(day)
    busy = len(day.steps)

    maintain(day)
    backup.start("--every=1s", "--base-every=168h", "--verify-every=24h", *site.login)
    backup.wait_for(1)
    port = day.targets[Target("backup", "backup")] = int(backup.address.split(":")[1])
    wait_until("the first drill is done", lambda: backup.metrics()["raftkv_backup_verified_timestamp_seconds"])
    day.passes("a backup service starts", MINUTE)
    for _ in range(2):
        renew_like_cert_manager(site)
        day.passes("cert-manager renews the certificates", MINUTE)
        wait_for_increase(port, "raftkv_backup_confirmed_timestamp_seconds")
        day.passes("two thirds of their lifetime", 16 * HOUR, every_s=1)

    # An evaluation takes promtool 25 ms, so the long steps get fewer.
    for steps, options in (
        (day.steps[:busy], {"scrape_s": MINUTE, "turns": 3, "evaluate_s": MINUTE}),
        (day.steps[:-4], {"scrape_s": 5, "evaluate_s": 2 * MINUTE}),
        (day.steps, {"scrape_s": 2 * MINUTE, "evaluate_s": HOUR}),
    ):
        fired = day.replay([(each.start_s, each.end_s) for each in steps], **options)
        assert not {step.name: each.ever for step, each in zip(steps, fired, strict=True) if each.ever}, options
