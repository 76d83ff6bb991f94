"""The commands for keys, leases, locks and elections."""

from __future__ import annotations

from typing import Final

from raftkv.cli.framework.command import WITHOUT_PROTOBUF, Command, Group
from raftkv.cli.framework.failures import EXIT_BAD_CONNECTION
from raftkv.cli.framework.flags import LIST, NUMBER, TEXT, Flag

MAX_WITHOUT_PROMPT: Final = 10
"""On a terminal, `del` asks for confirmation before it deletes more keys than this."""
LOCK_TTL_S: Final = 10

_PREFIX: Final = Flag("prefix", "all keys that start with KEY")
_FROM_KEY: Final = Flag("from-key", "KEY and all keys after it")
_SHOW_SECRETS: Final = Flag("show-secrets", "show the values of Kubernetes Secrets")
_CONSISTENCY: Final = Flag(
    "consistency", "l: linearizable; s: serializable, faster but may be stale", TEXT, "", "l", ("l", "s")
)
_INTERVAL: Final = "With END, it applies to the range from KEY up to, but not including, END."

GET: Final = Command(
    "get",
    "KEY [END]",
    "Print keys and their values",
    "keys:get",
    (
        _PREFIX,
        _FROM_KEY,
        Flag("rev", "read at this revision", NUMBER),
        Flag(
            "at", "read as of this time: '10 minutes ago', 'yesterday 14:00', 2026-12-21T14:00Z", TEXT, metavar="TIME"
        ),
        Flag("limit", "maximum number of keys", NUMBER),
        Flag("keys-only", "print only the keys"),
        Flag("count-only", "print only the number of keys"),
        Flag("print-value-only", "print only the values"),
        Flag("order", "sort order", TEXT, choices=("ASCEND", "DESCEND")),
        Flag("sort-by", "field to sort by", TEXT, choices=("KEY", "VERSION", "CREATE", "MODIFY", "VALUE")),
        _CONSISTENCY,
        Flag("min-mod-rev", "only keys modified at this revision or later", NUMBER),
        Flag("max-mod-rev", "only keys modified at this revision or earlier", NUMBER),
        Flag("min-create-rev", "only keys created at this revision or later", NUMBER),
        Flag("max-create-rev", "only keys created at this revision or earlier", NUMBER),
        Flag("decode", "show Kubernetes objects as YAML"),
        _SHOW_SECRETS,
        Flag("stream", "has no effect: responses of any size are accepted", is_hidden=True),
    ),
    _INTERVAL,
    ("raftkv get greeting", "raftkv get --prefix jobs/ --limit 10", "raftkv get greeting --at '10 minutes ago'"),
    takes=("key",),
)
LS: Final = Command(
    "ls",
    "[PREFIX]",
    "List the keys and prefixes directly below a prefix",
    "ls:ls",
    (Flag("limit", "maximum number of keys and prefixes; 0: all (1000; in a pipe or JSON: all)", NUMBER), _CONSISTENCY),
    "Keys are grouped up to the next slash after PREFIX, so end PREFIX with a slash to look inside it. Only keys that "
    "you may read are listed and counted. In a pipe the columns are: key or prefix, number of keys, name.",
    ("raftkv ls", "raftkv ls /registry/", "raftkv ls jobs/ -o json"),
    takes=("key", ""),
    is_extension=True,
)
PUT: Final = Command(
    "put",
    "KEY [VALUE]",
    "Store a value under a key",
    "keys:put",
    (
        Flag("lease", "lease to attach the key to, in hexadecimal", TEXT, "", "0", metavar="ID", completes="lease"),
        Flag("prev-kv", "also print the previous key and value"),
        Flag("ignore-value", "keep the value, and change only the lease"),
        Flag("ignore-lease", "keep the lease, and change only the value"),
    ),
    "If VALUE is omitted, it is read from stdin. If KEY or VALUE starts with a dash, put -- before it.",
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
        Flag("range", "delete a range without the safety delay"),
        Flag("prev-kv", "print the deleted keys and values"),
        Flag("yes", "do not ask for confirmation", short="y"),
    ),
    f"{_INTERVAL} On a terminal it asks before deleting more than {MAX_WITHOUT_PROMPT} keys.",
    ("raftkv del greeting", "raftkv del --prefix jobs/"),
    takes=("key",),
)
TXN: Final = Command(
    "txn",
    "",
    "Run a transaction",
    "txn:txn",
    (Flag("interactive", "print a prompt before each list", short="i"),),
    "It reads three lists from stdin, each terminated by an empty line: comparisons, operations to run if all "
    "succeed, and operations to run otherwise. An operation is written like the command get, put or del.",
    (r"""printf 'value("stock") = "1"\n\nput stock 0\n\nget stock\n\n' | raftkv txn""",),
)
WATCH: Final = Command(
    "watch",
    "KEY [END] [-- COMMAND ...]",
    "Print changes as they happen",
    "watch:watch",
    (
        Flag("prefix", "all keys that start with KEY"),
        Flag("rev", "start at this revision", NUMBER),
        Flag("prev-kv", "also print the previous key and value"),
        Flag("progress-notify", "print the revision periodically, even without changes"),
        Flag("interactive", "read lines such as `watch KEY --prefix` from stdin", short="i"),
    ),
    f"{_INTERVAL} COMMAND runs for each event, which it finds in ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY, "
    "ETCD_WATCH_VALUE and ETCD_WATCH_REVISION.",
    ("raftkv watch --prefix jobs/", "raftkv watch config -- systemctl reload app"),
    takes=("key",),
    keeps_running=True,
)
COMPACTION: Final = Command(
    "compaction",
    "REVISION",
    "Discard the history before a revision",
    "keys:compact",
    (Flag("physical", "wait until the old revisions are physically removed"),),
    examples=("raftkv compaction 1000",),
)

