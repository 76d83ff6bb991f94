"""The table of all commands: names, arguments, flags and help.

Every command line imports it, so it must not import the client, the server or anything else that is slow to load.
"""

from __future__ import annotations

from typing import Final

from raftkv.cli.commands.tables import backups, cluster, keys, local, statefulset, users
from raftkv.cli.framework.command import Program

RAFTKV: Final = Program(
    "raftkv is a Raft-replicated key-value store that speaks etcd's v3 API",
    {
        "Run members": (local.SERVE, local.CLUSTER, local.LINK, local.DOCTOR),
        "Read and write keys": (keys.GET, keys.LS, keys.PUT, keys.DEL, keys.TXN, keys.WATCH),
        "Work with history": (keys.HISTORY, keys.DIFF, keys.UNDELETE, keys.COMPACTION, keys.COMPACT),
        "Coordinate clients": (keys.LEASE, keys.LOCK, keys.ELECT),
        "Monitor a cluster": (cluster.STATUS, cluster.ENDPOINT, cluster.TOP, cluster.DU, cluster.WATCHERS),
        "Maintain a cluster": (
            cluster.MEMBER,
            cluster.MOVE_LEADER,
            cluster.ALARM,
            cluster.QUOTA,
            cluster.DEFRAG,
            backups.CHECK,
            backups.REBUILD,
            backups.SALVAGE,
            cluster.DOWNGRADE,
        ),
        "Back up and migrate": (backups.SNAPSHOT, backups.BACKUP, cluster.IMPORT, cluster.MAKE_MIRROR),
        "Control access": (users.AUTH, users.USER, users.ROLE, users.CERTS),
        "Other commands": (keys.FILL_REGISTRY, statefulset.STATEFULSET, local.COMPLETION, local.VERSION, local.HELP),
    },
    unlisted=(keys.KV, local.COMPLETE),
    details="Commands that etcdctl also has take the same flags and print the same output.",
    examples=(
        "raftkv serve --data-dir=/tmp/raftkv   # one member",
        "raftkv put greeting hello             # in another terminal",
        "raftkv get greeting",
        "raftkv cluster start                  # three members on this machine",
    ),
)
