"""The manual's how-tos for Compose, run as they are printed. Only the project names and the ports differ."""

import re
import secrets
from contextlib import contextmanager

import pytest

from tests.e2e.deploy.checkout import COMPOSE_WAIT_S, Checkout, copy_sources
from tests.e2e.deploy.compose_support import skip_without_docker
from tests.support.etcd_tools import distro_program
from tests.support.manual import blocks, examples, section
from tests.support.processes import free_port
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]
CONTAINERS = "docs/operations/containers.md"
BACKUP = "docs/operations/compose-backup.md"
RECOVERY = "docs/operations/recovery.md"
PARTITIONS = "docs/guide/partitions.md"
PROJECT = re.compile(r"\braftkv5?(?=_data|_clients| serve the)")
CLIENT = re.compile(r"cluster\.sh (etcdctl|status|query)|snapshot save|backup restore|run --rm app")
"""The commands that may be repeated, because their result depends on an election, a scrape or the backup."""
VARYING = r"[\d,]+ bytes|revision \d+|node\d is the leader|=> \d[\d.e-]*"


def read(checkout, page, heading):
    """Returns a section of the manual, with the name of this checkout's project."""
    return PROJECT.sub(checkout.environment["COMPOSE_PROJECT_NAME"], section(page, heading))


def works(checkout, example):
    """Runs a command, and returns whether it ends as the page shows."""
    done = checkout.run(example.command)
    print(f"$ {example.command}\n{done.stdout}")
    should_fail = example.output.startswith("Error: ") or "Faults in force" in example.output
    return (done.returncode != 0) == should_fail and example.shows(done.stdout, VARYING)


def check(checkout, example):
    if CLIENT.search(example.command):
        wait_until(example.command, lambda: works(checkout, example), COMPOSE_WAIT_S)
    else:
        assert works(checkout, example), example.command


def follow(checkout, page, heading):
    for example in examples(read(checkout, page, heading)):
        check(checkout, example)


def own_project(directory, size):
    """Yields a checkout with a new project, and deletes the project afterwards."""
    checkout = Checkout(directory, size)
    checkout.environment["COMPOSE_PROJECT_NAME"] = f"raftkv-manual-{secrets.token_hex(4)}"
    try:
        yield checkout
    finally:
        checkout.cluster("down -v -t 1")


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    skip_without_docker()
    directory = tmp_path_factory.mktemp("checkout")
    copy_sources(directory)
    return directory


@pytest.fixture(scope="module")
def project_of_three(directory):
    yield from own_project(directory, 3)


@pytest.fixture(scope="module")
def project_of_five(directory):
    yield from own_project(directory, 5)


@pytest.fixture
def three(project_of_three):
    """Three running members with the key `greeting`."""
    follow(project_of_three, CONTAINERS, "Compose")
    return project_of_three


def test_an_application_in_another_project_connects(three):
    text = read(three, CONTAINERS, "Connect your application")
    [file] = blocks("yaml", text)
    (three.directory / "compose.app.yaml").write_text(file.replace("raftkv:local", "raftkv:local${MYPYC_OPT_LEVEL:-}"))
    run, get = examples(text)
    as_application = "COMPOSE_PROJECT_NAME=$COMPOSE_PROJECT_NAME-app"
    try:
        check(three, run._replace(command=f"{as_application} {run.command}"))
    finally:
        three.output(f"{as_application} docker compose -f compose.app.yaml down")
    check(three, get)


def break_the_link(checkout, tmp_path):
    first = free_port(6)
    checkout.environment["RAFTKV_LINK_PORTS"] = f"{first}-{first + 5}"
    text = read(checkout, CONTAINERS, "Break a client's connection")
    text = re.sub(r":247(\d)", lambda port: f":{first + int(port[1])}", text)
    text = text.replace("$ etcdctl", f"$ {distro_program('etcdctl', tmp_path)}").replace("Error: ", "...Error: ")
    steps = examples(text)
    for example in steps:
        done = checkout.run(example.command)
        assert example.shows(done.stdout), f"{example.command}\n{done.stdout}"
    checkout.output(steps[1].command)
    assert checkout.cluster("faults").startswith("client-link: node1 (cut). To undo: ")
    checkout.cluster("heal")
    assert checkout.cluster("faults") == "no faults"
    return first


