"""Settings of the member itself: name, files, timing, addresses, and limits for clients."""

from typing import Final

from raftkv.config.kinds import BOOL, BYTES, COMMAS, DURATION, INT, MILLISECONDS, STRING, URLS
from raftkv.config.settings import MAX_RATE_LIMIT, Setting

_UINT32_MAX: Final = 2**32 - 1
_COMMITS: Final = "the database is committed before each checkpoint and long read"

MEMBER: Final = (
    Setting(
        "config-file",
        STRING,
        "",
        "YAML file with all settings. All other flags and environment variables are then ignored.",
    ),
    Setting("name", STRING, "default", "Name of this member, unique in the cluster.", directory="{}.etcd"),
    Setting(
        "data-dir",
        STRING,
        "",
        "Directory for all data of this member. Created with mode 0700 if it is missing.",
        default_note="<name>.etcd",
        directory="{}",
    ),
    Setting(
        "wal-dir",
        STRING,
        "",
        "Directory for the write-ahead log (WAL). Set it to put the WAL on a dedicated disk.",
        default_note="<data-dir>/member/wal",
        directory="{}",
    ),
    Setting(
        "convert-etcd-data",
        BOOL,
        "false",
        "Convert the data directory of a single-node etcd in place at startup. etcd's files are moved aside and "
        "kept. Enabled by default if the executable is named etcd. raftkv only.",
    ),
    Setting(
        "snapshot-count",
        INT,
        "10000",
        "Number of applied entries after which the Raft log in memory is truncated.",
        minimum=0,
        no_effect="every database checkpoint truncates the Raft log",
    ),
    Setting(
        "snapshot-catchup-entries",
        INT,
        "5000",
        "Raft log entries to keep in memory for slow followers, so that they can catch up without a snapshot.",
        minimum=0,
        experimental=True,
        yaml=("experimental-snapshot-catch-up-entries",),
    ),
    Setting(
        "heartbeat-interval",
        MILLISECONDS,
        "100",
        "Heartbeat interval in milliseconds. Set it to about the round-trip time between members.",
    ),
    Setting(
        "election-timeout",
        MILLISECONDS,
        "1000",
        "Milliseconds without a heartbeat after which a follower starts an election. At least 5 heartbeat intervals.",
    ),
    Setting(
        "initial-election-tick-advance",
        BOOL,
        "true",
        "Skip the first election timeout at startup, so that a single-node cluster has a leader immediately.",
    ),
    Setting(
        "quota-backend-bytes",
        BYTES,
        "0",
        "Database size at which the NOSPACE alarm is raised and writes are rejected. Free pages do not count. 0 "
        "means 2 GiB. A negative value, or more than 64 TiB, disables the quota. Other values must not exceed what "
        "this machine can memory-map.",
    ),
    Setting(
        "auto-disarm",
        BOOL,
        "true",
        "Clear the NOSPACE alarm as soon as space is available. If false, it stays until `raftkv alarm disarm`, as "
        "in etcd. raftkv only.",
    ),
    Setting(
        "auto-repair",
        BOOL,
        "true",
        "Replace a corrupt store or WAL with data from the other members, or with its own intact records. If false, a "
        "corrupt member stops until `raftkv rebuild` or `raftkv salvage` is run. raftkv only.",
    ),
    Setting(
        "auto-repair-timeout",
        DURATION,
        "5m",
        "How long a corrupt member retries while no peer can repair it. It does not limit a transfer. raftkv only.",
        minimum=0,
    ),
    Setting(
        "value-compression",
        STRING,
        "zstd",
        "Compression of large values in this member's store and in the log entries that it proposes. zstd is used only "
        "if it saves at least a quarter. The setting affects new writes only, and may differ between members. raftkv "
        "only.",
        choices=("zstd", "none"),
    ),
    Setting(
        "max-snapshots",
        INT,
        "5",
        "Number of snapshot files to keep.",
        minimum=0,
        no_effect="raftkv has no snapshot files: the database is the snapshot",
    ),
    Setting(
        "max-wals",
        INT,
        "5",
        "Number of WAL files to keep.",
        minimum=0,
        no_effect="WAL files are kept as long as they are needed",
    ),
    Setting(
        "backend-batch-interval",
        DURATION,
        "0s",
        "Maximum time between database commits.",
        minimum=0,
        no_effect=_COMMITS,
    ),
    Setting(
        "backend-batch-limit",
        INT,
        "0",
        "Maximum number of operations between database commits.",
        minimum=0,
        no_effect=_COMMITS,
    ),
    Setting(
        "backend-bbolt-freelist-type",
        STRING,
        "map",
        "Freelist type of etcd's bbolt database.",
        choices=("array", "map"),
        synonyms={"": "map", "hashmap": "map"},
        no_effect="raftkv uses LMDB",
    ),
    Setting(
        "memory-mlock",
        BOOL,
        "false",
        "Lock the pages of the database in memory.",
        experimental=True,
        no_effect="the kernel keeps the database in its page cache as long as there is enough memory",
    ),
    Setting(
        "feature-gates",
        COMMAS,
        "",
        "Features to enable or disable: Name=true,Other=false. See Feature gates below.",
    ),
    Setting(
        "rpc-server",
        STRING,
        "native",
        "gRPC server for clients: raftkv's own (native), or grpcio, a slower reference implementation that needs "
        "`pip install grpcio`. raftkv only.",
        choices=("native", "grpcio"),
    ),
)

