"""The commands for snapshots, continuous backups and the data directories of stopped members."""

from __future__ import annotations

from typing import Final

from raftkv.cli.framework.command import OUTPUT, Command, Group
from raftkv.cli.framework.connection import CONNECTION_FLAGS, GLOBAL, GLOBAL_FLAGS, PASSWORD_FILE, TLS_FLAGS
from raftkv.cli.framework.flags import DIRECTORY, DURATION, REPEATED, TEXT, Flag, Kind, choice_flag, ignored
from raftkv.config.durations import parse_seconds


def _revisions(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"{text!r} is not a number of revisions")
    return int(text)


def _positive_duration(text: str) -> float:
    seconds = parse_seconds(text)
    if not seconds:
        raise ValueError("it must be greater than 0")
    return seconds


_REVISIONS: Final = Kind("N", _revisions, 0)
_INTERVAL: Final = Kind("TIME", _positive_duration, None)


def _encrypt_to(what: str) -> Flag:
    help_ = f"encrypt {what} to this age public key, or to the keys in this file; may be repeated"
    return Flag("encrypt-to", help_, REPEATED, metavar="KEY|FILE")


def identity_flag(purpose: str = "to decrypt with") -> Flag:
    return Flag("identity", f"file with an age private key, {purpose}; may be repeated", REPEATED, metavar="FILE")


def _etcdutl_formats(default: str) -> tuple[Flag, Flag]:
    formats = ("simple", "table", "json", "fields")
    return (
        choice_flag("write-out", f"output format ({default})", formats, "w"),
        choice_flag("output", "same as --write-out", formats, "o"),
    )


_OFFLINE_IGNORED: Final = ignored((*GLOBAL_FLAGS, Flag("timeout", "", TEXT), Flag("initial-memory-map-size", "", TEXT)))
"""For commands that call no server. Runbooks repeat the flags of `save`; the last two are etcdutl's and tune bbolt."""
_WAL_DIR: Final = Flag("wal-dir", "its WAL directory, if that is not in --data-dir", DIRECTORY)

MEMBER_FLAGS: Final = (
    Flag("data-dir", "data directory of the new member (NAME.etcd)", TEXT, metavar="DIR"),
    Flag("wal-dir", "its WAL directory, if that is not in --data-dir; must be new or empty", TEXT, metavar="DIR"),
    Flag("name", "name of this member (default)", TEXT, metavar="NAME"),
    Flag(
        "initial-cluster", "peer URLs of all members of the new cluster (only this one)", TEXT, metavar="NAME=URL,..."
    ),
    Flag("initial-cluster-token", "the same on all members, and never used before (etcd-cluster)", TEXT),
    Flag("initial-advertise-peer-urls", "peer URLs of this member, as in --initial-cluster", TEXT, metavar="URL,..."),
)
"""The settings of `serve` that describe a restored member."""
RESTORE_FLAGS: Final = (
    *MEMBER_FLAGS,
    Flag("bump-revision", "add N to the revision in place of the jump; 0 keeps revisions and history", _REVISIONS),
    Flag("mark-compacted", "reject reads and watches of older revisions; goes with --bump-revision above 0"),
)

# --- snapshot ---------------------------------------------------------------------------------------------------------


def _snapshot_command(name: str, summary: str, details: str, *flags: Flag) -> Command:
    details += "\n\netcdctl's other global flags are accepted and ignored."
    return Command(
        name,
        "FILE",
        summary,
        f"snapshot:{name}",
        flags,
        details,
        takes=("file",),
        is_admin=True,
        needs_linux=name != "save",
    )


