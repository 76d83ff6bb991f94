"""The commands for keys, leases, locks and elections."""

from __future__ import annotations

from typing import Final

from raftkv.cli.framework.command import SIMPLE_ONLY, WITHOUT_PROTOBUF, Command, Group
from raftkv.cli.framework.failures import EXIT_BAD_CONNECTION
from raftkv.cli.framework.flags import LIST, NUMBER, TEXT, Flag

MAX_WITHOUT_QUESTION: Final = 10
"""`del` asks before it deletes more keys, on a terminal."""
LOCK_TTL_S: Final = 10

_PREFIX: Final = Flag("prefix", "all keys that begin with KEY")
_FROM_KEY: Final = Flag("from-key", "KEY and all keys after it")
_SHOW_SECRETS: Final = Flag("show-secrets", "do not hide the values of Kubernetes' Secrets")
_INTERVAL: Final = "With END: all keys from KEY up to, but without, END."

GET: Final = Command(
    "get",
    "KEY [END]",
    "Print keys and their values",
    "keys:get",
    (
        _PREFIX,
        _FROM_KEY,
        Flag("rev", "as it was at this revision", NUMBER),
        Flag("at", "as it was then: '10 minutes ago', 'yesterday 14:00', 2026-12-21T14:00Z", TEXT, metavar="TIME"),
        Flag("limit", "at most so many keys", NUMBER),
        Flag("keys-only", "without the values"),
        Flag("count-only", "only how many keys there are"),
        Flag("print-value-only", "only the values"),
        Flag("order", "order of the results", TEXT, choices=("ASCEND", "DESCEND")),
        Flag("sort-by", "what to order by", TEXT, choices=("KEY", "VERSION", "CREATE", "MODIFY", "VALUE")),
        Flag("consistency", "s: ask one member alone, which is faster but may be old", TEXT, "", "l", ("l", "s")),
        Flag("min-mod-rev", "only keys changed at this revision or later", NUMBER),
        Flag("max-mod-rev", "only keys changed at this revision or earlier", NUMBER),
        Flag("min-create-rev", "only keys created at this revision or later", NUMBER),
        Flag("max-create-rev", "only keys created at this revision or earlier", NUMBER),
        Flag("decode", "show objects of Kubernetes as YAML"),
        _SHOW_SECRETS,
        Flag("stream", "has no effect: answers of any size are read", is_hidden=True),
    ),
    _INTERVAL,
    ("raftkv get greeting", "raftkv get --prefix jobs/ --limit 10", "raftkv get greeting --at '10 minutes ago'"),
    takes=("key",),
)
PUT: Final = Command(
    "put",
    "KEY [VALUE]",
    "Store a value under a key",
    "keys:put",
    (
        Flag("lease", "lease that the key depends on, in hexadecimal", TEXT, "", "0", metavar="ID", completes="lease"),
        Flag("prev-kv", "print what the key held before"),
        Flag("ignore-value", "keep the value, and change only the lease"),
        Flag("ignore-lease", "keep the lease, and change only the value"),
    ),
    "Without VALUE it is read from stdin. If KEY or VALUE begins with a dash, write -- before it.",
    ("raftkv put greeting hello", "raftkv put config < config.yaml", "raftkv put -- -key- -value-"),
    takes=("key", ""),
)
DEL: Final = Command(
    "del",
    "KEY [END]",
    "Delete keys",
    "keys:delete",
    (
        _PREFIX,
        _FROM_KEY,
        Flag("range", "delete an interval without the pause before it"),
        Flag("prev-kv", "print what was deleted"),
        Flag("yes", "do not ask before many keys are deleted", short="y"),
    ),
    f"{_INTERVAL} On a terminal it asks before it deletes more than {MAX_WITHOUT_QUESTION} keys.",
    ("raftkv del greeting", "raftkv del --prefix jobs/"),
    takes=("key",),
)
TXN: Final = Command(
    "txn",
    "",
    "Compare keys, and then change several at once",
    "txn:txn",
    (Flag("interactive", "say what is expected next", short="i"),),
    "It reads three lists from stdin, each ended by an empty line: comparisons, operations if all of them hold, and "
    "operations if one does not. An operation is written like the command get, put or del.",
    (r"""printf 'value("stock") = "1"\n\nput stock 0\n\nget stock\n\n' | raftkv txn""",),
)
WATCH: Final = Command(
    "watch",
    "KEY [END] [-- COMMAND ...]",
    "Print changes as they happen",
    "watch:watch",
    (
        Flag("prefix", "all keys that begin with KEY"),
        Flag("rev", "begin with the changes of this revision", NUMBER),
        Flag("prev-kv", "print what the key held before"),
        Flag("progress-notify", "print the revision now and then, also without changes"),
        Flag("interactive", "read from stdin what to watch: lines such as: watch KEY --prefix", short="i"),
    ),
    f"{_INTERVAL} With COMMAND: run it for each change. It finds the change in ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY, "
    "ETCD_WATCH_VALUE and ETCD_WATCH_REVISION.",
    ("raftkv watch --prefix jobs/", "raftkv watch config -- systemctl reload app"),
    takes=("key",),
)
COMPACTION: Final = Command(
    "compaction",
    "REVISION",
    "Forget what was overwritten or deleted before a revision",
    "keys:compact",
    (Flag("physical", "wait until the space can be used again"),),
    examples=("raftkv compaction 1000",),
)

