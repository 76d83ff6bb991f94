"""deploy/helm/raftkv: what its pods reach in a namespace that denies all traffic by default."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest

from tests.e2e.deploy.helm_support import EVERY_POD, Object, Objects, render, selects

PORTS = {"client": 2379, "peer": 2380, "metrics": 2381}
API, ELSEWHERE = "192.0.2.1", "198.51.100.1"
HOOKS = {"resize", "settle"}
ALL = {"raftkv", "restore", "backup", "test"} | HOOKS


def limited(more: str = "") -> Objects:
    return render(f"{EVERY_POD}networkPolicy: {{allowExternal: false, allowExternalEgress: false, {more}}}")


def matches(peer: Object, other: Object | str) -> bool:
    if isinstance(other, str):
        return "ipBlock" in peer and ip_address(other) in ip_network(peer["ipBlock"]["cidr"])
    return "podSelector" in peer and selects(peer["podSelector"]["matchLabels"], other)


def allows(
    policies: list[Object], pod: Object, way: str, other: Object | str, port: int, protocol: str = "TCP"
) -> bool:
    """`way`: ingress or egress. `other`: a pod, or an address outside of the namespace."""
    specs = [each["spec"] for each in policies if way.title() in each["spec"]["policyTypes"]]
    for rule in (rule for spec in specs if selects(spec["podSelector"]["matchLabels"], pod) for rule in spec[way]):
        ports = {(PORTS.get(each["port"], each["port"]), each.get("protocol", "TCP")) for each in rule["ports"]}
        peers = rule.get("to" if way == "egress" else "from")
        if (port, protocol) in ports and (not peers or any(matches(each, other) for each in peers)):
            return True
    return False


def reaching(objects: Objects, address: str, port: int, protocol: str = "TCP") -> set[str]:
    policies = objects.of("NetworkPolicy")
    return {name for name, pod in objects.pods().items() if allows(policies, pod, "egress", address, port, protocol)}


def test_the_pods_reach_each_other_where_they_must() -> None:
    policies, pods = limited().of("NetworkPolicy"), limited().pods()
    found = {
        (source, target, port)
        for source in pods
        for target in pods
        for port in PORTS.values()
        if allows(policies, pods[source], "egress", pods[target], port)
        and allows(policies, pods[target], "ingress", pods[source], port)
    }
    between_peers = {("raftkv", "raftkv", 2380), ("restore", "raftkv", 2380), ("raftkv", "restore", 2380)}
    assert found == {(each, "raftkv", 2379) for each in ALL} | between_peers
    assert {name for name in pods if allows(policies, pods[name], "ingress", ELSEWHERE, 2381)} == {"raftkv", "backup"}


def test_all_pods_reach_dns_and_only_members_and_hooks_the_api() -> None:
    assert reaching(limited(), ELSEWHERE, 53, "UDP") == reaching(limited(), ELSEWHERE, 53) == ALL
    assert reaching(limited(), API, 443) == reaching(limited(), API, 6443) == {"raftkv"} | HOOKS
    assert reaching(limited(), ELSEWHERE, 80) == reaching(limited(), ELSEWHERE, 2380) == set()


def test_the_api_can_be_narrowed_and_rules_added() -> None:
    objects = limited(f"apiServer: {{cidrs: [{API}/32], ports: [8443]}}, extraEgress: [{{ports: [{{port: 9000}}]}}]")
    assert reaching(objects, API, 8443) == {"raftkv"} | HOOKS
    assert reaching(objects, API, 443) == reaching(objects, ELSEWHERE, 8443) == set()
    assert reaching(objects, ELSEWHERE, 9000) == ALL


@pytest.mark.parametrize("hook", sorted(HOOKS))
def test_a_hook_brings_its_own_policy(hook: str) -> None:
    """It may run before the release has any."""
    objects = limited()
    job = objects.one("Job", f"db-raftkv-{hook}")["metadata"]["annotations"]
    (policy,) = (each for each in objects.of("NetworkPolicy") if "annotations" in each["metadata"])
    annotations = policy["metadata"]["annotations"]
    assert set(job["helm.sh/hook"].split(",")) <= set(annotations["helm.sh/hook"].split(","))
    assert int(annotations["helm.sh/hook-weight"]) < int(job["helm.sh/hook-weight"])
    assert allows([policy], objects.pods()[hook], "egress", API, 6443)
    assert allows([policy], objects.pods()[hook], "egress", objects.pods()["raftkv"], 2379)


def test_by_default_no_rule_widens_the_egress_that_another_policy_allows() -> None:
    assert [each["spec"]["policyTypes"] for each in render(EVERY_POD).of("NetworkPolicy")] == [["Ingress"]] * 2
