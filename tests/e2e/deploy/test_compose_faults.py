"""The README's first screen and the faults of deploy/cluster.sh: behind a proxy, in a checkout closed to other users.

`make smoke` runs these tests after it has built the image.
"""

import json
import os
import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from tests.e2e.deploy.checkout import CHAOS, COMPOSE_WAIT_S, DIRECT, Checkout, copy_sources
from tests.e2e.deploy.compose_support import DEPLOY, skip_without_docker
from tests.support.etcd_tools import distro_program
from tests.support.manual import examples, section
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]


def first_screen():
    text, marker, _ = section("README.md").partition("<!-- first screen: end -->")
    assert marker
    return text


def behind_a_proxy(directory):
    """The user's settings for Docker, with a proxy that refuses connections. Docker passes it to all containers."""
    own = Path(os.environ.get("DOCKER_CONFIG", Path.home() / ".docker"))
    found = {file.name: file for file in own.glob("*")}
    settings = json.loads(found.pop("config.json").read_text()) if "config.json" in found else {}
    for name, file in found.items():
        (directory / name).symlink_to(file)
    proxies = dict.fromkeys(("httpProxy", "httpsProxy", "allProxy"), "http://127.0.0.1:9")
    (directory / "config.json").write_text(json.dumps(settings | {"proxies": {"default": proxies}}))
    return str(directory)


@pytest.fixture(scope="module", params=[3, 5], ids=["three", "five"])
def fresh_checkout(request, tmp_path_factory):
    skip_without_docker()
    directory = tmp_path_factory.mktemp("checkout")
    copy_sources(directory)
    checkout = Checkout(directory, request.param)
    checkout.environment["DOCKER_CONFIG"] = behind_a_proxy(tmp_path_factory.mktemp("docker"))
    try:
        yield checkout
    finally:
        checkout.cluster("down -v -t 1")


@pytest.fixture
def checkout(fresh_checkout):
    """With a running cluster, whose `up` ran while another program had the port of Prometheus."""
    checkout = fresh_checkout
    if not checkout.started:
        checkout.run(f"{checkout.compose} stop prometheus")
        with socket.create_server(("127.0.0.1", int(checkout.environment["RAFTKV_PROMETHEUS_PORT"]))):
            checkout.started = checkout.cluster(f"up {checkout.size}")
    return checkout


def as_typed(checkout, command, etcdctl):
    """The README's command for this checkout's ports and size, and for this etcdctl."""
    command = command.replace("docker compose", checkout.compose)
    if checkout.size == 5:
        command = command.replace("cluster.sh up", "cluster.sh up 5")
    command = command.replace(":22379", f":{checkout.ports[1]}")
    if "cluster.sh" not in etcdctl:
        command = re.sub("^etcdctl (?!--endpoints)", f"etcdctl --endpoints=127.0.0.1:{checkout.ports[0]} ", command)
    return re.sub("^etcdctl", etcdctl, command)


def pattern_of(checkout, shown):
    """Measurements vary, each etcdctl has its own words for a timeout, and five members have more links to cut."""
    if shown.startswith("Error: "):
        return f"({re.escape(shown)}|Error: .* did not respond in time)$"
    if "=>" in shown:
        return re.escape(shown.partition("=>")[0]) + r"=> \d[\d.e-]*$"
    shown = shown.replace(":9090", f":{checkout.environment['RAFTKV_PROMETHEUS_PORT']}")
    return re.escape(shown) + ("" if shown.startswith("cut:") else "$")


@pytest.mark.parametrize("has_etcdctl", [True, False], ids=["etcdctl", "no-etcdctl"])
def test_the_readme_works_as_typed(fresh_checkout, has_etcdctl, tmp_path):
    etcdctl = "deploy/cluster.sh etcdctl"
    assert f"type `{etcdctl}` in its place" in first_screen()
    if has_etcdctl:
        etcdctl = shutil.which("etcdctl") or str(distro_program("etcdctl", tmp_path))
    type_first_screen(fresh_checkout, etcdctl)


