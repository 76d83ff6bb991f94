"""Each way to change `replicas`, while a client writes."""

import itertools
from concurrent.futures import ThreadPoolExecutor

from tests.e2e.kubeadm.cluster import passed
from tests.e2e.kubeadm.tenant import CHART, Tenant, upgrade
from tests.e2e.kubeadm.writes import acknowledged_keys, start_writer, while_writing

_SIZES = (1, 3, 5, 3, 1)
_HELM = upgrade("db", "--set replicaCount=SIZE")
_SCALE = "kubectl scale statefulset/db-raftkv --replicas=SIZE"
_APPLY = f"helm template db {CHART} -f values.yaml --set replicaCount=SIZE --no-hooks | kubectl apply -f -"
_KILLED = {(1, 3): 0, (3, 5): 1, (5, 3): 4, (3, 1): 2}
"""The only voter, the leader that stays, the leader that leaves, and a member that leaves a cluster of three."""


def every_way(cluster):
    """From 1 to 5 members and back by Helm, `kubectl scale` and `kubectl apply`, each also with a pod killed."""
    tenant = Tenant.set_up(cluster)
    members = tenant.members("db")
    tenant.follow("On a laptop")
    members.raftkv(0, "put greeting hello")
    start_writer(members, "db-tls")
    _up_and_down(tenant, members, "Helm", _HELM)
    _up_and_down(tenant, members, "kubectl scale", _SCALE)
    _helm_after_kubectl(tenant, members)
    _stop_without_leaving(tenant, members)
    _up_and_down(tenant, members, "kubectl apply", _APPLY)


def _up_and_down(tenant, members, way, command):
    for size, wanted in itertools.pairwise(_SIZES):
        with while_writing(members, f"{way}, from {size} to {wanted}", wanted):
            tenant.run(command.replace("SIZE", str(wanted)))
    for (size, wanted), killed in _KILLED.items():
        if size > 1:
            members.make_leader(killed)
        kill = members.killer(killed)
        what = f"{way}, from {size} to {wanted}, with pod {killed} killed"
        # Without its only voter the store waits for the kubelet, which delays each further restart for longer.
        limits = {"max_stall_s": 120} if size == 1 else {}
        with while_writing(members, what, wanted, restarted=[killed], **limits), ThreadPoolExecutor() as threads:
            change = threads.submit(tenant.run, command.replace("SIZE", str(wanted)))
            members.kubectl(f"wait statefulset/{members.name} --for=jsonpath={{.spec.replicas}}={wanted} --timeout=5m")
            if not kill():
                print(f"  pod {killed} had left already, so it was not killed", flush=True)
            change.result()


def _helm_after_kubectl(tenant, members):
    with while_writing(members, "the manual's commands", 3):
        tenant.follow("With kubectl")
    with while_writing(members, "Helm's conflict with kubectl", 3, may_fail=False):
        assert "conflict" in tenant.fail(_HELM.replace("SIZE", "1"))
    with while_writing(members, "--force-conflicts", 5):
        tenant.run(f"{_HELM.replace('SIZE', '5')} --force-conflicts")
    with while_writing(members, "back to 3, together with a new image", 3, restarted=range(3)):
        tenant.run(f"{_HELM.replace('SIZE', '3')} --set image.tag=0.7.1")
    with while_writing(members, "the first image again", 3, restarted=range(3)):
        tenant.run(upgrade("db", "--set image.tag=0.7.0 --wait --timeout=15m"))


def _stop_without_leaving(tenant, members):
    def scale(size):
        tenant.run(_SCALE.replace("SIZE", str(size)))

    def check(what):
        members.wait_until_ready(3)
        members.check(3, acknowledged_keys(members))
        assert members.ids() == ids
        passed(f"{what}: the same members, and no write lost")

    ids = members.ids()
    scale(0)
    members.wait_for(f"wait {members.selection} --for=delete")
    scale(3)
    check("to 0 and back")

    tenant.run(f"kubectl get rolebinding {members.name} -o yaml >rights.yaml; kubectl delete -f rights.yaml")
    members.wait_for(f"logs {members.pod(2)} | grep Forbidden")
    scale(1)
    members.wait_for(f"wait pod/{members.pod(1)} pod/{members.pod(2)} --for=delete")
    scale(3)
    check("to 1 and back without the API")
    tenant.run("kubectl create -f rights.yaml")
    with while_writing(members, "to 1 with the API", 1):
        scale(1)
