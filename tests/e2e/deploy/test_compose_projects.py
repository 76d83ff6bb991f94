"""Which project cluster.sh and restore.sh act on, and what they pass to it. Docker is a script that reads two tables.

BASH32 may name a bash 3.2, the one of macOS, to run the scripts with.
"""

import os
import subprocess

import pytest

from tests.e2e.deploy.compose_support import DEPLOY, project
from tests.support.processes import clean_environment

pytestmark = pytest.mark.slow
DOCKER = r"""#!/bin/sh
project=. service=. state=. all=
for word; do
  case $word in
    label=*.project=*) project="^${word##*=}$" ;;
    label=*.service=*) service="^${word##*=}$" ;;
    status=*) state=${word#*=} all=1 ;;
    -a | -aq) all=1 ;;
  esac
done
[ "$all" ] || state='running|paused'
rows() { awk -v p="$project" -v s="$service" -v t="$state" '$1 ~ p && $2 ~ s && $3 ~ t { print '"$1"' }' containers; }
publish() { ! grep -x "$2" taken && echo "$2" | sed 's/^0$/49152/' >"$1.port"; }
case $* in
  'compose version') ;;
  ps*' -q'* | ps*-aq*) rows '$1 "/" $2' ;;
  ps*'project"}}') rows '$1' ;;
  ps*.ID*) rows '$2, $1 "/" $2' ;;
  ps*) rows '$2' ;;
  volume*) awk -v p="$project" '$1 ~ p { print $1 "_" $2 }' volumes ;;
  inspect*Env*' shop/'*) echo '[A=b]' ;;
  inspect*Env*) echo '[ETCD_INITIAL_CLUSTER=node1=http://node1.peer.internal:2381]' ;;
  inspect*PortBindings*) printf '%s\n' 'node1 2379' 'node2 22379' 'node3 32379' ;;
  inspect*Networks*blue/grafana) echo default ;;
  inspect*Networks*) printf '%s\n' "${word%/*}_clients" "${word%/*}_links1" ;;
  run*shop_data1*) exit 1 ;;
  run*--help) echo toxiproxy ;;
  run*faults*) echo 'cut: node1-node2' ;;
  inspect*Mounts*' blue/'*) echo '[{bind /src/deploy/prometheus/targets/members.3.yaml}]' ;;
  port*/prometheus*) echo "127.0.0.1:$(cat prometheus.port)" ;;
  port*/grafana*) echo "127.0.0.1:$(cat grafana.port)" ;;
  compose*--no-deps*prometheus) publish prometheus "${RAFTKV_PROMETHEUS_PORT:-9090}" ;;
  compose*--no-deps*grafana) publish grafana "${RAFTKV_GRAFANA_PORT:-3000}" ;;
  exec*promtool*) echo '{} => 3' ;;
  compose*--print-config) exit 2 ;;
  compose*--services) seq -f node%g "$(case $* in *.5.yaml*) echo 5 ;; *) echo 3 ;; esac)" ;;
  'compose -p blue'*config) echo 'name: blue' ;;
  compose*config) echo "name: ${COMPOSE_PROJECT_NAME:-raftkv}" ;;
  compose* | exec* | kill*) echo "$*" >>changes ;;
esac
"""


