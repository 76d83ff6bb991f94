"""deploy/cluster.sh: the README's commands and the other faults, from a checkout that only its owner may read.

`make smoke` runs these tests after it has built the image.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import urllib.request

import pytest

from chaos.checkers.verdict import Result
from raftkv.client import Client, EtcdError
from tests.e2e.deploy.compose_support import DEPLOY, skip_without_docker
from tests.support.processes import clean_environment, free_port
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]
PATIENCE_S = 90
CHAOS = (sys.executable, "-m", "chaos", "--compose", "--seed=1", "--output=json")


def readme_commands():
    """Each command of the first block, with the output that is shown for it."""
    block = (DEPLOY.parent / "README.md").read_text().split("```")[1]
    steps = [step.splitlines() for step in block.split("\n$ ")[1:]]
    return [(command.partition("#")[0].strip(), output) for command, *output in steps]


class Checkout:
    """Has its own project and ports, so that a developer's cluster is left alone."""

    def __init__(self, directory, size):
        self.directory, self.size = directory, size
        self.ports = [free_port() for _ in range(size)]
        self.environment = clean_environment() | {
            "RAFTKV_SETTINGS": "none",
            "COMPOSE_PROJECT_NAME": f"raftkv-faults-{os.getpid()}",
            **{f"RAFTKV_PORT_{number}": str(port) for number, port in enumerate(self.ports, 1)},
            **{f"RAFTKV_{name}_PORT": str(free_port()) for name in ("TOXIPROXY", "PROMETHEUS", "GRAFANA")},
        }

    def run(self, line):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run(("bash", "-c", line), cwd=self.directory, env=self.environment, text=True, **streams)

    def cluster(self, words, code=0):
        done = self.run(f"deploy/cluster.sh {words}")
        assert done.returncode == code, done.stdout
        return done.stdout.strip()

    def client(self, number):
        return Client(f"127.0.0.1:{self.ports[number - 1]}", timeout=2)

    def serves(self, number):
        try:
            with self.client(number) as client:
                client.get("any")
        except EtcdError:
            return False
        return True

    def wait_serving(self, *numbers):
        wait_until("they serve", lambda: all(map(self.serves, numbers or range(1, self.size + 1))), PATIENCE_S)

    def toxics(self):
        url = f"http://127.0.0.1:{self.environment['RAFTKV_TOXIPROXY_PORT']}/proxies"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
            return [toxic for proxy in json.load(response).values() for toxic in proxy["toxics"]]

    def keys(self):
        self.wait_serving()
        with self.client(1) as client:
            return [kv.key for kv in client.with_timeout(PATIENCE_S).range(prefix="")]


@pytest.fixture(scope="module", params=[3, 5], ids=["three", "five"])
def checkout(request, tmp_path_factory):
    skip_without_docker()
    directory = tmp_path_factory.mktemp("checkout")
    sources = ("deploy", "raftkv", "pyproject.toml", "README.md", "LICENSE")
    subprocess.run(("cp", "-r", *sources, directory), cwd=DEPLOY.parent, umask=0o027, check=True)
    if os.getuid() == 0:
        subprocess.run(("chown", "-R", "1000:1000", directory), check=True)
    checkout = Checkout(directory, request.param)
    try:
        done = checkout.run(readme_commands()[0][0] + (" 5" if checkout.size == 5 else ""))
        assert done.returncode == 0, done.stdout
        assert ",".join(f"127.0.0.1:{port}" for port in checkout.ports) in done.stdout
        yield checkout
    finally:
        checkout.cluster("down -v -t 1")


@pytest.mark.parametrize("etcdctl", ["etcdctl", "deploy/cluster.sh etcdctl"])
def test_the_readme_works_as_typed(checkout, etcdctl):
    if etcdctl == "etcdctl" and shutil.which("etcdctl") is None:
        pytest.skip("needs etcdctl on PATH")
    for command, shown in readme_commands()[1:]:
        line = command.replace(":22379", f":{checkout.ports[1]}")
        if etcdctl == "etcdctl":
            line = re.sub("^etcdctl (?!--endpoints)", f"etcdctl --endpoints=127.0.0.1:{checkout.ports[0]} ", line)
        line = re.sub("^etcdctl", etcdctl, line)

        def works(line=line, shown=shown):
            done = checkout.run(line)
            print(f"$ {line}\n{done.stdout}")
            if shown and shown[0].startswith("Error"):
                return done.returncode != 0 and "Error: " in done.stdout
            names = [f'"node{number}"' for number in range(1, checkout.size + 1)] if " query " in line else []
            return done.returncode == 0 and all(text in done.stdout for text in (*shown, *names))

        wait_until(command, works, PATIENCE_S)


def test_a_split_leaves_only_the_majority_serving(checkout):
    minority, links = ("1", 2) if checkout.size == 3 else ("1,node2", 6)
    assert checkout.cluster(f"split {minority}").count("-") == links
    checkout.wait_serving(3)
    assert not checkout.serves(1)
    wait_until(
        "it names the new leader", lambda: re.match("node[2-5]", checkout.run("deploy/cluster.sh leader").stdout)
    )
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


def test_chaos_checks_the_cluster_and_leaves_its_keys_alone(checkout, tmp_path):
    wait_until("a put works", lambda: checkout.run("deploy/cluster.sh etcdctl put mine 1").stdout == "OK\n", PATIENCE_S)
    before = checkout.keys()
    command = (*CHAOS, "--seconds=8", "--faults=partition,kill", f"--report={tmp_path}/report.html")
    done = subprocess.run(command, cwd=DEPLOY.parent, env=checkout.environment, capture_output=True, text=True)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert report["timeline"]
    assert [each for each in report["verdicts"] if each["result"] == Result.FAILED] == []
    assert "<svg" in (tmp_path / "report.html").read_text()
    assert checkout.keys() == before


def test_interrupted_chaos_heals(checkout, tmp_path):
    command = (*CHAOS, "--faults=partition", "--workloads=register", f"--report={tmp_path}/report.html")
    with subprocess.Popen(command, cwd=DEPLOY.parent, env=checkout.environment) as chaos:
        try:
            wait_until("a link is cut", checkout.toxics, PATIENCE_S)
        finally:
            chaos.terminate()
    assert chaos.returncode == 130
    assert checkout.toxics() == []
    checkout.wait_serving()
