"""Decides the next membership change on the way to a size, and whether that change or a rolling update is safe now."""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from raftkv.errors import StartError

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Set

    from raftkv.client import Member
    from raftkv.tools.statefulset.pods import Pods


class NotYet(StartError):
    """An obstacle that may go away by itself, so it is reported only when the time is up."""


class View(NamedTuple):
    """A cluster that has a quorum."""

    pods: Pods
    cluster_id: int
    members: Mapping[int, Member]
    """By the ordinal of their pod."""
    strangers: tuple[Member, ...]
    """Members whose peer URL is not that of a pod."""
    up: Set[int]
    """The ordinals of the voters that serve linearizable reads."""

    def names(self, ordinals: Iterable[int]) -> str:
        return " and ".join(map(self.pods.name, ordinals))


class Release(NamedTuple):
    """The StatefulSet and its ConfigMap, as they are in the cluster."""

    replicas: int
    """0 without a StatefulSet, whose pods may still run."""
    ready_replicas: int
    unsettled_replicas: int
    """Pods that a rolling update has still to replace, or that are not available yet."""
    template_hash: str
    claim_hash: str
    size: int
    """The last replicaCount. It differs from `replicas` after `kubectl scale`."""
    scheme: str
    restored_from: str
    has_served: bool


class Add(NamedTuple):
    ordinal: int


class Remove(NamedTuple):
    ordinal: int
    member_id: int


def next_change(view: View, size: int) -> Add | Remove | None:
    """None if the members are those of the pods 0 to size - 1, which may still be learners. Raises StartError.

    Learners leave first, because the quorum does not depend on them. Voters leave last, when all that stay can vote.
    """
    leaving = {ordinal: each for ordinal, each in view.members.items() if ordinal >= size}
    learners = [ordinal for ordinal, each in leaving.items() if each.is_learner]
    voters = [ordinal for ordinal in leaving if ordinal not in learners]
    missing = [ordinal for ordinal in range(size) if ordinal not in view.members]
    if missing or voters:
        _check_no_strangers(view)
        _check_staying(view, size, must_vote=bool(voters))
    if learners:
        ordinal = max(learners)
    elif missing:
        return Add(missing[0])
    elif voters:
        ordinal = max(voters, key=lambda each: (each not in view.up, each))
    else:
        return None
    return Remove(ordinal, leaving[ordinal].id)


def _check_no_strangers(view: View) -> None:
    if view.strangers:
        stranger = view.strangers[0]
        raise StartError(
            f"the member {stranger.name or f'{stranger.id:x}'} has the peer URL {','.join(stranger.peer_urls)}, but "
            f"those of the pods are like {view.pods.peer_url(0)}",
            "If TLS or clusterDomain was changed, change it back: after an install, uninstall and install again. If "
            f"the member was added by hand, remove it first: raftkv member remove {stranger.id:x}",
        )


def _check_staying(view: View, size: int, *, must_vote: bool) -> None:
    staying = {ordinal: each for ordinal, each in sorted(view.members.items()) if ordinal < size}
    if down := [ordinal for ordinal, each in staying.items() if not each.is_learner and ordinal not in view.up]:
        raise NotYet(
            f"the size can change only while all members that stay are up, and {view.names(down)} cannot be reached",
            f"Repair that first. See why: kubectl describe pod {view.pods.name(down[0])}",
        )
    if must_vote:
        _check_voting(view, [ordinal for ordinal, each in staying.items() if each.is_learner])


def check_complete(view: View, size: int) -> None:
    """Raises NotYet until the members of all pods have started, and vote."""
    voting = {ordinal for ordinal, each in view.members.items() if each.name and not each.is_learner}
    _check_voting(view, sorted(set(range(size)) - voting))


def _check_voting(view: View, joining: list[int]) -> None:
    if joining:
        name = view.pods.name(joining[0])
        raise NotYet(
            f"{view.names(joining)} must still start and catch up",
            f"If that is not a matter of time, see why: kubectl describe pod {name}; kubectl logs {name}",
        )


def check_rolling_update(view: View, size: int) -> None:
    """Raises NotYet if restarting the pods would lose a quorum that restarting them later would keep.

    Kubernetes replaces the pods from the highest ordinal down. It waits for each, but not for those below it. So a pod
    that a bad image has stopped can always be replaced, since it is the highest that has been touched.
    """
    first = max((ordinal for ordinal in view.up if ordinal < size), default=0)
    down = [ordinal for ordinal in range(first) if ordinal not in view.up]
    if down and size - len(down) - 1 <= size // 2:
        raise NotYet(
            f"this change restarts all pods, and restarting {view.pods.name(first)} would lose the quorum, because "
            f"{view.names(down)} cannot vote",
            f"Repair that first. See why: kubectl describe pod {view.pods.name(down[0])}. If the repair needs this "
            "change, make it with --no-hooks and the present replicaCount: writes then wait while a pod restarts",
        )


class Blind(Enum):
    """What becomes of a change while the members cannot be asked."""

    HARMLESS = auto()
    RESTARTS_ALL = auto()
    """It may be the repair. Kubernetes would replace only the last pod, and then wait for it to be ready, which needs
    the others."""
    REJECTED = auto()


def blind_change(release: Release, size: int, template_hash: str, restored_from: str) -> Blind:
    """Decides about a change of `release` to these values."""
    stops_pods = size < max(release.size, release.replicas)
    has_same_pods = size == release.size and not stops_pods and release.template_hash == template_hash
    if has_same_pods and (release.has_served or release.restored_from == restored_from):
        return Blind.HARMLESS
    # Pods that have never served may be too many for the nodes.
    if release.ready_replicas or (release.has_served and stops_pods):
        return Blind.REJECTED
    return Blind.RESTARTS_ALL
