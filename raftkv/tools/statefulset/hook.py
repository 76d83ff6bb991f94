"""What the Helm chart's hooks do before and after each change of a release.

Membership changes come *before*: members must leave before their pods stop, and `helm --wait` and Argo CD start the
second hook only when the new pods are ready, which they become only as members. Both hooks start from what they find,
so it does not matter where an earlier attempt has stopped.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.client import PermissionDenied
from raftkv.config.urls import Url
from raftkv.errors import StartError
from raftkv.state.membership import cluster_id, member_id
from raftkv.tools.statefulset.plan import Blind, NotYet, blind_change, check_complete, check_rolling_update
from raftkv.tools.statefulset.pods import MAX_SIZE, restore_token
from raftkv.tools.statefulset.resize import PATIENCE_S, NoQuorum

if TYPE_CHECKING:
    from raftkv.tools.statefulset.kubernetes import Kubernetes
    from raftkv.tools.statefulset.plan import Release, View
    from raftkv.tools.statefulset.resize import Resize

_STALLED: Final = 0.75
"""A rolling update that replaces no pod for this part of the hook's patience is stuck, and may be repaired."""


class Wanted(NamedTuple):
    """The chart's values, other than the size."""

    release_hash: str
    template_hash: str
    claim_hash: str
    restored_from: str


class Hooks:
    def __init__(self, resize: Resize, wanted: Wanted, kubernetes: Kubernetes) -> None:
        self._resize = resize
        self._wanted = wanted
        self._kubernetes = kubernetes
        self._unsettled_since_s: dict[int, float] = {}
        """When each number of unsettled pods was first seen."""

    def before(self, wait_s: float) -> None:
        """Rejects an unsafe change, and changes the members for a safe one. Raises StartError."""
        self._resize.repeat(partial(self._prepare, _STALLED * min(wait_s, PATIENCE_S)), wait_s)

    def after(self, wait_s: float) -> None:
        """Returns when the cluster is as the values describe it. Raises StartError."""
        resize = self._resize
        resize.is_unfinished = True
        resize.repeat(self._adopt, wait_s)
        view = resize.repeat(self._completed, wait_s)
        down = [ordinal for ordinal in range(resize.size) if ordinal not in view.up]
        members = "1 voting member" if resize.size == 1 else f"{resize.size} voting members"
        resize.notify(f"The cluster has {members}" + (f", but {view.names(down)} cannot be reached." if down else "."))

    # --- before -------------------------------------------------------------------------------------------------------

    def _prepare(self, stalled_s: float) -> None:
        resize, release = self._resize, self._kubernetes.release()
        if release is None:  # Argo CD runs this hook before the first sync too
            self._check_name()
            resize.notify("The release is new, so there is nothing to prepare.")
            return
        self._check_scheme(release)
        self._check_claims(release)
        try:
            view = resize.look()
        except (NoQuorum, PermissionDenied):
            change = blind_change(release, resize.size, self._wanted.template_hash, self._wanted.restored_from)
            if change is Blind.REJECTED:
                raise
            if change is Blind.RESTARTS_ALL:
                self._kubernetes.delete_statefulset()
                resize.notify(
                    "No pod is ready. The StatefulSet was deleted, so that all pods start again with the change."
                )
            else:
                resize.notify("The members cannot be asked, but this change does not touch them.")
            return
        if not release.has_served:
            self._kubernetes.record_has_served()
        self._check_restored(view)
        if release.template_hash != self._wanted.template_hash:
            check_rolling_update(view, resize.size)
            self._check_not_rolling(release, stalled_s)
        resize.change_members(view)
        resize.notify("The StatefulSet can be changed now.")

    def _check_not_rolling(self, release: Release, stalled_s: float) -> None:
        """A new rolling update starts at the last pod, even if the one in progress has just stopped another."""
        since_s = self._unsettled_since_s.setdefault(release.unsettled_replicas, time.monotonic())
        if release.unsettled_replicas and time.monotonic() - since_s < stalled_s:
            raise NotYet(
                "Kubernetes is still restarting the pods",
                f"Wait for it: kubectl rollout status statefulset/{self._resize.pods.statefulset}",
            )

    def _check_name(self) -> None:
        if names := self._kubernetes.names_of(self._wanted.release_hash):
            raise StartError(
                f"this change would replace the cluster {names[0]} by an empty one, {self._resize.pods.statefulset}",
                "Nothing was changed. Keep fullnameOverride and nameOverride as they were, or restore a snapshot into "
                "a new release",
            )

    def _check_scheme(self, release: Release) -> None:
        if release.has_served and release.scheme != Url.parse(self._resize.pods.peer_url(0)).scheme:
            raise StartError(
                "TLS cannot be switched on or off in a running release: restarted members could not reach the others",
                "Nothing was changed. Restore a snapshot into a new release: see docs/operations/helm.md",
            )

    def _check_claims(self, release: Release) -> None:
        """Kubernetes would reject it too, but only after the members and their quota have changed."""
        if release.claim_hash not in ("", self._wanted.claim_hash):
            raise StartError(
                "the values under `persistence` have changed, but the claims of a StatefulSet cannot",
                "Nothing was changed. Change the claims with kubectl, run `kubectl delete statefulset "
                f"{self._resize.pods.statefulset} --cascade=orphan`, which keeps the pods, and repeat the upgrade",
            )

    # --- after --------------------------------------------------------------------------------------------------------

    def _adopt(self) -> None:
        """The members need a change here only if the release was installed over volumes of another size."""
        try:
            view = self._resize.look()
        except NoQuorum as failure:
            if not self._wanted.restored_from:
                raise
            logs = f"kubectl logs -l app.kubernetes.io/name={self._resize.pods.statefulset}-restore"
            raise NoQuorum(failure.text, f"{failure.hint}. For the restore: {logs}") from failure
        if not self._own_release().has_served:
            self._kubernetes.record_has_served()
        self._check_restored(view)
        self._resize.change_members(view)

    def _completed(self) -> View:
        """Changes nothing, because it may outlast Helm, and so run beside the first hook of the next change."""
        self._own_release()
        view = self._resize.look()
        check_complete(view, self._resize.size)
        return view

    def _own_release(self) -> Release:
        release = self._kubernetes.release()
        if release is None or release.replicas != self._resize.size:
            raise StartError("the StatefulSet was scaled or deleted in the meantime", "Repeat the last change")
        return release

    # --- both ---------------------------------------------------------------------------------------------------------

    def _check_restored(self, view: View) -> None:
        """A restore never overwrites data, so it may have done nothing. It may have been at any size."""
        source = self._wanted.restored_from
        ids = [member_id([view.pods.peer_url(ordinal)], restore_token(source)) for ordinal in range(MAX_SIZE)]
        if source and all(view.cluster_id != cluster_id(ids[:size]) for size in range(1, MAX_SIZE + 1)):
            raise StartError(
                f"{source} was not restored, because the volumes of this release have other data",
                "To keep that data, remove restore.from. To restore, install a release with another name, or "
                "uninstall this one and delete its claims first",
            )
