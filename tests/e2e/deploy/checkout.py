"""A copy of the checkout, in which tests type the commands of Compose and of deploy/cluster.sh."""

import json
import os
import shutil
import subprocess
import sys
import urllib.request

from chaos.checkers.verdict import Result
from raftkv.client import Client, EtcdError
from tests.e2e.deploy.compose_support import DEPLOY
from tests.support.processes import clean_environment, free_port
from tests.support.waiting import wait_until

CHAOS = (sys.executable, "-m", "chaos", "--compose", "--seed=1", "--output=json")
CALL_EXPIRES_S = 2
COMPOSE_WAIT_S = 90
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def copy_sources(directory, docker="docker", must_build=False):
    """Copies them so that other users cannot read them, and builds the image if there is none.

    The package is then removed, or each `up` would build an image with the label of its test's project.
    """
    sources = ("compose.yaml", "deploy", "raftkv", "pyproject.toml", "README.md", "LICENSE")
    subprocess.run(("cp", "-r", *sources, directory), cwd=DEPLOY.parent, umask=0o027, check=True)
    if os.getuid() == 0:
        subprocess.run(("chown", "-R", "1000:1000", directory), check=True)
    if (
        must_build
        or subprocess.run(f"{docker} image inspect raftkv:local$MYPYC_OPT_LEVEL >/dev/null", shell=True).returncode
    ):
        subprocess.run((docker, "compose", "build"), cwd=directory, check=True)
    shutil.rmtree(directory / "raftkv")


class Checkout:
    """Has its own project and ports, so that a developer's cluster is left alone."""

    docker = "docker"

    def __init__(self, directory, size):
        self.directory, self.size = directory, size
        self.compose = f"{self.docker} compose{' -f deploy/compose.5.yaml' if size == 5 else ''}"
        self.started = ""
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

    def output(self, line, code=0):
        done = self.run(line)
        assert done.returncode == code, f"{line}\n{done.stdout}"
        return done.stdout.strip()

    def cluster(self, words, code=0):
        return self.output(f"deploy/cluster.sh {words}", code)

    def chaos(self):
        """Checks that a short run passes. Returns its report."""
        command = (*CHAOS, "--seconds=8", "--faults=partition,kill", f"--report={self.directory}/report.html")
        done = subprocess.run(command, cwd=DEPLOY.parent, env=self.environment, capture_output=True, text=True)
        assert done.stdout, done.stderr
        report = json.loads(done.stdout)
        assert report["timeline"]
        assert [each for each in report["verdicts"] if each["result"] == Result.FAILED] == []
        return report

    def members(self):
        """The ids of their running containers."""
        listed = self.run(f'{self.docker} ps --filter "name=^$COMPOSE_PROJECT_NAME-node" --quiet')
        return set(listed.stdout.split())

    def client(self, number):
        return Client(f"127.0.0.1:{self.ports[number - 1]}", timeout=CALL_EXPIRES_S)

    def serves(self, number):
        try:
            with self.client(number) as client:
                client.get("any")
        except EtcdError:
            return False
        return True

    def wait_serving(self, *numbers):
        wait_until("they serve", lambda: all(map(self.serves, numbers or range(1, self.size + 1))), COMPOSE_WAIT_S)

    def toxics(self):
        url = f"http://127.0.0.1:{self.environment['RAFTKV_TOXIPROXY_PORT']}/proxies"
        with DIRECT.open(url) as response:
            return [toxic for proxy in json.load(response).values() for toxic in proxy["toxics"]]

    def keys(self):
        self.wait_serving()
        with self.client(1) as client:
            return [kv.key for kv in client.with_timeout(COMPOSE_WAIT_S).range(prefix="")]
