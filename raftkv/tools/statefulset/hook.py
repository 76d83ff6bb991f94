"""What the Helm chart's hooks do: one rejects an unsafe change of a release, and one waits until a change is complete.

Neither changes the members. The pods do that (`resize.py`), so they also follow changes that no hook has seen.
"""

from __future__ import annotations

import secrets
import time
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from raftkv.client import PermissionDenied
from raftkv.config.urls import Url
from raftkv.errors import StartError
from raftkv.state.membership.ids import cluster_id, member_id
from raftkv.tools.statefulset.plan import (
    Blind,
    NotYet,
    blind_change,
    check_addresses,
    check_complete,
    check_resize,
    check_rolling_update,
    earlier_claims_error,
)
from raftkv.tools.statefulset.pods import MAX_SIZE, restore_token
from raftkv.tools.statefulset.view import NoQuorum, login_needed

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.tools.statefulset.kubernetes import Kubernetes
    from raftkv.tools.statefulset.plan import Release, View
    from raftkv.tools.statefulset.pods import Pods

T = TypeVar("T")

POLL_S: Final = 1.0
PATIENCE_S: Final = 60.0
"""How long an unsafe change is delayed before it is rejected: a pod that is only restarting returns within this."""
_TOLERATES_ONE: Final = 3
"""The smallest cluster that keeps its quorum while a pod restarts."""
_STALLED: Final = 0.75
"""A rolling update that replaces no pod for this part of the hook's patience is stuck, and may be repaired."""


class Wanted(NamedTuple):
    """The chart's values."""

    size: int
    release_hash: str
    template_hash: str
    claim_hash: str
    restored_from: str


