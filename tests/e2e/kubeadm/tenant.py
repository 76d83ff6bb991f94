"""A user of the chart: the admin of one namespace, which enforces the `restricted` Pod Security level."""

import shutil

import yaml

from tests.e2e.kubeadm import workers
from tests.e2e.kubeadm.cluster import REGISTRY
from tests.e2e.kubeadm.members import Members
from tests.e2e.kubeadm.supplies import ROOT
from tests.support.manual import examples, section

PAGE = "docs/operations/helm.md"
CHART = "deploy/helm/raftkv"
HOME = "/root/tenant"
NAMESPACE = "stores"
VALUES = {
    "image": {"registry": REGISTRY, "tag": "0.7.0", "pullPolicy": "Never"},
    "auth": {"rbac": {"allowNoneAuthentication": True}},
    # Up to seven members share three nodes, which share one machine.
    "podAntiAffinityPreset": "soft",
    "resources": {"requests": {"cpu": "10m", "memory": "128Mi"}},
}


class Tenant:
    def __init__(self, cluster):
        self.cluster = cluster
        self.node = cluster.nodes[0]

    @classmethod
    def set_up(cls, cluster):
        workers.set_up_three(cluster)
        tenant = cls(cluster)
        tenant.move_in()
        return tenant

    def move_in(self):
        kubectl = self.cluster.kubectl
        kubectl(f"create namespace {NAMESPACE}")
        kubectl(f"label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted")
        kubectl(f"-n {NAMESPACE} create serviceaccount tenant")
        kubectl(f"-n {NAMESPACE} create rolebinding tenant --clusterrole=admin --serviceaccount={NAMESPACE}:tenant")
        config = yaml.safe_load(self.node.path("/root/.kube/config").read_text())
        config["users"][0]["user"] = {"token": kubectl(f"-n {NAMESPACE} create token tenant --duration=24h")}
        config["contexts"][0]["context"]["namespace"] = NAMESPACE
        self.write("kubeconfig", config)
        self.write("values.yaml", VALUES)
        for name, program in self.cluster.supplies.helm.items():
            shutil.copy(program, self.node.path(f"/usr/local/bin/{name}"))
        shutil.copytree(ROOT / CHART, self.node.path(f"{HOME}/{CHART}"), dirs_exist_ok=True)
        assert self.run("kubectl auth can-i list nodes 2>/dev/null || true") == "no"

    def members(self, release, login=""):
        return Members(self.cluster, f"{release}-raftkv", NAMESPACE, login)

    def write(self, file, document):
        self.node.write(f"{HOME}/{file}", yaml.safe_dump(document))

    def run(self, script):
        return self.node.run(_at_home(script))

    def fail(self, script):
        """The output of a script that must fail."""
        done = self.node.attempt(_at_home(f"exec 2>&1\n{script}"))
        assert done.returncode != 0, f"this has succeeded:\n{script}\n{done.stdout}"
        return done.stdout

    def follow(self, heading, page=PAGE, **placeholders):
        """Runs the commands under a heading of the manual, and compares their output if it is shown."""
        for example in examples(section(page, heading)):
            command = example.command
            for name, value in placeholders.items():
                command = command.replace(name, str(value))
            is_rejected = "Error:" in example.output
            printed = self.fail(command) if is_rejected else self.run(f"exec 2>&1\n{command}")
            assert not example.output or example.shows(printed), f"$ {command}\n{printed}"

    def check_test_passes(self, release):
        assert "Succeeded" in self.run(f"helm test {release}")


def upgrade(release, arguments):
    return f"helm upgrade {release} {CHART} --reuse-values {arguments}"


def _at_home(script):
    return f"cd {HOME}; export KUBECONFIG={HOME}/kubeconfig\n{script}"
