"""Rollouts that meet an unready pod or a bad change, while a client writes. Kubernetes 1.37 treats both differently."""

import json
import shutil

from tests.e2e.kubeadm.cluster import documented, passed
from tests.e2e.kubeadm.members import Members
from tests.e2e.kubeadm.supplies import ROOT
from tests.e2e.kubeadm.tenant import Tenant, upgrade
from tests.e2e.kubeadm.workers import OLD_IMAGE
from tests.e2e.kubeadm.writes import acknowledged_keys, start_writer, while_writing

_WAIT = "--wait --timeout=10m"
_REPAIR = """--set-json 'tolerations=[{"key": "repair"}]'"""
_DIRECTORY = "/root/rollout"


def rollouts(cluster):
    """Rollouts with a pod that is not ready, a bad image or a bad setting. Also run it with --new-control-plane."""
    tenant = Tenant.set_up(cluster)
    members = tenant.members("db")
    for step in STEPS:
        step(tenant, members)


def _install(tenant, members):
    tenant.follow("Install")
    start_writer(members, "db-tls")


def _reject_bad_changes(tenant, members):
    def state():
        return members.settings(), members.get(f"statefulset {members.name}")["spec"]

    with while_writing(members, "a missing image and two invalid settings are rejected", 3, may_fail=False):
        before = state()
        assert "pre-upgrade hooks failed" in tenant.fail(upgrade("db", "--set image.tag=missing --timeout=15s"))
        for change in (_setting("ETCD_MAX_TXN_OPS", "many"), "--set autoCompactionRetention=soon"):
            failure = tenant.fail(upgrade("db", change))
            assert "no member would start with these values" in failure, failure
        assert state() == before


def _hold_back_with_a_partition(tenant, members):
    """Writes wait while pod 0 restarts, because pod 2 is down too."""
    good, old = _revision(tenant), _uids(members, [0, 1])
    _start_bad_rollout(tenant, members, "--set updateStrategy.rollingUpdate.partition=2")
    _restart_container(members, 0, old)
    keys = acknowledged_keys(members)
    assert _uids(members, [0, 1]) == old
    passed("with a partition, a bad setting stays in pod 2 when pod 0 restarts")
    with while_writing(members, "its rollback", 3, restarted=[2], may_fail=False):
        tenant.follow("Roll back", REVISION=good)
    members.check(3, keys)


def _release_a_partition(tenant, members):
    change = _setting("ETCD_MAX_TXN_OPS", "300")
    with while_writing(members, "a good setting in pod 2, and then in all", 3, restarted=range(3), may_fail=False):
        old = _uids(members, [0, 1])
        tenant.run(upgrade("db", f"{change} --set updateStrategy.rollingUpdate.partition=2 {_WAIT}"))
        members.wait_for(f"exec {members.pod(2)} -- printenv ETCD_MAX_TXN_OPS | grep -x 300")
        assert _uids(members, [0, 1]) == old
        tenant.run(upgrade("db", f"--set updateStrategy.rollingUpdate.partition=0 {_WAIT}"))
        assert members.kubectl(f"exec {members.pod(0)} -- printenv ETCD_MAX_TXN_OPS") == "300"


def _roll_back_what_has_spread(tenant, members):
    good = _revision(tenant)
    _start_bad_rollout(tenant, members)
    keys, outcome = _disturb_bad_rollout(members)
    tenant.follow("Roll back", REVISION=good)
    _check_recovered(members, keys)
    passed(f"a bad setting {outcome}; helm rollback: no write lost")


def _disturb_good_rollout(tenant, members):
    """Not under `while_writing`: two of three pods are down for a moment."""
    kill = members.killer(0)
    tenant.run(upgrade("db", _setting("ETCD_MAX_TXN_OPS", "200")))
    kill()
    members.wait_for(f"exec {members.pod(0)} -- printenv ETCD_MAX_TXN_OPS | grep -x 200")
    _check_recovered(members, set())
    passed("a rollout ends although pod 0 is killed at its start: no write lost")


def _switch_the_strategy(tenant, members):
    """The API server adds fields to `rollingUpdate`, and allows none of them with OnDelete."""
    with while_writing(members, "to OnDelete and back", 3, may_fail=False):
        for strategy in ("OnDelete", "RollingUpdate"):
            tenant.run(upgrade("db", f"--set updateStrategy.type={strategy}"))
            assert members.get(f"statefulset {members.name}")["spec"]["updateStrategy"]["type"] == strategy


def _roll_five(tenant, members):
    with while_writing(members, "from 3 to 5", 5):
        tenant.run(upgrade("db", f"--set replicaCount=5 {_WAIT}"))
    with while_writing(members, "a new image on five members", 5, restarted=range(5)):
        tenant.follow("Upgrade")


