"""`raftkv statefulset resize` on real members, by hand and as the chart's hook."""

import json
import threading
from contextlib import ExitStack

import pytest

from raftkv.client import Client, PermissionDenied
from raftkv.errors import StartError
from tests.e2e.statefulset.release import STATE, release_of, writing
from tests.e2e.statefulset.support import StatefulSet
from tests.support.cli import run_cli
from tests.support.patience import EXPIRES_S
from tests.support.waiting import wait_until

_EXPIRES = f"--command-timeout={EXPIRES_S}s"


@pytest.fixture
def new_release(tmp_path, monkeypatch):
    with ExitStack() as stack:

        def new(**options):
            return stack.enter_context(release_of(stack.enter_context(StatefulSet(tmp_path, **options)), monkeypatch))

        yield new


def test_to_five_and_back_with_tls_and_a_password(new_release):
    release = new_release(tls=True, password="secret")
    release.install(1)
    sizes = {}
    with writing(release.cluster):
        for size in (3, 5, 3, 1):
            release.upgrade(size)
            sizes[size] = release.members()
            assert sorted(sizes[size]) == [f"kv-{ordinal}" for ordinal in range(size)]
        release.upgrade(3)
    assert set(release.members().values()) & set(sizes[5].values()) == {sizes[1]["kv-0"]}, "an old id has returned"


def test_interrupted_changes(new_release):
    """Helm stops after the first hook, and the change is then repeated or rolled back. The leader dies meanwhile."""
    release = new_release()
    release.install(3)
    cluster, founders = release.cluster, release.members()

    def kill_leader():
        with cluster.client(0, 1, 2) as client:
            leader = wait_until("there is a leader", lambda: client.maintenance.status().leader)
            wait_until("a learner is added", lambda: len(client.members.list()) > 3)
        cluster.kill(next(int(name[-1]) for name, each in founders.items() if each == leader))

    with writing(cluster):
        killer = threading.Thread(target=kill_leader)
        killer.start()
        release.before(5)
        killer.join()
        release.upgrade(3)
        assert release.members() == founders

        release.before(5)
        release.upgrade(5)
        five = release.members()

        release.before(3)
        release.upgrade(5)
        assert set(release.members().items()) & set(five.items()) == set(founders.items())
        assert release.members().keys() == five.keys()


def test_a_member_that_is_down_blocks_only_unsafe_changes(new_release, capsys):
    release = new_release()
    release.install(3)
    cluster, members = release.cluster, release.members()

    cluster.stop(1)
    for size, template, reason in ((5, None, "kv-1 cannot be reached"), (3, "second", "would lose the quorum")):
        with pytest.raises(StartError, match=f"{reason}.*No member was changed"):
            release.before(size, template=template, wait_s=0)
    release.before(3)
    release.after(3)
    assert "3 voting members, but kv-1 cannot be reached" in capsys.readouterr().out

    cluster.start(1)
    cluster.wait_ready()
    cluster.stop(2)  # as after a bad image
    release.before(3, template="second")
    assert release.replicas == 3

    cluster.stop(1, kill=True)
    with pytest.raises(StartError, match="no quorum"):
        release.before(1, _EXPIRES, wait_s=0)
    release.before(3, _EXPIRES)
    assert release.replicas == 3
    release.before(3, _EXPIRES, template="second")
    assert cluster.running == [], "the repair would not reach all pods"
    with pytest.raises(StartError, match="no quorum"):
        release.before(1, _EXPIRES, wait_s=0)
    cluster.set_members(1)  # as after a shrink with --no-hooks
    release.before(3, _EXPIRES)
    release.install(3)
    assert release.members() == members


def test_pods_that_never_ran_may_become_one(new_release):
    """As on a laptop, whose single node takes only one of three pods."""
    release = new_release()
    release.before(3)  # Argo CD runs it before the first sync
    release.apply(3, schedulable=1)
    with pytest.raises(StartError, match="no quorum"):
        release.after(3, _EXPIRES, wait_s=0)
    assert STATE not in release.cluster.config_map

    release.before(1, _EXPIRES)
    release.install(1)
    assert release.cluster.config_map[STATE] == "existing"


