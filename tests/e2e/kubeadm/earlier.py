"""The previous release on kubelets, and the upgrade of its Helm release."""

import tempfile
from pathlib import Path

from tests.e2e.kubeadm.cluster import REGISTRY
from tests.e2e.kubeadm.supplies import add_sources
from tests.e2e.kubeadm.tenant import CHART, HOME, VALUES, Tenant, upgrade
from tests.e2e.kubeadm.workers import NEW_IMAGE
from tests.e2e.kubeadm.writes import start_writer, while_writing
from tests.support.old_releases import COMMITS, files_of

_COMMIT = COMMITS["0.7.0"]
_TAG = "earlier"


def load_image(cluster):
    """Returns the name of an image with its sources."""
    image = f"{REGISTRY}/raftkv:{_TAG}"
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        archive = Path(directory, "earlier.tar")
        add_sources(cluster.supplies.images["raftkv"], files_of(_COMMIT, "raftkv"), archive)
        for node in cluster.nodes:
            cluster.load_image(node, archive.stem, image, archive=archive)
    return image


def unpack(cluster, path, directory):
    """Puts these of its files below a directory of the first node."""
    first = cluster.nodes[0]
    first.path("/root/earlier.tar").write_bytes(files_of(_COMMIT, path))
    first.run(f"mkdir -p {directory}; tar -C {directory} -xf /root/earlier.tar")


def upgrade_release(cluster):
    """A Helm release of 0.7.0 is upgraded, rolled back, upgraded again, and resized."""
    tenant = Tenant.set_up(cluster)
    members, image = tenant.members("db"), load_image(cluster)
    unpack(cluster, CHART, f"{HOME}/earlier")
    tenant.write("earlier.yaml", {key: value for key, value in VALUES.items() if key != "auth"})
    tenant.run(f"helm install db earlier/{CHART} -f earlier.yaml --set image.tag={_TAG} --wait")
    members.raftkv(0, "put greeting hello")
    start_writer(members, "db-tls")
    ids, present = members.ids(), "--set image.tag=0.7.1,auth.rbac.allowNoneAuthentication=true --wait --timeout=15m"

    with while_writing(members, "two rejected upgrades", 3, may_fail=False):
        assert "auth.rbac.allowNoneAuthentication" in tenant.fail(upgrade("db", "--set image.tag=0.7.1"))
        assert "restarts the others" in tenant.fail(upgrade("db", f"{present} --set replicaCount=1"))
    for what, command, wanted in (
        ("the upgrade", upgrade("db", present), NEW_IMAGE),
        ("its rollback", "helm rollback db 1 --wait --timeout=15m", image),
        ("the upgrade again", upgrade("db", present), NEW_IMAGE),
    ):
        with while_writing(members, what, 3, restarted=range(3)):
            tenant.run(command)
        assert (members.ids(), members.images()) == (ids, [wanted] * 3)
    with while_writing(members, "from 3 to 1", 1):
        tenant.run(upgrade("db", "--set replicaCount=1"))
    tenant.check_test_passes("db")
