"""The drop-in image as kubeadm's own etcd: docs/guide/kubernetes.md."""

import json

import yaml

from tests.e2e.kubeadm.cluster import DROP_IN, ETCD, NEXT_DROP_IN, documented, image_settings, passed

_PAGE = "docs/guide/kubernetes.md"
_MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
_PKI = "/etc/kubernetes/pki/etcd"
_TLS = f"--cacert={_PKI}/ca.crt --cert={_PKI}/healthcheck-client.crt --key={_PKI}/healthcheck-client.key"


def init(cluster):
    """kubeadm init and join --control-plane; the first member loses its disk; kubeadm reset, and a new join."""
    first = cluster.init(DROP_IN)
    _check_runs_raftkv(cluster, first, DROP_IN)
    cluster.kubectl("create configmap before --from-literal=key=value")
    passed("kubeadm init")
    _join(cluster, DROP_IN)
    third = cluster.join_control_plane()
    _check_runs_raftkv(cluster, third, DROP_IN)
    _lose_first_disk(cluster)
    _reset_and_join(cluster, third)


def swap(cluster):
    """A control plane on etcd gets the drop-in image; then kubeadm upgrade and kubeadm join --control-plane."""
    first = cluster.init(ETCD)
    first.wait_for(f"kubectl wait -n kube-system pod/etcd-{first.name} --for=condition=Ready")
    cluster.kubectl("create configmap before --from-literal=key=value")
    lease = f"{_etcdctl(first, 'lease grant 7200')['ID']:x}"
    _etcdctl(first, f"put leased value --lease={lease}")
    before = _etcdctl(first, "get '' --prefix")
    manifest = first.path(_MANIFEST).read_text()
    passed(f"kubeadm init on etcd: {before['count']} keys at revision {before['header']['revision']}")

    first.run(documented(_PAGE, "An existing control plane with one member"))
    assert first.path(_MANIFEST).read_text() == manifest.replace(ETCD, DROP_IN), "only the image may change"
    _check_runs_raftkv(cluster, first, DROP_IN)
    after = _etcdctl(first, f"get '' --prefix --rev={before['header']['revision']}")
    assert after["kvs"] == before["kvs"], "keys, values, their revisions or their leases have changed"
    for field in ("cluster_id", "member_id"):
        assert after["header"][field] == before["header"][field], field
    remaining = _etcdctl(first, f"lease timetolive {lease} --keys")
    assert (remaining["granted-ttl"], len(remaining["keys"])) == (7200, 1), remaining
    assert remaining["ttl"] > 0
    assert cluster.get("configmap before")["data"] == {"key": "value"}
    cluster.kubectl("create configmap after")
    assert int(cluster.get("configmap after")["metadata"]["resourceVersion"]) > before["header"]["revision"]
    passed("the image line is changed: same keys, revisions, ids and lease")

    stored = cluster.get("-n kube-system configmap kubeadm-config")
    configuration = yaml.safe_load(stored["data"]["ClusterConfiguration"])
    configuration["etcd"]["local"] |= image_settings(NEXT_DROP_IN)
    stored["data"]["ClusterConfiguration"] = yaml.safe_dump(configuration)
    cluster.apply(stored)
    # This cluster has no CoreDNS, and no untainted node for the Job with which kubeadm tests it.
    first.run(
        "kubeadm upgrade apply $(kubeadm version -o short) --force --skip-phases=addon "
        "--ignore-preflight-errors=SystemVerification,CreateJob,CoreDNSUnsupportedPlugins,CoreDNSMigration"
    )
    _check_runs_raftkv(cluster, first, NEXT_DROP_IN)
    passed("kubeadm upgrade to another tag")
    _join(cluster, NEXT_DROP_IN)


def _join(cluster, image):
    first, second = cluster.nodes[0], cluster.join_control_plane()
    _check_runs_raftkv(cluster, second, image)
    members = _etcdctl(second, "member list")["members"]
    assert sorted(each["name"] for each in members if not each.get("isLearner")) == [first.name, second.name]
    # Each API server uses only the member on its own node.
    through_second = f"--server=https://{second.address}:6443"
    assert cluster.get(f"configmap before {through_second}")["data"] == {"key": "value"}
    cluster.kubectl(f"create configmap joined {through_second}")
    revision = cluster.get("configmap joined")["metadata"]["resourceVersion"]
    hashes = [each["HashKV"]["hash"] for each in _etcdctl(first, f"endpoint hashkv --cluster --rev={revision}")]
    assert hashes == [hashes[0]] * 2, hashes
    passed("kubeadm join --control-plane: two voters, two API servers, equal hashes")


def _voters(node):
    """Name -> id."""
    members = _etcdctl(node, "member list")["members"]
    return {each.get("name"): each["ID"] for each in members if not each.get("isLearner")}


def _lose_first_disk(cluster):
    """Its --initial-cluster lists only itself. It exits when its directory is gone, and the kubelet restarts it."""
    first, second, _ = cluster.nodes
    before = _voters(second)
    first.run("mv /var/lib/etcd/member /var/lib/etcd/lost")
    first.wait_for(f"test -e /var/lib/etcd/member && etcdctl {_TLS} get /registry/configmaps/default/before >/root/got")
    assert b"key" in first.path("/root/got").read_bytes(), "its first response was that of an empty store"
    after = _voters(first)
    assert [name for name in before if after.get(name) != before[name]] == [first.name]
    assert after.keys() == before.keys()
    _check_runs_raftkv(cluster, first, DROP_IN)
    passed("the first member lost its disk, and rejoined under a new id")


def _reset_and_join(cluster, node):
    first = cluster.nodes[0]
    # It would have systemd stop the kubelet, which otherwise starts the pods again.
    node.run("pkill -STOP -x kubelet && kubeadm reset --force && pkill -KILL -x kubelet")
    assert node.name not in _voters(first)
    cluster.kubectl(f"delete node {node.name}")
    cluster.join_control_plane(node)
    _check_runs_raftkv(cluster, node, DROP_IN)
    assert sorted(_voters(first)) == sorted(each.name for each in cluster.nodes)
    passed("kubeadm reset, and a new join of that node")


def _check_runs_raftkv(cluster, node, image):
    """The static pod passes kubeadm's probes, has etcdctl for runbooks, and the controllers work on top of it."""
    first, pod = cluster.nodes[0], f"-n kube-system etcd-{node.name}"
    status = "{.spec.containers[0].image} {.status.containerStatuses[0].ready}"
    first.wait_for(f"kubectl get pod {pod} -o jsonpath='{status}' | grep -Fx '{image} true'")
    first.wait_for(f"kubectl exec {pod} -- etcdctl {_TLS} endpoint health")
    assert node.path("/var/lib/etcd/member/snap/data.mdb").exists(), "the store is not raftkv's"
    first.wait_for(f"kubectl get --raw /readyz --server=https://{node.address}:6443")
    namespace = cluster.kubectl("create namespace probe-$RANDOM -o name")
    first.wait_for(f"kubectl get serviceaccount default -n {namespace.removeprefix('namespace/')}")


def _etcdctl(node, arguments):
    """With etcd's own etcdctl."""
    return json.loads(node.run(f"etcdctl {_TLS} --dial-timeout=1m --command-timeout=1m -w json {arguments}"))
