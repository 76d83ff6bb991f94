"""The Helm chart with TLS and a root password, its backup and restore, and the way from etcd."""

import json

import yaml

from tests.e2e.kubeadm.cluster import ETCD, passed
from tests.e2e.kubeadm.tenant import CHART, HOME, NAMESPACE, PAGE, VALUES, Tenant, upgrade
from tests.e2e.kubeadm.writes import RESTRICTED, acknowledged_keys, start_writer, while_writing
from tests.support.manual import blocks, section

_PASSWORD = "secret"
_LOGIN = f"root:{_PASSWORD}"


def day_two(cluster):
    """The Helm chart with TLS and a password: resizing, backup and restore, a subchart, and the move from etcd."""
    tenant = Tenant.set_up(cluster)
    members = tenant.members("db", _LOGIN)
    for step in STEPS:
        step(tenant, members)


def _install(tenant, members):
    members.write_certificate(HOME)
    tenant.node.write(f"{HOME}/password", f"{_PASSWORD}\n")
    tenant.write("values.yaml", VALUES | {"replicaCount": 1})
    tenant.follow("TLS and a root password")
    tenant.write("values.yaml", VALUES)
    tenant.check_test_passes("db")
    members.raftkv(0, "put greeting hello")
    start_writer(members, "db-tls")
    passed("one member, and helm test")


def _resize_and_back_up(tenant, members):
    with while_writing(members, "a backup is added", 1):
        tenant.follow("Backup")
    for size, wanted in ((1, 3), (3, 5), (5, 3), (3, 1)):
        with while_writing(members, f"from {size} to {wanted}", wanted):
            tenant.run(upgrade("db", f"--set replicaCount={wanted}"))
        members.check_requires_login(wanted)
        tenant.check_test_passes("db")


def _subchart(tenant, members):
    """Beside the release db."""
    dependencies, values = blocks("yaml", section(PAGE, "As a subchart"))
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", **yaml.safe_load(dependencies)}
    tenant.write("shop/Chart.yaml", chart)
    tenant.node.write(f"{HOME}/shop/values.yaml", values)
    tenant.write("shop.yaml", {"raftkv": VALUES})
    shop = tenant.members("shop", _LOGIN)
    with while_writing(members, "a second release, as a subchart", 1, may_fail=False):
        tenant.run("helm dependency update shop && helm install shop shop -f shop.yaml --wait")
        tenant.check_test_passes("shop")
        assert tenant.run(f"kubectl exec {shop.pod(0)} -- raftkv get greeting") == ""
        tenant.run(f"kubectl exec {shop.pod(0)} -- raftkv put greeting open")

    chart["dependencies"].append(chart["dependencies"][0] | {"alias": "cache"})
    tenant.write("shop/Chart.yaml", chart)
    tenant.write("shop.yaml", {"raftkv": VALUES, "cache": VALUES | {"replicaCount": 1}})
    tenant.run("helm dependency update shop")
    tenant.run("helm upgrade shop shop -f shop.yaml --set raftkv.auth.rbac.existingSecret=db-root")
    assert tenant.run("kubectl exec shop-cache-0 -- raftkv get greeting") == ""
    shop.wait_until_ready(3)
    shop.check_requires_login(3)
    assert shop.raftkv(0, "get greeting --print-value-only") == "open"
    tenant.check_test_passes("shop")
    tenant.run("helm uninstall shop")
    passed("a password that is added to an open release is enforced; an alias of the chart is added beside it")


def _back_up(members, greeting):
    revision = json.loads(members.raftkv(0, f"put greeting {greeting} -w json"))["header"]["revision"]
    members.wait_for(f"exec deployment/{members.name}-backup -- raftkv backup list /backup | grep 'to {revision},'")


