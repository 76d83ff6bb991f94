"""Each verb of cluster.sh, and restore.sh, on clusters that Compose has started with other files and variables.

The scripts run in a shell that has none of these variables. test_compose_projects.py has more cases, without Docker.
"""

import re
import secrets
import shlex
import subprocess
import sys

import pytest

from tests.e2e.deploy.checkout import COMPOSE_WAIT_S, Checkout, copy_sources
from tests.e2e.deploy.compose_support import DEPLOY, skip_without_docker
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]
OVERRIDE = """\
services:
  node1: {volumes: ["ssd1:/var/lib/raftkv"]}
  node2: {volumes: ["ssd2:/var/lib/raftkv"]}
  node3: {volumes: ["ssd3:/var/lib/raftkv"]}
volumes: {ssd1: {}, ssd2: {}, ssd3: {}}
"""
FLAGS = {"override": "", "five": "-f deploy/compose.5.yaml", "tls": "-f deploy/compose.yaml -f deploy/compose.tls.yaml"}
LOST = {
    "override": ("node1", "ssd1"),
    "five": ("node4 node5", "data4 data5"),
    "tls": ("node3 certificates", "data3 tls3"),
}
"""The containers and volumes that a test deletes."""


class Started(Checkout):
    def __init__(self, directory, kind):
        super().__init__(directory, 5 if kind == "five" else 3)
        copy_sources(directory)
        self.kind = kind
        self.project = self.environment["COMPOSE_PROJECT_NAME"] = f"raftkv-{kind}-{secrets.token_hex(4)}"
        names = [name for name in self.environment if re.match("RAFTKV_(PORT|TOXIPROXY|SETTINGS)", name)]
        if kind == "override":
            names.append("COMPOSE_PROJECT_NAME")
        self.variables = " ".join(f"{name}={self.environment.pop(name)}" for name in names)
        if kind == "override":
            (directory / "compose.override.yaml").write_text(OVERRIDE)
            (directory / ".env").write_text(self.variables.replace(" ", "\n"))
            self.variables = ""
        self.environment["COMPOSE_PROFILES"] = ""

    def start(self, flags):
        self.output(f"{self.variables} docker compose {flags} up -d --wait")
        self.eventually("etcdctl put greeting hello", "OK")

    def eventually(self, words, pattern):
        return wait_until(
            words, lambda: re.match(pattern, self.run(f"deploy/cluster.sh {words}").stdout), COMPOSE_WAIT_S
        )[0]

    def check_whole(self):
        """Each member has the key, and the port that it was started with."""
        for number, port in enumerate(self.ports, 1):
            assert self.output(f"docker port {self.project}-node{number}-1 2379") == f"127.0.0.1:{port}"
            self.eventually(f"etcdctl --endpoints=127.0.0.1:{port} get greeting", "greeting\nhello\n")
        assert self.cluster("faults") == "no faults"

    def remove(self, services, volumes=""):
        for service in services.split():
            self.output(f"docker rm -f {self.project}-{service}-1")
        for volume in volumes.split():
            self.output(f"docker volume rm {self.project}_{volume}")

    def listed(self, command):
        return self.output(f"docker {command} -q --filter label=com.docker.compose.project={self.project}")

    def delete(self):
        said = self.cluster("down -v -t 1")
        assert (self.listed("ps -a"), self.listed("volume ls")) == ("", "")
        return said


@pytest.fixture(scope="module", params=FLAGS)
def started(request, tmp_path_factory):
    skip_without_docker()
    started = Started(tmp_path_factory.mktemp("my checkout"), request.param)
    try:
        started.start(FLAGS[request.param])
        yield started
    finally:
        started.delete()


def test_up_adds_the_monitoring_and_keeps_the_members(started):
    before = started.listed("ps").split()
    said = started.output("COMPOSE_PROFILES=monitoring deploy/cluster.sh up")
    assert f"{'https' if started.kind == 'tls' else 'http'}://127.0.0.1:{started.ports[0]}/console" in said
    assert "is not applied" not in said
    assert set(before) < set(started.listed("ps").split())
    assert started.cluster("query 'sum(up{job=\"etcd\"})'").endswith(f"=> {started.size}")
    started.check_whole()


def test_each_verb_works_while_containers_and_volumes_are_missing(started):
    services, volumes = LOST[started.kind]
    lost = re.findall(r"node\d", services)
    started.remove(services, volumes)
    removed = f"removed: {' '.join(lost)}. To undo: "
    assert started.cluster("faults").startswith(removed)
    assert started.eventually("leader", r"node\d") not in lost
    assert "node2" in started.cluster("logs --tail=1 2")
    for verb in ("kill", "pause", "resume", "logs"):
        assert f"the container of {lost[0]} was removed" in started.cluster(f"{verb} 2 {lost[0]}", code=1)
    status = started.run("deploy/cluster.sh status").stdout
    assert removed in status

    assert started.cluster("cut 1 2") == "cut: node1-node2"
    assert started.cluster("isolate 1").count("-") == started.size - 1
    assert started.cluster("split 2").count("-") == 2 * started.size - 3
    assert removed in started.cluster("heal")
    assert started.cluster("delay 5ms 3").count("-") == started.size - 1
    started.cluster("heal")
    started.eventually("pause 2", "node2 paused")  # on a busy machine the kernel may not freeze it in time
    assert started.cluster("resume") == "node2 resumed"
    assert started.cluster("kill 2") == "node2 killed"
    assert started.cluster("start 2") == "node2 started"

    started.output(status.partition(removed)[2])
    started.check_whole()


