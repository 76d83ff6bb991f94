"""What the Helm chart's hook does before and after each change of a release.

It is the same Job both times, and tells them apart by whether the StatefulSet is already as the chart wants it. So it
does not matter which hooks a tool runs, or where an earlier attempt has stopped.

Membership changes come *before*: members must leave before their pods stop, and `helm --wait` and Argo CD start the
second run only when the new pods are ready, which they become only as members.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from raftkv.config.urls import Url
from raftkv.errors import StartError
from raftkv.state.membership import cluster_id, member_id
from raftkv.tools.statefulset.plan import NotYet, check_complete, check_rolling_update
from raftkv.tools.statefulset.pods import MAX_SIZE, restore_token
from raftkv.tools.statefulset.resize import PATIENCE_S, NoQuorum

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.tools.statefulset.kubernetes import Kubernetes, Release
    from raftkv.tools.statefulset.plan import View
    from raftkv.tools.statefulset.resize import Resize


class Wanted(NamedTuple):
    """The chart's values, other than the size."""

    template_hash: str
    restored_from: str
    root_password: Callable[[], str | None]


class Hook:
    def __init__(self, resize: Resize, wanted: Wanted, kubernetes: Kubernetes) -> None:
        self._resize = resize
        self._wanted = wanted
        self._kubernetes = kubernetes

    def run(self, wait_s: float) -> None:
        """Raises StartError."""
        resize = self._resize
        release = resize.repeat(self._kubernetes.release, wait_s, PATIENCE_S)
        if release is None:
            resize.notify("There is no StatefulSet yet, so there is nothing to prepare.")
        elif (release.replicas, release.template_hash) == (resize.size, self._wanted.template_hash):
            resize.repeat(self._finish, wait_s, wait_s)
        else:
            self._check_scheme(release)
            resize.repeat(self._prepare, wait_s, PATIENCE_S)

    # --- before -------------------------------------------------------------------------------------------------------

    def _prepare(self) -> None:
        resize, release = self._resize, self._release()
        try:
            view = resize.look()
        except NoQuorum:
            # The change may be the repair. Pods that never served may also be too many for the nodes.
            if release.ready_replicas or (release.has_served and release.size != resize.size):
                raise
            resize.notify(
                "No pod is ready, so this change can do no harm. Kubernetes then replaces only the last pod: if the "
                "others need the change too, delete them."
            )
            return
        self._check_restored(view)
        if release.template_hash != self._wanted.template_hash:
            check_rolling_update(view, resize.size)
        resize.change_members(view)
        resize.notify("The StatefulSet can be changed now.")

    def _check_scheme(self, release: Release) -> None:
        if release.has_served and release.scheme != Url.parse(self._resize.pods.peer_url(0)).scheme:
            raise StartError(
                "TLS cannot be switched on or off in a running release: restarted members could not reach the others",
                "Nothing was changed. Restore a snapshot into a new release: see docs/operations/helm.md",
            )

    # --- after --------------------------------------------------------------------------------------------------------

    def _finish(self) -> None:
        resize = self._resize
        view = resize.look()
        if not self._release().has_served:
            self._kubernetes.record_has_served()
        self._check_restored(view)
        self._require_login(view)
        view = resize.change_members(view)
        check_complete(view, resize.size)
        down = [ordinal for ordinal in range(resize.size) if ordinal not in view.up]
        members = "1 voting member" if resize.size == 1 else f"{resize.size} voting members"
        resize.notify(f"The cluster has {members}" + (f", but {view.names(down)} cannot be reached." if down else "."))

    def _require_login(self, view: View) -> None:
        """Members apply the password only to a new cluster, not to one that was open or is restored."""
        password = self._wanted.root_password()
        if password is None:
            return
        with self._resize.client(view) as client:
            if client.auth.is_enabled():
                return
            if "root" in client.auth.users():
                client.auth.change_password("root", password)
            else:
                client.auth.add_user("root", password)
            client.auth.grant_role("root", "root")
            client.auth.enable()
        self._resize.notify("The cluster was open. It now requires a login, and root has the password of the Secret.")

    # --- both ---------------------------------------------------------------------------------------------------------

    def _release(self) -> Release:
        release = self._kubernetes.release()
        if release is None:
            raise NotYet("the StatefulSet was deleted", "Install the release again")
        return release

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
