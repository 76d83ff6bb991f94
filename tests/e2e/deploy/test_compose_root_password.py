"""A Compose cluster with RAFTKV_ROOT_PASSWORD_FILE, which only the command that starts it sets."""

import pytest

from tests.e2e.deploy.compose_support import skip_without_docker
from tests.e2e.deploy.test_compose_started import Started

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]
PASSWORD = "open $esame"
LOGIN = f"--user='root:{PASSWORD}'"


@pytest.fixture
def checkout(tmp_path):
    skip_without_docker()
    started = Started(tmp_path, "secure")
    yield started
    started.cluster("down -v")


def check_secure(checkout):
    for port in checkout.ports:
        get = f"etcdctl --endpoints=127.0.0.1:{port} get greeting"
        checkout.eventually(f"{get} {LOGIN}", "greeting\nhello\n")
        assert "user name is empty" in checkout.cluster(get, 1)


def test_life_of_a_cluster_with_a_root_password(checkout, tmp_path):
    file = tmp_path / "root-password"
    file.write_text(f"\ufeff{PASSWORD}\r\n")
    up = f"{checkout.variables} RAFTKV_ROOT_PASSWORD_FILE={file} deploy/cluster.sh up"
    file.chmod(0o600)
    assert "Permission denied" in checkout.output(up, 1)
    file.chmod(0o644)
    checkout.output(up)
    checkout.cluster(f"etcdctl {LOGIN} put greeting hello")
    check_secure(checkout)
    checkout.eventually("status", "The cluster is healthy")
    assert PASSWORD not in checkout.output(f"docker inspect {' '.join(checkout.members())}") + checkout.cluster("logs")

    for words in ("isolate leader", "heal", "pause 2", "resume", "kill 2", "start"):
        checkout.cluster(words)
    checkout.remove("node3", "data3")
    checkout.cluster("start")
    check_secure(checkout)

    first = f"{checkout.project}-node1-1"
    checkout.output(f"docker exec {first} raftkv {LOGIN} snapshot save backup.db")
    checkout.output(f"docker cp {first}:/var/lib/raftkv/backup.db . && deploy/restore.sh backup.db")
    check_secure(checkout)

    file.unlink()
    checkout.cluster("kill 1 2 3")
    checkout.cluster("start")
    check_secure(checkout)
    checkout.eventually(f"status {LOGIN}", "The cluster is healthy")
