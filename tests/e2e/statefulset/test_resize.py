"""`raftkv statefulset resize` on real members: the chart's hooks, and the check before `kubectl scale`."""

import json
import ssl
from contextlib import ExitStack

import pytest

from raftkv.client import Client, PermissionDenied
from raftkv.errors import StartError
from raftkv.tools.statefulset import kubernetes
from tests.e2e.statefulset.api import STATE, Api
from tests.e2e.statefulset.release import Release, writing
from tests.e2e.statefulset.support import StatefulSet
from tests.support.certificates import Authority
from tests.support.cli import run_cli, run_raising
from tests.support.patience import EXPIRES_S
from tests.support.waiting import wait_until

_EXPIRES = f"--command-timeout={EXPIRES_S}s"
_ANSWER_EXPIRES_S = 3
_NO_PODS = {"RAFTKV_STATEFULSET": "kv", "RAFTKV_PEER_URL": "http://127.0.0.1{ordinal}:1"}


@pytest.fixture
def new_release(tmp_path, monkeypatch):
    with ExitStack() as stack:

        def new(**options):
            return Release(stack.enter_context(StatefulSet(tmp_path, **options)), monkeypatch)

        yield new


def test_to_five_and_back_with_tls_and_a_password(new_release):
    release = new_release(tls=True, password="secret")
    release.install(1)
    sizes = {}
    with writing(release.cluster):
        for size in (3, 5, 3, 1):
            release.upgrade(size)
            with release.cluster.client() as client:
                sizes[size] = {each.name: each.id for each in client.members.list() if not each.is_learner}
            assert sorted(sizes[size]) == [f"kv-{ordinal}" for ordinal in range(size)], "the hook has not waited"
        release.upgrade(3)
        release.cluster.wait_ready()  # a pod may not have applied its promotion yet
    assert set(release.cluster.members().values()) & set(sizes[5].values()) == {sizes[1]["kv-0"]}, (
        "an old id has returned"
    )


def test_the_first_hook_changes_no_member_and_keeps_a_shrink_from_a_rolling_update(new_release, capsys):
    release = new_release()
    release.install(3)
    members = release.cluster.members()
    release.before(5, template="second")
    release.before(1)
    with pytest.raises(StartError, match="Make it with replicaCount=3 first"):
        release.before(1, template="second")
    release.cluster.api.statuses = [{"updatedReplicas": 2}]
    release.before(1)
    assert "Waiting: Kubernetes is still restarting the pods" in capsys.readouterr().out
    assert release.cluster.members() == members

    release.apply(5, schedulable=3)  # as with a bad image, whose rollback must pass
    release.before(3, template="second", wait_s=0)
    cluster = release.cluster
    cluster.start(3)
    cluster.wait_ready()
    release.before(3, template="second")  # also if one of the new pods has joined


def test_a_member_that_is_down_blocks_only_unsafe_changes(new_release, capsys):
    release = new_release()
    release.install(3)
    cluster, members = release.cluster, release.cluster.members()

    cluster.stop(1)
    for size, template, reason in ((5, "first", "kv-1 cannot be reached"), (3, "second", "would lose the quorum")):
        with pytest.raises(StartError, match=f"{reason}.*No member was changed"):
            release.before(size, template=template, wait_s=0)
    release.before(3)
    release.after(3)
    with pytest.raises(StartError, match="kv-1 cannot be reached"):
        release.run(5, wait_s=0)
    assert "3 voting members, but kv-1 cannot be reached" in capsys.readouterr().out

    cluster.start(1)
    cluster.wait_ready()
    cluster.stop(2)  # as after a bad image
    release.before(3, template="second")
    assert cluster.api.replicas == 3

    cluster.stop(1, kill=True)
    with pytest.raises(StartError, match="no quorum"):
        release.before(1, _EXPIRES, wait_s=0)
    release.before(3, _EXPIRES)
    assert cluster.api.replicas == 3
    release.before(3, _EXPIRES, template="second")
    assert cluster.running == [], "the repair would not reach all pods"
    with pytest.raises(StartError, match="no quorum"):
        release.before(1, _EXPIRES, wait_s=0)
    release.before(3, _EXPIRES)
    release.install(3)
    assert release.cluster.members() == members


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
        patch.setenv("NEXT_ETCD_MAX_TXN_OPS", "many")
        with pytest.raises(StartError, match=r"no member would start .* ETCD_MAX_TXN_OPS"):
            release.before(1, template="second")

    with monkeypatch.context() as patch:
        patch.setenv("RAFTKV_PEER_URL", cluster.pods.peer_url_pattern.replace("http:", "https:"))
        with pytest.raises(StartError, match="TLS cannot be switched"):
            release.before(1, template="second")

    with monkeypatch.context() as patch:
        patch.setenv("RAFTKV_PEER_URL", "http://kv-{ordinal}.in.another.domain:2380")
        for hook in (release.before, release.after):
            with pytest.raises(StartError, match="If TLS or clusterDomain was changed, change it back"):
                hook(1)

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
    assert list(release.cluster.members()) == ["kv-0"]

    cluster.password_file.write_text("another")
    with pytest.raises(StartError, match="root's present password"):
        release.before(3)
    release.before(1)  # this change may correct the Secret


