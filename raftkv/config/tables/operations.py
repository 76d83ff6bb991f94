"""Settings for operating a member: compaction, checks, logs, metrics, and unsafe ones."""

from typing import Final

from raftkv.config.kinds import BOOL, BYTES, DURATION, INT, JSON, LIST, MEBIBYTES, STRING
from raftkv.config.settings import Setting

DEFAULT_LOG_ROTATION: Final = '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'

COMPACTION: Final = (
    Setting(
        "auto-compaction-mode",
        STRING,
        "periodic",
        "Unit of --auto-compaction-retention: time (periodic) or revisions (revision).",
        choices=("periodic", "revision"),
    ),
    Setting(
        "auto-compaction-retention",
        STRING,
        "0",
        "History that automatic compaction retains: a duration (a plain number means hours), or a number of "
        "revisions. 0 disables automatic compaction.",
    ),
    Setting(
        "auto-compaction-on-quota",
        BOOL,
        "false",
        "Near the quota, compact the oldest history, even if it is within the retention, and then defragment. NOSPACE "
        "comes only if that has not helped; meanwhile the store may exceed the quota by a tenth, at most 128 MiB. "
        "raftkv only.",
    ),
    Setting(
        "initial-auto-compaction-on-quota",
        BOOL,
        "false",
        "Make --auto-compaction-on-quota the default, but only if the cluster was created with this flag. For "
        "templates that existing clusters use too. raftkv only.",
    ),
    Setting(
        "compaction-batch-limit",
        INT,
        "1000",
        "Number of revisions that a compaction deletes in one batch. 0 means the default.",
        minimum=0,
        experimental=True,
    ),
    Setting(
        "compaction-sleep-interval",
        DURATION,
        "10ms",
        "Pause between compaction batches. 0 means the default.",
        minimum=0,
        experimental=True,
    ),
    Setting(
        "scrub-interval",
        DURATION,
        "1m",
        "Minimum pause between two background verifications of the whole store. After a long one the pause is 10 times "
        "its duration, up to 6 hours. 0 disables them. raftkv only.",
        minimum=0,
    ),
    Setting(
        "scrub-rate-bytes",
        BYTES,
        "8388608",
        "Bytes per second that background verification may read; a sixteenth of it while clients are busy, for up to "
        "6 hours of a pass. Each record counts as 512 bytes more. raftkv only.",
        minimum=65536,
    ),
    Setting(
        "watch-progress-notify-interval",
        DURATION,
        "10m",
        "Interval between progress notifications on idle watches that request them. 0 means the default.",
        minimum=0,
        experimental=True,
    ),
    Setting(
        "corrupt-check-time",
        DURATION,
        "0s",
        "Interval between comparisons of the members' stored data. 0 means an hour after the start, then once a day.",
        minimum=0,
        experimental=True,
    ),
    Setting(
        "compact-hash-check-time",
        DURATION,
        "1m",
        "Interval between comparisons of the members' compaction hashes, if CompactHashCheck is enabled.",
        minimum=1,
        experimental=True,
    ),
    Setting(
        "downgrade-check-time",
        DURATION,
        "5s",
        "Interval between downgrade status checks.",
        minimum=0,
        experimental=True,
        no_effect="downgrades are not supported",
    ),
    Setting(
        "bootstrap-defrag-threshold-megabytes",
        MEBIBYTES,
        "0",
        "Defragment at startup if that would free at least this many megabytes. 0 disables it.",
        minimum=0,
        experimental=True,
    ),
)