class Host:
    def __init__(self, directory):
        self.directory = directory
        for name in ("containers", "volumes", "changes", "taken", "backup.db"):
            (directory / name).touch()
        (directory / "docker").write_text(DOCKER)
        (directory / "docker").chmod(0o755)
        (directory / "deploy").mkdir()
        for name in ("cluster.sh", "restore.sh", "project.sh", "compose.yaml"):
            (directory / "deploy" / name).symlink_to(DEPLOY / name)

    def add(self, name, services="", volumes="", state="running"):
        with (self.directory / "containers").open("a") as file:
            file.writelines(f"{name} {each} {state}\n" for each in services.split())
        with (self.directory / "volumes").open("a") as file:
            file.writelines(f"{name} {each}\n" for each in volumes.split())

    def add_cluster(self, name, size=3, is_down=False):
        members = " ".join(f"node{number}" for number in range(1, size + 1))
        self.add(name, "" if is_down else members, members.replace("node", "data"))

    def run(self, line, name="", code=0, **variables):
        own = {"DOCKER": "./docker", "COMPOSE": "", "COMPOSE_PROJECT_NAME": name, "COMPOSE_PROFILES": ""}
        done = subprocess.run(
            (os.environ.get("BASH32", "bash"), *f"deploy/{line}".split()),
            cwd=self.directory,
            env=clean_environment() | own | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    @property
    def changes(self):
        return (self.directory / "changes").read_text().splitlines()


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


@pytest.mark.parametrize(
    "line",
    ["cluster.sh down -v", "cluster.sh up", "cluster.sh kill 1", "restore.sh backup.db", "restore.sh backup.db -f x"],
)
@pytest.mark.parametrize(
    ("services", "volumes"),
    [("database", "orders"), ("", "orders"), ("node1", "data1"), ("", "data1 data2 data3"), ("grafana", "grafana")],
)
def test_another_application_is_left_alone(host, line, services, volumes):
    host.add("shop", services, volumes)
    assert "shop is not a raftkv cluster" in host.run(line, "shop", code=1)
    assert host.changes == []


@pytest.mark.parametrize("is_down", [False, True])
def test_a_cluster_with_any_name_can_be_deleted(host, is_down):
    host.add_cluster("blue", is_down=is_down)
    host.run("cluster.sh down -v", "blue")
    assert host.changes == ["compose -p blue down -v"]


@pytest.mark.parametrize("service", ["database", "grafana"])
def test_down_in_a_shared_project_is_limited_to_our_files(host, service):
    host.add_cluster("blue")
    host.add("blue", service)
    host.run("cluster.sh down -v", "blue")
    assert host.changes == ["compose -p blue -f deploy/compose.yaml down -v"]


def test_monitoring_that_compose_down_has_left_can_be_deleted(host):
    host.add("blue", "prometheus", "prometheus")
    host.run("cluster.sh down -v", "blue")
    assert host.changes == ["compose -p blue down -v"]


@pytest.mark.parametrize(
    ("moved", "port", "kept"), [("prometheus", 9090, "grafana     http://127.0.0.1:3000"), ("grafana", 3000, ":9090")]
)
def test_monitoring_moves_off_a_taken_port(host, moved, port, kept):
    host.add_cluster("raftkv")
    host.add("raftkv", "prometheus grafana")
    (host.directory / "taken").write_text(f"{port}\n")
    said = host.run("cluster.sh up", COMPOSE_PROFILES="monitoring")
    assert f"{moved:11} http://127.0.0.1:49152 (port {port} is taken; RAFTKV_{moved.upper()}_PORT chooses" in said
    assert f"{kept}\n" in said


def test_monitoring_that_fails_on_any_port_is_not_blamed_on_the_port(host):
    host.add_cluster("raftkv")
    (host.directory / "taken").write_text("9090\n0\n")
    said = host.run("cluster.sh up", code=1, COMPOSE_PROFILES="monitoring")
    assert "the members are running, but prometheus is not" in said
    assert "is taken" not in said


@pytest.mark.parametrize("line", ["cluster.sh up", "cluster.sh status", "restore.sh backup.db"])
@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ("dial unix /var/run/docker.sock: connect: permission denied", "usermod -aG docker $USER"),
        ("Cannot connect to the Docker daemon", "Start it"),
    ],
)
def test_an_unusable_daemon_is_reported_with_its_cause(host, line, error, advice):
    (host.directory / "docker").write_text(f"#!/bin/sh\necho '{error}' >&2\nexit 1\n")
    cause, remedy = host.run(line, code=1).splitlines()
    assert cause == error
    assert advice in remedy


def test_missing_docker_is_not_called_a_stopped_daemon(host):
    assert "./absent is not installed" in host.run("cluster.sh up", code=1, DOCKER="./absent")


@pytest.mark.parametrize("line", ["cluster.sh up", "cluster.sh down", "cluster.sh logs", "restore.sh backup.db"])
def test_missing_compose_is_reported(host, line):
    host.add_cluster("raftkv")
    assert "Docker Compose is missing" in host.run(line, code=1, COMPOSE="false")
    host.run("cluster.sh kill 1", COMPOSE="false")


def test_two_stopped_clusters_need_a_choice(host):
    host.add_cluster("raftkv", is_down=True)
    host.add_cluster("raftkv5", 5, is_down=True)
    assert "COMPOSE_PROJECT_NAME=raftkv5 deploy/cluster.sh down -v\n" in host.run("cluster.sh down -v", code=1)
    assert host.changes == []


