"""Finds out who the members are, and which of them are up, through their client URLs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, TypeAlias

from raftkv.client import EtcdError, PermissionDenied
from raftkv.errors import StartError
from raftkv.tools.statefulset.plan import NotYet, View

if TYPE_CHECKING:
    from raftkv.client import Client, Member
    from raftkv.tools.statefulset.pods import Pods

Connect: TypeAlias = "Callable[[Sequence[str]], Client]"
"""Returns a client for these endpoints, or raises StartError."""


class NoQuorum(NotYet):
    """No member has confirmed the member list."""


def look(pods: Pods, endpoints: Sequence[str], connect: Connect) -> View:
    """Raises NoQuorum and PermissionDenied."""
    try:
        with connect(endpoints) as client:
            members = client.members.list()
            cluster_id = client.maintenance.status().header.cluster_id
    except PermissionDenied:
        raise
    except StartError as failure:
        raise NoQuorum(failure.text, "Check that the Secrets in the chart's values exist") from failure
    except EtcdError as failure:
        raise NoQuorum(
            f"the cluster has no quorum, or cannot be reached ({failure})",
            "If the StatefulSet has fewer pods than the cluster has members, scale it back. Otherwise see why: "
            f"kubectl describe pod {pods.name(0)}; kubectl logs {pods.name(0)}",
        ) from failure
    ordinals = [pods.ordinal_at(each.peer_urls) for each in members]
    known = {ordinal: each for ordinal, each in zip(ordinals, members, strict=True) if ordinal is not None}
    strangers = tuple(each for each in members if each not in known.values())
    up = {ordinal for ordinal, each in known.items() if _is_up(each, connect)}
    return View(pods, cluster_id, known, strangers, up)


def _is_up(member: Member, connect: Connect) -> bool:
    if member.is_learner or not member.client_urls:
        return False
    try:
        with connect(member.client_urls) as client:
            client.members.list()
    except EtcdError:
        return False
    return True


def login_needed(denial: PermissionDenied) -> StartError:
    return StartError(
        f"the cluster requires root's login: {denial}",
        "The members' Secret, in the Helm chart auth.rbac.existingSecret, must have root's present password, and must "
        "have existed when they started. To roll back to values without it and the same replicaCount, add --no-hooks. "
        "By hand, also add --user=root",
    )