def _begin_with_pod_0_down(tenant, members):
    """The pod can return to its node only with the new template. Earlier controllers replace it last."""
    node = members.get(f"pod {members.pod(0)}")["spec"]["nodeName"]
    old = _uids(members, range(5))
    max_down = 1 if _replaces_unavailable_pods(members) else 2
    with while_writing(members, "a rollout that begins with pod 0 down", 5, restarted=range(5), max_down=max_down):
        members.kubectl(f"taint node {node} repair:NoSchedule")
        members.kubectl(f"delete pod {members.pod(0)}")
        tenant.run(upgrade("db", f"{_REPAIR} {_WAIT}"))
    assert not old.items() & _uids(members, range(5)).items(), "not all pods were replaced"
    members.kubectl(f"taint node {node} repair-")


def _apply_the_old_file(tenant, _members):
    """The plain manifests, where no hook tries the image first."""
    tenant.run("helm uninstall db && kubectl delete pod writer")
    members = Members(tenant.cluster, "raftkv")
    shutil.copytree(ROOT / "deploy/kubernetes", tenant.node.path(_DIRECTORY), dirs_exist_ok=True)

    def run(script):
        tenant.node.run(f"cd {_DIRECTORY}\n{script}")

    run(f"sed -i 's|image: .*|image: {OLD_IMAGE}|' statefulset.yaml")
    for heading in ("Settings without TLS", "Bootstrap"):
        run(documented("docs/operations/statefulset.md", heading))
    start_writer(members, "raftkv-tls")
    run(f"sed 's|{OLD_IMAGE}|{OLD_IMAGE}-missing|' statefulset.yaml | kubectl apply -f -")
    members.wait_for(f"get pod {members.pod(2)} -o jsonpath='{{.spec.containers[0].image}}' | grep missing")
    keys, outcome = _disturb_bad_rollout(members)
    run("kubectl apply -f statefulset.yaml")
    _check_recovered(members, keys)
    passed(f"a missing image {outcome}; kubectl apply of the old file: no write lost")


def _start_bad_rollout(tenant, members, arguments=""):
    """The setting passes the hook: it is wrong only beside the election timeout."""
    tenant.run(upgrade("db", f"{_setting('ETCD_HEARTBEAT_INTERVAL', '5000')} {arguments}"))
    members.wait_for(f"logs {members.pod(2)} | grep 'less than 5 times'")


def _disturb_bad_rollout(members):
    """Restarts pod 0 while pod 2 is down. Returns the keys that were acknowledged before, and what has happened."""
    keys, old = acknowledged_keys(members), _uids(members, [0, 1])
    if not _replaces_unavailable_pods(members):
        _restart_container(members, 0, old)
        keys = acknowledged_keys(members)
        assert _uids(members, [0, 1]) == old
        return keys, "stays in pod 2 when pod 0 restarts"
    members.killer(0)()
    # Without a quorum pod 1 becomes unready too.
    fields = "{.status.updatedReplicas} {.status.availableReplicas}"
    members.wait_for(f"get statefulset {members.name} -o jsonpath='{fields}' | grep -x '3 0'")
    return keys, "reaches all pods when pod 0 restarts"


def _restart_container(members, ordinal, uids):
    """Returns when the same pod is ready again."""
    pod = members.pod(ordinal)
    restarts = members.get(f"pod {pod}")["status"]["containerStatuses"][0]["restartCount"]
    members.killer(ordinal)()
    fields = "{.metadata.uid} {.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready}"
    members.wait_for(f"get pod {pod} -o jsonpath='{fields}' | grep -x '{uids[ordinal]} {restarts + 1} true'")


def _check_recovered(members, keys):
    members.wait_for(f"rollout status statefulset/{members.name} --timeout=1m")
    members.wait_until_ready(3)
    members.check(3, keys | acknowledged_keys(members))


def _replaces_unavailable_pods(members):
    return int(members.cluster.supplies.control_plane_version.split(".")[1]) >= 37


def _uids(members, ordinals):
    return {ordinal: members.get(f"pod {members.pod(ordinal)}")["metadata"]["uid"] for ordinal in ordinals}


def _setting(name, value):
    return f"--set-json 'extraEnvVars={json.dumps([{'name': name, 'value': value}])}'"


def _revision(tenant):
    """The one in use: later ones may have been rejected."""
    history = json.loads(tenant.run("helm history db -o json"))
    return max(each["revision"] for each in history if each["status"] == "deployed")


STEPS = (
    _install,
    _reject_bad_changes,
    _hold_back_with_a_partition,
    _release_a_partition,
    _roll_back_what_has_spread,
    _disturb_good_rollout,
    _switch_the_strategy,
    _roll_five,
    _begin_with_pod_0_down,
    _apply_the_old_file,
)