def test_restore_goes_to_the_running_cluster(host):
    host.add_cluster("raftkv", is_down=True)
    host.add_cluster("raftkv5", 5)
    assert "raftkv5 is running" in host.run("restore.sh backup.db -f deploy/compose.yaml", code=1)
    assert "data of 5 members" in host.run("restore.sh backup.db -f deploy/compose.yaml", "raftkv5", code=1)
    assert host.changes == []
    assert "node5: new data is ready" in host.run("restore.sh backup.db")
    assert {each.split(" -f ")[0] for each in host.changes if each.startswith("compose")} == {"compose -p raftkv5"}


def test_up_keeps_tls(host):
    host.add_cluster("raftkv-tls", is_down=True)
    host.add("raftkv-tls", volumes="tls1")
    host.run("cluster.sh up", "raftkv-tls")
    assert host.changes == ["compose -p raftkv-tls -f deploy/compose.yaml -f deploy/compose.tls.yaml up -d --wait"]


def test_a_wrong_setting_restarts_no_member(host):
    host.add_cluster("raftkv")
    (host.directory / "deploy/members.env").write_text("ETCD_ELECTION_TIMEOUT=soon\n")
    assert "Correct deploy/members.env" in host.run("cluster.sh up", code=1)
    assert host.changes == []


@pytest.mark.parametrize(
    ("given", "passed"),
    [
        ("--endpoints=127.0.0.1:22379 get a", "--endpoints=node2:2379 get a"),
        ("get --endpoints http://localhost:2379/,127.0.0.1:32379", "get --endpoints http://node1:2379/,node3:2379"),
        ("--endpoints=127.0.0.1:23790 put a 127.0.0.1:22379", None),
        ("put -- a --endpoints=127.0.0.1:22379", None),
    ],
)
def test_endpoints_of_the_host_are_translated(host, given, passed):
    host.add_cluster("raftkv")
    host.run(f"cluster.sh etcdctl {given}")
    assert host.changes == [f"exec -i raftkv/node1 etcdctl {passed or given}"]


@pytest.mark.parametrize("command", ["faults", "status"])
def test_each_fault_is_listed_with_the_command_that_undoes_it(host, command):
    host.add("raftkv", "node1")
    host.add("raftkv", "node2", state="paused")
    host.add("raftkv", "node3", state="exited")
    assert host.run(f"cluster.sh {command}").splitlines()[-3:] == [
        "stopped: node3. To undo: deploy/cluster.sh start",
        "paused: node2. To undo: deploy/cluster.sh resume",
        "cut: node1-node2. To undo: deploy/cluster.sh heal",
    ]


def test_logs_take_members_by_number(host):
    host.add_cluster("raftkv")
    assert "there is no member '9'" in host.run("cluster.sh logs 9", code=2)
    host.run("cluster.sh logs")
    host.run("cluster.sh logs -f 2 toxiproxy")
    assert host.changes == ["compose -p raftkv logs", "compose -p raftkv logs -f node2 toxiproxy"]


def test_compose_builds_on_the_base_of_the_dockerfile():
    base = project("three")["services"]["node1"]["build"]["args"]["BASE"]
    assert f"\nARG BASE={base}\n" in (DEPLOY / "Dockerfile").read_text()


def test_release_images_are_not_built_on_a_stand_in(host):
    (host.directory / "Makefile").symlink_to(DEPLOY.parent / "Makefile")
    environment = os.environ | {"RAFTKV_BASE": "stand-in", "PATH": f"{host.directory}:{os.environ['PATH']}"}
    done = subprocess.run(("make", "images"), cwd=host.directory, env=environment, capture_output=True, text=True)
    assert done.returncode != 0
    assert "make test-images" in done.stderr
    assert not (host.directory / "build").exists()


def test_a_clone_with_autocrlf_gets_unix_line_ends(tmp_path):
    (tmp_path / ".gitattributes").write_bytes((DEPLOY.parent / ".gitattributes").read_bytes())
    (tmp_path / "script").write_bytes(b"one\n")
    for words in ("init -q", "add script", "-c core.autocrlf=true checkout-index --prefix=out/ script"):
        subprocess.run(("git", *words.split()), cwd=tmp_path, check=True, capture_output=True)
    assert (tmp_path / "out/script").read_bytes() == b"one\n"