ADDRESSES: Final = (
    Setting(
        "listen-client-urls",
        URLS,
        "http://localhost:2379",
        "URLs to listen on for client traffic; gRPC and HTTP share a port. Hosts must be IP addresses or localhost. "
        "With port 0 the system picks a port, which is logged.",
    ),
    Setting(
        "advertise-client-urls",
        URLS,
        "http://localhost:2379",
        "Client URLs that this member advertises. Required with --listen-client-urls.",
    ),
    Setting(
        "listen-client-http-urls",
        URLS,
        "",
        "URLs to listen on for HTTP traffic. If set, --listen-client-urls serve gRPC only.",
    ),
    Setting(
        "listen-metrics-urls",
        URLS,
        "",
        "Additional URLs that serve only /metrics, /health, /livez, /readyz and /raftkv/member. They are available "
        "during startup.",
    ),
    Setting(
        "listen-peer-urls",
        URLS,
        "http://localhost:2380",
        "URLs to listen on for peer traffic. Hosts must be IP addresses or localhost.",
    ),
    Setting(
        "initial-advertise-peer-urls",
        URLS,
        "http://localhost:2380",
        "Peer URLs that this member advertises to the cluster. Used on the first start only.",
    ),
    Setting(
        "socket-reuse-port",
        BOOL,
        "false",
        "Set SO_REUSEPORT, so that a new process can listen on a port while the old one still does.",
        yaml=("socket-options.reuse-port",),
    ),
    Setting(
        "socket-reuse-address",
        BOOL,
        "false",
        "Set SO_REUSEADDR, so that a port in TIME_WAIT can be bound.",
        yaml=("socket-options.reuse-address",),
        no_effect="it is always set; otherwise a restart would have to wait until old connections time out",
    ),
)

REQUESTS: Final = (
    Setting(
        "max-txn-ops",
        INT,
        "128",
        "Maximum number of compares in a transaction, and of operations in each of its branches.",
        minimum=1,
    ),
    Setting(
        "max-request-bytes",
        BYTES,
        "1572864",
        "Maximum size of a write request in bytes. Values above 10 MiB log a warning at startup.",
        minimum=1,
    ),
    Setting(
        "max-watchers-per-connection",
        INT,
        "250000",
        "Watchers that one client connection may have. A watch stream, and each KiB of a watched key, count as one "
        "more. 0 means no limit. raftkv only.",
        minimum=0,
    ),
    Setting(
        "max-list-bytes-in-flight",
        BYTES,
        "268435456",
        "Memory budget for all large responses in flight. When it is exhausted, further large responses wait. A "
        "Range that exceeds the budget is served alone. Data that a Txn returns repeatedly is limited to half of "
        "the budget, or 32 MiB if that is more. 0 means no limit. raftkv only.",
        minimum=0,
    ),
    Setting(
        "max-client-connections",
        INT,
        "16384",
        "Maximum number of client connections. Beyond it, only probes and /metrics are served. raftkv only.",
        minimum=1,
    ),
    Setting(
        "max-waiting-requests",
        INT,
        "50000",
        "Maximum length of each queue of requests, such as logins, writes and lease renewals. raftkv only.",
        minimum=1,
    ),
    Setting(
        "max-waiting-bytes",
        BYTES,
        "268435456",
        "Maximum size of each queue of writes, and of the pending requests and the unread responses of one "
        "connection. Large writes are delayed at a quarter of it. Never less than 32 of the largest requests. "
        "raftkv only.",
        minimum=0,
    ),
    Setting(
        "rate-limit",
        INT,
        "0",
        "Requests per second that this member accepts from each user or certificate name, and from each IP address of "
        "clients that have neither. Lease renewals and probes do not count. 0 means no limit. raftkv only.",
        minimum=0,
        maximum=MAX_RATE_LIMIT,
    ),
    Setting(
        "rate-limit-overrides",
        COMMAS,
        "",
        "Limits that replace --rate-limit for some user or certificate names, such as batch=50,root=0. raftkv only.",
    ),
    Setting(
        "list-cache-bytes",
        BYTES,
        "67108864",
        "Size of the cache that speeds up repeated Range requests over the same keys. 0 disables it. raftkv only.",
        minimum=0,
    ),
    Setting(
        "max-concurrent-streams",
        INT,
        "4294967295",
        "Maximum number of concurrent streams (requests and watch streams) per client connection. The default "
        "stands for 65536.",
        minimum=0,
        maximum=_UINT32_MAX,
    ),
    Setting(
        "grpc-keepalive-min-time",
        DURATION,
        "5s",
        "Minimum interval between a client's pings. A client that pings more often is disconnected.",
        minimum=0,
    ),
    Setting(
        "grpc-keepalive-interval",
        DURATION,
        "2h",
        "Idle time after which the server pings a client. 0 disables pings.",
        minimum=0,
    ),
    Setting(
        "grpc-keepalive-timeout",
        DURATION,
        "20s",
        "Time to wait for a ping response before the client is disconnected. 0 disables pings.",
        minimum=0,
    ),
    Setting(
        "enable-grpc-gateway",
        BOOL,
        "true",
        "Serve the JSON gateway under /v3/.",
    ),
    Setting(
        "enable-grpc-reflection",
        BOOL,
        "false",
        "Enable gRPC reflection, for tools such as grpcurl. raftkv only.",
    ),
    Setting(
        "cors",
        COMMAS,
        "",
        "Comma-separated origins whose web pages may call the HTTP API, besides the console. * allows all, which is "
        "etcd's default.",
    ),
    Setting(
        "host-whitelist",
        COMMAS,
        "",
        "Comma-separated host names that a browser may use without TLS, besides localhost and the advertised ones. If "
        "set, it also applies to plaintext HTTP of programs. * allows all, which is etcd's default.",
    ),
)
