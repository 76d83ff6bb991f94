"""The Helm chart without TLS and passwords, with the commands of docs/operations/helm.md, while a client writes."""

import json
from contextlib import contextmanager

from tests.e2e.kubeadm.cluster import passed
from tests.e2e.kubeadm.tenant import CHART, Tenant, upgrade
from tests.e2e.kubeadm.workers import NEW_IMAGE
from tests.e2e.kubeadm.writes import acknowledged_keys, start_writer, while_writing


def day_two(cluster):
    """The Helm chart: resizing, rollbacks, rejected changes, upgrades, and lost volumes."""
    tenant = Tenant.set_up(cluster)
    members = tenant.members("db")
    for step in STEPS:
        step(tenant, members)


def _repair_an_install(tenant, _members):
    """Three members do not fit on one node, so none of them starts."""
    one_node = f"--set 'nodeSelector.kubernetes\\.io/hostname={tenant.node.name},podAntiAffinityPreset=hard'"
    failure = tenant.fail(f"helm install dev {CHART} -f values.yaml {one_node} --set resizeJob.wait=20s")
    assert "no quorum" in failure, failure
    tenant.run(f"helm upgrade dev {CHART} -f values.yaml {one_node} --set replicaCount=1")
    tenant.check_test_passes("dev")
    tenant.run("helm uninstall dev")
    passed("an install with too many members for the nodes is repaired by an upgrade")


def _use_helm_3(tenant, _members):
    tenant.run(f"helm3 install three {CHART} -f values.yaml --set replicaCount=2")
    tenant.run(f"helm3 upgrade three {CHART} -f values.yaml --set replicaCount=1")
    assert "read it back from each voting member" in tenant.run("helm3 test three --logs")
    tenant.run("helm3 uninstall three")
    passed("Helm 3 installs, shrinks, and shows the log of its test")


def _install(tenant, members):
    tenant.follow("On a laptop")
    tenant.check_test_passes("db")
    members.raftkv(0, "put greeting hello")
    start_writer(members, "db-tls")
    passed("one member, and helm test")


def _resize(tenant, members):
    with while_writing(members, "from 1 to 3", 3):
        tenant.run(_resize_to(3))
    with while_writing(members, "from 3 to 5", 5):
        tenant.follow("Resize")
    earlier = members.ids()
    for size, smaller in ((5, 3), (3, 1)):
        members.make_leader(size - 1)
        with while_writing(members, f"from {size} to {smaller}, without the leader", smaller):
            tenant.run(_resize_to(smaller))
    with while_writing(members, "from 1 to 5 over leftover volumes, with --wait", 5):
        tenant.run(f"{_resize_to(5)} --wait")
    assert [name for name, id_ in members.ids().items() if id_ in earlier.values()] == [members.pod(0)]


def _interrupt_and_roll_back(tenant, members):
    five = _revision(tenant)
    with while_writing(members, "from 5 to 3, interrupted and rolled back", 5):
        _interrupt(tenant, members, 3)
        tenant.run(f"helm rollback db {five}")
    with while_writing(members, "from 5 to 3, interrupted and repeated", 3):
        _interrupt(tenant, members, 3)
        assert "another operation (install/upgrade/rollback) is in progress" in tenant.fail(_resize_to(3))
        tenant.follow("An interrupted change")
    three = _revision(tenant)
    with while_writing(members, "a rollback from 3 to 5", 5):
        tenant.run(f"helm rollback db {five}")
    with while_writing(members, "a rollback from 5 to 3", 3):
        tenant.run(f"helm rollback db {three}")


def _interrupt(tenant, members, size):
    """Kills Helm between its first hook and the change of the StatefulSet."""
    before, job = members.ids(), f"job/{members.name}-resize"
    tenant.run(f"""
        {_resize_to(size)} >/dev/null 2>&1 &
        kubectl wait {job} --for=create --timeout=5m
        kill -KILL $!
        kubectl wait {job} --for=condition=Complete --timeout=5m
    """)
    assert (members.ids(), members.get(f"statefulset {members.name}")["spec"]["replicas"]) == (before, len(before))


def _reject(tenant, members):
    def state():
        return members.ids(), members.settings(), members.get(f"statefulset {members.name}")["spec"]

    with while_writing(members, "two rejected changes, and two more while a member is down", 3, restarted=[1]):
        before = state()
        assert "restarts the others" in tenant.fail(upgrade("db", "--set replicaCount=1,image.tag=0.7.1"))
        assert "by an empty one" in tenant.fail(upgrade("db", "--set fullnameOverride=other"))
        with _kept_down(members, 1):
            tenant.follow("A rejected change")
            assert "would lose the quorum" in tenant.fail(upgrade("db", "--set image.tag=0.7.1"))
        assert state() == before
    with while_writing(members, "from 3 to 5 after the repair", 5):
        tenant.run(_resize_to(5))
    with while_writing(members, "from 5 to 3 while a member that leaves is down", 3), _kept_down(members, 4):
        tenant.run(_resize_to(3))


def _repair_without_hooks(tenant, members):
    """Not under `while_writing`: it loses the quorum for a moment, which is why the hook would reject it."""
    with _kept_down(members, 1):
        tenant.run(upgrade("db", """--set-json 'tolerations=[{"key": "repair"}]' --no-hooks"""))
        members.wait_for(f"get pod {members.pod(0)} -o jsonpath='{{.spec.tolerations}}' | grep repair")
        members.wait_until_ready(3)
    members.check(3, acknowledged_keys(members))
    passed("a repair with --no-hooks while a member is down: no write lost")


