"""Which project cluster.sh and restore.sh act on, and what they pass to it. Docker is a script that reads two tables.

BASH32 may name a bash 3.2, the one of macOS, to run the scripts with.
"""

import os
import subprocess
import sys

import pytest

from raftkv.version import RAFTKV_VERSION
from tests.e2e.deploy.compose_support import DEPLOY, project
from tests.support.processes import clean_environment

pytestmark = pytest.mark.slow
UP = "up -d --wait node1 node2 node3"
DOCKER = r"""#!/bin/sh
project=. service=. state= all= is_service=
for word; do
  case $word in
    label=*.project=*) project="^${word##*=}$" ;;
    label=*.service=*) service="^${word##*=}$" ;;
    label=*.oneoff=False) is_service=1 ;;
    status=*) state=${state:+$state|}${word#*=} all=1 ;;
    -a | -aq) all=1 ;;
  esac
done
[ "$all" ] || state='running|paused'
rows() { awk -v p="$project" -v s="$service" -v t="$state" '$1 ~ p && $2 ~ s && $3 ~ t { print '"$1"' }' containers; }
publish() { ! grep -x "$2" taken && echo "$2" | sed 's/^0$/49152/' >"$1.port"; }
peers() { seq -s , -f "$(cat "$1.scheme")://node%g.peer.internal:2380" "$(cat "$1.size")"; }
case $* in
  run*def?describe*) shift $(($# - 3)); exec "$PYTHON" "$@" ;;
  run*def?member_data*) for word; do case $word in *:ro) grep -s "^${word%%:*} " data ;; esac; done; exit 0 ;;
  exec*execvp*) member=$3; shift 4; MEMBER=$member PATH=$PWD/bin:$PATH exec "$PYTHON" "$@" ;;
  compose*def?swap*) echo "${RAFTKV_PORT_3:+RAFTKV_PORT_3=$RAFTKV_PORT_3 }$*" | head -1 >>changes; exit ;;
esac
case $* in
  *--no-recreate*) echo "$3 $word running" >>containers ;;
  *'--wait node1'*) grep -q "^$3 node" containers || echo "$3 node2 running" >>containers ;;
esac
case $* in
  'compose version') ;;
  ps*' -q'* | ps*-aq*) rows '$1 "/" $2' ;;
  ps*'project"}}') rows '$1'; [ "$is_service" ] || echo raftkv ;; # the label of the image, on `docker run`
  ps*.State*) rows '$3, $2' ;;
  ps*config_files*) rows '$2' | sed "s|$| network $(cat files)|" ;;
  ps*working_dir*) rows '$2, "network deploy"' ;;
  ps*environment_file*) ;;
  ps*.ID*) rows '$2, $1 "/" $2' ;;
  ps*) rows '$2' ;;
  'volume inspect'*) exit 1 ;;
  inspect*Binds*)
    for word; do case $word in */node?) echo "${word#*/}||\"${word%/*}_data${word#*/node}\"" ;; esac; done ;;
  volume*--format*) exit 125 ;; # as Podman does
  'volume rm'*) echo "$*" >>changes; sed -i "/^${word%_*} ${word#*_}$/d" volumes ;;
  volume*) awk -v p="$project" '$1 ~ p { print $1 "_" $2 }' volumes ;;
  inspect*Env*' shop/'*) echo '[A=b]' ;;
  inspect*Env*) peers "${word%/*}" ;;
  inspect*println??value*) cat labels ;;
  inspect*PortBindings*) printf '%s\n' 'node1 2379' 'node2 22379' 'node3 32379' ;;
  inspect*Networks*blue/grafana) echo default ;;
  inspect*Networks*) printf '%s\n' "${word%/*}_clients" "${word%/*}_links1" ;;
  run*shop_data1*) exit 1 ;;
  run*--version) echo "raftkv Version: ${IMAGE_VERSION:-0.6.0}" ;;
  run*faults*) echo 'cut: node1-node2' ;;
  inspect*'{{.Mounts}} blue/'*) echo '[{bind /src/deploy/prometheus/targets/members.3.yaml}]' ;;
  port*/prometheus*) echo "127.0.0.1:$(cat prometheus.port)" ;;
  port*/grafana*) echo "127.0.0.1:$(cat grafana.port)" ;;
  compose*--no-deps*prometheus) publish prometheus "${RAFTKV_PROMETHEUS_PORT:-9090}" ;;
  compose*--no-deps*grafana) publish grafana "${RAFTKV_GRAFANA_PORT:-3000}" ;;
  exec*promtool*) echo '{} => 3' ;;
  compose*--print-config) [ ! -s deploy/members.env ] || { echo 'raftkv: wrong setting' >&2; exit 2; } ;;
  compose*--services) echo "$COMPOSE_PROFILES" | sed 's/monitoring/prometheus/' | tr , '\n' ;;
  compose*'--format json')
    numbers=$(case $* in *.5.yaml*) seq 5 ;; *) seq 3 ;; esac)
    printf '{"services": {"grafana": {"ports": [{"published": "3000"}]}'
    printf ', "prometheus": {"ports": [{"published": "9090"}]}'
    for n in $numbers; do
      printf ', "node%s": {"image": "raftkv:local", "environment": {"ETCD_ROOT_PASSWORD": "%s"}' $n "$MEMBERS_PASSWORD"
      printf ', "volumes": [{"source": "%s", "target": "/var/lib/raftkv"}]}' "$3_${VOLUME:-data}$n"
    done
    echo '}}' ;;
  "compose -p $3 down -v" | "compose -p $3 down -v --rmi local")
    echo "$*" >>changes; [ "$IN_USE" ] || sed -i "/^$3 /d" volumes ;;
  'compose -p blue'*config) echo 'name: blue' ;;
  compose*config) echo "name: ${COMPOSE_PROJECT_NAME:-raftkv}" ;;
  compose* | exec* | kill*) echo "${RAFTKV_PORT_3:+RAFTKV_PORT_3=$RAFTKV_PORT_3 }$*" >>changes ;;
esac
"""