class Hooks:
    def __init__(
        self,
        pods: Pods,
        wanted: Wanted,
        kubernetes: Kubernetes,
        look: Callable[[], View],
        notify: Callable[[str], None],
    ) -> None:
        """`look` raises NoQuorum and PermissionDenied. `notify` gets each line of progress."""
        self._pods = pods
        self._wanted = wanted
        self._kubernetes = kubernetes
        self._look = look
        self._notify = notify
        self._unsettled_since_s: dict[int, float] = {}
        """When each number of unsettled pods was first seen."""
        self._question = secrets.token_hex(8)

    def before(self, wait_s: float) -> None:
        """Raises StartError if the change is unsafe."""
        patience_s = min(wait_s, PATIENCE_S)
        self._repeat(partial(self._check_change, _STALLED * patience_s), patience_s, "No member was changed")

    def check_scaling(self, wait_s: float) -> View:
        """For a change of `replicas` alone, without Helm. Raises StartError if it is unsafe."""

        def check() -> View:
            self._check_resize(view := self._look())
            return view

        return self._repeat(check, min(wait_s, PATIENCE_S), "No member was changed")

    def after(self, wait_s: float) -> None:
        """Returns when the cluster is as the values describe it. Raises StartError."""
        view = self._repeat(self._completed, wait_s, "Then repeat the upgrade, which waits again")
        size = self._wanted.size
        down = [ordinal for ordinal in range(size) if ordinal not in view.up]
        members = "1 voting member" if size == 1 else f"{size} voting members"
        self._notify(f"The cluster has {members}" + (f", but {view.names(down)} cannot be reached." if down else "."))

    def _repeat(self, attempt: Callable[[], T], wait_s: float, outcome: str) -> T:
        """Calls `attempt` until it returns, or has raised NotYet for `wait_s`. Raises StartError."""
        deadline, reported = time.monotonic() + wait_s, ""
        while True:
            try:
                return attempt()
            except PermissionDenied as denial:
                raise login_needed(denial) from denial
            except NotYet as obstacle:
                if time.monotonic() >= deadline:
                    raise StartError(obstacle.text, f"{obstacle.hint}. {outcome}") from obstacle
                if obstacle.text != reported:
                    reported = obstacle.text
                    self._notify(f"Waiting: {reported} ...")
            time.sleep(POLL_S)

    # --- before -------------------------------------------------------------------------------------------------------

    def _check_change(self, stalled_s: float) -> None:
        wanted, release = self._wanted, self._kubernetes.release()
        if release is None:  # Argo CD runs this hook before the first sync too
            self._check_name()
            self._notify("The release is new, so there is nothing to check.")
            return
        self._check_scheme(release)
        self._check_claims(release)
        try:
            view = self._look()
        except (NoQuorum, PermissionDenied):
            change = blind_change(release, wanted.size, wanted.template_hash, wanted.restored_from)
            if change is Blind.REJECTED:
                raise
            if change is Blind.RESTARTS_ALL and release.replicas:
                self._kubernetes.delete_statefulset()
                self._notify("No pod is ready. The StatefulSet was deleted, so that all start again with the change.")
            else:
                self._notify("The members cannot be asked, but this change stops none of them.")
            return
        self._check_restored(view)
        check_addresses(view)
        if wanted.size != release.size:
            self._check_no_restart_while_leaving(view, release, stalled_s)
            self._check_resize(view)
        if release.template_hash != wanted.template_hash:
            check_rolling_update(view, wanted.size)
            self._check_not_rolling(release, stalled_s)
        self._notify("The StatefulSet can be changed now.")

    def _check_resize(self, view: View) -> None:
        check_resize(view, self._wanted.size)
        if not view.loses_voters(self._wanted.size):
            return
        # Only the pods know whether they reach the API and have the right password.
        record = self._kubernetes.record()
        if record.question != self._question:
            self._kubernetes.ask(self._question)
            record = record._replace(answers={})
        for ordinal, obstacle in record.answers.items():
            if obstacle:
                self._question = secrets.token_hex(8)
                raise NotYet(f"{self._pods.name(ordinal)} could not remove a member", obstacle)
        if silent := sorted(view.up - record.answers.keys()):
            raise NotYet(
                "the pods have not confirmed that they can remove members",
                "They need the Kubernetes API, and this release's image and its chart or manifests. If they lack the "
                f"latter, upgrade at the present size first. See why: kubectl logs {self._pods.name(silent[0])}",
            )

    def _check_no_restart_while_leaving(self, view: View, release: Release, stalled_s: float) -> None:
        """Voters can leave only during their grace period, and only while those that stay have a quorum."""
        size = self._wanted.size
        if size >= _TOLERATES_ONE or not view.loses_voters(size):
            return
        if release.template_hash != self._wanted.template_hash:
            raise StartError(
                "this change both removes members and restarts the others, which could lose the quorum",
                f"Nothing was changed. Make it with replicaCount={release.size} first, and then set it to {size}. For "
                "a rollback, change replicaCount first",
            )
        if release.outdated_replicas:
            self._check_not_rolling(release, stalled_s)

    def _check_not_rolling(self, release: Release, stalled_s: float) -> None:
        """A new rolling update starts at the last pod, even if the one in progress has just stopped another. From
        Kubernetes 1.37 on, it replaces all pods at once that are not available yet."""
        since_s = self._unsettled_since_s.setdefault(release.unsettled_replicas, time.monotonic())
        if release.unsettled_replicas and time.monotonic() - since_s < stalled_s:
            raise NotYet(
                "Kubernetes is still restarting the pods",
                f"Wait for it: kubectl rollout status statefulset/{self._pods.statefulset}",
            )

    def _check_name(self) -> None:
        if names := self._kubernetes.names_of(self._wanted.release_hash):
            raise StartError(
                f"this change would replace the cluster {names[0]} by an empty one, {self._pods.statefulset}",
                "Nothing was changed. Keep fullnameOverride and nameOverride as they were, or restore a snapshot into "
                "a new release",
            )

    def _check_scheme(self, release: Release) -> None:
        if release.has_served and release.scheme != Url.parse(self._pods.peer_url(0)).scheme:
            raise StartError(
                "TLS cannot be switched on or off in a running release: restarted members could not reach the others",
                "Nothing was changed. Restore a snapshot into a new release: see docs/operations/helm.md",
            )

    def _check_claims(self, release: Release) -> None:
        """Kubernetes would reject it too, but only after the members' quota has changed."""
        if release.claim_hash not in ("", self._wanted.claim_hash):
            raise StartError(
                "the values under `persistence` have changed, but the claims of a StatefulSet cannot",
                "Nothing was changed. Change the claims with kubectl, run `kubectl delete statefulset "
                f"{self._pods.statefulset} --cascade=orphan`, which keeps the pods, and repeat the upgrade",
            )

    # --- after --------------------------------------------------------------------------------------------------------

    def _completed(self) -> View:
        release = self._kubernetes.release()
        if release is None or release.replicas != self._wanted.size:
            raise StartError("the StatefulSet was scaled or deleted in the meantime", "Repeat the last change")
        try:
            view = self._look()
        except NoQuorum as failure:
            raise self._why_no_quorum(release, failure) from failure
        self._check_restored(view)
        check_complete(view, self._wanted.size)
        if not release.has_served:
            raise NotYet(
                "the pods have not recorded that the cluster exists",
                f"They need the Kubernetes API for that. See why: kubectl logs {self._pods.name(0)}",
            )
        return view

    def _why_no_quorum(self, release: Release, failure: NoQuorum) -> NotYet:
        if not release.has_served and (found := self._kubernetes.earlier_claims(range(self._wanted.size, MAX_SIZE))):
            return earlier_claims_error(self._pods, found)
        if self._wanted.restored_from and not release.has_served:
            logs = f"kubectl logs -l app.kubernetes.io/name={self._pods.statefulset}-restore"
            return NotYet(failure.text, f"{failure.hint}. For the restore: {logs}")
        return failure

    # --- both ---------------------------------------------------------------------------------------------------------

    def _check_restored(self, view: View) -> None:
        """A restore never overwrites data, so it may have done nothing. It may have been at any size."""
        source = self._wanted.restored_from
        ids = [member_id([view.pods.peer_url(ordinal)], restore_token(source)) for ordinal in range(MAX_SIZE)]
        if source and all(view.cluster_id != cluster_id(ids[:size]) for size in range(1, MAX_SIZE + 1)):
            raise StartError(
                f"{source} was not restored, because the volumes of this release have other data",
                "To keep that data, remove restore.from. To restore, install a release with another name, or delete "
                "the data first: see docs/operations/helm.md, 'Under the same name'",
            )