@contextmanager
def _kept_down(members, ordinal):
    """The pod cannot return to the node with its volume."""
    node = members.get(f"pod {members.pod(ordinal)}")["spec"]["nodeName"]
    members.kubectl(f"taint node {node} repair:NoSchedule")
    members.kubectl(f"delete pod {members.pod(ordinal)}")
    yield
    members.kubectl(f"taint node {node} repair-")


def _upgrade(tenant, members):
    with while_writing(members, "a new image", 3, restarted=range(3), may_fail=False):
        tenant.follow("Upgrade")
        assert members.images() == [NEW_IMAGE] * 3
    with while_writing(members, "two new settings in quick succession", 3, restarted=range(3), may_fail=False):
        tenant.run(_set_max_txn_ops("200"))
        second = f"{_set_max_txn_ops('256')} --wait --timeout=10m"
        # Whether the first rollout outlasts the hook's patience depends on the machine.
        if "is still restarting the pods" in tenant.run(f"{second} 2>&1 || true"):
            members.wait_until_ready(3)
            tenant.run(second)
        for ordinal in range(3):
            assert members.kubectl(f"exec {members.pod(ordinal)} -- printenv ETCD_MAX_TXN_OPS") == "256"


def _roll_back_a_bad_setting(tenant, members):
    with while_writing(members, "an invalid setting, and its rollback", 3, restarted=[2], may_fail=False):
        good = _revision(tenant)
        assert "no member would start" in tenant.fail(_set_max_txn_ops("many"))
        tenant.run(f"{_set_max_txn_ops('many')} --no-hooks")
        members.wait_for(f"logs {members.pod(2)} | grep ETCD_MAX_TXN_OPS | grep many")
        tenant.follow("Roll back", REVISION=good)


def _expand_volumes(tenant, members):
    """The local volumes are larger than any claim, so only the objects change."""
    with while_writing(members, "larger volumes", 3, may_fail=False):
        assert "--cascade=orphan" in tenant.fail(upgrade("db", "--set persistence.size=40Gi"))
        tenant.follow("Larger volumes")


def _lose_one_volume(tenant, members):
    with while_writing(members, "a lost volume", 3, restarted=[0]):
        members.lose_volume(0)
        tenant.follow("A lost volume")


def _reinstall(tenant, members):
    ids, keys = members.ids(), acknowledged_keys(members)
    tenant.follow("Uninstall")
    members.wait_for(f"wait {members.selection} --for=delete")
    tenant.follow("Install")
    members.wait_until_ready(3)
    assert members.ids() == ids
    members.check(3, keys)
    passed(f"uninstall and install: the same members, with all {len(keys)} acknowledged writes")


def _lose_the_first_claim(tenant, members):
    keys = acknowledged_keys(members)
    tenant.follow("Uninstall")
    members.wait_for(f"wait {members.selection} --for=delete")
    tenant.run(f"kubectl delete pvc data-{members.pod(0)}")
    failure = tenant.fail(f"helm install db {CHART} -f values.yaml --set replicaCount=1,resizeJob.wait=20s")
    assert f"may have left one on these claims: data-{members.pod(1)}" in failure, failure
    members.wait_for(f"logs {members.pod(0)} | grep 'no cluster is founded'")
    tenant.run(f"helm upgrade db {CHART} -f values.yaml")
    members.wait_until_ready(3)
    members.check(3, keys)
    passed(f"no empty store beside two claims; at the last size, all {len(keys)} acknowledged writes")


def _lose_the_majority(tenant, members):
    keys = acknowledged_keys(members)
    tenant.run("kubectl delete pod writer")
    members.check(3, keys)  # so the survivor knows that they are committed
    _replace_volumes(tenant, members, [0, 2])
    tenant.follow("A lost majority")
    restored = tenant.members("db2")
    restored.wait_until_ready(3)
    restored.check(3, keys)
    tenant.run("helm uninstall db2")
    passed(f"a new release from the volume of a survivor, with all {len(keys)} acknowledged writes")


def _lose_all_volumes(tenant, members):
    tenant.run(f"kubectl delete pvc -l app.kubernetes.io/name={members.name}")
    tenant.follow("Install")
    members.raftkv(0, "put greeting hello")
    _replace_volumes(tenant, members, range(3))
    # Longer than a new cluster would need to start.
    tenant.fail(f"kubectl wait pod/{members.pod(0)} --for=condition=Ready --timeout=30s")
    for ordinal in range(3):
        tenant.fail(f"kubectl exec {members.pod(ordinal)} -- raftkv get greeting --consistency=s")
    passed("all volumes lost: the pods wait, and serve nothing")


def _replace_volumes(tenant, members, ordinals):
    """Returns when these pods wait with empty volumes."""
    pods = [members.pod(ordinal) for ordinal in ordinals]
    tenant.run(f"kubectl delete pvc --wait=false {' '.join(f'data-{pod}' for pod in pods)}")
    tenant.run(f"kubectl delete pod {' '.join(pods)}")
    for pod in pods:
        members.wait_for(f"logs {pod} | grep 'has no data, waiting'")


def _resize_to(size):
    return upgrade("db", f"--set replicaCount={size}")


def _set_max_txn_ops(value):
    return upgrade("db", f"--set-json 'extraEnvVars={json.dumps([{'name': 'ETCD_MAX_TXN_OPS', 'value': value}])}'")


def _revision(tenant):
    return json.loads(tenant.run("helm status db -o json"))["version"]


STEPS = (
    _repair_an_install,
    _use_helm_3,
    _install,
    _resize,
    _interrupt_and_roll_back,
    _reject,
    _repair_without_hooks,
    _upgrade,
    _roll_back_a_bad_setting,
    _expand_volumes,
    _lose_one_volume,
    _reinstall,
    _lose_the_first_claim,
    _lose_the_majority,
    _lose_all_volumes,
)
