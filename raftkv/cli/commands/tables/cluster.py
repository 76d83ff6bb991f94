"""The commands for members and their stores."""

from __future__ import annotations

from typing import Final

from raftkv.cli.framework.command import EVERY_FORMAT, SIMPLE_ONLY, TABLES, WITHOUT_FIELDS, Command, Group
from raftkv.cli.framework.flags import DURATION, LIST, NUMBER, TEXT, Flag

_PEER_URLS: Final = Flag("peer-urls", "where the other members reach it", TEXT, metavar="URL,...")
_WHOLE_CLUSTER: Final = Flag("cluster", "all members of the cluster, not only those in --endpoints")
_ID: Final = ("member",)

MEMBER: Final = Group(
    "member",
    "See and change which members a cluster has",
    (
        Command(
            "list",
            "",
            "Print the members",
            "members:list_members",
            (Flag("consistency", "s: ask one member alone", TEXT, "", "l", ("l", "s")),),
            formats=EVERY_FORMAT,
        ),
        Command(
            "add",
            "NAME",
            "Add a member, before it is started",
            "members:add",
            (_PEER_URLS, Flag("learner", "it gets all data, but does not vote until it is promoted")),
            "It prints the settings with which the new member has to be started.",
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
        Command("promote", "ID", "Let a learner vote", "members:promote", formats=WITHOUT_FIELDS, takes=_ID),
        Command(
            "replace",
            "LOST NEW-PEER-URL",
            "Put a new machine in the place of a lost member",
            "member_replace:replace",
            (
                Flag("dry-run", "say what would be done, and change nothing"),
                Flag("name", "of the new member (that of the lost one)", TEXT),
                Flag(
                    "client-url", "where it serves clients (as the lost one, on the new machine)", TEXT, metavar="URL"
                ),
                Flag("data-dir", "its data directory (/var/lib/raftkv)", TEXT, metavar="DIR"),
                Flag("wait", "how long to wait for it (1h)", DURATION, default=3600.0),
                Flag("yes", "do not ask before a member that is up is replaced", short="y"),
            ),
            "LOST is the name or the id of the member. It is removed, and the new one is added as a learner. The "
            "command prints how to start that, waits until it has caught up, and lets it vote. After an interruption "
            "the same command goes on. It refuses what would cost the majority.",
            ("raftkv member replace n3 http://10.0.0.4:2380",),
            SIMPLE_ONLY,
            _ID,
            is_extension=True,
        ),
    ),
)
ENDPOINT: Final = Group(
    "endpoint",
    "Ask members one by one how they are",
    (
        Command(
            "health",
            "",
            "Check that members answer, and that no alarm is raised",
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
            (_WHOLE_CLUSTER, Flag("rev", "hash what was there at this revision", NUMBER)),
            formats=TABLES,
        ),
    ),
)
ALARM: Final = Group(
    "alarm",
    "See and clear alarms, which stop writes",
    (
        Command("list", "", "Print the alarms that are raised", "maintenance:list_alarms"),
        Command("disarm", "", "Clear all alarms", "maintenance:disarm"),
    ),
)
DEFRAG: Final = Command(
    "defrag",
    "",
    "Give free space in the stores back to the disk",
    "maintenance:defragment",
    (
        _WHOLE_CLUSTER,
        Flag("data-dir", "instead, the stopped member with this data directory", TEXT, metavar="DIR"),
        Flag("wal-dir", "its log directory, if not in --data-dir", TEXT, metavar="DIR"),
    ),
    formats=EVERY_FORMAT,
)
MOVE_LEADER: Final = Command(
    "move-leader",
    "ID",
    "Let another member lead",
    "maintenance:move_leader",
    details="--endpoints must name the leader.",
    formats=WITHOUT_FIELDS,
    takes=_ID,
)
DOWNGRADE: Final = Group(
    "downgrade",
    "Prepare a cluster for an older version",
    (
        Command(
            "validate", "VERSION", "Check if it is possible", "maintenance:validate_downgrade", formats=WITHOUT_FIELDS
        ),
        Command("enable", "VERSION", "Begin a downgrade", "maintenance:enable_downgrade", formats=WITHOUT_FIELDS),
        Command(
            "cancel", "", "Stop a downgrade that was begun", "maintenance:cancel_downgrade", formats=WITHOUT_FIELDS
        ),
    ),
)
MAKE_MIRROR: Final = Command(
    "make-mirror",
    "ADDRESS",
    "Copy keys to another cluster, and then every change",
    "mirror:make_mirror",
    (
        Flag("prefix", "copy only keys that begin so", TEXT, completes="key"),
        Flag("dest-prefix", "replace --prefix by this in the copy", TEXT),
        Flag("no-dest-prefix", "remove --prefix in the copy"),
        Flag("rev", "copy only the changes from this revision on", NUMBER),
        Flag("max-txn-ops", "most changes that are written at once (128)", NUMBER, default=128),
        Flag("dest-user", "log in there", TEXT, metavar="NAME[:PASSWORD]"),
        Flag("dest-password", "password of --dest-user", TEXT),
        Flag("dest-cacert", "CA certificates to verify the other cluster with", TEXT, metavar="FILE"),
        Flag("dest-cert", "client certificate for the other cluster", TEXT, metavar="FILE"),
        Flag("dest-key", "private key of this certificate", TEXT, metavar="FILE"),
        Flag("dest-insecure-transport", "false: use TLS if ADDRESS has no scheme", default=True, is_hidden=True),
    ),
    examples=("raftkv make-mirror --prefix jobs/ http://10.0.1.1:2379",),
)
IMPORT: Final = Command(
    "import",
    "--from HOST:PORT,...",
    "Move a running cluster of etcd or raftkv to this one",
    "migrate:import_cluster",
    (
        Flag("from", "members of the cluster to copy", LIST, metavar="HOST:PORT,..."),
        Flag("until-synced", "end as soon as both sides are equal"),
        Flag("replace", "delete what the target holds"),
        Flag("users", "also create the users and roles, with new passwords"),
        Flag("prefix", "copy only keys that begin so", TEXT, completes="key"),
        Flag("dest-prefix", "replace --prefix by this in the copy", TEXT),
        Flag("no-dest-prefix", "remove --prefix in the copy"),
        Flag("from-user", "log in there; without PASSWORD it is asked for", TEXT, metavar="NAME[:PASSWORD]"),
        Flag("from-password", "password of --from-user, also in the variable RAFTKV_FROM_PASSWORD", TEXT),
        Flag("from-password-file", "file with this password", TEXT, metavar="FILE"),
        Flag("from-cacert", "CA certificates to verify that cluster with", TEXT, metavar="FILE"),
        Flag("from-cert", "client certificate for that cluster", TEXT, metavar="FILE"),
        Flag("from-key", "private key of this certificate", TEXT, metavar="FILE"),
        Flag("from-insecure-skip-tls-verify", "accept any certificate of that cluster (for tests only)"),
        Flag("password-file", "file with the password of --user", TEXT, metavar="FILE"),
        Flag("max-txn-ops", "most operations that the target takes at once (128)", NUMBER, default=128),
    ),
    "It copies all keys with their leases, then every change, until you press Enter or run the same command with "
    "--until-synced. Then it compares both sides, and says what to do next. Ctrl-C stops it; the same command goes on. "
    "Exit codes: 0 complete, 1 failed, 6 clients still write to the source, 7 both sides differ, 8 another import "
    "has taken over, 130 stopped. After all but 0 the same command goes on.",
    ("raftkv import --from http://10.0.0.1:2379 --endpoints 10.0.1.1:2379",),
    SIMPLE_ONLY,
)
STATUS: Final = Command(
    "status",
    "",
    "Say how the cluster is, and what to do about it",
    "status:status",
    details="It asks every member, also those that --endpoints does not name. Exit codes: 0 healthy, 6 it works but "
    "needs attention, 7 it takes no writes, 1 no member answers.",
    examples=("raftkv status", "raftkv status -o json --endpoints 10.0.0.1:2379"),
    formats=SIMPLE_ONLY,
    is_extension=True,
)
DU: Final = Command(
    "du",
    "[PREFIX]",
    "Print which prefixes fill the store",
    "du:du",
    (
        Flag("depth", "parts of a key, between slashes, that make a prefix (2)", NUMBER, default=2),
        Flag("sort", "what to order by", TEXT, "", "size", ("size", "keys", "revisions", "name")),
    ),
    "SIZE is what the revisions that are not compacted take, before compression. Many revisions of few keys mean that "
    "these are written often. In a pipe the columns are: bytes, keys, revisions, prefix; the last line is the total.",
    ("raftkv du", "raftkv du /registry/ --depth 1 --sort revisions"),
    SIMPLE_ONLY,
    ("key",),
    is_extension=True,
)
TOP: Final = Command(
    "top",
    "",
    "Show live which prefixes and which clients cause most requests",
    "top:top",
    (
        Flag("interval", "how long each measurement takes (2s)", DURATION, default=2.0),
        Flag("depth", "parts of a key, between slashes, that make a prefix (2)", NUMBER, default=2),
        Flag("limit", "so many prefixes and clients (10)", NUMBER, default=10),
        Flag("count", "end after so many measurements; in a pipe after the first", NUMBER),
    ),
    "IN are keys and values that clients write, OUT are the answers to reads. With authentication it is for root. In a "
    "pipe the columns are: prefix or client, writes, reads, bytes in, bytes out, all a second, and its name.",
    ("raftkv top", "raftkv top --depth 3 --interval 10s"),
    SIMPLE_ONLY,
    is_extension=True,
)
WATCHERS: Final = Command(
    "watchers",
    "",
    "Print which clients watch which keys, and how far behind they are",
    "watchers:watchers",
    (Flag("limit", "only those that are farthest behind, so many", NUMBER),),
    "With authentication it is for root. In a pipe the columns are: member, client, keys, revisions behind, bytes that "
    "wait for the client.",
    formats=SIMPLE_ONLY,
    is_extension=True,
)