def test_a_test_on_the_host_breaks_the_link(three, tmp_path):
    port = break_the_link(three, tmp_path)
    assert f"link        http://127.0.0.1:{port}" in three.output("COMPOSE_PROFILES= deploy/cluster.sh up")


def test_a_continuous_backup_undoes_a_mistake_and_goes_on(three):
    try:
        follow(three, BACKUP, "Back up continuously")
        assert three.cluster("faults") == "no faults"
        three.cluster("down -t 5")
        three.output("COMPOSE_PROFILES= deploy/cluster.sh up")
        verified = three.output("docker compose exec continuous-backup raftkv backup verify --full .")
        assert "the state hashes match" in verified
        assert verified.count("so it never expires") == 1
    finally:
        three.run("docker compose rm -sf continuous-backup; docker volume rm ${COMPOSE_PROJECT_NAME}_continuous-backup")
        three.run("deploy/cluster.sh remember")


def test_a_backup_on_another_disk_outlives_all_volumes(tmp_path):
    skip_without_docker()
    copy_sources(tmp_path)
    (tmp_path / "compose.override.yaml").write_text('services: {continuous-backup: {volumes: ["./b:/var/lib/raftkv"]}}')
    with contextmanager(own_project)(tmp_path, 3) as checkout:
        checkout.environment["COMPOSE_PROFILES"] = ""
        checkout.output("mkdir -m 777 b && deploy/cluster.sh up && deploy/cluster.sh etcdctl put precious data")
        checkout.cluster("up")  # until the backup has caught up
        checkout.cluster("down -v -t 5")
        checkout.cluster("up")
        restore = "docker compose run --rm -T continuous-backup backup restore . --snapshot=-"
        history = re.search(r"(--history=\S+)  1 key ", checkout.run(f"{restore} >b.db").stdout)[1]
        checkout.output(f"{restore} {history} >b.db")
        checkout.output("deploy/restore.sh b.db")
        assert checkout.cluster("etcdctl get precious") == "precious\ndata"
        assert checkout.cluster("faults") == "no faults"


def test_a_member_that_loses_its_volume_rejoins(three):
    follow(three, CONTAINERS, "Lose a volume")


def test_two_lost_volumes_are_restored_from_the_survivor(three):
    follow(three, RECOVERY, "Lose two volumes under Compose")


def test_a_restore_undoes_the_writes_since_the_backup(three):
    follow(three, BACKUP, "Back up")
    follow(three, BACKUP, "Restore")


def test_five_members_take_over_the_data_of_three(three, project_of_five, tmp_path):
    follow(three, BACKUP, "Back up")
    down, *steps = examples(read(project_of_five, BACKUP, "Move from three members to five"))
    check(three, down)
    for example in steps:
        check(project_of_five, example)
    break_the_link(project_of_five, tmp_path)


def test_a_minority_of_five_is_stale_until_healed_and_a_delay_is_measured(project_of_five):
    five = project_of_five
    follow(five, PARTITIONS, "Split five members")
    wait_until(
        "it names the new leader",
        lambda: re.match("node[3-5]", five.run("deploy/cluster.sh leader").stdout),
        COMPOSE_WAIT_S,
    )
    follow(five, PARTITIONS, "Read from the minority")

    delay, query, heal = examples(read(five, PARTITIONS, "Delay a link"))
    check(five, delay)
    wait_until("the round trip includes the delay", lambda: round_trip_to_node2(five, query) >= 1, COMPOSE_WAIT_S)
    check(five, query)
    check(five, heal)


def round_trip_to_node2(checkout, query):
    """Returns it in seconds, or 0 if Prometheus has no figure yet."""
    found = re.search(r'peer="node2"} => (\S+)', checkout.run(query.command).stdout)
    return float(found[1]) if found else 0
