"""Nodes that can run members: with raftkv's image, Services, names and local volumes."""

from tests.e2e.kubeadm.cluster import DROP_IN, REGISTRY, passed

OLD_IMAGE, NEW_IMAGE = f"{REGISTRY}/raftkv:0.7.0", f"{REGISTRY}/raftkv:0.7.1"
"""Two names of the image under test, as in the manual."""
_VOLUMES_PER_NODE = 12
"""None is used twice, since nothing empties a volume whose claim was deleted."""


def set_up_three(cluster):
    first = cluster.init(DROP_IN)
    cluster.kubectl(f"taint node {first.name} node-role.kubernetes.io/control-plane-")
    cluster.serve_dns()
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "allowVolumeExpansion": True,
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    cluster.apply(storage_class)
    _prepare(cluster, first)
    add_two(cluster)
    passed("three nodes")


def add_two(cluster):
    for _ in range(2):
        _prepare(cluster, cluster.join_worker())


def _prepare(cluster, node):
    cluster.load_image(node, "raftkv", OLD_IMAGE, NEW_IMAGE)
    cluster.serve_services(node)
    names = [f"{node.name}-{number}" for number in range(_VOLUMES_PER_NODE)]
    node.run("mkdir -p " + " ".join(f"/srv/{name}/lost+found" for name in names))
    cluster.apply(*(_volume(node, name) for name in names))


def _volume(node, name):
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]}
    spec = {
        "capacity": {"storage": "1Ti"},
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": "local",
        "local": {"path": f"/srv/{name}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