@pytest.mark.parametrize(("command", "state"), [("rm -f", "removed"), ("kill", "stopped")])
def test_heal_brings_back_toxiproxy(started, command, state):
    started.output(f"docker {command} {started.project}-toxiproxy-1")
    assert started.cluster("faults").startswith(f"{state}: toxiproxy.")
    assert "Toxiproxy is not running" in started.cluster("cut 1 2", code=1)
    started.cluster("heal")
    started.check_whole()


def test_restore_reaches_the_members_that_are_missing(started):
    member = f"{started.project}-node2-1"
    started.cluster("etcdctl put later no")
    started.output(f"docker exec {member} raftkv snapshot save b.db && docker cp {member}:/var/lib/raftkv/b.db .")
    started.cluster("etcdctl put later yes")
    started.remove(*LOST[started.kind])
    environment = started.environment | {"COMPOSE_PROJECT_NAME": started.project}
    chaos = (sys.executable, "-m", "chaos", "--compose")
    done = subprocess.run(chaos, cwd=DEPLOY.parent, env=environment, capture_output=True, text=True)
    assert "there is no container of node" in done.stderr
    assert started.output("deploy/restore.sh b.db").count("new data is ready") == started.size
    started.check_whole()
    assert started.cluster("etcdctl get later") == "later\nno"


def test_up_after_down_finds_the_data_although_volumes_are_missing(started):
    started.cluster("down -t 5")
    started.remove("", LOST[started.kind][1])
    other_size = 3 if started.size == 5 else 5
    assert f"has the data of {started.size} members" in started.cluster(f"up {other_size}", code=1)
    started.cluster("up")
    started.check_whole()


def test_what_cannot_be_known_changes_nothing(tmp_path):
    skip_without_docker()
    started = Started(tmp_path, "own")
    data = tmp_path / "my data"
    data.mkdir()
    data.chmod(0o777)
    (tmp_path / "ssd.yaml").write_text(OVERRIDE.replace('"ssd2:', '"${DATA:-./elsewhere}:'))
    with_data = f"DATA={shlex.quote(str(data))}"
    started.variables += f" {with_data}"
    try:
        started.start("-f compose.yaml -f ssd.yaml")
        before = started.listed("ps")
        assert f"put the data of node2 into {tmp_path}/elsewhere" in started.cluster("up", code=1)
        (tmp_path / "compose.override.yaml").write_text("services: {node1: {mem_limit: 1g}}")
        assert "override.yaml is not in the COMPOSE_FILE" in started.output(f"{with_data} deploy/cluster.sh up")
        assert started.listed("ps") == before

        started.cluster("down -t 5")
        assert f"put the data of node2 into {tmp_path}/elsewhere" in started.cluster("up", code=1)
        record = (tmp_path / ".env").rename(tmp_path / "away")  # as after `docker compose up` and `down`
        assert "which its files do not use now" in started.cluster("up", code=1)
        assert started.listed("ps -a") == ""
        record.rename(tmp_path / ".env")
        started.output(f"{with_data} deploy/cluster.sh up")
        started.check_whole()
    finally:
        said = started.delete()
    assert said.endswith(f"not in volumes of the project:\n{data}")


def test_data_in_directories_belongs_to_the_project_of_the_checkout(tmp_path):
    skip_without_docker()
    started = Started(tmp_path, "override")
    override = tmp_path / "compose.override.yaml"
    override.write_text(OVERRIDE.replace('"ssd', '"./ssd'))
    started.output("mkdir -m 777 ssd1 ssd2 ssd3 && touch b.db")
    try:
        started.cluster("up")
        started.eventually("etcdctl put greeting hello", "OK")
        drill = f"{started.project}-drill"
        for line in ("restore.sh b.db", "cluster.sh up"):
            said = started.output(f"COMPOSE_PROJECT_NAME={drill} deploy/{line}", code=1)
            assert f"{drill} would share {tmp_path}/ssd1 with {started.project}" in said
        (tmp_path / "deploy/moved.env").write_text("ETCD_DATA_DIR=/var/lib/raftkv/data")
        assert "where it is not" in started.output("RAFTKV_SETTINGS=moved.env deploy/cluster.sh up", code=1)

        started.cluster("down -t 5")
        away = override.rename(tmp_path / "away")
        assert "where it is not" in started.cluster("up", code=1)
        away.rename(override)
        started.cluster("up")
        started.check_whole()

        (tmp_path / "more.yaml").write_text("services: {prometheus: {environment: {TZ: UTC}}}")
        started.output("docker compose -f compose.yaml -f compose.override.yaml -f more.yaml up -d prometheus")
        before = started.listed("ps").split()
        started.output("COMPOSE_PROFILES=monitoring deploy/cluster.sh up")
        assert set(before) <= set(started.listed("ps").split())
    finally:
        started.delete()
    assert started.project not in started.output("docker volume ls")
