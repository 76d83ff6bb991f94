"""Compose on Podman, on a machine that has no `docker`. `deploy/with-docker.sh --podman` sets it up."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.e2e.deploy.checkout import Checkout, copy_sources
from tests.e2e.deploy.test_compose_faults import type_first_screen

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]


class OnPodman(Checkout):
    """With the default project, which the scripts must find by themselves."""

    docker = "podman"

    def __init__(self, directory, programs):
        super().__init__(directory, 3)
        for program in (each for place in os.get_exec_path() for each in Path(place).glob("*")):
            if program.name != "docker" and not (programs / program.name).is_symlink():
                (programs / program.name).symlink_to(program)
        self.environment |= {"PATH": str(programs), "PODMAN_COMPOSE_WARNING_LOGS": "false"}
        del self.environment["COMPOSE_PROJECT_NAME"]

    def members(self):
        return set(self.output("podman ps --filter name=^raftkv-node --quiet").split())

    def volumes(self):
        return self.output("podman volume ls --quiet --filter name=^raftkv").split()


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    if subprocess.run("podman compose version", shell=True, capture_output=True).returncode:
        pytest.skip("needs Podman with Docker's Compose (`.ci/run podman` sets it up)")
    checkout = OnPodman(tmp_path_factory.mktemp("checkout"), tmp_path_factory.mktemp("bin"))
    if checkout.volumes():
        pytest.skip("needs a Podman without a cluster, but it has volumes of raftkv")
    copy_sources(checkout.directory, "podman", must_build=True)  # the image may be of other sources
    yield checkout
    checkout.cluster("down -v -t 1")


def test_the_readme_works_as_typed(checkout):
    type_first_screen(checkout, "deploy/cluster.sh etcdctl")


def test_faults_are_listed_and_chaos_passes(checkout):
    checkout.cluster("up")
    assert checkout.cluster("faults") == "no faults"
    checkout.cluster("kill 1")
    assert checkout.cluster("faults") == "stopped: node1. To undo: deploy/cluster.sh start"
    checkout.cluster("start")
    checkout.chaos()


def test_down_deletes_the_data_only_with_v(checkout):
    checkout.cluster("up")
    checkout.cluster("down -t 5")
    assert "raftkv_data1" in checkout.volumes()
    checkout.cluster("down -v")
    assert checkout.volumes() == []