_SAVE: Final = _snapshot_command(
    "save",
    "Save a snapshot of a running or stopped member",
    """It writes a consistent snapshot to FILE, followed by a SHA-256 checksum. The cluster keeps serving requests.

The snapshot contains every write that was acknowledged before the command started, because it comes from one of
--endpoints that has confirmed with a quorum that it is up to date. If none can, the command fails; with --allow-stale
it saves from the member with the highest revision, and prints a warning. With authentication enabled it needs the user
root.

The data goes to FILE.part, which replaces FILE once it is complete, verified and synced. If FILE is -, the data goes to
standard output, and only the exit code shows whether it is complete.

With --data-dir it saves the store of a stopped member, with every entry of its WAL. After a crash that needs space for
a second copy beside FILE, or in TMPDIR if the output is encrypted or -. If the cluster has a quorum, save from a
running member instead: it has the newer data.""",
    *ignored(GLOBAL_FLAGS),
    *CONNECTION_FLAGS,
    Flag("command-timeout", "time limit, including the download (none while the member responds)", DURATION),
    Flag("allow-stale", "save even if no member can confirm that it is up to date"),
    Flag("data-dir", "save the stopped member with this data directory", DIRECTORY),
    _WAL_DIR,
    choice_flag(
        "format", "raftkv is faster; etcd's tools can restore etcd (raftkv; as etcdctl: etcd)", ("raftkv", "etcd")
    ),
    _encrypt_to("the snapshot"),
)
_STATUS: Final = _snapshot_command(
    "status",
    "Verify a snapshot and print its revision, size and number of keys",
    """It also prints the hash of the content and the storage version. In a pipe the output is one comma-separated line,
and with -w json an object, both as etcdutl prints them. FILE may be - for standard input.

A file without a trailing SHA-256 is a plain copy of a database file. It is read as far as possible, with a warning.
Use `snapshot save` for backups.""",
    *_OFFLINE_IGNORED,
    *_etcdutl_formats("table on a terminal, otherwise simple"),
    identity_flag(),
)
HASHKV: Final = _snapshot_command(
    "hashkv",
    "Print the HashKV of a snapshot, to compare it with a member's",
    """It verifies the snapshot and prints a hash of all keys and revisions, the revision of that hash, and the compact
revision (-1: never compacted). For the same history, `endpoint hashkv --rev=N` prints the same hash. FILE may be - for
standard input.""",
    *_OFFLINE_IGNORED,
    Flag("rev", "revision to compute the hash at (the latest)", _REVISIONS),
    *_etcdutl_formats("simple"),
    identity_flag(),
)
_RESTORE: Final = _snapshot_command(
    "restore",
    "Create a member of a new cluster from a snapshot",
    """Run it once for each member, with the same FILE, --initial-cluster and --initial-cluster-token. Then start all
members.

FILE is a snapshot of raftkv or of etcd 3.4 to 3.7, - for standard input, or the data directory of a stopped etcd. That
directory is not modified, and entries that are only in its WAL are restored too.

Keys, leases, alarms and users are kept; members and their ids are new. Data is never overwritten: --data-dir
must be empty or missing. Choose a token that has never been used, so that members of the old cluster that are still
running cannot join the new one.

When the cluster starts, its revision jumps beyond any that a client has seen. Reads and watches of older revisions
fail as compacted, which makes clients with caches list everything again. For a drill, or a planned move that loses no
write, --bump-revision=0 keeps revisions and history.""",
    *_OFFLINE_IGNORED,
    *RESTORE_FLAGS,
    Flag("etcd-wal-dir", "WAL directory of the stopped etcd, if it ran with --wal-dir", DIRECTORY),
    Flag("skip-hash-check", "do not verify the trailing SHA-256; a plain copy of a database file has none"),
    identity_flag(),
)
SNAPSHOT: Final = Group(
    "snapshot",
    "Save, inspect and restore snapshots",
    (_SAVE, _STATUS, HASHKV, _RESTORE),
    "`etcdctl snapshot save` and `save --format=etcd` write a file that etcd's tools can read. `status`, `hashkv` and "
    "`restore` read both formats, whichever program wrote them.",
    (
        "raftkv snapshot save backup.db --endpoints=10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379",
        "raftkv snapshot status backup.db",
        "# on each new machine, with its own name and URL:",
        "raftkv snapshot restore backup.db --name=m1 --data-dir=/var/lib/raftkv \\",
        "    --initial-cluster=m1=http://10.0.1.1:2380,m2=http://10.0.1.2:2380,m3=http://10.0.1.3:2380 \\",
        "    --initial-cluster-token=restored-1 --initial-advertise-peer-urls=http://10.0.1.1:2380",
        "# from the data directory of a stopped etcd:",
        "raftkv snapshot restore /var/lib/etcd --data-dir=/var/lib/raftkv",
    ),
)

