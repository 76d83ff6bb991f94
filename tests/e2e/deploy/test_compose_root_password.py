"""A Compose cluster with RAFTKV_ROOT_PASSWORD_FILE, which only the command that starts it sets."""

import pytest

from tests.e2e.deploy.compose_support import skip_without_docker
from tests.e2e.deploy.test_compose_manual import CONTAINERS, check
from tests.e2e.deploy.test_compose_started import Started
from tests.support.manual import examples, section

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]
PASSWORD = "open $esame"
LOGIN = f"--user='root:{PASSWORD}'"
TLS_FILES = "deploy/compose.yaml:deploy/compose.tls.yaml"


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


def test_the_manual_ends_with_a_login_although_there_are_old_volumes(checkout, tmp_path):
    checkout.start("")
    checkout.cluster("etcdctl put kept value")
    checkout.output("docker compose exec node1 raftkv snapshot save open.db")
    checkout.output("docker compose cp node1:/var/lib/raftkv/open.db .")
    checkout.cluster("down -t 5")
    checkout.environment |= dict(each.split("=") for each in checkout.variables.split())
    text = section(CONTAINERS, "Require a password").replace("~/", "$HOME/").replace("$HOME", str(tmp_path))
    create, configure, up, rejected, accepted = examples(text)
    checkout.output(f"{create.command} && {configure.command}")
    file = tmp_path / "raftkv-secrets/root"
    login = f"--user=root:{file.read_text().strip()}"
    file.write_text(f"\ufeff{file.read_text()}", newline="\r\n")
    for example in (up, rejected, accepted):
        check(checkout, example)

    checkout.output("deploy/restore.sh open.db")
    check(checkout, rejected)
    assert checkout.cluster(f"etcdctl {login} get kept --print-value-only") == "value"

    checkout.cluster(f"etcdctl {login} auth disable")
    checkout.output("RAFTKV_ROOT_PASSWORD_FILE= deploy/cluster.sh up")
    checkout.eventually("etcdctl put greeting hello", "OK")


@pytest.mark.parametrize(
    ("file", "name", "reason"),
    [
        ("members.env", "RAFTKV_ROOT_PASSWORD_FILE", "members.env asks for a root password"),
        ("", "ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD is set for Compose"),
    ],
)
def test_a_password_that_the_members_would_not_get_changes_nothing(checkout, tmp_path, file, name, reason):
    checkout.start("-f deploy/compose.yaml")
    containers = checkout.members()
    if file:
        (tmp_path / file).write_text(f"{name}=/dev/null\n")
    assert reason in checkout.output(f"{'' if file else f'{name}=guessed'} deploy/cluster.sh up", 1)
    assert checkout.members() == containers
    (tmp_path / "members.env").unlink(missing_ok=True)
    checkout.cluster("up")
    checkout.eventually("status", "The cluster is healthy")


def test_chaos_and_the_backup_use_the_certificate_and_the_password(checkout, tmp_path):
    (tmp_path / "root").write_text(f"\ufeff{PASSWORD}\r\n")
    (tmp_path / "root").chmod(0o644)
    files = f"COMPOSE_FILE={TLS_FILES} COMPOSE_PROFILES=continuous-backup"
    checkout.output(f"{checkout.variables} {files} RAFTKV_ROOT_PASSWORD_FILE={tmp_path}/root deploy/cluster.sh up")
    assert checkout.chaos()["security"] == "TLS, as root"
    checkout.eventually("faults", "no faults")
    checkout.output(f"echo new | deploy/cluster.sh etcdctl {LOGIN} user passwd root --interactive=false")
    checkout.output("echo new >root && deploy/cluster.sh up")
    backup = f"docker exec {checkout.project}-continuous-backup-1 raftkv backup"
    assert "the state hashes match" in checkout.output(f"{backup} verify --full .")


@pytest.mark.parametrize("files", ["compose.yaml", TLS_FILES], ids=["plain", "TLS"])
def test_the_manual_resets_a_forgotten_password(checkout, tmp_path, files):
    (tmp_path / "root").write_text(PASSWORD)
    (tmp_path / "root").chmod(0o644)
    checkout.environment |= dict(each.split("=") for each in checkout.variables.split())
    checkout.environment |= {"COMPOSE_FILE": files, "RAFTKV_ROOT_PASSWORD_FILE": str(tmp_path / "root")}
    checkout.cluster("up")
    container = f"{checkout.project}-reset"
    try:
        for example in examples(section(CONTAINERS, "Reset a forgotten password").replace("raftkv-reset", container)):
            check(checkout, example)
    finally:
        checkout.run(f"docker rm -f {container}")
    checkout.eventually("etcdctl --user=root:new-secret put greeting hello", "OK")
    assert "authentication failed" in checkout.run(f"deploy/cluster.sh etcdctl {LOGIN} get greeting").stdout
    assert checkout.cluster("faults") == "no faults"
