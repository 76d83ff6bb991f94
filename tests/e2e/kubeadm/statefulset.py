"""deploy/kubernetes, with the commands of docs/operations/statefulset.md, while a client writes."""

import itertools
import json
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.kubeadm.cluster import DROP_IN, REGISTRY, documented, passed
from tests.e2e.kubeadm.machines import WAIT_TIMEOUT_S
from tests.e2e.kubeadm.supplies import ROOT
from tests.support.manual import examples, section
from tests.support.waiting import wait_until

MAX_STALL_S = 15
"""An election takes a second or two. Without a quorum, writes wait for a pod to be replaced, which takes longer."""
_OLD, _NEW = f"{REGISTRY}/raftkv:old", f"{REGISTRY}/raftkv:new"
_DIRECTORY = "/root/kubernetes"
_PODS = "pods -l app.kubernetes.io/name=raftkv"
_HOSTS = [f"raftkv-{number}.raftkv-members.default.svc" for number in range(5)]


def plain(cluster):
    """The StatefulSet: bootstrap, a lost volume, from three members to five, and an upgrade."""
    _set_up(cluster)
    _follow(cluster, "Settings without TLS")
    _life_cycle(cluster, "settings.yaml")


def tls(cluster):
    """The same with TLS."""
    _set_up(cluster)
    directory = cluster.nodes[0].path(_DIRECTORY)
    names = ",".join([*_HOSTS, "raftkv.default.svc"])
    command = [sys.executable, "-m", "raftkv", "certs", directory, f"raftkv={names}"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    for made, wanted in (("cert.pem", "tls.crt"), ("key.pem", "tls.key"), ("ca.pem", "ca.crt")):
        shutil.copy(directory / "raftkv" / made, directory / wanted)
    _follow(cluster, "Settings with TLS")
    _life_cycle(cluster, "settings-tls.yaml")


def root_password(cluster):
    """The StatefulSet with a root password: bootstrap, and a lost volume after the Secret was deleted."""
    _set_up(cluster)
    first = cluster.nodes[0]
    first.run(rf"printf '\357\273\277secret\r\n' >{_DIRECTORY}/password")  # as Windows saves it
    _follow(cluster, "Settings without TLS")
    _follow(cluster, "A root password")
    as_root = "-- raftkv --user root:secret"
    bootstrap = documented("docs/operations/statefulset.md", "Bootstrap").replace("-- raftkv", as_root)
    first.run(f"cd {_DIRECTORY}\n{bootstrap}")
    for example in examples(section("docs/operations/statefulset.md", "Check the password")):
        printed = cluster.kubectl(f"{example.command.removeprefix('kubectl ')} 2>&1 || true")
        assert example.shows(printed), printed
    passed("bootstrap")

    cluster.kubectl("delete secret raftkv-root")
    _follow(cluster, "A lost volume")
    for number in range(3):
        assert "hello" in cluster.kubectl(f"exec raftkv-{number} {as_root} get greeting")
        assert "user name is empty" in cluster.kubectl(f"exec raftkv-{number} -- raftkv get greeting 2>&1 || true")
    passed("a lost volume")


def _life_cycle(cluster, settings):
    _follow(cluster, "Bootstrap")
    cluster.kubectl("exec raftkv-0 -- sh -c 'raftkv put greeting hello --endpoints=$SCHEME://raftkv.default.svc:2379'")
    _start_writer(cluster)
    passed("bootstrap")

    with _while_writing(cluster, "a lost volume", members=3, untouched=["raftkv-1", "raftkv-2"]):
        _lose_volume(cluster, "raftkv-0")
        _follow(cluster, "A lost volume")

    for _ in range(2):
        _prepare(cluster, cluster.join_worker())
    with _while_writing(cluster, "from three to five", members=5, untouched=["raftkv-0", "raftkv-1", "raftkv-2"]):
        _follow(cluster, "From three members to five")

    before = cluster.get("configmap raftkv")["data"]
    cluster.kubectl(f"apply -f {_DIRECTORY}/{settings}")
    assert cluster.get("configmap raftkv")["data"] == before, "applying the settings again has changed them"

    with _while_writing(cluster, "an upgrade", members=5, untouched=[]):
        _set_image(cluster, _OLD, _NEW)
        _follow(cluster, "Upgrade")
        assert [pod["spec"]["containers"][0]["image"] for pod in cluster.get(_PODS)["items"]] == [_NEW] * 5


# --- the cluster around the members -----------------------------------------------------------------------------------


def _set_up(cluster):
    first = cluster.init(DROP_IN)
    cluster.kubectl(f"taint node {first.name} node-role.kubernetes.io/control-plane-")
    cluster.serve_dns()
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    cluster.apply(storage_class)
    for node in (first, cluster.join_worker(), cluster.join_worker()):
        _prepare(cluster, node)
    shutil.copytree(ROOT / "deploy/kubernetes", first.path(_DIRECTORY))
    _set_image(cluster, "raftkv:VERSION", _OLD)
    passed("three nodes")


def _prepare(cluster, node):
    cluster.load_image(node, "raftkv", _OLD, _NEW)
    cluster.serve_services(node)
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]}
    for name in (f"{node.name}-a", f"{node.name}-b"):
        node.run(f"mkdir -p /srv/{name}/lost+found")
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "local": {"path": f"/srv/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
        }
        cluster.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})


