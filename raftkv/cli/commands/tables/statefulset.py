"""The commands that the pods of the Helm chart run."""

from __future__ import annotations

from typing import Final

from raftkv.cli.commands.tables.backups import identity_flag
from raftkv.cli.framework.command import OUTPUT, Command, Group
from raftkv.cli.framework.connection import CONNECTION_FLAGS, PASSWORD_FILE, TLS_FLAGS
from raftkv.cli.framework.flags import DURATION, LIST, TEXT, Flag, choice_flag

_SERVE: Final = Command(
    "serve",
    "",
    "Start the member of this pod",
    "statefulset_pod:serve",
    details="""It sets --initial-cluster from the variables MEMBERS and RAFTKV_PEER_URL, and runs `raftkv serve`. If the
volume has the data of a member that was removed, it first moves the data directory into `former`, so that the pod can
join again. With RAFTKV_RESTORE_FROM, the pods of a new cluster wait for `raftkv statefulset restore`.

While the member runs, it follows the StatefulSet's replicas: an empty pod adds itself as a learner, and the members
beyond that number are removed. A pod beyond it that is stopped leaves the cluster first.""",
    examples=("raftkv statefulset serve",),
    is_admin=True,
    needs_linux=True,
)

_RESIZE: Final = Command(
    "resize",
    "SIZE",
    "Check that the StatefulSet can be scaled to SIZE pods",
    "statefulset_resize:resize",
    (
        *CONNECTION_FLAGS,
        PASSWORD_FILE,
        Flag("wait", "give up after this time (4m30s)", DURATION, default=270.0),
        choice_flag("hook", "run as the Helm chart's hook before or after a change", ("before", "after")),
        Flag("release-hash", "for --hook: the hash of the release and its chart", TEXT, metavar="HASH"),
        Flag("template-hash", "for --hook: the hash of the new pod template", TEXT, metavar="HASH"),
        Flag("claim-hash", "for --hook: the hash of the new claim template", TEXT, metavar="HASH"),
        Flag("restored-from", "for --hook: what the data must have been restored from", TEXT, metavar="SOURCE"),
        OUTPUT,
    ),
    """Run it in a pod before you scale the StatefulSet. It fails unless all members that stay are up, and
the pods confirm that they could remove the others. It changes no member: they do that when they see the new number.

The Helm chart runs it before and after each change, with --hook. Before, it also rejects a rolling update that would
lose the quorum. Afterwards it waits until the members are those of the pods, and all vote.""",
    ("kubectl exec raftkv-0 -- raftkv statefulset resize 5",),
    is_admin=True,
)

_RESTORE: Final = Command(
    "restore",
    "SOURCE",
    "Send a snapshot or a backup to the first pod of a new cluster",
    "statefulset_restore:restore",
    (
        Flag("to", "for a backup: a revision or a time (the latest)", TEXT, metavar="REVISION|TIME"),
        Flag("history", "for a backup: one of its histories (restore.history in the chart)", TEXT, metavar="NAME"),
        identity_flag(),
        Flag("endpoints", "client URLs of the members; required", LIST, metavar="HOST:PORT,..."),
        *TLS_FLAGS,
    ),
    """SOURCE is a snapshot of raftkv or etcd, the data directory of a stopped member, or a continuous backup: a
directory or s3://BUCKET/PREFIX. Pod 0 accepts it only if it was started with RAFTKV_RESTORE_FROM and no member has
data, and only from the process that it reaches at RAFTKV_RESTORE_URL. The other pods then join it.

The command waits for pod 0. If the cluster already serves, it does nothing and succeeds.""",
    ("raftkv statefulset restore /restore/snapshot.db --endpoints=http://raftkv-0.raftkv-members:2379",),
    takes=("file",),
    is_admin=True,
    needs_linux=True,
)

_CHECK: Final = Command(
    "check",
    "",
    "Write a key, read it back from each voting member, and delete it",
    "statefulset_check:check",
    (*CONNECTION_FLAGS, PASSWORD_FILE),
    "`helm test` runs it. The key is new, starts with raftkv-check/, and expires if the command is killed.",
    ("kubectl exec raftkv-0 -- raftkv statefulset check",),
    is_admin=True,
)

STATEFULSET: Final = Group(
    "statefulset",
    "Start, resize and restore the members of a Kubernetes StatefulSet",
    (_SERVE, _RESIZE, _RESTORE, _CHECK),
    "These commands run in the pods of the Helm chart and of deploy/kubernetes. See docs/operations/helm.md.",
)