class Host:
    def __init__(self, directory):
        self.directory = directory
        for name in ("containers", "volumes", "changes", "taken", "files", "labels", "backup.db"):
            (directory / name).touch()
        (directory / "docker").write_text(DOCKER)
        (directory / "docker").chmod(0o755)
        (directory / "bin").mkdir()
        for name in ("raftkv", "etcdctl"):
            (directory / "bin" / name).write_text(f'#!/bin/sh\necho "$MEMBER {name} $*" >>changes\n')
            (directory / "bin" / name).chmod(0o755)
        (directory / "deploy").mkdir()
        for name in (
            "cluster.sh",
            "restore.sh",
            "project.sh",
            "started.sh",
            "in_image",
            "compose.yaml",
            "compose.5.yaml",
        ):
            (directory / "deploy" / name).symlink_to(DEPLOY / name)

    def add(self, name, services="", volumes="", state="running"):
        with (self.directory / "containers").open("a") as file:
            file.writelines(f"{name} {each} {state}\n" for each in services.split())
        with (self.directory / "volumes").open("a") as file:
            file.writelines(f"{name} {each}\n" for each in volumes.split())

    def add_cluster(self, name, size=3, is_down=False, lost=(), volume="data", scheme="http"):
        """`lost`: the numbers of the members that have neither a container nor a volume."""
        numbers = range(1, size + 1)
        peers = " ".join(f"{scheme}://node{number}.peer.internal" for number in numbers)
        (self.directory / f"{name}.size").write_text(str(size))
        (self.directory / f"{name}.scheme").write_text(scheme)
        for number in sorted(set(numbers) - set(lost)):
            self.add(name, "" if is_down else f"node{number}", f"{volume}{number}")
            with (self.directory / "data").open("a") as file:
                print(f"{name}_{volume}{number}", peers, file=file)
        if not is_down:
            self.add(name, "toxiproxy")
            (self.directory / "files").write_text("deploy/compose.5.yaml" if size == 5 else "deploy/compose.yaml")

    def run(self, line, name="", code=0, **variables):
        own = {"DOCKER": "./docker", "COMPOSE": "", "COMPOSE_PROJECT_NAME": name, "COMPOSE_PROFILES": ""}
        own |= {"PYTHON": sys.executable, "MYPYC_OPT_LEVEL": ""}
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
    host.add("blue", service, service)
    host.run("cluster.sh down -v", "blue")
    deletions = [f"volume rm blue_data{number}" for number in (1, 2, 3)]  # this Compose has deleted none
    assert host.changes == ["compose -p blue -f deploy/compose.yaml down -v", *deletions]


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


def test_a_container_of_docker_run_is_no_cluster(host):
    host.add_cluster("raftkv5", 5)
    assert host.run("cluster.sh name") == "raftkv5\n"


def test_down_finds_the_data_of_a_cluster_that_is_down_and_checks_that_it_is_deleted(host):
    host.add_cluster("raftkv", is_down=True)
    assert "were not deleted: raftkv_data1 raftkv_data2" in host.run("cluster.sh down -v", code=1, IN_USE="yes")
    host.run("cluster.sh down -v --rmi local", code=1, IN_USE="yes")
    host.run("cluster.sh down -v node3")
    host.run("cluster.sh down -v")
    assert host.run("cluster.sh down -v") == "there is no cluster\n"