def test_requests_for_a_password_tls_or_a_restore_are_not_ignored(new_release, monkeypatch):
    release = new_release()
    release.install(1)
    cluster = release.cluster

    for hook in (release.before, release.after):
        with pytest.raises(StartError, match="pvc://backups/ was not restored"):
            hook(1, "--restored-from=pvc://backups/")

    monkeypatch.setenv("MEMBER_ALLOW_NONE_AUTHENTICATION", "yes")
    monkeypatch.setenv("MEMBER_ETCD_AUTO_TLS", "false")
    for name, value in (("ETCD_ROOT_PASSWORD", "no"), ("ALLOW_NONE_AUTHENTICATION", "no"), ("ETCD_AUTO_TLS", "true")):
        with monkeypatch.context() as patch:
            patch.setenv(f"MEMBER_{name}", value)
            with pytest.raises(StartError, match=f"{name} in extraEnvVarsCM or extraEnvVarsSecret asks for"):
                release.before(1)

    with monkeypatch.context() as patch:
        patch.setenv("RAFTKV_PEER_URL", cluster.pods.peer_url_pattern.replace("http:", "https:"))
        with pytest.raises(StartError, match="TLS cannot be switched"):
            release.before(1, template="second")

    cluster.password = "secret"
    monkeypatch.setenv("MEMBER_ETCD_ROOT_PASSWORD", "secret")
    with pytest.raises(StartError, match="cannot read the password"):
        release.before(1, template="second", wait_s=0)
    cluster.password_file.write_text("secret\n")
    release.before(1)
    cluster.config_map["ETCD_INITIAL_ROOT_PASSWORD_FILE"] = str(cluster.password_file)
    cluster.stop(0)
    release.install(1)
    with Client(cluster.client_url(0)) as anyone, pytest.raises(PermissionDenied):
        anyone.put("key", "value")
    assert list(release.members()) == ["kv-0"]

    cluster.password_file.write_text("another")
    with pytest.raises(StartError, match="root's present password"):
        release.before(3)
    release.before(1)  # this change may correct the Secret


def test_other_claims_need_a_new_statefulset(new_release):
    release = new_release()
    release.install(1)
    with pytest.raises(StartError, match="--cascade=orphan"):
        release.before(3, "--claim-hash=40Gi")
    assert list(release.members()) == ["kv-0"]
    release.replicas = None  # its pod runs on
    release.before(1, "--claim-hash=40Gi")
    assert release.cluster.running == [0]


def test_another_name_would_be_an_empty_cluster(new_release, monkeypatch):
    release = new_release()
    release.apply(1)
    monkeypatch.setenv("RAFTKV_STATEFULSET", "renamed")
    with pytest.raises(StartError, match="would replace the cluster kv by an empty one, renamed"):
        release.before(1)
    release.before(1, "--release-hash=of-another-subchart")


def test_a_rolling_update_delays_the_next_until_it_is_stuck(new_release, capsys):
    release = new_release()
    release.apply(1)
    release.cluster.wait_ready()
    release.statuses = [{"updatedReplicas": 0}] * 2
    release.before(1)
    assert release.cluster.config_map[STATE] == "existing", "the hook after the install has not run"
    release.before(1, template="second", wait_s=0)
    assert "still restarting" not in capsys.readouterr().out
    for count in ("updatedReplicas", "availableReplicas"):
        release.statuses = [{count: 0}]
        release.before(1, template="second")
        assert "Waiting: Kubernetes is still restarting the pods" in capsys.readouterr().out


def test_install_over_the_volumes_of_another_size(new_release):
    release = new_release()
    release.install(1)
    with release.cluster.client() as client:
        client.put("greeting", "hello")
    release.uninstall()
    release.install(3)
    with release.cluster.client(2) as client:
        assert client.get("greeting").value == b"hello"


def test_by_hand(tmp_path):
    with StatefulSet(tmp_path, 1) as cluster:
        cluster.scale(1)
        done = cluster.job("resize", "3", "-o", "json", *cluster.flags([0]))
        assert json.loads(done.stdout) == {"size": 3, "added": ["kv-1", "kv-2"], "removed": []}
        assert b"kubectl scale statefulset/kv --replicas=3" in done.stderr
        cluster.scale(3)  # MEMBERS still has only kv-0
        cluster.wait_ready()
        with cluster.client() as client:
            wait_until("all vote", lambda: [each.is_learner for each in client.members.list()] == [False] * 3)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["0"], "from 1 to 7"),
        (["8"], "from 1 to 7"),
        (["three"], "from 1 to 7"),
        (["3", "--restored-from=s3://backups"], "needs --hook"),
        (["3", "--password-file=missing"], "needs --user"),
        (["3", "--user=root", "--password-file=missing"], "cannot read the password"),
        (["3", "--hook=before"], "needs a pod with a service account"),
    ],
)
def test_bad_input(arguments, message, monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    variables = {"RAFTKV_STATEFULSET": "kv", "RAFTKV_PEER_URL": "http://127.0.0.1{ordinal}:1"}
    done = run_cli(["statefulset", "resize", *arguments, "--endpoints=127.0.0.1:1"], environ=variables)
    assert done.returncode != 0
    assert message in done.stderr.decode()