# --- backup -----------------------------------------------------------------------------------------------------------


def _backup_command(name: str, function: str, summary: str, details: str, *flags: Flag) -> Command:
    details += "\n\nTARGET is a directory or s3://BUCKET/PREFIX."
    return Command(
        name, "TARGET", summary, f"backup:{function}", flags, details, takes=("file",), is_admin=True, needs_linux=True
    )


_WORK_DIR: Final = Flag("work-dir", "scratch space for snapshots ($TMPDIR)", DIRECTORY)

BACKUP: Final = Group(
    "backup",
    "Back up a cluster continuously, and restore it to any point in time",
    (
        _backup_command(
            "run",
            "run",
            "Back up a cluster until stopped",
            """It starts with a snapshot, writes a member's Raft log to TARGET every second, and takes a new snapshot
every day. If the member or TARGET fails, it switches to another member or retries.

With authentication enabled it needs the root user. Put the password in ETCDCTL_PASSWORD or in a file: on the command
line, every user of this machine could read it. The file is read again at each login.""",
            *CONNECTION_FLAGS,
            Flag("user", "user to log in as", TEXT, metavar="NAME"),
            GLOBAL["password"]._replace(is_hidden=True),
            PASSWORD_FILE,
            GLOBAL["command-timeout"]._replace(help="timeout of each attempt to reach a member (5s)"),
            Flag("once", "exit as soon as the backup is up to date, for cron"),
            Flag("every", "how often to write (1s)", _INTERVAL, default=1.0),
            Flag("base-every", "how often to take a snapshot (24h)", _INTERVAL, default=86400.0),
            Flag("keep", "how far back any point in time stays restorable (7d)", _INTERVAL, default=7 * 86400.0),
            Flag("verify-every", "how often to run `verify --full` (never)", _INTERVAL),
            _WORK_DIR,
            Flag("listen-metrics", "serve /metrics and /health on this address", TEXT, metavar="HOST:PORT"),
            _encrypt_to("the backup"),
            identity_flag("only for --verify-every"),
        ),
        _backup_command(
            "list",
            "list_ranges",
            "Print the revisions and times that can be restored",
            """The latest range comes last. If the cluster was recreated or restored, or the log has a gap, there are
several histories, each with a name for `restore --history`. It also reports those that no later one continues.""",
            OUTPUT,
        ),
        _backup_command(
            "verify",
            "verify",
            "Check that the backup is complete, or that it restores",
            """It reads all files, verifies their checksums, and checks that each history is an unbroken chain. With
--full it also restores every snapshot in scratch space, replays the log after it, and compares the state hashes with
the members'. The exit code is 1 if anything is corrupt or missing, if a file needs another key than those of
--identity, or if the backup is older than --max-age. That flag also fails it if the newest history does not continue
an earlier one.""",
            Flag("full", "also restore everything, and compare the state hashes"),
            _WORK_DIR,
            Flag("max-age", "fail if the backup is older than this, such as 5m", _INTERVAL),
            identity_flag("to check that it can restore"),
        ),
        _backup_command(
            "restore",
            "restore",
            "Create a member of a new cluster as of a revision or a time",
            """The member flags are those of `raftkv snapshot restore`.

With --snapshot=FILE it only writes a snapshot of that point in time. Restore all members of a cluster from one such
file, with `raftkv snapshot restore`.

If the newest history does not continue an earlier one, as after the cluster was emptied, it needs --history, unless
--to is a revision or an earlier time. It prints the choices, each with its keys and times.""",
            Flag("to", "a revision, '10 minutes ago' or 2026-12-21T14:00Z (the latest)", TEXT, metavar="REVISION|TIME"),
            Flag("history", "one of the histories that `list` prints, if there are several", TEXT, metavar="NAME"),
            Flag("snapshot", "only write a snapshot file; - for standard output", TEXT, metavar="FILE"),
            identity_flag(),
            _encrypt_to("the file of --snapshot"),
            *RESTORE_FLAGS,
        ),
        _backup_command(
            "remove",
            "remove",
            "Delete histories that do not expire",
            """A history that no later one continues may have the only copy of its data, so it never expires.
`list` prints the command. The service may keep running, and the newest history cannot be removed.""",
            Flag("history", "a history to delete; may be repeated", REPEATED, metavar="NAME"),
        ),
    ),
    "The backup lags by seconds at most. Its TARGET is a directory or s3://BUCKET/PREFIX. For S3, set "
    "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and AWS_ENDPOINT_URL for a provider other than Amazon. "
    "See docs/operations/s3.md for roles and other settings.",
    (
        "raftkv backup run /backup/raftkv --endpoints=10.0.0.1:2379,10.0.0.2:2379",
        "raftkv backup list /backup/raftkv",
        "raftkv backup restore /backup/raftkv --to='2026-12-21 14:00' --data-dir=restored",
    ),
)

