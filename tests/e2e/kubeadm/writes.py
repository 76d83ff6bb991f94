"""Runs writer.py in a pod, and checks what a change of the members did to its writes."""

import itertools
import uuid
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.kubeadm.cluster import MAX_NODES, passed
from tests.e2e.kubeadm.machines import WAIT_TIMEOUT_S
from tests.e2e.kubeadm.workers import OLD_IMAGE
from tests.support.waiting import wait_until

MAX_STALL_S = 15
"""An election takes a second or two. Without a quorum, writes wait for a pod to be replaced, which takes longer."""
RESTRICTED = {
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
"""What that Pod Security level requires of a container."""


def start_writer(members, tls_secret):
    """It knows all members, also future ones."""
    variables = {"ETCDCTL_ENDPOINTS": members.endpoints(MAX_NODES), "ETCDCTL_USER": members.login}
    container = {
        "name": "writer",
        "image": OLD_IMAGE,
        "command": ["python3", "-c", Path(__file__).with_name("writer.py").read_text()],
        "envFrom": [{"configMapRef": {"name": members.name}}],
        "env": [{"name": name, "value": value} for name, value in variables.items()],
        "securityContext": RESTRICTED,
        "volumeMounts": [{"name": "tls", "mountPath": "/etc/raftkv/tls"}],
    }
    spec = {
        "containers": [container],
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "tls", "secret": {"secretName": tls_secret, "optional": True}}],
    }
    metadata = {"name": "writer", "namespace": members.namespace}
    members.cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    members.wait_for("logs writer | grep -c ^acknowledged")


def acknowledged_keys(members):
    """Returns when one more write has been acknowledged."""
    return _keys(_writes(members))


@contextmanager
def while_writing(members, what, count, restarted=(), max_down=1, may_fail=True, max_stall_s=MAX_STALL_S):
    """Checks a change that ends with `count` members.

    Of those that stay, only the ordinals in `restarted` may restart, and only `max_down` at a time.
    """
    first = members.cluster.nodes[0]
    containers = members.containers()
    staying = containers.keys() & {members.pod(ordinal) for ordinal in range(count)}
    watch = f"pods-{uuid.uuid4().hex[:8]}"
    columns = r'{.metadata.name},{.status.containerStatuses[0].ready},{.metadata.deletionTimestamp}{"\n"}'
    get = f"kubectl -n {members.namespace} get {members.selection}"
    first.start(watch, f"echo $$ >/root/{watch}.pid; exec {get} --watch -o jsonpath='{columns}' 2>/dev/null")
    first.wait_for(f"test -s /var/log/{watch}.log")
    start = len(_writes(members)) - 1

    yield

    members.wait_until_ready(count)
    writes = _writes(members)
    first.run(f"kill $(</root/{watch}.pid)")
    times = [float(time) for outcome, time, _ in writes[start:] if outcome == "acknowledged"]
    errors = [error for outcome, _, error in writes[start:] if outcome == "failed"]
    assert may_fail or not errors, f"writes have failed: {errors}"
    stall = max(later - earlier for earlier, later in itertools.pairwise(times))
    assert stall < max_stall_s, f"no write was acknowledged for {stall:.0f} s"
    down = _max_pods_down((first.logs / f"{watch}.log").read_text(), staying)
    assert down <= min(max_down, len(restarted)), f"{down} pods were down simultaneously"
    now = members.containers()
    untouched = staying - {members.pod(ordinal) for ordinal in restarted}
    assert [name for name in untouched if now[name] != containers[name]] == [], "healthy members were restarted"
    members.check(count, _keys(writes))
    passed(
        f"{what}: {len(times)} writes acknowledged in {times[-1] - times[0]:.0f} s, {len(errors)} failed, none lost; "
        f"longest stall {stall:.1f} s"
    )


def _writes(members):
    """(outcome, time, key or error) of each write so far. Returns when one more has been acknowledged."""

    def read():
        return [line.split(" ", 2) for line in members.kubectl("logs writer").splitlines()]

    def with_one_more():
        writes = read()
        return writes if len(writes) > known and writes[-1][0] == "acknowledged" else None

    known = len(read())
    return wait_until("a write is acknowledged", with_one_more, WAIT_TIMEOUT_S)


def _keys(writes):
    return {key for outcome, _, key in writes if outcome == "acknowledged"}


def _max_pods_down(events, pods):
    """The largest number of these pods that were unready or terminating at the same time."""
    down, most = set(), 0
    for event in events.splitlines():
        name, ready, terminating = event.split(",")
        down = down - {name} if ready == "true" and not terminating else down | {name}
        most = max(most, len(down & pods))
    return most