def test_other_claims_need_a_new_statefulset(new_release):
    release = new_release()
    release.install(1)
    with pytest.raises(StartError, match="--cascade=orphan"):
        release.before(3, "--claim-hash=40Gi")
    assert list(release.cluster.members()) == ["kv-0"]
    release.cluster.api.replicas = None  # its pod runs on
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
    release.install(1)
    release.cluster.api.statuses = [{"updatedReplicas": 0}] * 2
    release.before(1)
    release.before(1, template="second", wait_s=0)
    assert "still restarting" not in capsys.readouterr().out
    for count in ("updatedReplicas", "availableReplicas"):
        release.cluster.api.statuses = [{count: 0}]
        release.before(1, template="second")
        assert "Waiting: Kubernetes is still restarting the pods" in capsys.readouterr().out


def test_install_over_the_volumes_of_another_size(new_release):
    release = new_release()
    release.install(1)
    with release.cluster.client() as client:
        client.put("greeting", "hello")
    release.cluster.uninstall()
    release.install(3)
    release.cluster.wait_ready(2)  # it may not have applied its promotion yet
    with release.cluster.client(2) as client:
        assert client.get("greeting").value == b"hello"


def test_by_hand(new_release, capsys):
    release = new_release()
    release.install(1)
    capsys.readouterr()
    release.run(3, "-o", "json")
    printed = capsys.readouterr()
    assert json.loads(printed.out) == {"size": 3, "joining": ["kv-1", "kv-2"], "leaving": []}
    assert "kubectl scale statefulset/kv --replicas=3" in printed.err


def test_a_shrink_is_rejected_unless_the_pods_could_make_it(new_release):
    release = new_release(password="secret")
    release.install(3)
    cluster = release.cluster
    release.run(1)

    cluster.api.failure = 503
    for check in (release.before, release.run):
        with pytest.raises(StartError, match="have not confirmed that they can remove members"):
            check(1, wait_s=0)
    cluster.api.failure = None

    del cluster.config_map["ETCD_INITIAL_ROOT_PASSWORD_FILE"]
    cluster.stop(2)
    cluster.start(2)
    cluster.wait_ready()

    def names_the_reason():
        with pytest.raises(StartError, match="No member was changed") as rejection:
            release.run(1, wait_s=_ANSWER_EXPIRES_S)
        return "kv-2 could not remove a member. the cluster requires root's login" in str(rejection.value)

    wait_until("the check names the pod without a password", names_the_reason)


def hook_before_install(api, monkeypatch, authority=None):
    with api.serving(authority) as variables:
        for name, value in (variables | _NO_PODS).items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr(kubernetes, "SERVICE_ACCOUNT", api.account / "hook")
        flags = ("--hook=before", "--release-hash=db", "--template-hash=new", "--wait=0s", "--endpoints=127.0.0.1:1")
        assert run_raising("statefulset", "resize", "3", *flags, _EXPIRES) == 0


@pytest.mark.parametrize("replicas", [0, 3])
def test_the_statefulset_of_another_chart_is_left_alone(tmp_path, monkeypatch, replicas):
    deleted = []
    api = Api({}, tmp_path, on_delete=lambda: deleted.append(True))
    api.replicas, api.metadata = replicas, {"labels": {"helm.sh/chart": "etcd-12.0.18"}}
    with pytest.raises(StartError, match=r"was not made by this chart.*Nothing was changed"):
        hook_before_install(api, monkeypatch)
    assert not deleted


def test_the_api_servers_ca_may_be_an_intermediate(tmp_path, monkeypatch):
    hook_before_install(Api({}, tmp_path), monkeypatch, Authority(tmp_path / "root").subordinate("intermediate"))
    assert not kubernetes._trust().verify_flags & ssl.VERIFY_X509_STRICT, "some clusters' CAs have no key usage"


def test_an_api_server_of_another_ca_is_rejected(tmp_path, monkeypatch):
    authority = Authority(tmp_path / "ours")
    authority.server = Authority(tmp_path / "other").server
    with pytest.raises(StartError, match="CERTIFICATE_VERIFY_FAILED"):
        hook_before_install(Api({}, tmp_path), monkeypatch, authority)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["0"], "from 1 to 7"),
        (["8"], "from 1 to 7"),
        (["three"], "from 1 to 7"),
        (["3", "--restored-from=s3://backups"], "needs --hook"),
        (["3", "--password-file=missing"], "needs --user"),
        (["3", "--user=root", "--password-file=missing"], "cannot read the password"),
        (["3", "--hook=before"], "only in pods with a service account"),
    ],
)
def test_bad_input(arguments, message, monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    done = run_cli(["statefulset", "resize", *arguments, "--endpoints=127.0.0.1:1"], environ=_NO_PODS)
    assert done.returncode != 0
    assert message in done.stderr.decode()