_ID: Final = ("lease",)

HISTORY: Final = Command(
    "history",
    "KEY",
    "Print every change to a key since the last compaction",
    "history:history",
    (
        Flag("limit", "print only the latest N changes", NUMBER),
        Flag("audit-log", "read these audit logs instead of the members'", LIST, metavar="FILE,..."),
    ),
    "It shows the client if the members write an audit log, and the field manager of a Kubernetes object. In a "
    "pipe the columns are: revision, time, put or delete, version, bytes, lease, client or manager.",
    ("raftkv history greeting", "raftkv history greeting --audit-log /var/log/raftkv/audit.log"),
    takes=("key",),
    is_extension=True,
)
DIFF: Final = Command(
    "diff",
    "KEY [REVISION..REVISION]",
    "Compare two revisions of a key",
    "history:diff",
    (_SHOW_SECRETS,),
    "Without revisions it shows the last change. With 5.. it shows everything that changed since revision 5.",
    ("raftkv diff greeting", "raftkv diff greeting 5..9"),
    takes=("key", ""),
    is_extension=True,
)
UNDELETE: Final = Command(
    "undelete",
    "KEY [END]",
    "Restore keys that were deleted by mistake",
    "undelete:undelete",
    (
        _PREFIX,
        _FROM_KEY,
        Flag("at", "restore as of this time: '10 minutes ago', 2026-12-21T14:00Z", TEXT, metavar="TIME"),
        Flag("rev", "restore as of this revision", NUMBER),
        Flag("dry-run", "only count the keys that would be restored"),
    ),
    "It reads the history, so it works only until that is compacted. Existing keys are not changed. Keys whose lease "
    "has expired stay deleted.",
    ("raftkv undelete --prefix jobs/ --at '10 minutes ago'", "raftkv undelete greeting --rev 48102"),
    takes=("key",),
    is_extension=True,
)
FILL_REGISTRY: Final = Command(
    "fill-registry",
    "",
    "Store a few example objects of Kubernetes under /registry/",
    "fill_registry:fill",
    details="They are what a real API server stored. If there are keys under /registry/ already, nothing is written. "
    "Delete the objects before a control plane uses this store.",
    examples=("raftkv fill-registry", "raftkv get /registry/configmaps/shop/web --decode"),
    is_extension=True,
)
LEASE: Final = Group(
    "lease",
    "Manage leases, which delete their keys when they expire",
    (
        Command(
            "grant",
            "SECONDS",
            "Create a lease with this TTL",
            "leases:grant",
            examples=("raftkv lease grant 60",),
            formats=WITHOUT_PROTOBUF,
        ),
        Command("revoke", "ID", "Revoke a lease and delete its keys", "leases:revoke", takes=_ID),
        Command(
            "timetolive",
            "ID",
            "Print the remaining TTL of a lease",
            "leases:time_to_live",
            (Flag("keys", "also print the attached keys"),),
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
            "Renew a lease until it is revoked or the command is interrupted",
            "leases:keep_alive",
            (Flag("once", "renew it once"),),
            formats=WITHOUT_PROTOBUF,
            takes=_ID,
            failure_code=EXIT_BAD_CONNECTION,
            keeps_running=True,
        ),
    ),
)
LOCK: Final = Command(
    "lock",
    "NAME [COMMAND ...]",
    "Hold a lock until interrupted, or while a command runs",
    "locks:lock",
    (Flag("ttl", f"seconds until the lock is released if this process dies ({LOCK_TTL_S})", NUMBER, "", LOCK_TTL_S),),
    "The command finds the lock's key in ETCD_LOCK_KEY. ETCD_LOCK_REV is a fencing token: it increases with each "
    "holder, so a service can reject a holder that lost the lock. If the lock is lost, the command is terminated "
    "and the exit code is 1. If the command has flags, put -- before it.",
    ("raftkv lock backup -- tar -czf backup.tgz data",),
    keeps_running=True,
)
ELECT: Final = Command(
    "elect",
    "NAME [VALUE]",
    "Campaign in an election, or observe its leader",
    "locks:elect",
    (Flag("listen", "print the leader, and each new one", short="l"),),
    examples=("raftkv elect scheduler host-1", "raftkv elect scheduler --listen"),
    keeps_running=True,
)
COMPACT: Final = COMPACTION._replace(name="compact", summary="Same as compaction", examples=("raftkv compact 1000",))
KV: Final = Group("kv", "Read and write keys: the same as raftkv get and raftkv put", (GET, PUT))