def type_first_screen(checkout, etcdctl):
    """From no containers and no data, each command once, right after the one before."""
    assert "`deploy/cluster.sh up 5`" in first_screen()
    run, test, *steps = examples(first_screen())
    assert run.command.startswith("make run ")
    assert test.command.startswith("make test ")
    if checkout.members():
        checkout.cluster("down -v -t 1")
    checkout.started, members = "", set()
    for command, output in steps:
        shown = output.splitlines()
        done = checkout.run(as_typed(checkout, command, etcdctl))
        print(f"$ {command}\n{done.stdout}")
        assert (done.returncode != 0) == any(line.startswith("Error") for line in shown), command
        for line in shown:
            assert line == "..." or re.search(f"^{pattern_of(checkout, line)}", done.stdout, re.MULTILINE), command
        members |= checkout.members()
    assert len(members) == checkout.size, "a member was recreated"


def test_up_names_the_endpoints_and_the_port_that_prometheus_got(checkout):
    assert ",".join(f"127.0.0.1:{port}" for port in checkout.ports) in checkout.started
    moved = re.search(r"^prometheus +(http://\S+) .*RAFTKV_PROMETHEUS_PORT", checkout.started, re.MULTILINE)
    assert moved, checkout.started
    with DIRECT.open(f"{moved[1]}/api/v1/query?query=sum(up{{job='etcd'}})") as response:
        assert json.load(response)["data"]["result"][0]["value"][1] == str(checkout.size)


def test_a_plain_compose_in_another_shell_means_the_same_cluster(checkout):
    before = checkout.members()
    done = checkout.run("env $(compgen -e | sed -nE 's/^(RAFTKV_|COMPOSE_).*/-u &/p') docker compose up -d --wait")
    assert done.returncode == 0, done.stdout
    assert checkout.members() == before
    checkout.cluster("status")


@pytest.mark.parametrize("fresh_checkout", [3], ids=["three"], indirect=True)
def test_a_split_leaves_only_the_majority_serving(checkout):
    """test_compose_manual.py splits five members."""
    assert checkout.cluster("split 2,node3") == "cut: node1-node2, node1-node3"
    checkout.wait_serving(3)
    assert not checkout.serves(1)
    wait_until("it names the new leader", lambda: re.match("node[23]", checkout.run("deploy/cluster.sh leader").stdout))
    checkout.cluster("heal")
    checkout.wait_serving()


def test_faults_add_up_until_they_are_healed(checkout):
    assert "there is no member '9'" in checkout.cluster("isolate 1 9", code=2)
    assert "there is no member '9'" in checkout.cluster("kill 1 9", code=2)
    checkout.cluster("delay 10ms 2 3")
    checkout.cluster("cut 2 1")
    assert checkout.cluster("delay 20ms 2 3") == "cut: node1-node2\ndelayed by 20 ms each way: node2-node3"
    assert checkout.cluster("faults").endswith("deploy/cluster.sh heal")
    checkout.cluster("heal")
    assert checkout.toxics() == []
    assert checkout.cluster("faults") == "no faults"


def test_chaos_checks_the_cluster_and_leaves_its_keys_alone(checkout):
    wait_until(
        "a put works", lambda: checkout.run("deploy/cluster.sh etcdctl put mine 1").stdout == "OK\n", COMPOSE_WAIT_S
    )
    before = checkout.keys()
    checkout.chaos()
    assert "<svg" in (checkout.directory / "report.html").read_text()
    assert checkout.keys() == before


def test_interrupted_chaos_heals(checkout, tmp_path):
    command = (*CHAOS, "--faults=partition", "--workloads=register", f"--report={tmp_path}/report.html")
    with subprocess.Popen(command, cwd=DEPLOY.parent, env=checkout.environment) as chaos:
        try:
            wait_until("a link is cut", checkout.toxics, COMPOSE_WAIT_S)
        finally:
            chaos.terminate()
    assert chaos.returncode == 130
    assert checkout.toxics() == []
    checkout.wait_serving()