@pytest.mark.parametrize(
    ("line", "file", "content"),
    [
        ("cluster.sh up", ".env", b"A=b\nRAFTKV_ROOT_PASSWORD_FILE=/a\n"),
        ("cluster.sh up", "members.env", b"export ETCD_ROOT_PASSWORD = 'a'"),
        ("cluster.sh up", "deploy/.env.txt", "RAFTKV_ROOT_PASSWORD_FILE=/a\r\n".encode("utf-16")),
        ("cluster.sh up", "deploy/compose.override.yaml", b'    "ETCD_INITIAL_ROOT_PASSWORD_FILE": /a'),
        ("restore.sh backup.db", ".env", "RAFTKV_ROOT_PASSWORD_FILE=/a".encode("utf-8-sig")),
    ],
)
def test_a_password_in_a_file_that_compose_does_not_read_changes_nothing(host, line, file, content):
    host.add_cluster("raftkv")
    (host.directory / file).write_bytes(content)
    assert f"{file} asks for a root password" in host.run(line, code=1)
    assert not host.changes
    host.run(line, MEMBERS_PASSWORD="a")
    host.run(line, RAFTKV_ROOT_PASSWORD_FILE="")


def test_other_mentions_of_a_password_are_no_request(host):
    host.add_cluster("raftkv")
    lines = ("# RAFTKV_ROOT_PASSWORD=a", "RAFTKV_ROOT_PASSWORD_FILE=", 'ETCD_ROOT_PASSWORD="" # none')
    (host.directory / ".env").write_text("\r\n".join((*lines, "MYSQL_ROOT_PASSWORD=a", "MY_ETCD_ROOT_PASSWORD=a")))
    (host.directory / "deploy/compose.override.yaml").write_text("ETCD_ROOT_PASSWORD: a\nb: ${RAFTKV_ROOT_PASSWORD:-}")
    host.run("cluster.sh up")


@pytest.mark.parametrize(("version", "builds"), [("0.6.0", False), ("0.5.0", True), ("0.6.01", True)])
def test_up_builds_an_image_of_another_version_again(host, version, builds):
    host.add_cluster("raftkv")
    (host.directory / "raftkv").mkdir()
    source = (DEPLOY.parent / "raftkv/version.py").read_text()
    (host.directory / "raftkv/version.py").write_text(source.replace(f'"{RAFTKV_VERSION}"', '"0.6.0"'))
    host.run("cluster.sh up", IMAGE_VERSION=version)
    assert host.changes[0].endswith("build node1") == builds


def test_up_starts_the_optional_services_that_are_asked_for_and_resumes_a_backup(host):
    host.add_cluster("raftkv")
    host.run("cluster.sh up", COMPOSE_PROFILES="client-link")
    host.add("raftkv", volumes="continuous-backup")
    assert host.run("cluster.sh faults").startswith("not backing up: ")
    host.run("cluster.sh status", code=6)
    host.run("cluster.sh up")
    assert [each.split()[-1] for each in host.changes] == [
        "node3",
        "client-link",
        "status",
        "node3",
        "continuous-backup",
    ]


def test_restore_goes_to_the_running_cluster(host):
    host.add_cluster("raftkv", is_down=True)
    host.add_cluster("raftkv5", 5)
    assert "raftkv5 is running" in host.run("restore.sh backup.db -f deploy/compose.yaml", code=1)
    assert "data of 5 members" in host.run("restore.sh backup.db -f deploy/compose.yaml", "raftkv5", code=1)
    assert host.changes == []
    assert "node5: new data is ready" in host.run("restore.sh backup.db")
    assert {each.split()[2] for each in host.changes if each.startswith("compose -p")} == {"raftkv5"}


def test_up_keeps_tls_although_the_certificates_are_lost(host):
    host.add_cluster("blue", is_down=True, scheme="https")
    host.run("cluster.sh up", "blue")
    assert host.changes == [f"compose -p blue -f deploy/compose.yaml -f deploy/compose.tls.yaml {UP}"]


@pytest.mark.parametrize("lost", [(2, 3), (4, 5), (1, 5)])
@pytest.mark.parametrize("is_down", [False, True])
def test_five_members_stay_five_when_two_are_lost(host, lost, is_down):
    host.add_cluster("blue", 5, is_down, lost)
    assert "blue has the data of 5 members" in host.run("cluster.sh up 3", "blue", code=1)
    host.run("cluster.sh up", "blue")
    (change,) = host.changes
    assert change.endswith(f"-f deploy/compose.5.yaml {UP} node4 node5")


@pytest.mark.parametrize("is_down", [False, True])
def test_three_members_stay_three_when_one_is_lost(host, is_down):
    host.add_cluster("blue", 3, is_down, lost=[1])
    assert "blue has the data of 3 members" in host.run("cluster.sh up 5", "blue", code=1)
    assert host.changes == []


