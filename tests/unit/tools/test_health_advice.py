"""The advice for each fault, from each place that it can be seen from, under each supervisor."""

from __future__ import annotations

import re

import pytest

from raftkv.cli.status.report import as_text
from raftkv.observability.health.commands import Caller
from raftkv.observability.health.findings import Finding, findings
from raftkv.observability.health.view import ClusterView, MemberView, Outage
from tests.support.health_views import NOW_S, down, healthy, only, view

CHECKS = {"cluster": "raftkv cluster status --dir=DIR", "compose:raftkv": "deploy/cluster.sh faults"}
"""The supervisors of clusters on one machine, and the command that lists their faults."""


def silent(number: int, outage: Outage = Outage.OTHER, *, is_connected: bool = False) -> MemberView:
    return down(number, is_connected=is_connected)._replace(outage=outage)


def without_a_stopped_member() -> dict[str, ClusterView]:
    """Views in which every process may be running. A console cannot tell kill, pause and isolate apart."""
    majority = [healthy(each, cannot_reach=[3]) for each in (1, 2)]
    alone = healthy(3, cannot_reach=[1, 2], leader=0)
    pair = [healthy(each, cannot_reach=[1, 2, 3], leader=0) for each in (4, 5)]
    three = [healthy(each, cannot_reach=[4, 5]) for each in (1, 2, 3)]
    cut = [healthy(1), healthy(2, cannot_reach=[3])]
    return {
        "pause": view(*majority, silent(3, Outage.OTHER)),
        "pause, links still up": view(healthy(1), healthy(2), silent(3, Outage.OTHER, is_connected=True)),
        "pause of a majority": view(silent(1, Outage.OTHER), silent(2, Outage.OTHER), alone, leader=0),
        "isolate": view(*majority, alone),
        "isolate, console of the majority": view(*majority, silent(3), is_from_member=True),
        "isolate, console of the minority": view(silent(1), silent(2), alone, leader=0, is_from_member=True),
        "isolate all": view(*(healthy(each, cannot_reach=[1, 2, 3], leader=0) for each in (1, 2, 3)), leader=0),
        "split": view(*three, *pair),
        "split, console of the majority": view(*three, silent(4), silent(5), is_from_member=True),
        "split, console of the minority": view(*map(silent, (1, 2, 3)), *pair, leader=0, is_from_member=True),
        "cut": view(*cut, healthy(3, cannot_reach=[2])),
        "cut, console at one end": view(*cut, silent(3, is_connected=True), is_from_member=True),
        "delay": view(*(healthy(each, page={"peers": [{"mean_rtt_s": 0.2}]}) for each in (1, 2, 3))),
    }


def advice(state: ClusterView, supervisor: str) -> list[Finding]:
    for each in state.members:
        if each.pages is not None:
            each.pages.member["supervisor"] = supervisor
    return findings(state, NOW_S, Caller())


@pytest.mark.parametrize("supervisor", CHECKS)
@pytest.mark.parametrize("fault", without_a_stopped_member())
def test_on_one_machine_the_next_command_lists_the_faults(fault: str, supervisor: str) -> None:
    state = without_a_stopped_member()[fault]
    found = advice(state, supervisor)
    assert {each.command for each in found} - {""} == {CHECKS[supervisor]}
    assert not any(re.search("start|replace|firewall|closer", each.remedy, re.IGNORECASE) for each in found)
    assert as_text(state, found).count(CHECKS[supervisor]) == 1


@pytest.mark.parametrize("fault", without_a_stopped_member())
def test_between_machines_the_next_command_changes_nothing(fault: str) -> None:
    for each in advice(without_a_stopped_member()[fault], "systemd:raftkv"):
        assert re.fullmatch("|systemctl status raftkv|raftkv doctor network .*", each.command)


@pytest.mark.parametrize("outage", [Outage.OTHER, Outage.STARTING, Outage.REPAIRING])
@pytest.mark.parametrize(
    ("supervisor", "start"),
    [("cluster", "raftkv cluster start n2 --dir=DIR"), ("compose:raftkv", "deploy/cluster.sh start n2")],
)
def test_only_the_stopped_member_is_to_be_started(supervisor: str, start: str, outage: Outage) -> None:
    found = advice(view(healthy(1, cannot_reach=[2, 3], leader=0), down(2), silent(3, outage), leader=0), supervisor)
    assert [each.command for each in found if "start" in each.command] == [start]


def test_a_console_does_not_blame_the_client_address_for_a_cut_link() -> None:
    found = advice(without_a_stopped_member()["cut, console at one end"], "systemd:raftkv")
    assert only(found).text == "Links between running members are down: n2 cannot reach n3."
    found = advice(view(healthy(1), healthy(2), down(3, is_connected=True), is_from_member=True), "systemd:raftkv")
    assert "the link to it" in only(found).remedy
