"""The commands that monitor, maintain and migrate a running cluster."""

from __future__ import annotations

from typing import Final

from raftkv.cli.framework.command import EVERY_FORMAT, TABLES, WITHOUT_FIELDS, Command, Group
from raftkv.cli.framework.connection import PASSWORD_FILE
from raftkv.cli.framework.flags import DURATION, LIST, NUMBER, TEXT, Flag

_PEER_URLS: Final = Flag("peer-urls", "the member's peer URLs", TEXT, metavar="URL,...")
_WHOLE_CLUSTER: Final = Flag("cluster", "all members of the cluster, not only those in --endpoints")
_ID: Final = ("member",)

MEMBER: Final = Group(
    "member",
    "List, add, remove and replace members",
    (
        Command(
            "list",
            "",
            "Print the members",
            "members:list_members",
            (Flag("consistency", "l: linearizable; s: serializable, may be stale", TEXT, "", "l", ("l", "s")),),
            formats=EVERY_FORMAT,
        ),
        Command(
            "add",
            "NAME",
            "Add a member before starting it",
            "members:add",
            (_PEER_URLS, Flag("learner", "add it as a learner, which does not vote until it is promoted")),
            "It prints the settings that the new member must be started with.",
            ("raftkv member add m4 --peer-urls http://10.0.0.4:2380 --learner",),
            WITHOUT_FIELDS,
        ),
        Command("remove", "ID", "Remove a member", "members:remove", formats=WITHOUT_FIELDS, takes=_ID),
        Command(
            "update",
            "ID",
            "Change the peer URLs of a member",
            "members:update",
            (_PEER_URLS,),
            formats=WITHOUT_FIELDS,
            takes=_ID,
        ),
        Command("promote", "ID", "Promote a learner to a voter", "members:promote", formats=WITHOUT_FIELDS, takes=_ID),
        Command(
            "replace",
            "LOST NEW-PEER-URL",
            "Replace a lost member with a new machine",
            "member_replace:replace",
            (
                Flag("dry-run", "print the plan without changing anything"),
                Flag("name", "name of the new member (the lost member's)", TEXT),
                Flag("client-url", "its client URL (the lost member's, with the new host)", TEXT, metavar="URL"),
                Flag("data-dir", "its data directory (/var/lib/raftkv)", TEXT, metavar="DIR"),
                Flag("wait", "how long to wait for it (1h)", DURATION, default=3600.0),
                Flag("yes", "replace a running member without confirmation", short="y"),
            ),
            "LOST is the name or the id of the member. It is removed, and the new one is added as a learner. The "
            "command prints how to start it, waits until it has caught up, and promotes it. If it is interrupted, run "
            "it again to resume. It rejects a replacement that would lose quorum.",
            ("raftkv member replace n3 http://10.0.0.4:2380",),
            takes=_ID,
            is_extension=True,
            keeps_running=True,
        ),
    ),
)
ENDPOINT: Final = Group(
    "endpoint",
    "Query the health, status or hash of individual members",
    (
        Command(
            "health",
            "",
            "Check that members respond and that no alarm is active",
            "maintenance:health",
            (_WHOLE_CLUSTER,),
            formats=TABLES,
        ),
        Command(
            "status",
            "",
            "Print role, term, size and version of members",
            "maintenance:status",
            (_WHOLE_CLUSTER,),
            formats=TABLES,
        ),
        Command(
            "hashkv",
            "",
            "Print a hash of all keys and revisions, to compare members",
            "maintenance:hash_kv",
            (_WHOLE_CLUSTER, Flag("rev", "revision to compute the hash at", NUMBER)),
            formats=TABLES,
        ),
    ),
)
ALARM: Final = Group(
    "alarm",
    "List and clear alarms, which block writes",
    (
        Command("list", "", "Print the active alarms", "maintenance:list_alarms"),
        Command("disarm", "", "Clear all alarms", "maintenance:disarm"),
    ),
)
QUOTA: Final = Group(
    "quota",
    "Limit what is stored under a key prefix",
    (
        Command(
            "set",
            "PREFIX",
            "Set the quota of a prefix, or replace it",
            "quota:set_quota",
            (
                Flag("bytes", "limit on the size of its keys and values, such as 1GiB", TEXT, metavar="SIZE"),
                Flag("keys", "limit on the number of its keys", TEXT, metavar="N"),
            ),
            "Only live keys count, before compression. A write that would exceed a limit is rejected; deletes and "
            "writes under other prefixes continue. With authentication it needs root.",
            ("raftkv quota set /registry/events/ --bytes 1GiB --keys 500000",),
            takes=("key",),
            is_extension=True,
        ),
        Command(
            "list",
            "",
            "List the quotas and their usage",
            "quota:list_quotas",
            details="In a pipe the columns are: bytes, their limit, keys, their limit, prefix. 0 means no limit.",
            is_extension=True,
        ),
        Command(
            "remove",
            "PREFIX",
            "Remove the quota of a prefix",
            "quota:remove",
            takes=("key",),
            is_extension=True,
        ),
    ),
)
DEFRAG: Final = Command(
    "defrag",
    "",
    "Defragment the database to release disk space",
    "maintenance:defragment",
    (
        _WHOLE_CLUSTER,
        Flag("data-dir", "defragment the stopped member with this data directory", TEXT, metavar="DIR"),
        Flag("wal-dir", "its WAL directory, if that is not in --data-dir", TEXT, metavar="DIR"),
    ),
    formats=EVERY_FORMAT,
)
MOVE_LEADER: Final = Command(
    "move-leader",
    "ID",
    "Transfer leadership to another member",
    "maintenance:move_leader",
    details="--endpoints must include the leader.",
    formats=WITHOUT_FIELDS,
    takes=_ID,
)
DOWNGRADE: Final = Group(
    "downgrade",
    "Prepare an etcd cluster for an older version (raftkv rejects this)",
    (
        Command(
            "validate",
            "VERSION",
            "Check whether a downgrade is possible",
            "maintenance:validate_downgrade",
            formats=WITHOUT_FIELDS,
        ),
        Command("enable", "VERSION", "Start a downgrade", "maintenance:enable_downgrade", formats=WITHOUT_FIELDS),
        Command("cancel", "", "Cancel a downgrade in progress", "maintenance:cancel_downgrade", formats=WITHOUT_FIELDS),
    ),
)
_ALLOW_UNPROTECTED: Final = Flag("allow-unprotected", "copy keys that need credentials to a cluster that needs none")
MAKE_MIRROR: Final = Command(
    "make-mirror",
    "ADDRESS",
    "Mirror keys to another cluster continuously",
    "mirror:make_mirror",
    (
        Flag("prefix", "copy only keys with this prefix", TEXT, completes="key"),
        Flag("dest-prefix", "replace --prefix with this at the destination", TEXT),
        Flag("no-dest-prefix", "strip --prefix at the destination"),
        Flag("rev", "copy only the changes from this revision on", NUMBER),
        Flag("max-txn-ops", "maximum operations per transaction (128)", NUMBER, default=128),
        _ALLOW_UNPROTECTED,
        Flag("dest-user", "user at the destination", TEXT, metavar="NAME[:PASSWORD]"),
        Flag("dest-password", "password of --dest-user", TEXT),
        Flag("dest-cacert", "CA certificates to verify the destination with", TEXT, metavar="FILE"),
        Flag("dest-cert", "client certificate for the destination", TEXT, metavar="FILE"),
        Flag("dest-key", "private key of this certificate", TEXT, metavar="FILE"),
        Flag("dest-insecure-transport", "false: use TLS if ADDRESS has no scheme", default=True, is_hidden=True),
    ),
    examples=("raftkv make-mirror --prefix jobs/ http://10.0.1.1:2379",),
    keeps_running=True,
)
IMPORT: Final = Command(
    "import",
    "--from HOST:PORT,...",
    "Migrate a running etcd or raftkv cluster to this one",
    "migrate:import_cluster",
    (
        Flag("from", "client URLs of the source cluster", LIST, metavar="HOST:PORT,..."),
        Flag("until-synced", "exit as soon as both clusters are in sync"),
        Flag("replace", "delete the target's existing keys"),
        Flag("users", "also create the users and roles, with new passwords"),
        _ALLOW_UNPROTECTED,
        Flag("prefix", "copy only keys with this prefix", TEXT, completes="key"),
        Flag("dest-prefix", "replace --prefix with this at the destination", TEXT),
        Flag("no-dest-prefix", "strip --prefix at the destination"),
        Flag("from-user", "user at the source; prompts if PASSWORD is omitted", TEXT, metavar="NAME[:PASSWORD]"),
        Flag("from-password", "password of --from-user, or set RAFTKV_FROM_PASSWORD", TEXT),
        Flag("from-password-file", "file with this password", TEXT, metavar="FILE"),
        Flag("from-cacert", "CA certificates to verify the source with", TEXT, metavar="FILE"),
        Flag("from-cert", "client certificate for the source", TEXT, metavar="FILE"),
        Flag("from-key", "private key of this certificate", TEXT, metavar="FILE"),
        Flag("from-insecure-skip-tls-verify", "do not verify the source's certificate (for testing only)"),
        PASSWORD_FILE,
        Flag("max-txn-ops", "the target's limit on operations per transaction (128)", NUMBER, default=128),
    ),
    "It copies all keys with their leases, then every change, until you press Enter or run the same command with "
    "--until-synced. Then it compares both clusters and prints the next steps. Ctrl-C stops it. "
    "Exit codes: 0 complete, 1 failed, 6 clients are still writing to the source, 7 the clusters differ, 8 another "
    "import has taken over, 130 stopped. After any code but 0, run it again to resume.",
    ("raftkv import --from http://10.0.0.1:2379 --endpoints 10.0.1.1:2379",),
    is_extension=True,
    keeps_running=True,
)
STATUS: Final = Command(
    "status",
    "",
    "Check the cluster's health and suggest fixes",
    "status:status",
    details="It queries every member, including those not in --endpoints. Exit codes: 0 healthy, 6 working but "
    "needs attention, 7 not accepting writes, 1 no member responds.",
    examples=("raftkv status", "raftkv status -o json --endpoints 10.0.0.1:2379"),
    is_extension=True,
)
DU: Final = Command(
    "du",
    "[PREFIX]",
    "Print storage usage by key prefix",
    "du:du",
    (
        Flag("depth", "number of path segments in a prefix (2)", NUMBER, default=2),
        Flag("sort", "column to sort by", TEXT, "", "size", ("size", "keys", "revisions", "name")),
        Flag("limit", "count all but the N largest prefixes in their parents (25; in a pipe: 100000)", NUMBER),
    ),
    "SIZE covers all revisions since the last compaction, before compression. Many revisions of few keys mean "
    "frequent writes. On a terminal a prefix includes those below it. In a pipe it does not, and the columns are: "
    "bytes, keys, revisions, prefix; the last line is the total.",
    ("raftkv du", "raftkv du /registry/ --depth 1 --sort revisions"),
    takes=("key",),
    is_extension=True,
)
TOP: Final = Command(
    "top",
    "",
    "Show live request rates by prefix and by client",
    "top:top",
    (
        Flag("interval", "how long each measurement takes (2s)", DURATION, default=2.0),
        Flag("depth", "number of path segments in a prefix (2)", NUMBER, default=2),
        Flag("limit", "number of prefixes and clients to show (10)", NUMBER, default=10),
        Flag("count", "exit after N measurements (in a pipe: 1)", NUMBER),
    ),
    "IN counts the keys and values that clients write, OUT the responses and watch events that they receive. OTHER is "
    "lease renewals and other requests without keys. Small prefixes are counted in their parents. With authentication "
    "it needs root. In a "
    "pipe the columns are: prefix or client, writes, reads, bytes in, bytes out, all per second, and the name.",
    ("raftkv top", "raftkv top --depth 3 --interval 10s"),
    is_extension=True,
    keeps_running=True,
)
WATCHERS: Final = Command(
    "watchers",
    "",
    "List the watchers, with their clients and their lag",
    "watchers:watchers",
    (Flag("limit", "print only the N watchers that are furthest behind", NUMBER),),
    "With authentication it needs root. In a pipe the columns are: member, client, keys, revisions behind, bytes "
    "queued for the client.",
    is_extension=True,
)