def _restore(tenant, members):
    keys = acknowledged_keys(members)
    tenant.run("kubectl delete pod writer")
    _back_up(members, "earlier")
    ids = members.ids()
    tenant.follow("Under the same name")
    members.wait_until_ready(1)
    members.check(1, keys)
    members.check_requires_login(1)
    assert (members.raftkv(0, "get greeting --print-value-only"), members.ids() != ids) == ("earlier", True)
    passed(f"a restore under the same name, with all {len(keys)} acknowledged writes")

    _back_up(members, "last")
    backup = f"kubectl exec deployment/{members.name}-backup -- raftkv backup"
    earlier, _ = json.loads(tenant.run(f"{backup} list /backup -o json"))
    tenant.run(f"{backup} remove /backup --history={earlier['history']}")
    tenant.follow("Restore")
    restored = tenant.members("db2", _LOGIN)
    restored.wait_until_ready(3)
    restored.check(3, keys)
    restored.check_requires_login(3)
    assert restored.raftkv(0, "get greeting --print-value-only") == "last"
    passed(f"a new release from the backup, with all {len(keys)} acknowledged writes")

    restored.raftkv(0, "put greeting later")
    tenant.run(f"kubectl delete job --all; kubectl delete {restored.selection}")
    tenant.run(upgrade("db2", "--wait --wait-for-jobs"))  # creates the restore's Job again
    restored.wait_until_ready(3)
    restored.check(3, keys)
    assert restored.raftkv(0, "get greeting --print-value-only") == "later"
    tenant.run("helm uninstall db2")
    passed("only once: a later write survives a restart of all pods and a second Job")

    values = "--set restore.from=pvc://db-raftkv-backup/ --set auth.rbac.existingSecret=db-root"
    rejection = tenant.fail(f"helm install shop {CHART} -f values.yaml {values}")
    assert "was not restored" in rejection, rejection
    assert tenant.members("shop", _LOGIN).raftkv(0, "get greeting --print-value-only") == "open"
    tenant.run("helm uninstall shop")
    passed("a restore over volumes with data fails, and keeps them")


def _move_from_etcd(tenant, _members):
    tenant.cluster.apply(_etcd(tenant.node))
    etcdctl = "kubectl exec etcd-0 -- etcdctl"
    tenant.run("kubectl rollout status statefulset/etcd --timeout=10m")
    tenant.run(f"{etcdctl} put greeting 'from etcd'; {etcdctl} user add app:its-own; {etcdctl} role add app")
    tenant.run(f"{etcdctl} role grant-permission app read greeting; {etcdctl} user grant-role app app")
    tenant.run(f"{etcdctl} user add {_LOGIN}; {etcdctl} auth enable")
    _reject_taking_over(tenant)
    tenant.follow("Move from Bitnami's chart", "docs/operations/bitnami.md")
    moved = tenant.members("kv", _LOGIN)
    moved.wait_until_ready(3)
    moved.check(3)
    moved.check_requires_login(3)
    assert tenant.members("kv", "app:its-own").raftkv(0, "get greeting --print-value-only") == "from etcd"
    passed("the move from etcd, with its users")


def _reject_taking_over(tenant):
    """A parent chart replaces its own StatefulSet by the subchart's, under the same name."""
    tenant.write("old/Chart.yaml", {"apiVersion": "v2", "name": "old", "version": "1.0.0"})
    stopped = _etcd(tenant.node)
    stopped["metadata"]["name"], stopped["spec"]["replicas"] = "old-raftkv", 0
    tenant.write("old/templates/etcd.yaml", stopped)
    tenant.run("helm install old ./old")
    before = tenant.run("kubectl get statefulset old-raftkv -o yaml")
    assert "was not made by this chart" in tenant.fail(f"helm upgrade old {CHART} -f values.yaml")
    assert tenant.run("kubectl get statefulset old-raftkv -o yaml") == before
    passed("the StatefulSet of another chart is left alone")


def _etcd(node):
    """A real etcd, with the user, the volume and the path that it has in Bitnami's chart."""
    container = {
        "name": "etcd",
        "image": ETCD,
        "command": ["etcd", "--data-dir=/bitnami/etcd/data"],
        "readinessProbe": {"exec": {"command": ["etcdctl", "endpoint", "status"]}, "timeoutSeconds": 10},
        "securityContext": RESTRICTED,
        "volumeMounts": [{"name": "data", "mountPath": "/bitnami/etcd"}],
    }
    pod = {"containers": [container], "nodeSelector": {"kubernetes.io/hostname": node.name}}
    pod["securityContext"] = {"runAsUser": 1001, "runAsGroup": 1001, "fsGroup": 1001}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}}
    spec = {
        "selector": {"matchLabels": {"app": "etcd"}},
        "template": {"metadata": {"labels": {"app": "etcd"}}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    metadata = {"name": "etcd", "namespace": NAMESPACE}
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec}


STEPS = (_install, _resize_and_back_up, _subchart, _restore, _move_from_etcd)
