"""The images of deploy/Dockerfile, built and run. `make smoke` runs these tests, also where no Docker is installed."""

import json
import os
import subprocess

import pytest

from raftkv.version import RAFTKV_VERSION
from tests.e2e.deploy.compose_support import DEPLOY, skip_without_docker
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]
LOCKED_DOWN = ("--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges")


def docker(*words, check=True):
    done = subprocess.run(("docker", *map(str, words)), capture_output=True, text=True)
    assert done.returncode == 0 or not check, done.stdout + done.stderr
    return done.stdout.strip()


def build(*flags):
    skip_without_docker()
    base = [f"--build-arg=BASE={name}"] if (name := os.environ.get("RAFTKV_BASE")) else []
    level = f"--build-arg=MYPYC_OPT_LEVEL={os.environ.get('MYPYC_OPT_LEVEL', '')}"
    return docker("build", "--quiet", "-f", DEPLOY / "Dockerfile", level, *base, *flags, DEPLOY.parent)


@pytest.fixture(scope="module")
def image():
    return build()


@pytest.fixture(scope="module")
def etcd_image():
    return build("--target=etcd")


@pytest.fixture
def start():
    containers = []

    def start(*words):
        containers.append(docker("run", "--detach", "--network=none", *words))
        return containers[-1]

    yield start
    for container in containers:
        print(subprocess.run(("docker", "logs", container), capture_output=True, text=True).stderr)
        docker("rm", "--force", "--volumes", container)


def start_healthy(start, *words):
    container = start("--health-interval=1s", *LOCKED_DOWN, *words)
    wait_until("it is healthy", lambda: docker("inspect", "-f", "{{.State.Health.Status}}", container) == "healthy", 90)
    return container


def put(container, *command):
    wait_until("a put works", lambda: docker("exec", container, *command, "put", "a", "b", check=False) == "OK", 90)


def test_it_can_be_built_uncompiled(start):
    container = start_healthy(start, build("--build-arg=RAFTKV_COMPILED=0"))
    put(container, "raftkv")
    assert json.loads(docker("exec", container, "raftkv", "version", "-o", "json"))["compiled"] is False


def test_a_build_rejects_other_words_for_compiled():
    with pytest.raises(AssertionError, match="RAFTKV_COMPILED is 'yes': set it to 0 or 1"):
        build("--build-arg=RAFTKV_COMPILED=yes", "--quiet=false")


def test_it_serves_without_root_and_stops_on_sigterm(image, start):
    container = start_healthy(start, image)
    put(container, "raftkv")
    assert docker("exec", container, "id", "-u") == "10001"
    assert docker("exec", container, "ls", "/var/lib/raftkv") == "member"
    versions = json.loads(docker("exec", container, "raftkv", "version", "-o", "json"))
    assert (versions["raftkv"], versions["compiled"]) == (RAFTKV_VERSION, True)
    assert docker("exec", container, "etcdctl", "get", "a") == "a\nb"
    docker("stop", "-t", 60, container)
    assert docker("inspect", "-f", "{{.State.ExitCode}}", container) == "0"


def test_a_container_that_is_no_member_is_healthy(image, start):
    start_healthy(start, image, "link", "serve", "127.0.0.1:2379")


def test_a_member_that_does_not_respond_is_unhealthy(image, start):
    container = start_healthy(start, "--init", image)
    check = ("docker", "exec", "-e", "ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:1", container, "python3")
    done = subprocess.run((*check, "/opt/raftkv/share/healthcheck.py", "/livez"), capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "http://127.0.0.1:1/livez: [Errno 111] Connection refused\n")


def test_both_images_serve_with_grpcio(image, etcd_image, start):
    for container in (
        start_healthy(start, image, "serve", "--rpc-server=grpcio"),
        start(etcd_image, "etcd", "--rpc-server=grpcio"),
    ):
        put(container, "etcdctl")
        assert "cygrpc" in docker("exec", container, "cat", "/proc/1/maps")
        docker("stop", "-t", 60, container)
        assert docker("inspect", "-f", "{{.State.ExitCode}}", container) == "0"


def test_both_images_have_the_exporter_of_traces(image, etcd_image, start):
    flags = ("--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000000")
    for container in (start_healthy(start, image, "serve", *flags), start(etcd_image, "etcd", *flags)):
        put(container, "etcdctl")
        logs = ("docker", "logs", container)
        wait_until(
            "OpenTelemetry finds no collector in the container",
            lambda logs=logs: "StatusCode.UNAVAILABLE" in subprocess.run(logs, capture_output=True, text=True).stderr,
            90,
        )


SETTINGS = {
    "data-dir": "/var/lib/raftkv/other",
    "listen-client-urls": "http://0.0.0.0:4001",
    "advertise-client-urls": "http://localhost:4001",
    "listen-peer-urls": "http://0.0.0.0:4002",
    "listen-metrics-urls": "http://0.0.0.0:4003",
}


@pytest.mark.parametrize("source", ["flags", "flags with an init", "variables", "file"])
def test_settings_override_defaults_and_the_health_check_follows(image, start, tmp_path, source):
    file = tmp_path / "raftkv.yml"
    file.write_text("".join(f"{name}: {value}\n" for name, value in SETTINGS.items()))
    file.chmod(0o644)
    flags = [f"--{name}={value}" for name, value in SETTINGS.items()]
    variables = [f"--env=ETCD_{name.upper().replace('-', '_')}={value}" for name, value in SETTINGS.items()]
    words = {
        "flags": (image, "serve", *flags),
        "flags with an init": ("--init", image, "serve", *flags),
        "variables": (*variables, image),
        "file": (f"--volume={file}:/etc/raftkv.yml:ro", image, "serve", "--config-file=/etc/raftkv.yml"),
    }
    container = start_healthy(start, *words[source])
    put(container, "raftkv", "--endpoints=127.0.0.1:4001")
    assert docker("exec", container, "ls", "/var/lib/raftkv") == "other"


def test_the_drop_in_has_no_settings_of_its_own(etcd_image):
    config = json.loads(docker("inspect", "-f", "{{json .Config}}", etcd_image))
    assert not [each for each in config["Env"] if each.startswith(("ETCD", "RAFTKV"))]
    assert not any(config.get(key) for key in ("User", "Entrypoint", "Volumes", "Healthcheck"))


def test_the_drop_in_serves_saves_and_restores_with_the_commands_of_etcd(etcd_image, start):
    container = start(etcd_image, "etcd", "--data-dir", "/var/lib/etcd")
    put(container, "/usr/local/bin/etcdctl")
    assert docker("exec", container, "etcd", "--version").startswith("etcd Version: 3.7.")
    docker("exec", container, "etcdctl", "snapshot", "save", "/tmp/s.db")
    status = docker("exec", container, "etcdutl", "snapshot", "status", "/tmp/s.db", "-w=json")
    assert json.loads(status)["totalKey"] == 1
    docker("exec", container, "etcdutl", "--data-dir", "/tmp/restored", "snapshot", "restore", "/tmp/s.db")
    assert docker("exec", container, "ls", "/tmp/restored") == "member"
