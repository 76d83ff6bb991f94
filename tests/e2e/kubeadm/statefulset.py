"""deploy/kubernetes, with the commands of docs/operations/statefulset.md, while a client writes."""

import shutil
import tempfile
from pathlib import Path

from tests.e2e.kubeadm import workers
from tests.e2e.kubeadm.cluster import REGISTRY, documented, passed
from tests.e2e.kubeadm.members import Members
from tests.e2e.kubeadm.supplies import ROOT, add_sources
from tests.e2e.kubeadm.workers import NEW_IMAGE, OLD_IMAGE
from tests.e2e.kubeadm.writes import start_writer, while_writing
from tests.support.manual import examples, section
from tests.support.old_releases import files_of

_PAGE = "docs/operations/statefulset.md"
_DIRECTORY = "/root/deploy/kubernetes"
_RELEASE_0_6 = "c8723b856671"
"""The last one whose manifests were not generated from the chart."""


def plain(cluster):
    """The StatefulSet: bootstrap, a lost volume, from three members to five, an upgrade, and back to three."""
    members = _set_up(cluster)
    _follow(cluster, "Settings without TLS")
    _life_cycle(members, "settings.yaml")


def tls(cluster):
    """The same with TLS."""
    members = _set_up(cluster)
    members.write_certificate(_DIRECTORY)
    _follow(cluster, "Settings with TLS")
    _life_cycle(members, "settings-tls.yaml")


def root_password(cluster):
    """The StatefulSet with a root password: bootstrap, `auth disable`, and a lost volume without the Secret."""
    members = _set_up(cluster)
    members.login = "root:secret"
    _run(cluster, r"printf '\357\273\277secret\r\n' >password")  # as Windows saves it
    _follow(cluster, "Settings without TLS")
    _follow(cluster, "A root password")
    _run(cluster, documented(_PAGE, "Bootstrap").replace("-- raftkv", f"-- raftkv --user {members.login}"))
    for example in examples(section(_PAGE, "Check the password")):
        printed = cluster.kubectl(f"{example.command.removeprefix('kubectl ')} 2>&1 || true")
        assert example.shows(printed), printed
    passed("bootstrap")

    members.raftkv(0, "auth disable")
    cluster.kubectl("rollout restart statefulset/raftkv")
    cluster.kubectl("rollout status statefulset/raftkv --timeout=10m")
    members.check_requires_login(3)
    passed("a restart enables authentication again")

    cluster.kubectl("delete secret raftkv-root")
    _replace_volume(cluster)
    for ordinal in range(3):
        assert "hello" in members.raftkv(ordinal, "get greeting")
    members.check_requires_login(3)
    passed("a lost volume")


def from_0_6(cluster):
    """The manifests and sources of 0.6.0, grown to four members, are replaced by the present ones."""
    workers.set_up_three(cluster)
    workers.add_two(cluster)
    members, first, image = Members(cluster, "raftkv"), cluster.nodes[0], f"{REGISTRY}/raftkv:0.6.0"
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        archive = Path(directory, "earlier.tar")
        add_sources(cluster.supplies.images["raftkv"], files_of(_RELEASE_0_6, "raftkv"), archive)
        for node in cluster.nodes:
            cluster.load_image(node, archive.stem, image, archive=archive)
    first.path("/root/manifests.tar").write_bytes(files_of(_RELEASE_0_6, "deploy/kubernetes"))
    first.run("tar -C /root -xf /root/manifests.tar")
    _set_image(cluster, image)
    _follow(cluster, "Settings without TLS")
    _follow(cluster, "Bootstrap")
    assert "raftkv Version: 0.6.0" in members.raftkv(0, "version")
    start_writer(members, "raftkv-tls")
    with while_writing(members, "from three to four, as in 0.6.0", 4):
        members.raftkv(0, f"member add raftkv-3 --learner --peer-urls=http://{members.hosts(4)[3]}:2380")
        cluster.kubectl("""patch configmap raftkv -p '{"data": {"MEMBERS": "raftkv-0 raftkv-1 raftkv-2 raftkv-3"}}'""")
        cluster.kubectl("scale statefulset/raftkv --replicas=4")
        members.wait_for("wait statefulset/raftkv --for=jsonpath='{.status.availableReplicas}'=4")

    ids, settings = members.ids(), members.settings()
    _copy_manifests(cluster, NEW_IMAGE)
    _run(cluster, "sed -i 's/replicas: 3/replicas: 4/' statefulset.yaml")
    with while_writing(members, "the present manifests", 4, restarted=range(4)):
        _follow(cluster, "Settings without TLS")
        _run(cluster, "kubectl apply -f services.yaml -f network-policy.yaml -f disruption.yaml")
        _follow(cluster, "Upgrade")
    assert (members.ids(), members.images()) == (ids, [NEW_IMAGE] * 4)
    for key in ("MEMBERS", "ETCD_INITIAL_CLUSTER_STATE"):
        assert members.settings()[key] == settings[key], key
    with while_writing(members, "from four to five", 5):
        _follow(cluster, "Resize")


def _life_cycle(members, settings):
    cluster = members.cluster
    _follow(cluster, "Bootstrap")
    cluster.kubectl("exec raftkv-0 -- sh -c 'raftkv put greeting hello --endpoints=$SCHEME://raftkv.default.svc:2379'")
    start_writer(members, "raftkv-tls")
    passed("bootstrap")

    with while_writing(members, "a lost volume", 3, restarted=[0]):
        members.lose_volume(0)
        _replace_volume(cluster)

    workers.add_two(cluster)
    with while_writing(members, "from three to five", 5):
        _follow(cluster, "Resize")

    before = members.settings()
    cluster.kubectl(f"apply -f {_DIRECTORY}/{settings}")
    assert members.settings() == before, "applying the settings again has changed them"

    with while_writing(members, "an upgrade", 5, restarted=range(5)):
        _set_image(cluster, NEW_IMAGE)
        _follow(cluster, "Upgrade")
        assert members.images() == [NEW_IMAGE] * 5

    with while_writing(members, "from five to three", 3):
        _run(cluster, documented(_PAGE, "Resize").replace("5", "3"))


def _set_up(cluster):
    workers.set_up_three(cluster)
    _copy_manifests(cluster, OLD_IMAGE)
    return Members(cluster, "raftkv")


def _copy_manifests(cluster, image):
    shutil.copytree(ROOT / "deploy/kubernetes", cluster.nodes[0].path(_DIRECTORY), dirs_exist_ok=True)
    _set_image(cluster, image)


def _set_image(cluster, image):
    _run(cluster, f"sed -i 's|image: .*|image: {image}|' statefulset.yaml")


def _replace_volume(cluster):
    _run(cluster, documented("docs/operations/helm.md", "A lost volume").replace("db-raftkv", "raftkv"))


def _follow(cluster, heading):
    _run(cluster, documented(_PAGE, heading))


def _run(cluster, script):
    cluster.nodes[0].run(f"cd {_DIRECTORY}\n{script}")
