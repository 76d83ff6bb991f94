"""Decides which member leaves next on the way to a size, and whether a resize or a rolling update is safe now."""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from raftkv.errors import StartError

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence, Set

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

    def missing(self, size: int) -> list[int]:
        return [ordinal for ordinal in range(size) if ordinal not in self.members]

    def surplus(self, size: int) -> list[int]:
        return [ordinal for ordinal in sorted(self.members) if ordinal >= size]

    def loses_voters(self, size: int) -> bool:
        return not self.voters.isdisjoint(self.surplus(size))

    @property
    def voters(self) -> set[int]:
        return {ordinal for ordinal, each in self.members.items() if not each.is_learner}


class Release(NamedTuple):
    """The StatefulSet and its ConfigMap, as they are in the cluster."""

    replicas: int
    """0 without a StatefulSet, whose pods may still run."""
    ready_replicas: int
    outdated_replicas: int
    """Pods that a rolling update has still to replace."""
    unsettled_replicas: int
    """Those, or the pods that are not available yet."""
    template_hash: str
    claim_hash: str
    size: int
    """`replicas`, or the last replicaCount if that is 0."""
    scheme: str
    restored_from: str
    has_served: bool


def next_to_leave(view: View, size: int) -> int | None:
    """The ordinal of a member beyond `size`, if there is one. Raises NotYet.

    Those pods stop whatever is decided here, so a voter leaves as soon as the others have a quorum. Learners and voters
    that are down go first: each of those that are up may be needed for that.
    """
    surplus = view.surplus(size)
    if learners := set(surplus) - view.voters:
        return max(learners)
    staying = view.voters - set(surplus)
    if surplus and 2 * len(staying & view.up) <= len(staying):
        unable = [ordinal for ordinal in range(size) if ordinal not in view.up]
        raise NotYet(
            f"the pods that stay would have no quorum, because {view.names(unable)} cannot vote",
            f"Scale back until that is repaired. See why: kubectl describe pod {view.pods.name(unable[0])}",
        )
    return max(surplus, key=lambda each: (each not in view.up, each), default=None)


def check_resize(view: View, size: int) -> None:
    """Raises StartError unless all members that stay are up, so that the change leaves the cluster no weaker."""
    if not view.loses_voters(size) and not view.missing(size):
        return
    _check_no_strangers(view)
    if down := sorted(ordinal for ordinal in view.voters - view.up if ordinal < size):
        raise NotYet(
            f"the size can change only while all members that stay are up, and {view.names(down)} cannot be reached",
            f"Repair that first. See why: kubectl describe pod {view.pods.name(down[0])}",
        )
    if view.loses_voters(size):
        _check_voting(view, size)


def earlier_claims_error(pods: Pods, ordinals: Sequence[int]) -> NotYet:
    claims = " ".join(map(pods.claim, ordinals))
    return NotYet(
        f"no cluster is founded, because an earlier install may have left one on these claims: {claims}",
        f"To use that data, set replicaCount to its last size, which was at most {max(ordinals) + 1}. To start empty "
        f"or to restore, delete it: kubectl delete pvc {claims}; kubectl delete pod -l "
        f"app.kubernetes.io/name={pods.statefulset}",
    )


def check_addresses(view: View) -> None:
    """Raises StartError if the members know the pods under other names."""
    if not view.members:
        _check_no_strangers(view)


def _check_no_strangers(view: View) -> None:
    if view.strangers:
        stranger = view.strangers[0]
        raise StartError(
            f"the member {stranger.name or f'{stranger.id:x}'} has the peer URL {','.join(stranger.peer_urls)}, but "
            f"those of the pods are like {view.pods.peer_url(0)}",
            "If TLS or clusterDomain was changed, change it back: after an install, uninstall and install again. If "
            f"the member was added by hand, remove it first: raftkv member remove {stranger.id:x}",
        )


def check_complete(view: View, size: int) -> None:
    """Raises NotYet until the members are those of the pods, have started, and vote."""
    check_addresses(view)
    _check_voting(view, size)
    if surplus := view.surplus(size):
        raise NotYet(
            f"{view.names(surplus)} must still leave the cluster",
            f"If that is not a matter of time, see why: kubectl logs {view.pods.name(0)}",
        )


def _check_voting(view: View, size: int) -> None:
    if joining := [each for each in range(size) if each not in view.voters or not view.members[each].name]:
        name = view.pods.name(joining[0])
        raise NotYet(
            f"{view.names(joining)} must still start and catch up",
            f"If that is not a matter of time, see why: kubectl describe pod {name}; kubectl logs {name}",
        )


def check_rolling_update(view: View, size: int) -> None:
    """Raises NotYet if restarting the pods would lose a quorum that restarting them later would keep.

    Kubernetes replaces the pods from the highest ordinal down. It waits for each, but up to 1.36 not for those below
    it. So a pod that a bad image has stopped can always be replaced, since it is the highest that has been touched.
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
    if release.template_hash == template_hash:
        if size == release.size and (release.has_served or release.restored_from == restored_from):
            return Blind.HARMLESS
        if size > release.size and release.has_served and not release.ready_replicas:
            return Blind.HARMLESS  # the quorum may be on the claims of these pods
    # Pods that have never served may be too many for the nodes.
    if release.ready_replicas or (release.has_served and size < release.size):
        return Blind.REJECTED
    return Blind.RESTARTS_ALL