LOGGING: Final = (
    Setting(
        "log-level",
        STRING,
        "info",
        "Minimum severity to log.",
        choices=("debug", "info", "warn", "error", "panic", "fatal"),
        synonyms={
            "": "info",
            "trace": "debug",
            "notice": "info",
            "warning": "warn",
            "err": "error",
            "dpanic": "panic",
            "critical": "fatal",
        },
    ),
    Setting(
        "log-format",
        STRING,
        "auto",
        "json: one object per line. console: plain text, coloured on a terminal unless NO_COLOR is set. auto: "
        "console (etcd's default is json).",
        choices=("auto", "console", "json"),
        synonyms={"": "auto"},
    ),
    Setting(
        "log-outputs",
        LIST,
        "default",
        "Where to log: stderr (also called default), stdout, or file names, comma-separated.",
        yaml=("log-output",),
    ),
    Setting(
        "logger",
        STRING,
        "zap",
        "Name of etcd's logging library.",
        choices=("zap",),
        synonyms={"capnslog": "zap"},
        no_effect="raftkv has only one logger",
    ),
    Setting(
        "enable-log-rotation",
        BOOL,
        "false",
        "Rotate the log file. --log-outputs must then be exactly one file.",
    ),
    Setting(
        "log-rotation-config-json",
        JSON,
        DEFAULT_LOG_ROTATION,
        "maxsize: size in MiB at which the log file is rotated. maxage, maxbackups: days and number of rotated files "
        "to keep (0 keeps all). localtime: use local time in their names. compress: gzip them.",
    ),
    Setting(
        "audit-log",
        STRING,
        "",
        "Audit log file, with one line per write and per denied request. - means stdout; empty disables it. raftkv "
        "only.",
    ),
    Setting(
        "audit-log-rotation-config-json",
        JSON,
        DEFAULT_LOG_ROTATION,
        "Rotation of the audit log, in the format of --log-rotation-config-json. Old files are deleted only with "
        "maxbackups or maxage. raftkv only.",
    ),
    Setting(
        "warning-unary-request-duration",
        DURATION,
        "300ms",
        "Log requests that take longer than this. 0 means the default.",
        minimum=0,
        experimental=True,
    ),
    Setting(
        "warning-apply-duration",
        DURATION,
        "100ms",
        "Log batches of requests that take longer than this to apply.",
        minimum=0,
        experimental=True,
    ),
)

MONITORING: Final = (
    Setting(
        "console",
        STRING,
        "read-only",
        "Mode of the web console at /console. read-write lets its users change keys. raftkv only.",
        choices=("read-only", "read-write", "off"),
    ),
    Setting(
        "metrics",
        STRING,
        "basic",
        "Level of detail of /metrics. extensive adds gRPC latency histograms, at a small CPU cost.",
        choices=("basic", "extensive"),
        synonyms={"": "basic"},
    ),
    Setting(
        "enable-pprof",
        BOOL,
        "false",
        "Serve Go's profiler under /debug/pprof.",
        no_effect="that profiler is part of the Go runtime; /debug/pprof returns 404",
    ),
    Setting(
        "enable-distributed-tracing",
        BOOL,
        "false",
        "Send OpenTelemetry traces. Needs the extra raftkv[tracing], which the images have.",
        experimental=True,
    ),
    Setting(
        "distributed-tracing-address",
        STRING,
        "localhost:4317",
        "Address of the trace collector, which takes OTLP over gRPC. OTEL_EXPORTER_OTLP_CERTIFICATE turns on TLS.",
        experimental=True,
    ),
    Setting(
        "distributed-tracing-service-name",
        STRING,
        "etcd",
        "Service name in traces, the same for all members.",
        experimental=True,
    ),
    Setting(
        "distributed-tracing-instance-id",
        STRING,
        "",
        "Instance ID in traces, unique to each member.",
        experimental=True,
    ),
    Setting(
        "distributed-tracing-sampling-rate",
        INT,
        "0",
        "Number of calls to sample per million. A call with a traceparent header follows the decision of its caller.",
        minimum=0,
        maximum=1_000_000,
        experimental=True,
    ),
)

UNSAFE: Final = (
    Setting(
        "force-new-cluster",
        BOOL,
        "false",
        "Remove all other members, keep the data, and continue as a single-node cluster. Rejected while another "
        "member is running. Takes effect only once, until the member has been started without it.",
    ),
    Setting(
        "unsafe-no-fsync",
        BOOL,
        "false",
        "Disable fsync. A power failure then loses acknowledged writes.",
    ),
)
