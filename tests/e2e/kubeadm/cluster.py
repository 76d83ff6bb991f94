"""A Kubernetes cluster that kubeadm sets up on the machines of a lab."""

import json
import re
import time

import yaml

from tests.e2e.kubeadm.supplies import CONTROL_PLANE
from tests.support.manual import section

REGISTRY = "registry.example"
"""Never contacted: all images are imported from archives."""
DROP_IN = f"{REGISTRY}/raftkv/etcd:3.7.4-raftkv"
NEXT_DROP_IN = f"{DROP_IN}.2"
ETCD = f"{REGISTRY}/etcd:3.7.4-0"
MAX_NODES = 5

_PREFLIGHT = "--ignore-preflight-errors=SystemVerification"
"""It looks for the kernel's configuration, which a machine does not have."""
_CONTAINERD = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{REGISTRY}/pause:PAUSE_TAG"
restrict_oom_score_adj = true  # root may lack CAP_SYS_RESOURCE
disable_apparmor = true
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}}
"""
_KUBELET_SERVICE = """
while sleep 2; do  # what kubeadm's systemd unit does
    [ -e /var/lib/kubelet/config.yaml ] && . /var/lib/kubelet/kubeadm-flags.env &&
        kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \\
            --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS
done
"""
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "cgroupDriver": "cgroupfs",
    "clusterDNS": ["10.0.0.1"],
    "resolvConf": "",
    "failSwapOn": False,
    "featureGates": {"KubeletInUserNamespace": True},  # tolerates the read-only /proc/sys
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "0%", "nodefs.inodesFree": "0%", "imagefs.available": "0%"},
}
_COREFILE = """
. {
    kubernetes cluster.local in-addr.arpa {
        kubeconfig /root/.kube/config kubernetes-admin@kubernetes
    }
}
"""


def passed(what):
    print(f"  {time.strftime('%H:%M:%S')} ok: {what}", flush=True)


def image_settings(etcd_image):
    repository, tag = etcd_image.split("/etcd:")
    return {"imageRepository": repository, "imageTag": tag}


def documented(page, heading):
    """The commands that a page shows under a heading, as one script."""
    commands = re.findall(r"^[$#] (.*)", section(page, heading), re.MULTILINE)
    assert commands, f"{page} has no commands under {heading!r}"
    # One at a time: `set -e` would overlook a failure on the left of &&.
    return "\n".join(f"{{ {command}; }} || exit" for command in commands)


class Cluster:
    def __init__(self, lab, supplies):
        self._lab = lab
        self.supplies = supplies
        self.nodes = []

    def init(self, etcd_image):
        """`kubeadm init`. Only the image of the store is configured."""
        node = self._new_control_plane_node()
        configuration = {
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self.supplies.version,
            "imageRepository": REGISTRY,
            "controlPlaneEndpoint": f"{node.address}:6443",
            "etcd": {"local": image_settings(etcd_image)},
        }
        node.write("/root/kubeadm.yaml", yaml.safe_dump_all([configuration, _KUBELET]))
        node.run(f"kubeadm init --config /root/kubeadm.yaml --skip-phases=addon {_PREFLIGHT}")
        node.run("install -D /etc/kubernetes/admin.conf /root/.kube/config")
        version = json.loads(self.kubectl("get --raw /version"))["gitVersion"]
        assert version == self.supplies.control_plane_version, version
        self._wait_until_ready(node)
        return node

    def join_control_plane(self, node=None):
        """`node`: one that was reset."""
        upload = "kubeadm init phase upload-certs --upload-certs --config /root/kubeadm.yaml | tail -1"
        return self._join(node or self._new_control_plane_node(), f"--certificate-key $({upload})")

    def join_worker(self):
        return self._join(self._new_node(), "")

    def serve_dns(self):
        """CoreDNS runs as a plain process, as does kube-proxy: that saves their images."""
        self.nodes[0].write("/root/Corefile", _COREFILE)
        self.nodes[0].start("coredns", "coredns -conf /root/Corefile")

    def serve_services(self, node):
        node.write("/root/proxy.conf", self.nodes[0].path("/root/.kube/config").read_text())
        node.start(
            "kube-proxy",
            "kube-proxy --kubeconfig=/root/proxy.conf --cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 "
            "--feature-gates=KubeletInUserNamespace=true",
        )

    def load_image(self, node, name, *tags, archive=None):
        """Imports the image NAME:local, by default from the supplies."""
        with (archive or self.supplies.images[name]).open("rb") as file:
            node.run("ctr -n k8s.io images import -", file)
        node.run(f"ctr -n k8s.io images tag --force docker.io/library/{name}:local {' '.join(tags)}")

    def kubectl(self, arguments):
        return self.nodes[0].run(f"kubectl {arguments}")

    def get(self, arguments):
        return json.loads(self.kubectl(f"get -o json {arguments}"))

    def apply(self, *objects):
        self.nodes[0].write("/root/objects.yaml", yaml.safe_dump_all(objects))
        self.kubectl("apply -f /root/objects.yaml")

    def _join(self, node, flags):
        command = self.nodes[0].run(f"kubeadm token create --print-join-command {flags}")
        node.run(f"{command} {_PREFLIGHT}")
        self._wait_until_ready(node)
        return node

    def _wait_until_ready(self, node):
        self.nodes[0].wait_for(f"kubectl wait node/{node.name} --for=condition=Ready")

    def _new_control_plane_node(self):
        node = self._new_node()
        for name in CONTROL_PLANE:
            self.load_image(node, name, f"{REGISTRY}/{name}:{self.supplies.version}")
        self.load_image(node, "etcd", ETCD)
        self.load_image(node, "raftkv-etcd", DROP_IN, NEXT_DROP_IN)
        return node

    def _new_node(self):
        """With containerd, a pod network, and a kubelet that waits for kubeadm."""
        number = len(self.nodes) + 1
        node = self._lab.machine(number)
        self.nodes.append(node)
        images = node.run(f"kubeadm config images list --kubernetes-version={self.supplies.version}")
        pause_tag = re.search(r"/pause:(\S+)", images)[1]
        node.write("/etc/containerd/config.toml", _CONTAINERD.replace("PAUSE_TAG", pause_tag))
        bridge = {
            "type": "bridge",
            "isDefaultGateway": True,
            "hairpinMode": True,
            "ipam": {"type": "host-local", "subnet": f"10.244.{number}.0/24"},
        }
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
        node.write("/etc/cni/net.d/10-pods.conflist", json.dumps(network))
        for other in set(range(1, MAX_NODES + 1)) - {number}:
            node.run(f"ip route add 10.244.{other}.0/24 via 10.0.0.{other}")
        node.start("containerd", "containerd")
        node.wait_for("ctr version")
        self.load_image(node, "pause", f"{REGISTRY}/pause:{pause_tag}")
        node.start("kubelet", _KUBELET_SERVICE)
        return node