_ID: Final = ("lease",)

HISTORY: Final = Command(
    "history",
    "KEY",
    "Print every change of a key that is not compacted",
    "history:history",
    (
        Flag("limit", "only the newest changes, so many", NUMBER),
        Flag("audit-log", "read these audit logs, not those of the members", LIST, metavar="FILE,..."),
    ),
    "It names the client if the members write an audit log, and the program if it is an object of Kubernetes. In a "
    "pipe the columns are: revision, time, put or delete, version, bytes, lease, client or program.",
    ("raftkv history greeting", "raftkv history greeting --audit-log /var/log/raftkv/audit.log"),
    SIMPLE_ONLY,
    ("key",),
    is_extension=True,
)
DIFF: Final = Command(
    "diff",
    "KEY [REVISION..REVISION]",
    "Compare two revisions of a key",
    "history:diff",
    (_SHOW_SECRETS,),
    "Without revisions: what the last change has changed. With 5..: all that has changed since revision 5.",
    ("raftkv diff greeting", "raftkv diff greeting 5..9"),
    SIMPLE_ONLY,
    ("key", ""),
    is_extension=True,
)
UNDELETE: Final = Command(
    "undelete",
    "KEY [END]",
    "Put back keys that were deleted by mistake",
    "undelete:undelete",
    (
        _PREFIX,
        _FROM_KEY,
        Flag("at", "as they were then: '10 minutes ago', 2026-12-21T14:00Z", TEXT, metavar="TIME"),
        Flag("rev", "as they were at this revision", NUMBER),
        Flag("dry-run", "only say how many keys it would be"),
    ),
    "It reads the history, so do it before that is compacted. Keys that exist are not changed. Keys whose lease has "
    "ended stay deleted.",
    ("raftkv undelete --prefix jobs/ --at '10 minutes ago'", "raftkv undelete greeting --rev 48102"),
    SIMPLE_ONLY,
    ("key",),
    is_extension=True,
)
LEASE: Final = Group(
    "lease",
    "Let keys vanish when nothing renews them",
    (
        Command(
            "grant",
            "SECONDS",
            "Make a lease, which expires after so many seconds without renewal",
            "leases:grant",
            examples=("raftkv lease grant 60",),
            formats=WITHOUT_PROTOBUF,
        ),
        Command("revoke", "ID", "End a lease, and delete its keys", "leases:revoke", takes=_ID),
        Command(
            "timetolive",
            "ID",
            "Print how long a lease still lasts",
            "leases:time_to_live",
            (Flag("keys", "also print the keys that depend on it"),),
            formats=WITHOUT_PROTOBUF,
            takes=_ID,
            failure_code=EXIT_BAD_CONNECTION,
        ),
        Command(
            "list",
            "",
            "Print all leases",
            "leases:list_leases",
            formats=WITHOUT_PROTOBUF,
            failure_code=EXIT_BAD_CONNECTION,
        ),
        Command(
            "keep-alive",
            "ID",
            "Renew a lease until it is revoked, or the command is interrupted",
            "leases:keep_alive",
            (Flag("once", "renew it once"),),
            formats=WITHOUT_PROTOBUF,
            takes=_ID,
            failure_code=EXIT_BAD_CONNECTION,
        ),
    ),
)
LOCK: Final = Command(
    "lock",
    "NAME [COMMAND ...]",
    "Hold a lock until interrupted, or while a command runs",
    "locks:lock",
    (Flag("ttl", f"seconds until others get the lock if this process dies ({LOCK_TTL_S})", NUMBER, "", LOCK_TTL_S),),
    "The command finds the key of the lock in ETCD_LOCK_KEY. ETCD_LOCK_REV is greater for each later holder, so that a "
    "service can refuse a holder that has lost the lock. If the command has flags, write -- before it.",
    ("raftkv lock backup -- tar -czf backup.tgz data",),
)
ELECT: Final = Command(
    "elect",
    "NAME [VALUE]",
    "Stand for election with a value, or watch the leader",
    "locks:elect",
    (Flag("listen", "print the leader, and each new one", short="l"),),
    examples=("raftkv elect scheduler host-1", "raftkv elect scheduler --listen"),
)
COMPACT: Final = COMPACTION._replace(name="compact", examples=("raftkv compact 1000",))
KV: Final = Group("kv", "Read and write keys: the same as raftkv get and raftkv put", (GET, PUT))