@pytest.mark.parametrize(
    ("name", "size", "again"), [("raftkv5", 5, "deploy/cluster.sh up 5"), ("raftkv", 3, "deploy/cluster.sh up")]
)
def test_down_says_how_to_start_again(host, name, size, again):
    host.add_cluster(name, size)
    assert host.run("cluster.sh down").endswith(f"\n  {again}\n")
    (host.directory / "shop").mkdir()
    (host.directory / "shop/compose.yaml").touch()
    (host.directory / "files").write_text("shop/compose.yaml")
    assert host.run("cluster.sh down").endswith(" -f shop/compose.yaml up -d --wait\n")


def test_files_that_do_not_name_the_project_are_not_needed_for_faults(host):
    host.add_cluster("raftkv")
    (host.directory / "compose.override.yaml").write_text("services: {node5: {}}")
    assert host.run("cluster.sh kill 1", COMPOSE="false", COMPOSE_FILE="shop.yaml") == "node1 killed\n"


def test_a_member_of_another_cluster_does_not_stop_up(host):
    host.add_cluster("raftkv", is_down=True)
    host.add("raftkv", volumes="solo")
    with (host.directory / "data").open("a") as file:
        print("raftkv_solo", file=file)
    host.run("cluster.sh up")
    assert host.changes == [f"compose -p raftkv -f deploy/compose.yaml {UP}"]


def test_up_without_a_size_takes_the_running_cluster(host):
    host.add_cluster("raftkv5", 5)
    host.run("cluster.sh up")
    assert host.changes == [f"compose -p raftkv5 --project-directory deploy -f deploy/compose.5.yaml {UP} node4 node5"]


@pytest.mark.parametrize("line", ["cluster.sh up", "cluster.sh start", "restore.sh backup.db"])
def test_the_files_and_variables_of_the_start_are_used_or_nothing_changes(host, line):
    host.add_cluster("raftkv", lost=[3])
    (host.directory / "files").write_text("deploy/compose.yaml,my ssd.yaml")
    (host.directory / "labels").write_text("raftkv.variable.RAFTKV_PORT_3=4003\n")
    assert "started with my ssd.yaml, which cannot be read" in host.run(line, code=1)
    (host.directory / "my ssd.yaml").touch()
    assert "put the data of node1 into raftkv_ssd1" in host.run(line, code=1, VOLUME="ssd")
    assert host.changes == []
    host.run(line)
    as_started = (
        "RAFTKV_PORT_3=4003 compose -p raftkv --project-directory deploy -f deploy/compose.yaml -f my ssd.yaml "
    )
    assert {each[: len(as_started)] for each in host.changes if "compose -p" in each} == {as_started}


def test_a_variable_that_is_set_now_replaces_that_of_the_start(host):
    host.add_cluster("raftkv")
    (host.directory / "labels").write_text("raftkv.variable.RAFTKV_PORT_3=4003\n")
    host.run("cluster.sh up", RAFTKV_PORT_3="5003")
    (host.directory / "deploy/.env").write_bytes(b"\xef\xbb\xbfexport RAFTKV_PORT_3=5003\r\n")
    host.run("cluster.sh up")
    assert [each.split()[0] for each in host.changes] == ["RAFTKV_PORT_3=5003", "compose"]


@pytest.mark.parametrize("line", ["cluster.sh up", "restore.sh backup.db"])
def test_data_that_the_files_do_not_use_is_not_left_behind(host, line):
    host.add_cluster("raftkv", is_down=True, volume="ssd")
    assert "volume rm raftkv_ssd1 raftkv_ssd2 raftkv_ssd3" in host.run(line, code=1)
    assert host.changes == []
    host.run(line, VOLUME="ssd")


@pytest.mark.parametrize("command", ["start", "resume"])
def test_the_leader_is_not_reported_as_started(host, command):
    host.add_cluster("raftkv")
    assert "name no member" in host.run(f"cluster.sh {command} leader", code=2)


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
    assert host.changes == [f"raftkv/node1 etcdctl {passed or given}"]


@pytest.mark.parametrize("command", ["faults", "status"])
def test_each_fault_is_listed_with_the_command_that_undoes_it(host, command):
    host.add_cluster("raftkv", 5, lost=[2, 3, 4, 5])
    host.add("raftkv", "node4", state="restarting")
    host.add("raftkv", "node2", state="paused")
    host.add("raftkv", "node3", state="exited")
    assert host.run(f"cluster.sh {command}").splitlines()[-5:] == [
        "removed: node5. To undo: deploy/cluster.sh start",
        "stopped: node3. To undo: deploy/cluster.sh start",
        "paused: node2. To undo: deploy/cluster.sh resume",
        "restarting: node4. To see why: deploy/cluster.sh logs",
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
