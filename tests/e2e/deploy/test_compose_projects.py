"""Which project cluster.sh and restore.sh act on, what they pass to it, and what they write into .env.

Docker is fake_docker.sh. BASH32 may name a bash 3.2, the one of macOS, to run the scripts with.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.deploy.compose_support import DEPLOY, as_compose_reads, compose_command, project
from tests.support.processes import clean_environment

pytestmark = pytest.mark.slow
UP = "up -d --wait node1 node2 node3"
FIVE = "COMPOSE_FILE=deploy/compose.5.yaml"


class Host:
    def __init__(self, directory):
        self.directory, self.env = directory, directory / ".env"
        for name in ("containers", "volumes", "data", "changes", "taken", "files", "labels", "backup.db"):
            (directory / name).touch()
        shutil.copy(Path(__file__).with_name("fake_docker.sh"), directory / "docker")
        (directory / "bin").mkdir()
        for name in ("raftkv", "etcdctl"):
            (directory / "bin" / name).write_text(f'#!/bin/sh\necho "$MEMBER {name} $*" >>changes\n')
            (directory / "bin" / name).chmod(0o755)
        (directory / "deploy").mkdir()
        (directory / "compose.yaml").symlink_to(DEPLOY.parent / "compose.yaml")
        for file in (*DEPLOY.glob("*.sh"), *DEPLOY.glob("compose*.yaml"), DEPLOY / "in_image"):
            (directory / "deploy" / file.name).symlink_to(file)

    def add(self, name, services="", volumes="", state="running", is_foreign=False):
        """`is_foreign`: the containers lack the labels of compose.yaml."""
        with (self.directory / "containers").open("a") as file:
            file.writelines(f"{name} {each} {state}{' foreign' * is_foreign}\n" for each in services.split())
        with (self.directory / "volumes").open("a") as file:
            file.writelines(f"{name} {each}\n" for each in volumes.split())

    def add_cluster(self, name, size=3, is_down=False, lost=(), volume="data", scheme="http"):
        """As a plain `docker compose` or 0.7.0 leaves it. `lost`: members with neither a container nor a volume."""
        numbers = range(1, size + 1)
        (self.directory / f"{name}.size").write_text(str(size))
        (self.directory / f"{name}.scheme").write_text(scheme)
        for number in sorted(set(numbers) - set(lost)):
            self.add(name, "" if is_down else f"node{number}", f"{volume}{number}")
            identity = f"/volumes/{name}_{volume}{number}/member/identity"
            with (self.directory / "data").open("a") as file:
                file.writelines(f"{identity}:{scheme}://node{peer}.peer.internal\n" for peer in numbers)
        if not is_down:
            self.add(name, "toxiproxy")
            (self.directory / "files").write_text("deploy/compose.5.yaml" if size == 5 else "compose.yaml")

    def run(self, line, name="", code=0, **variables):
        own = {"DOCKER": "./docker", "COMPOSE": "", "COMPOSE_PROJECT_NAME": name, "COMPOSE_PROFILES": ""}
        own |= {"PYTHON": sys.executable}
        inherited = {key: value for key, value in clean_environment().items() if not key.startswith(("RAFT", "MYPYC"))}
        done = subprocess.run(
            (os.environ.get("BASH32", "bash"), *f"deploy/{line}".split()),
            cwd=self.directory,
            env=inherited | own | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        assert done.returncode == code, done.stdout + done.stderr
        assert not list(self.directory.glob(".env.tmp.*"))
        return done.stdout + done.stderr

    @property
    def changes(self):
        return (self.directory / "changes").read_text().splitlines()

    @property
    def current(self):
        """The settings that a plain `docker compose` gets from .env, as they are written there."""
        lines = (each.partition(" # ")[0].split("=", 1) for each in self.env.read_text().splitlines())
        return {name: value[1:-1] for name, value in lines if not name.startswith(("#", "RAFTKV_STARTED_WITH"))}


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


@pytest.mark.parametrize("line", ["cluster.sh down -v", "cluster.sh up", "cluster.sh kill 1", "restore.sh backup.db"])
@pytest.mark.parametrize(
    ("services", "volumes"),
    [("database", "orders"), ("", "orders"), ("node1", "data1"), ("", "data1 data2 data3"), ("grafana", "grafana")],
)
def test_another_application_is_left_alone(host, line, services, volumes):
    host.add("shop", services, volumes, is_foreign=True)
    assert "shop is not a raftkv cluster" in host.run(line, "shop", code=1)
    assert host.changes == []


@pytest.mark.parametrize("is_down", [False, True])
def test_down_deletes_the_cluster_under_any_names_and_nothing_else(host, is_down):
    host.add_cluster("blue", is_down=is_down, volume="ssd")
    host.add("blue", "database", "orders", is_foreign=True)
    assert "kept what is not part of the cluster: database orders" in host.run("cluster.sh down -v", "blue")
    deletions = [f"volume rm blue_ssd{number}" for number in (1, 2, 3)]
    assert host.changes == ["COMPOSE_FILE=deploy/compose.yaml -p blue --profile * down -v", *deletions]


@pytest.mark.parametrize("line", ["cluster.sh up", "cluster.sh down -v"])
def test_the_monitoring_of_another_application_is_left_alone(host, line):
    host.add_cluster("blue")
    host.add("blue", "grafana", "grafana", is_foreign=True)
    assert "blue is not a raftkv cluster" in host.run(line, "blue", code=1)
    assert host.changes == []


def test_monitoring_that_compose_down_has_left_can_be_deleted(host):
    host.add("blue", "prometheus", "prometheus")
    host.run("cluster.sh down -v", "blue")
    assert host.changes == ["COMPOSE_FILE=deploy/compose.yaml -p blue --profile * down -v"]


@pytest.mark.parametrize(
    ("moved", "port", "kept"), [("prometheus", 9090, "grafana     http://127.0.0.1:3000"), ("grafana", 3000, ":9090")]
)
def test_monitoring_moves_off_a_taken_port(host, moved, port, kept):
    host.add_cluster("raftkv")
    (host.directory / "taken").write_text(f"{port}\n")
    said = host.run("cluster.sh up", COMPOSE_PROFILES="monitoring")
    assert f"{moved:11} http://127.0.0.1:49152 (port {port} is taken; RAFTKV_{moved.upper()}_PORT chooses" in said
    assert f"{kept}\n" in said
    assert host.current == {"COMPOSE_PROFILES": "grafana,prometheus", f"RAFTKV_{moved.upper()}_PORT": "0"}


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


def test_neither_a_container_of_docker_run_nor_a_stray_link_is_a_cluster(host):
    host.add_cluster("raftkv5", 5)
    host.add("raftkv", "client-link")
    assert host.run("cluster.sh name") == "raftkv5\n"


def test_down_finds_the_data_of_a_cluster_that_is_down_and_checks_that_it_is_deleted(host):
    host.add_cluster("raftkv", is_down=True)
    assert "raftkv_data1 was not deleted" in host.run("cluster.sh down -v", code=1, IN_USE="yes")
    host.run("cluster.sh down -v --rmi local", code=1, IN_USE="yes")
    host.run("cluster.sh down -v node3")
    assert not any("volume rm" in each for each in host.changes)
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


@pytest.mark.parametrize(
    ("has_sources", "image", "flag", "builds"),
    [(True, "", "", True), (False, "", "", False), (True, "mine", "", False), (True, "mine", "--build", True)],
)
def test_up_builds_the_image_of_this_checkout(host, has_sources, image, flag, builds):
    host.add_cluster("raftkv")
    if has_sources:
        (host.directory / "raftkv").mkdir()
    host.run(f"cluster.sh up {flag}", IMAGE=image)
    assert host.changes[0].endswith("build node1") == builds


def test_up_starts_the_optional_services_that_are_asked_for_and_resumes_a_backup(host):
    host.add_cluster("raftkv")
    host.run("cluster.sh up", COMPOSE_PROFILES="client-link")
    host.add("raftkv", volumes="continuous-backup")
    (host.directory / "link").touch()
    assert host.run("cluster.sh faults").startswith("not backing up: ")
    host.run("cluster.sh status", code=6)
    host.run("cluster.sh up")
    assert [each.split()[-1] for each in host.changes] == [
        "node3",
        "client-link",
        "status",
        "node3",
        "continuous-backup",
        "client-link",
    ]


def test_restore_goes_to_the_running_cluster(host):
    host.add_cluster("raftkv", is_down=True)
    host.add_cluster("raftkv5", 5)
    assert "raftkv5 is running" in host.run("restore.sh backup.db", "raftkv", code=1)
    assert host.changes == []
    assert "node5: new data is ready" in host.run("restore.sh backup.db")
    assert all(each.startswith(f"{FIVE} -p raftkv5 ") for each in host.changes)


def test_up_keeps_tls_although_the_certificates_are_lost(host):
    host.add_cluster("blue", is_down=True, scheme="https")
    assert "COMPOSE_FILE is not applied" in host.run("cluster.sh up", "blue", COMPOSE_FILE="deploy/compose.yaml")
    assert host.changes == [f"COMPOSE_FILE=deploy/compose.yaml:deploy/compose.tls.yaml -p blue {UP}"]


@pytest.mark.parametrize("lost", [(2, 3), (4, 5), (1, 5)])
@pytest.mark.parametrize("is_down", [False, True])
def test_five_members_stay_five_when_two_are_lost(host, lost, is_down):
    host.add_cluster("blue", 5, is_down, lost)
    assert "blue has the data of 5 members" in host.run("cluster.sh up 3", "blue", code=1)
    host.run("cluster.sh up", "blue")
    assert host.changes == [f"{FIVE} -p blue {UP} node4 node5"]


@pytest.mark.parametrize("is_down", [False, True])
def test_three_members_stay_three_when_one_is_lost(host, is_down):
    host.add_cluster("blue", 3, is_down, lost=[1])
    assert "blue has the data of 3 members" in host.run("cluster.sh up 5", "blue", code=1)
    assert host.changes == []


def test_files_that_do_not_name_the_project_are_not_needed_for_faults(host):
    host.add_cluster("raftkv")
    (host.directory / "compose.override.yaml").write_text("services: {node5: {}}")
    killed, note = host.run("cluster.sh kill 1", COMPOSE="false", COMPOSE_FILE="shop.yaml").splitlines()
    assert killed == "node1 killed"
    assert "COMPOSE_FILE is not applied" in note


@pytest.mark.parametrize("is_down", [False, True])
def test_up_without_a_size_takes_the_only_cluster(host, is_down):
    host.add_cluster("raftkv5", 5, is_down)
    host.run("cluster.sh up")
    assert host.changes == [f"{FIVE} -p raftkv5 {UP} node4 node5"]


@pytest.mark.parametrize("line", ["cluster.sh up", "cluster.sh start", "restore.sh backup.db"])
def test_the_files_and_variables_of_a_plain_compose_are_used_or_nothing_changes(host, line):
    host.add_cluster("raftkv", lost=[3])
    (host.directory / "files").write_text("deploy/compose.yaml,ssd.yaml")
    (host.directory / "labels").write_text("raftkv.variable.RAFTKV_PORT_3=4003\n")
    assert "Compose rejects the files of raftkv" in host.run(line, code=1)
    (host.directory / "ssd.yaml").touch()
    assert "put the data of node1 into raftkv_ssd1" in host.run(line, code=1, VOLUME="raftkv_ssd")
    assert (host.changes, host.env.exists()) == ([], False)
    host.run(line)
    as_started = "RAFTKV_PORT_3=4003 COMPOSE_FILE=deploy/compose.yaml:ssd.yaml -p raftkv "
    assert {each[: len(as_started)] for each in host.changes} == {as_started}


@pytest.mark.parametrize("line", ["cluster.sh up", "restore.sh backup.db"])
def test_data_that_the_files_do_not_use_is_not_left_behind(host, line):
    host.add_cluster("raftkv", is_down=True, volume="ssd")
    assert "has data in raftkv_ssd1 raftkv_ssd2 raftkv_ssd3" in host.run(line, code=1)
    assert host.changes == []
    host.run(line, VOLUME="raftkv_ssd")


# --- .env -------------------------------------------------------------------------------------------------------------


def test_each_cluster_keeps_its_own_settings_until_its_data_is_deleted(host):
    three = {"RAFTKV_PORT_3": "4003", "RAFTKV_ROOT_PASSWORD_FILE": "/a"}
    host.run("cluster.sh up", **three)
    host.run("cluster.sh down")
    assert host.current == three
    assert "raftkv5 gets no root password, unlike raftkv" in host.run("cluster.sh up 5")
    assert host.current == {"COMPOSE_FILE": "deploy/compose.5.yaml"}
    assert host.run("cluster.sh down").endswith("deploy/cluster.sh up 5\n")
    host.run("cluster.sh up 3")
    assert host.current == three
    host.run("cluster.sh down -v")
    assert host.current == {}
    host.run("cluster.sh down -v", "raftkv5")
    assert host.env.read_text() == ""


def test_a_name_of_its_own_is_remembered(host):
    host.run("cluster.sh up 5", "blue")
    assert host.current == {"COMPOSE_PROJECT_NAME": "blue", "COMPOSE_FILE": "deploy/compose.5.yaml"}
    assert host.run("cluster.sh name") == "blue\n"
    host.run("cluster.sh down")
    host.run("cluster.sh up")
    assert host.changes[-1] == f"{FIVE} -p blue {UP} node4 node5"


def test_a_remembered_name_counts_only_with_its_own_files(host):
    host.run("cluster.sh up", "blue")
    host.run("cluster.sh down -v", COMPOSE_FILE="deploy/compose.5.yaml")
    assert "-p raftkv5 " in host.changes[-1]


def test_the_default_cluster_gets_its_settings_back_when_another_is_deleted(host):
    host.run("cluster.sh up", RAFTKV_ROOT_PASSWORD_FILE="/a")
    host.run("cluster.sh down")
    host.run("cluster.sh up", "scratch")
    host.run("cluster.sh down -v", "scratch")
    assert host.current == {"RAFTKV_ROOT_PASSWORD_FILE": "/a"}


def test_up_after_down_returns_to_three_members_that_have_data(host):
    host.add_cluster("raftkv", is_down=True)
    host.run("cluster.sh up 5")
    host.run("cluster.sh down")
    host.run("cluster.sh up")
    assert (host.changes[-1], host.current) == (f"-p raftkv {UP}", {})


@pytest.mark.parametrize("line", ["cluster.sh down -v", "restore.sh backup.db"])
def test_another_cluster_than_that_of_plain_compose_is_not_overwritten_unasked(host, line):
    host.run("cluster.sh up 5")
    host.run("cluster.sh down")
    host.add_cluster("raftkv")
    assert "there are several clusters" in host.run(line, code=1)
    assert host.run("cluster.sh name") == "raftkv\n"


@pytest.mark.parametrize("lines", [["remember"], ["up"], ["down", "up"]], ids=" ".join)
def test_the_settings_of_an_earlier_release_are_taken_over(host, lines):
    host.add_cluster("raftkv5", 5)
    labels = ("PORT_3=4003", "PORT_4=", "ROOT_PASSWORD_FILE=/a", "REPLACE_LOST_MEMBER=false")
    (host.directory / "labels").write_text("".join(f"raftkv.variable.RAFTKV_{each}\n" for each in labels))
    for line in lines:
        host.run(f"cluster.sh {line}")
    variables = {"RAFTKV_PORT_3": "4003", "RAFTKV_ROOT_PASSWORD_FILE": "/a"}
    assert host.current == {"COMPOSE_FILE": "deploy/compose.5.yaml", **variables}
    assert (host.changes == []) == (lines == ["remember"])


def test_down_and_up_bring_toxiproxy_back_unless_up_has_left_it_out(host):
    direct = "deploy/compose.yaml:deploy/compose.direct.yaml"
    host.add_cluster("raftkv")
    (host.directory / "files").write_text(direct.replace(":", ","))
    host.run("cluster.sh down")
    host.run("cluster.sh up")
    assert host.current == {}
    host.run("cluster.sh up", COMPOSE_FILE=direct)
    host.run("cluster.sh down")
    assert host.current == {"COMPOSE_FILE": direct}


def test_data_in_directories_is_not_left_behind(host):
    host.run("cluster.sh up", VOLUME="/ssd", MOUNTED="/ssd")
    host.run("cluster.sh down", MOUNTED="/ssd")
    assert "put the data of node1 into raftkv_data1" in host.run("cluster.sh up", code=1)
    host.run("cluster.sh up", VOLUME="/ssd", MOUNTED="/ssd")


def test_data_in_directories_that_an_earlier_release_has_recorded_is_not_left_behind(host):
    (host.directory / "old-mounts").write_text('node1||[{"Type":"bind","Source":"/ssd1"}] null {}\n')
    (host.directory / "old-start").write_text("docker compose -f ssd.yaml up -d --wait\n")
    assert host.run("cluster.sh up", code=1).endswith("\n  docker compose -f ssd.yaml up -d --wait\n")
    host.run("cluster.sh up", VOLUME="/ssd")
    assert host.changes == [f"-p raftkv {UP}", "volume rm raftkv_data-is-elsewhere"]


def test_a_variable_that_is_set_now_replaces_the_remembered_one(host):
    host.run("cluster.sh up", RAFTKV_PORT_2="4002", RAFTKV_PORT_3="4003", RAFTKV_COMPILED="0")
    host.run("cluster.sh up", RAFTKV_PORT_2="", RAFTKV_PORT_3="5003")
    assert host.current == {"RAFTKV_PORT_3": "5003", "RAFTKV_COMPILED": "0"}
    (host.directory / "deploy/.env").write_bytes(b"\xef\xbb\xbfexport RAFTKV_PORT_3=6003\r\n")
    host.run("cluster.sh up --build")
    assert host.current == {}


def test_an_empty_line_of_the_user_does_not_drop_the_password(host):
    (host.directory / "deploy/.env").write_text('RAFTKV_ROOT_PASSWORD_FILE="" # none yet\n')
    host.run("cluster.sh up", RAFTKV_ROOT_PASSWORD_FILE="/a")
    host.run("cluster.sh up")
    assert host.current == {"RAFTKV_ROOT_PASSWORD_FILE": "/a"}


def test_no_secret_is_written(host):
    names = ("RAFTKV_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD", "RAFTKV_GRAFANA_PASSWORD")
    host.run("cluster.sh up", **dict.fromkeys(names, "sesame"))
    assert "sesame" not in host.env.read_text()


@pytest.mark.parametrize("is_link", [False, True])
def test_the_lines_of_the_user_and_the_mode_of_the_file_stay(host, is_link):
    own = b"\xef\xbb\xbfA='a # b'\r\n\r\n# caf\xe9\nB=\"$A\""
    file = host.directory / "mine" if is_link else host.env
    file.write_bytes(own)
    file.chmod(0o600)
    if is_link:
        host.env.symlink_to(file)
    host.run("cluster.sh up 5")
    file.write_bytes(file.read_bytes().replace(b"raftkv5\n", b"raftkv5\r\n") + b"C=later\n")
    host.run("cluster.sh up")
    assert host.changes[-1].startswith(FIVE)
    host.run("cluster.sh down -v")
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (own + b"\nC=later\n", 0o600)
    assert host.env.is_symlink() == is_link


def test_a_value_of_several_lines_changes_nothing(host):
    assert "must be one line" in host.run("cluster.sh up", code=2, RAFTKV_SETTINGS="a\nb")
    assert (host.changes, host.env.exists()) == ([], False)


def test_the_cluster_starts_although_the_file_cannot_be_written(host):
    host.env.mkdir()
    assert ".env cannot be written" in host.run("cluster.sh up 5")
    assert "now means" not in host.run("cluster.sh remember", code=1)


@pytest.mark.parametrize("given", ["", "prod.env"])
def test_the_env_files_of_the_user_are_not_replaced(host, given):
    spy = host.directory / "spy"
    spy.write_text('#!/bin/sh\necho "$*" >>spied\nexec ./docker compose "$@"\n')
    spy.chmod(0o755)
    host.run("cluster.sh up", COMPOSE="./spy", COMPOSE_ENV_FILES=given)
    assert ("--env-file" in (host.directory / "spied").read_text()) == (not given)


@pytest.mark.docker
@pytest.mark.parametrize("own", ["", "COMPOSE_PROJECT_NAME=raftkv\nCOMPOSE_FILE=compose.yaml\nRAFTKV_PORT_1=1"])
def test_compose_reads_what_up_has_written(host, own):
    command = compose_command()
    if command is None:
        pytest.skip("`docker compose` is not installed")
    host.env.write_text(own)
    path = "/a b/$x ${y} #z 'q' \"d\" \\n & = é\\"
    real = {"REAL_COMPOSE": " ".join(command)}
    host.run("cluster.sh up 5", RAFTKV_ROOT_PASSWORD_FILE=path, RAFTKV_PORT_1="4001", **real)
    assert as_compose_reads(command, (), host.directory)["services"]["node1"]["ports"][0]["published"] == "4001"
    host.run("cluster.sh up", **real)
    read = as_compose_reads(command, (), host.directory)
    assert read["name"] == "raftkv5"
    assert read["services"]["node5"]["volumes"][1]["source"] == path.replace("$", "$$")
    assert read["services"]["node1"]["ports"][0]["published"] == ("1" if own else "4001")


# --- other verbs ------------------------------------------------------------------------------------------------------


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
    host.run(f"cluster.sh raftkv {given}")
    assert host.changes == [f"raftkv/node1 {program} {passed or given}" for program in ("etcdctl", "raftkv")]


@pytest.mark.parametrize("command", ["faults", "status"])
def test_each_fault_is_listed_with_the_command_that_undoes_it(host, command):
    host.add_cluster("raftkv", 5, lost=[2, 3, 4, 5])
    host.add("raftkv", "node4", state="restarting")
    host.add("raftkv", "node2", state="paused")
    host.add("raftkv", "node3", state="exited")
    host.add("raftkv", "client-link")
    link = ("cut, drops responses", "no fault", "delayed by 5 ms each way")
    lines = (f"{n}  http://127.0.0.1:247{n} -> http://node{n}:2379  {each}\n" for n, each in enumerate(link, 1))
    (host.directory / "link").write_text("".join(lines) + "so far: 1 connection cut\n")
    assert host.run(f"cluster.sh {command}").splitlines()[-6:] == [
        "removed: node5. To undo: deploy/cluster.sh start",
        "stopped: node3. To undo: deploy/cluster.sh start",
        "paused: node2. To undo: deploy/cluster.sh resume",
        "restarting: node4. To see why: deploy/cluster.sh logs",
        "client-link: node1 (cut, drops responses) node3 (delayed by 5 ms each way). To undo: deploy/cluster.sh heal",
        "cut: node1-node2. To undo: deploy/cluster.sh heal",
    ]


def test_logs_take_members_by_number(host):
    host.add_cluster("raftkv")
    assert "there is no member '9'" in host.run("cluster.sh logs 9", code=2)
    host.run("cluster.sh logs")
    host.run("cluster.sh logs -f 2 toxiproxy")
    assert host.changes == ["-p raftkv logs", "-p raftkv logs -f node2 toxiproxy"]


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