def _follow(cluster, heading):
    cluster.nodes[0].run(f"cd {_DIRECTORY}\n{documented('docs/operations/statefulset.md', heading)}")


def _set_image(cluster, old, new):
    cluster.nodes[0].run(f"sed -i 's|image: {old}|image: {new}|' {_DIRECTORY}/statefulset.yaml")


def _lose_volume(cluster, name):
    pod = cluster.get(f"pod {name}")
    (node,) = (each for each in cluster.nodes if each.name == pod["spec"]["nodeName"])
    container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    volume = cluster.get(f"pvc data-{name}")["spec"]["volumeName"]
    node.run(f"mv /srv/{volume}/data /srv/lost; ctr -n k8s.io tasks kill --signal KILL {container}")
    cluster.nodes[0].wait_for(f"kubectl logs {name} | grep 'votes in place of the lost one'")


# --- checks -----------------------------------------------------------------------------------------------------------


def _start_writer(cluster):
    scheme = cluster.get("configmap raftkv")["data"]["SCHEME"]
    endpoints = ",".join(f"{scheme}://{host}:2379" for host in _HOSTS[:3])
    container = {
        "name": "writer",
        "image": _OLD,
        "command": ["python3", "-c", Path(__file__).with_name("writer.py").read_text(), endpoints],
        "envFrom": [{"configMapRef": {"name": "raftkv"}}],
        "volumeMounts": [{"name": "tls", "mountPath": "/etc/raftkv/tls"}],
    }
    spec = {
        "containers": [container],
        "restartPolicy": "Never",
        "volumes": [{"name": "tls", "secret": {"secretName": "raftkv-tls", "optional": True}}],
    }
    cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"}, "spec": spec})
    cluster.nodes[0].wait_for("kubectl logs writer | grep -c ^acknowledged")


def _writes(cluster):
    """(outcome, time, key or error) of each write so far. Returns when one more has been acknowledged."""

    def read():
        return [line.split(" ", 2) for line in cluster.kubectl("logs writer").splitlines()]

    def with_one_more():
        writes = read()
        return writes if len(writes) > known and writes[-1][0] == "acknowledged" else None

    known = len(read())
    return wait_until("a write is acknowledged", with_one_more, WAIT_TIMEOUT_S)


def _containers(cluster):
    return {
        pod["metadata"]["name"]: pod["status"]["containerStatuses"][0]["containerID"]
        for pod in cluster.get(_PODS)["items"]
    }


def _max_pods_down(events):
    """The largest number of pods that were unready or terminating at the same time."""
    down, most = set(), 0
    for event in events.splitlines():
        name, ready, terminating = event.split(",")
        down = down - {name} if ready == "true" and not terminating else down | {name}
        most = max(most, len(down))
    return most


@contextmanager
def _while_writing(cluster, what, members, untouched):
    first = cluster.nodes[0]
    containers = _containers(cluster)
    watch = what.replace(" ", "-")
    columns = r'{.metadata.name},{.status.containerStatuses[0].ready},{.metadata.deletionTimestamp}{"\n"}'
    first.start(watch, f"kubectl get {_PODS} --watch -o jsonpath='{columns}' 2>/dev/null")
    first.wait_for(f"test -s /var/log/{watch}.log")
    start = len(_writes(cluster)) - 1

    yield

    writes = _writes(cluster)
    times = [float(time) for outcome, time, _ in writes[start:] if outcome == "acknowledged"]
    stall = max(later - earlier for earlier, later in itertools.pairwise(times))
    assert stall < MAX_STALL_S, f"no write was acknowledged for {stall:.0f} s"
    down = _max_pods_down((first.logs / f"{watch}.log").read_text())
    assert down == 1, f"{down} pods were down simultaneously"
    now = _containers(cluster)
    assert [name for name in untouched if now[name] != containers[name]] == [], "healthy members were restarted"
    _check_members(cluster, members, {key for outcome, _, key in writes if outcome == "acknowledged"})
    failed = len(writes) - start - len(times)
    passed(f"{what}: {len(times)} writes acknowledged, {failed} failed, none lost; longest stall {stall:.1f} s")


def _check_members(cluster, count, acknowledged):
    def raftkv(number, arguments):
        return cluster.kubectl(f"exec raftkv-{number} -- raftkv {arguments} --command-timeout=1m")

    members = json.loads(raftkv(0, "member list -w json"))["members"]
    voters = sorted(each["name"] for each in members if not each.get("isLearner"))
    assert (voters, len(members)) == ([f"raftkv-{number}" for number in range(count)], count), members
    revision = json.loads(raftkv(0, "get greeting -w json"))["header"]["revision"]
    for number in range(count):
        lost = acknowledged - set(raftkv(number, "get written/ --prefix --keys-only").split())
        assert not lost, f"raftkv-{number} lacks acknowledged writes: {sorted(lost)}"
    responses = json.loads(raftkv(0, f"endpoint hashkv --cluster --rev={revision} -w json"))
    hashes = [each["HashKV"]["hash"] for each in responses]
    assert hashes == [hashes[0]] * count, hashes
