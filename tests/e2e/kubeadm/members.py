"""The members of one StatefulSet, from the manifests or from the chart: what they hold, and their faults."""

import json
import shutil
import subprocess
import sys

from tests.e2e.kubeadm.cluster import MAX_NODES


class Members:
    def __init__(self, cluster, name, namespace="default", login=""):
        """`login` is USER:PASSWORD."""
        self.cluster = cluster
        self.name = name
        self.namespace = namespace
        self.login = login
        self.selection = f"pods -l app.kubernetes.io/name={name}"

    def pod(self, ordinal):
        return f"{self.name}-{ordinal}"

    def hosts(self, count):
        return [f"{self.pod(ordinal)}.{self.name}-members.{self.namespace}.svc" for ordinal in range(count)]

    def endpoints(self, count):
        scheme = self.settings()["SCHEME"]
        return ",".join(f"{scheme}://{host}:2379" for host in self.hosts(count))

    def write_certificate(self, directory):
        """The three files of the TLS Secret, on the first node."""
        directory = self.cluster.nodes[0].path(directory)
        names = ",".join([*self.hosts(MAX_NODES), f"{self.name}.{self.namespace}.svc"])
        command = [sys.executable, "-m", "raftkv", "certs", directory, f"raftkv={names}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        for made, wanted in (("cert.pem", "tls.crt"), ("key.pem", "tls.key"), ("ca.pem", "ca.crt")):
            shutil.copy(directory / "raftkv" / made, directory / wanted)

    def kubectl(self, arguments):
        return self.cluster.kubectl(f"-n {self.namespace} {arguments}")

    def wait_for(self, arguments):
        self.cluster.nodes[0].wait_for(f"kubectl -n {self.namespace} {arguments}")

    def get(self, arguments):
        return self.cluster.get(f"-n {self.namespace} {arguments}")

    def raftkv(self, ordinal, arguments):
        user = f"--user={self.login}" if self.login else ""
        return self.kubectl(f"exec {self.pod(ordinal)} -- raftkv {user} --command-timeout=1m {arguments}")

    def settings(self):
        return self.get(f"configmap {self.name}")["data"]

    def ids(self):
        """Name -> member id."""
        return {each.get("name"): each["ID"] for each in self._list()}

    def containers(self):
        """Pod -> the id of its container, which changes with every restart."""
        return {pod["metadata"]["name"]: _container(pod) for pod in self.get(self.selection)["items"]}

    def images(self):
        return [pod["spec"]["containers"][0]["image"] for pod in self.get(self.selection)["items"]]

    def wait_until_ready(self, count):
        """Until there are exactly that many pods, all ready and from the current template."""
        fields = "{.status.replicas} {.status.updatedReplicas} {.status.readyReplicas}"
        self.wait_for(f"get statefulset {self.name} -o jsonpath='{fields}' | grep -x '{count} {count} {count}'")
        # Those that stay may still have to remove a member that was killed.
        user = f"--user={self.login}" if self.login else ""
        voters = "awk '/, started, .*false$/ { n++ } END { print n, NR }'"
        self.wait_for(f"exec {self.pod(0)} -- raftkv {user} member list | {voters} | grep -x '{count} {count}'")

    def make_leader(self, ordinal):
        ids = self.ids()
        self.raftkv(0, f"move-leader {ids[self.pod(ordinal)]:x} --endpoints={self.endpoints(len(ids))}")

    def killer(self, ordinal):
        """A function that kills the member's present container without delay. It returns False if that has exited."""
        pod = self.get(f"pod {self.pod(ordinal)}")
        return lambda: self._node(pod).attempt(_kill(pod)).returncode == 0

    def lose_volume(self, ordinal):
        """Takes the data from under a running member, and waits until it has replaced itself."""
        pod = self.get(f"pod {self.pod(ordinal)}")
        volume = self.get(f"pvc data-{self.pod(ordinal)}")["spec"]["volumeName"]
        self._node(pod).run(f"mv /srv/{volume}/data /srv/lost-{volume}; {_kill(pod)}")
        self.wait_for(f"logs {self.pod(ordinal)} | grep 'votes in place of the lost one'")

    def check(self, count, keys=frozenset()):
        """Exactly the first `count` pods are members. All vote, have these keys, and have the same hash."""
        members = self._list()
        voters = sorted(each["name"] for each in members if not each.get("isLearner"))
        assert (voters, len(members)) == ([self.pod(ordinal) for ordinal in range(count)], count), members
        revision = json.loads(self.raftkv(0, "get greeting -w json"))["header"]["revision"]
        for ordinal in range(count):
            lost = keys - set(self.raftkv(ordinal, "get written/ --prefix --keys-only").split())
            assert not lost, f"{self.pod(ordinal)} lacks acknowledged writes: {sorted(lost)}"
        responses = json.loads(self.raftkv(0, f"endpoint hashkv --cluster --rev={revision} -w json"))
        hashes = [each["HashKV"]["hash"] for each in responses]
        assert hashes == [hashes[0]] * count, hashes

    def check_requires_login(self, count):
        for ordinal in range(count):
            printed = self.kubectl(f"exec {self.pod(ordinal)} -- raftkv get greeting 2>&1 || true")
            # With TLS, the name in the certificate counts as a user.
            assert "user name is empty" in printed or "permission denied" in printed, printed

    def _list(self):
        return json.loads(self.raftkv(0, "member list -w json"))["members"]

    def _node(self, pod):
        (node,) = (each for each in self.cluster.nodes if each.name == pod["spec"]["nodeName"])
        return node


def _container(pod):
    return pod["status"].get("containerStatuses", [{}])[0].get("containerID")


def _kill(pod):
    return f"ctr -n k8s.io tasks kill --signal KILL {_container(pod).removeprefix('containerd://')}"
