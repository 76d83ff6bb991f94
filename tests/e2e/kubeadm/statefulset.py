"""deploy/kubernetes, with the commands of docs/operations/statefulset.md, while a client writes."""

import shutil

from tests.e2e.kubeadm import earlier, workers
from tests.e2e.kubeadm.cluster import documented, passed
from tests.e2e.kubeadm.members import Members
from tests.e2e.kubeadm.supplies import ROOT
from tests.e2e.kubeadm.workers import NEW_IMAGE, OLD_IMAGE
from tests.e2e.kubeadm.writes import start_writer, while_writing
from tests.support.manual import examples, section

_PAGE = "docs/operations/statefulset.md"
_DIRECTORY = "/root/deploy/kubernetes"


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


def from_0_7(cluster):
    """The manifests and sources of 0.7.0, grown to four members, are replaced by the present ones."""
    workers.set_up_three(cluster)
    workers.add_two(cluster)
    members = Members(cluster, "raftkv")
    earlier.unpack(cluster, "deploy/kubernetes", "/root")
    _set_image(cluster, earlier.load_image(cluster))
    _follow(cluster, "Settings without TLS")
    _follow(cluster, "Bootstrap")
    start_writer(members, "raftkv-tls")
    with while_writing(members, "from three to four, as in 0.7.0", 4):
        assert "was added as a learner" in cluster.kubectl("exec raftkv-0 -- raftkv statefulset resize 4 2>&1")
        cluster.kubectl("scale statefulset/raftkv --replicas=4")

    ids = members.ids()
    _copy_manifests(cluster, NEW_IMAGE)
    _run(cluster, "sed -i 's/replicas: 3/replicas: 4/' statefulset.yaml")
    with while_writing(members, "the present manifests", 4, restarted=range(4)):
        _follow(cluster, "Settings without TLS")
        _run(cluster, "kubectl apply -f services.yaml -f network-policy.yaml -f disruption.yaml")
        _follow(cluster, "Upgrade")
    assert (members.ids(), members.images()) == (ids, [NEW_IMAGE] * 4)
    assert members.settings()["ETCD_INITIAL_CLUSTER_STATE"] == "existing"
    with while_writing(members, "from four to three, with the commands of 0.7.0", 3):
        cluster.kubectl("exec raftkv-0 -- raftkv statefulset resize 3")
        cluster.kubectl("scale statefulset/raftkv --replicas=3")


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
