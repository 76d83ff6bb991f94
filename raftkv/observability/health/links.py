"""The links between members, and what they mean for the quorum.

Each member sends over connections of its own to each peer, so a link has a direction. Two members can vote for or
replicate to each other only if both directions work.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Set
from itertools import combinations, permutations
from math import comb
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from raftkv.observability.health.readings import has_full_disk, has_stalled_disk, is_stopped, is_up

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView, MemberView

UP: Final = "up"
DOWN: Final = "down"
UNKNOWN: Final = "unknown"
FAULTS: Final = ("unstable", "congested")
MAX_COMBINATIONS: Final = 500
"""The search runs on a member's event loop. Beyond 11 voters it is cut short, and may promise too little."""

_Graph: TypeAlias = Mapping[int, Set[int]]
"""Member id -> the ids of the peers that it can exchange messages with."""


class LinkReport(NamedTuple):
    source: MemberView
    target: MemberView
    state: str
    """Unknown if the source has not reported its links."""
    round_trip_s: float | None = None
    """The median: of the last seconds for raftkv, since startup for etcd."""
    fault: str = ""
    """Why writes may fail although it is up: `unstable` or `congested`."""


def links(view: ClusterView) -> list[LinkReport]:
    """One for each ordered pair of members."""
    return [link_between(source, target) for source, target in permutations(view.members, 2)]


def link_between(source: MemberView, target: MemberView) -> LinkReport:
    pages, target_id = source.pages, f"{target.id:x}"
    if pages is None:
        return LinkReport(source, target, UNKNOWN)
    peers = pages.metrics.all("etcd_network_active_peers")
    active = next((each.value for each in peers if each.labels.get("Remote") == target_id), None)
    if not active:
        return LinkReport(source, target, UNKNOWN if active is None else DOWN)
    peer = pages.peer(target.id)
    # A connection that drops packets stays open for seconds. Only the target knows whether anything still arrives on
    # it. If it does not say, its own silence counts.
    at_target = target.pages.peer(source.id) if target.pages is not None else {}
    if at_target.get("is_silent", peer.get("is_silent")) is True:
        return LinkReport(source, target, DOWN)
    trip_s = peer.get("mean_rtt_s")
    if not isinstance(trip_s, float):
        trip_s = pages.metrics.quantile("etcd_network_peer_round_trip_time_seconds", 0.5, 1, To=target_id)
    return LinkReport(source, target, UP, trip_s, peer["fault"] if peer.get("fault") in FAULTS else "")


def broken_links(view: ClusterView) -> list[LinkReport]:
    """Those between members that are known to run."""
    return [each for each in links(view) if each.state == DOWN and is_up(each.target) and each.target.info.name]


def sides(view: ClusterView) -> list[list[MemberView]]:
    """The groups of running members that have no working link to each other, the largest first."""
    running = [each for each in view.members if is_up(each)]
    groups: list[set[int]] = []
    for member_id, peers in _graph(view, running, assume_up=True).items():
        joined = {member_id, *peers}
        touched = [each for each in groups if each & joined]
        groups = [*(each for each in groups if each not in touched), joined.union(*touched)]
    return [[each for each in running if each.id in group] for group in sorted(groups, key=len, reverse=True)]


def leader_has_quorum(view: ClusterView) -> bool:
    """A leader that has lost its links keeps its role for an election timeout or two, but commits nothing."""
    leader = view.member(view.leader_id)
    if leader is None:  # there is none, or the member list is outdated
        return bool(view.leader_id)
    cut_off = [
        each
        for each in view.voters
        if each is not leader and DOWN in (link_between(leader, each).state, link_between(each, leader).state)
    ]
    return len(view.voters) - len(cut_off) >= view.quorum


def is_replicating(view: ClusterView, member: MemberView) -> bool:
    """Whether it is, or is connected to, a leader that has responded and that a majority confirms.

    Otherwise it may lack writes that no report in this view knows of. The links alone do not show that, because one
    that drops packets counts as up for a moment.
    """

    def follows(each: MemberView) -> bool:
        return each.report is not None and each.report.status.leader == view.leader_id

    leader = view.member(view.leader_id)
    if leader is None or not (follows(leader) and follows(member) and leader_has_quorum(view)):
        return False
    is_cut = DOWN in (link_between(leader, member).state, link_between(member, leader).state)
    return sum(map(follows, view.voters)) >= view.quorum and (member is leader or not is_cut)


def may_have_quorum_elsewhere(view: ClusterView) -> bool:
    """No working leader is in sight, but one of the members that did not respond could lead a majority."""
    if leader_has_quorum(view) and sum(map(is_up, view.voters)) >= view.quorum:
        return False
    possible = [each for each in view.voters if each.info.name and not is_stopped(view, each)]
    graph = _graph(view, possible, assume_up=True)
    return any(each.report is None and len(graph[each.id]) + 1 >= view.quorum for each in possible)


def failures_tolerated(view: ClusterView, *, assume_up: bool = False) -> int | None:
    """How many more voters may fail, whichever they are, without stopping writes. None if there is no quorum now.

    `assume_up`: count on the links that could not be checked.
    """
    able = [each for each in view.voters if is_up(each) and not has_full_disk(each) and not has_stalled_disk(each)]
    spare = len(able) - view.quorum
    if spare < 0 or not leader_has_quorum(view):
        return None
    graph = _graph(view, able, assume_up=assume_up)
    if all(len(peers) == len(graph) - 1 for peers in graph.values()):
        return spare
    for count in range(1, spare + 1):
        if comb(len(graph), count) > MAX_COMBINATIONS or not all(
            _survives(view, graph, failed) for failed in combinations(graph, count)
        ):
            return count - 1
    return spare


def _survives(view: ClusterView, graph: _Graph, failed: Collection[int]) -> bool:
    """Whether the leader keeps its quorum, or an election is certain to succeed.

    One member that reaches a majority is not enough: its peers reject it if their logs are newer. But in a group in
    which every member reaches a majority, the one with the newest log wins.
    """
    left, peers_needed = set(graph).difference(failed), view.quorum - 1
    if view.leader_id in left and len(graph[view.leader_id] & left) >= peers_needed:
        return True
    while weak := {each for each in left if len(graph[each] & left) < peers_needed}:
        left -= weak
    return bool(left)


def _graph(view: ClusterView, members: Collection[MemberView], *, assume_up: bool) -> _Graph:
    graph: dict[int, set[int]] = {each.id: set() for each in members}
    for one, other in combinations(members, 2):
        states = {_inferred_state(view, one, other), _inferred_state(view, other, one)}
        if DOWN not in states and (assume_up or UNKNOWN not in states):
            graph[one.id].add(other.id)
            graph[other.id].add(one.id)
    return graph


def _inferred_state(view: ClusterView, source: MemberView, target: MemberView) -> str:
    """A member that does not know of the leader receives nothing from it, even if the connection is open."""
    if source.id == view.leader_id and target.report is not None and target.report.status.leader != source.id:
        return DOWN
    return link_between(source, target).state
