"""deploy/smoke.sh: runs it for every kind of cluster with Docker. Without Docker it must say so."""

from __future__ import annotations

import os
import re
import shutil
import subprocess

import pytest

from tests.e2e.deploy.compose_support import DEPLOY, skip_without_docker

SMOKE = DEPLOY / "smoke.sh"
MINUTES = 20


def smoke(*words: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ("bash", SMOKE, *words), capture_output=True, text=True, timeout=60 * MINUTES, env=os.environ | environment
    )


@pytest.mark.slow
@pytest.mark.timeout(60 * MINUTES)
@pytest.mark.docker
@pytest.mark.parametrize("words", [("3",), ("5",), ("3", "--tls")], ids=" ".join)
def test_smoke(words: tuple[str, ...]) -> None:
    skip_without_docker()
    done = smoke(*words)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[-1].startswith("smoke: PASSED in ")


def smoke_with_failing_compose(directory, failing, *words):
    """Compose only logs its arguments to compose.log, and fails for one subcommand."""
    compose = directory / "compose"
    compose.write_text(f'#!/bin/sh\necho "$*" >>"$0.log"\ncase " $* " in *" {failing} "*) exit 3 ;; esac\n')
    compose.chmod(0o755)
    return smoke(*words, DOCKER="true", COMPOSE=str(compose), TMPDIR=str(directory))


def test_volumes_of_an_interrupted_run_are_deleted_before_the_start(tmp_path):
    smoke_with_failing_compose(tmp_path, "up", "3")
    before_up, _ = (tmp_path / "compose.log").read_text().split(" up ")
    assert "-p raftkv-smoke -f compose.yaml down -v " in before_up


@pytest.mark.parametrize(
    ("failing", "reason"),
    [
        ("down", "the cluster of an earlier run cannot be deleted"),
        ("up", "the containers do not come up"),
        ("cp", "there are no certificates for clients"),
    ],
)
def test_the_last_line_of_a_failure_says_why(tmp_path, failing, reason):
    done = smoke_with_failing_compose(tmp_path, failing, "3", "--tls")
    assert (done.returncode, done.stderr.splitlines()[-1]) == (1, f"smoke: FAILED: {reason}")


def test_an_unexpected_failure_names_the_command(tmp_path):
    (tmp_path / "touch").symlink_to(shutil.which("false"))
    done = smoke("3", DOCKER="true", COMPOSE="true", TMPDIR=str(tmp_path), PATH=f"{tmp_path}:{os.environ['PATH']}")
    assert done.returncode == 1
    assert re.fullmatch(r"smoke: FAILED: line \d+: exit code 1 of: touch .*", done.stderr.splitlines()[-1])


def test_missing_docker_is_reported() -> None:
    done = smoke("3", DOCKER="false", COMPOSE="false")
    assert done.returncode == 2
    assert done.stderr == "smoke: cannot run here: no Docker daemon responds (docker info)\n"


def test_invalid_argument_prints_usage() -> None:
    done = smoke("4", DOCKER="false")
    assert done.returncode == 2
    assert "deploy/smoke.sh [3|5] [--tls]" in done.stdout
    assert "SMOKE_BASE_PORT" in done.stdout


@pytest.mark.parametrize(
    ("words", "docker", "code", "message"),
    [
        ("frob", "true", 2, "unknown command 'frob'"),
        ("up 4", "true", 2, "up takes 3 or 5"),
        ("kill", "true", 2, "kill needs a member"),
        ("isolate leader", "true", 1, "there is no cluster. Start one"),
        ("up", "false", 1, "no Docker daemon responds"),
    ],
)
def test_cluster_script_says_what_is_wrong(words, docker, code, message):
    environment = os.environ | {"DOCKER": docker, "COMPOSE": "false"}
    done = subprocess.run((DEPLOY / "cluster.sh", *words.split()), capture_output=True, text=True, env=environment)
    assert done.returncode == code
    assert done.stderr.startswith(f"cluster: {message}")