# --- stopped members --------------------------------------------------------------------------------------------------

_DATA_DIR: Final = Flag("data-dir", "data directory of the member", DIRECTORY)

CHECK: Final = Command(
    "check",
    "[DIRECTORY|FILE]",
    "Verify a stopped member's data directory, or a snapshot file",
    "check:run",
    (_DATA_DIR, _WAL_DIR, OUTPUT),
    """It reads every page and record, and changes nothing. Each part is reported as verified, corrupt, or unverified if
it has no checksums. The exit code is 1 if a part is corrupt or cannot be read.""",
    ("raftkv check /var/lib/raftkv", "raftkv check backup.db -o json"),
    is_admin=True,
    needs_linux=True,
)
REBUILD: Final = Command(
    "rebuild",
    "",
    "Replace a stopped member's corrupt store with a peer's snapshot",
    "rebuild:run",
    (_DATA_DIR, _WAL_DIR, Flag("from", "peer URL of another member", TEXT, metavar="URL"), *TLS_FLAGS),
    """Use it if the member stopped because its state diverged from its peers' (it logs that, and the cluster raises the
CORRUPT alarm), or if it is corrupt and has not repaired itself. The member keeps its identity, and its Raft log and
vote if its WAL is intact. A corrupt or lost WAL is replaced too; for that, all other members must be running and have
a leader. If the command is interrupted, run it again.

Afterwards start the member as usual, and clear the alarm with `raftkv alarm disarm`.""",
    ("raftkv rebuild --data-dir=/var/lib/raftkv --from=http://10.0.0.2:2380",),
    is_admin=True,
    needs_linux=True,
)
SALVAGE: Final = Command(
    "salvage",
    "SOURCE...",
    "Save what is intact in corrupt data directories and snapshots",
    "salvage:run",
    (
        Flag("snapshot", "write a snapshot, to restore all members of a cluster from", TEXT, metavar="FILE"),
        *RESTORE_FLAGS,
        Flag("source-wal-dir", "the --wal-dir of each data directory, if they have one", REPEATED, metavar="DIR"),
        Flag("disable-auth", "turn authentication off in the result, as when the user root is lost"),
        OUTPUT,
    ),
    """Use it when no member can repair itself. Each SOURCE is the data directory of a stopped member or a snapshot, all
of one cluster and since its last restore; they are only read. A record that is corrupt in one is taken from another.
The result is a new member (--data-dir, with the flags of `snapshot restore`) or a snapshot.

A key whose current value has no intact copy is left out and named. A key that only an older source shows at all is
kept and named. As after any restore the revision jumps, which makes clients such as Kubernetes list again. The
exit code is 0 if a result was written, whatever it lacks.""",
    (
        "raftkv salvage /var/lib/raftkv --data-dir=/var/lib/raftkv-salvaged",
        "raftkv salvage copy-of-m1 copy-of-m2 last-night.db --snapshot=salvaged.db",
    ),
    takes=("file",),
    is_admin=True,
    needs_linux=True,
)
OFFLINE_DEFRAG: Final = Command(
    "defrag",
    "",
    "Defragment the database of a stopped member",
    "defrag:run",
    (*_OFFLINE_IGNORED, _DATA_DIR, _WAL_DIR),
    is_admin=True,
    needs_linux=True,
)
"""etcdutl's `defrag`. Under the other names it is a client command, which also has --data-dir."""
