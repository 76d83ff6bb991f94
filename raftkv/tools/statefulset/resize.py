"""Changes the members to those of the pods 0 to size - 1.

It keeps no state: before each change it reads the member list again. So it can be interrupted and repeated, and a
change whose outcome is unknown needs no special case.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

from raftkv.client import EtcdError, PermissionDenied
from raftkv.errors import StartError
from raftkv.tools.statefulset.plan import Add, NotYet, View, next_change
from raftkv.tools.statefulset.pods import MAX_SIZE

if TYPE_CHECKING:
    from raftkv.client import Client, Member
    from raftkv.tools.statefulset.pods import Pods

T = TypeVar("T")

POLL_S: Final = 1.0
PATIENCE_S: Final = 60.0
"""How long an unsafe change is delayed before it is rejected: a pod that is only restarting returns within this."""

Connect: TypeAlias = "Callable[[Sequence[str]], Client]"


class NoQuorum(NotYet):
    """No member has confirmed the member list."""


class Resize:
    def __init__(
        self, pods: Pods, size: int, endpoints: Sequence[str], connect: Connect, notify: Callable[[str], None]
    ) -> None:
        """`connect` returns a client for these endpoints, or raises StartError. `notify` gets each line of progress."""
        self.pods: Final = pods
        self.size: Final = size
        self.notify: Final = notify
        self._endpoints = endpoints
        self._connect = connect
        self.added: list[str] = []
        self.removed: list[str] = []
        self._began_s = time.monotonic()
        self.is_unfinished = False
        """Something may have been changed, so giving up leaves work for the next run."""

    def run(self, wait_s: float) -> None:
        """Does not wait for new pods. Raises StartError."""
        self.repeat(lambda: self.change_members(self.look()), wait_s)

    def repeat(self, attempt: Callable[[], T], wait_s: float) -> T:
        """Calls `attempt` until it returns. Raises StartError if the command has taken `wait_s`, or PATIENCE_S
        without having changed anything."""
        reported = ""
        while True:
            try:
                return attempt()
            except PermissionDenied as denial:
                raise StartError(
                    f"the cluster requires root's login: {denial}",
                    "In the Helm chart, auth.rbac.existingSecret must have root's present password. To roll back to "
                    "values without it and the same replicaCount, add --no-hooks. Without the chart, add --user=root",
                ) from denial
            except EtcdError as failure:
                obstacle = NotYet(f"the cluster has not made the change: {failure}", "See `raftkv status` in a pod")
            except NotYet as failure:
                obstacle = failure
            if time.monotonic() - self._began_s >= (wait_s if self.is_unfinished else min(wait_s, PATIENCE_S)):
                outcome = (
                    "Then run the upgrade or the command again, to finish the change"
                    if self.is_unfinished
                    else "No member was changed"
                )
                raise StartError(obstacle.text, f"{obstacle.hint}. {outcome}")
            if obstacle.text != reported:
                reported = obstacle.text
                self.notify(f"Waiting: {reported} ...")
            time.sleep(POLL_S)

    def look(self) -> View:
        """Raises NoQuorum and PermissionDenied."""
        try:
            with self._connect(self._endpoints) as client:
                members = client.members.list()
                cluster_id = client.maintenance.status().header.cluster_id
        except PermissionDenied:
            raise
        except StartError as failure:
            raise NoQuorum(failure.text, "Check that the Secrets in the chart's values exist") from failure
        except EtcdError as failure:
            raise NoQuorum(
                f"the cluster has no quorum, or cannot be reached ({failure})",
                f"See why: kubectl describe pod {self.pods.name(0)}; kubectl logs {self.pods.name(0)}",
            ) from failure
        ordinals = {(self.pods.peer_url(ordinal),): ordinal for ordinal in range(MAX_SIZE)}
        known = {ordinals[each.peer_urls]: each for each in members if each.peer_urls in ordinals}
        strangers = tuple(each for each in members if each.peer_urls not in ordinals)
        up = {ordinal for ordinal, each in known.items() if self._is_up(each)}
        return View(self.pods, cluster_id, known, strangers, up)

    def _is_up(self, member: Member) -> bool:
        if member.is_learner or not member.client_urls:
            return False
        try:
            with self._connect(member.client_urls) as client:
                client.members.list()
        except EtcdError:
            return False
        return True

    def client(self, view: View) -> Client:
        """For the members that stay, since one that is removed may stop before it responds."""
        staying = [url for ordinal in view.up if ordinal < self.size for url in view.members[ordinal].client_urls]
        return self._connect(staying or self._endpoints)

    def change_members(self, view: View) -> None:
        """Raises StartError and EtcdError."""
        while (change := next_change(view, self.size)) is not None:
            name = self.pods.name(change.ordinal)
            self.is_unfinished = True
            with self.client(view) as client:
                if isinstance(change, Add):
                    member = client.members.add(self.pods.peer_url(change.ordinal), learner=True)
                    self.added.append(name)
                    self.notify(f"{name} ({member.id:x}) was added as a learner.")
                else:
                    client.members.remove(change.member_id)
                    self.removed.append(name)
                    self.notify(f"{name} ({change.member_id:x}) was removed.")
            view = self.look()
