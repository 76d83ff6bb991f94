"""The configuration that the server uses: validated, typed, immutable.

`load` builds it. This module defines the fields; it knows nothing of flags, environment or files.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.config.inputs import Notice
from raftkv.config.root_password import RootPassword
from raftkv.config.urls import Url
from raftkv.errors import StartError
from raftkv.system.remedies import remedy_for

RECV_OVERHEAD_BYTES: Final = 512 * 1024
"""How much larger a gRPC message may be than the largest request, as in etcd."""
MIN_WAITING_MESSAGES: Final = 32
"""A queue has room for at least this many messages of the maximum size."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """TLS settings for clients or for peers. Only file names: the TLS code reads the files when it needs them."""

    cert_file: str
    key_file: str
    trusted_ca_file: str
    client_cert_auth: bool
    """Require client certificates. A trusted_ca_file requires them too: see `wants_client_cert`."""
    client_cert_file: str
    """For outgoing connections; empty means cert_file."""
    client_key_file: str
    crl_file: str
    allowed_cns: tuple[str, ...]
    allowed_hostnames: tuple[str, ...]
    auto_tls: bool
    skip_client_san_verification: bool

    @property
    def wants_client_cert(self) -> bool:
        """As in etcd, giving a CA file is enough to require client certificates."""
        return self.client_cert_auth or bool(self.trusted_ca_file)

    @property
    def is_empty(self) -> bool:
        """No certificate is given, and none is to be created."""
        return not (self.cert_file or self.key_file or self.auto_tls)


@dataclass(frozen=True, slots=True)
class Discovery:
    """The etcd cluster through which members of a new cluster find each other."""

    token: str
    endpoints: tuple[Url, ...]
    """At least one, http or https."""
    dial_timeout_s: float
    request_timeout_s: float
    keepalive_time_s: float
    """0: no pings."""
    keepalive_timeout_s: float
    insecure_skip_tls_verify: bool
    cert_file: str
    key_file: str
    cacert_file: str
    user: str
    """Empty: no authentication."""
    password: str


@dataclass(frozen=True, slots=True)
class AutoCompaction:
    """Automatic compaction; exactly one of the two is greater than 0."""

    period_s: float = 0.0
    """Periodic mode: keep revisions younger than this."""
    revisions: int = 0
    """Revision mode: keep this many revisions."""


@dataclass(frozen=True, slots=True)
class AuthToken:
    """The kind of tokens that Authenticate issues."""

    kind: str
    """simple or jwt."""
    options: Mapping[str, str]
    """For jwt: sign-method, pub-key, priv-key (file names), ttl (a Go duration)."""


@dataclass(frozen=True, slots=True)
class LogRotation:
    max_size_bytes: int
    max_age_days: int
    """0 keeps files of any age."""
    max_backups: int
    """0 keeps any number of files."""
    local_time: bool
    compress: bool


@dataclass(frozen=True, slots=True)
class LogConfig:
    """Input of `observability.logging.setup`."""

    level: str
    """debug, info, warn, error, panic or fatal."""
    format: str
    """auto, console or json."""
    outputs: tuple[str, ...]
    """stderr, stdout, or file names; `default` has become stderr."""
    rotation: LogRotation | None
    """If not None, `outputs` is exactly one file name."""


@dataclass(frozen=True, slots=True)
class AuditConfig:
    file: str
    """- is stdout."""
    rotation: LogRotation


@dataclass(frozen=True, slots=True)
class TracingConfig:
    address: str
    """Of the collector."""
    service_name: str
    instance_id: str
    sampled_per_million: int
    server_address: str
    """With `server_port`, this member's first client URL. For a Unix socket it is the path, and the port is 0."""
    server_port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Fields are named like the flags, with the unit at the end."""

    name: str
    data_dir: Path
    wal_dir: Path
    """Directory of the WAL segments: <data_dir>/member/wal unless --wal-dir is given."""
    convert_etcd_data: bool
    snapshot_count: int
    snapshot_catchup_entries: int
    heartbeat_interval_ms: int
    election_timeout_ms: int
    initial_election_tick_advance: bool
    quota_backend_bytes: int | None
    """None means no quota. The default is already filled in."""
    auto_disarm: bool
    """Clear the NOSPACE alarm when there is space again."""
    auto_repair: bool
    """Replace a corrupt store or WAL with data from the peers."""
    auto_repair_timeout_s: float
    value_compression: str
    """zstd or none."""
    feature_gates: Mapping[str, bool]
    """Every known gate."""
    verifies_at_start: bool
    """Verify the whole store before serving. Only an explicit InitialCorruptCheck=false turns that off."""
    rpc_server: str
    """native or grpcio."""

    listen_client_urls: tuple[Url, ...]
    advertise_client_urls: tuple[Url, ...]
    listen_client_http_urls: tuple[Url, ...]
    """If not empty, HTTP is served only here, and listen_client_urls serve only gRPC."""
    listen_metrics_urls: tuple[Url, ...]
    listen_peer_urls: tuple[Url, ...]
    initial_advertise_peer_urls: tuple[Url, ...]
    socket_reuse_port: bool

    max_txn_ops: int
    max_request_bytes: int
    max_watchers_per_connection: int
    max_list_bytes_in_flight: int
    """0: no limit."""
    list_cache_bytes: int
    max_client_connections: int
    max_waiting_requests: int
    max_waiting_bytes: int
    """As set; see `max_queue_bytes`."""
    rate_limit: int
    """Requests per second for each client. 0: no limit."""
    rate_limit_overrides: Mapping[str, int]
    """By user or certificate name."""
    max_concurrent_streams: int
    grpc_keepalive_min_time_s: float
    grpc_keepalive_interval_s: float
    """0 disables the server's pings."""
    grpc_keepalive_timeout_s: float
    """0 disables the pings too."""
    enable_grpc_gateway: bool
    enable_grpc_reflection: bool
    cors: frozenset[str]
    """Origins that are allowed besides the member's own; "*" allows all."""
    host_whitelist: frozenset[str]
    """Host names that are allowed besides the member's own; "*" allows all."""

    initial_cluster: Mapping[str, tuple[Url, ...]]
    """Member name -> its peer URLs. Empty if discovery finds the members."""
    discovery: Discovery | None
    discovery_srv: str
    """DNS domain. Empty: no discovery through SRV records."""
    discovery_srv_name: str
    initial_cluster_state: str
    """new or existing."""
    initial_cluster_token: str
    strict_reconfig_check: bool
    pre_vote: bool
    leader_priority: int
    max_learners: int
    learner_auto_promote: bool
    replace_lost_member: bool

    auto_compaction: AutoCompaction | None
    """None: off."""
    auto_compaction_on_quota: bool
    initial_auto_compaction_on_quota: bool
    """False if --auto-compaction-on-quota is given, which decides then."""
    compaction_batch_limit: int
    compaction_sleep_interval_s: float
    scrub_interval_s: float
    """0: the store is not scrubbed."""
    scrub_bytes_per_s: int
    watch_progress_notify_interval_s: float
    corrupt_check_time_s: float
    """0: the default schedule."""
    compact_hash_check_time_s: float
    bootstrap_defrag_threshold_bytes: int
    """0: never."""

    client_tls: TlsFiles
    peer_tls: TlsFiles
    self_signed_cert_validity_years: int
    cipher_suites: tuple[str, ...]
    tls_min_version: str
    tls_max_version: str
    """Empty: the highest available."""
    auth_token: AuthToken
    auth_token_ttl_s: int
    bcrypt_cost: int
    root_password: RootPassword | None

    log: LogConfig
    audit: AuditConfig | None
    """None: no audit log."""
    tracing: TracingConfig | None
    """None: --enable-distributed-tracing is off."""
    warning_unary_request_duration_s: float
    warning_apply_duration_s: float
    metrics: str
    """basic or extensive."""
    console: str
    """read-only, read-write or off."""

    force_new_cluster: bool
    unsafe_no_fsync: bool

    shared: Mapping[str, str]
    """The settings that a new member should copy: see `shared.py`."""
    given: Mapping[str, str]
    """Name -> origin of every setting that was given explicitly."""
    notices: tuple[Notice, ...]
    """Warnings to log when logging is set up."""

    @property
    def election_ticks(self) -> int:
        """The election timeout in heartbeat intervals."""
        return self.election_timeout_ms // self.heartbeat_interval_ms

    @property
    def request_timeout_s(self) -> float:
        """How long a request may wait inside the server, as in etcd."""
        return 5.0 + 2 * self.election_timeout_ms / 1000

    @property
    def max_recv_bytes(self) -> int:
        """Largest gRPC message to accept."""
        return self.max_request_bytes + RECV_OVERHEAD_BYTES

    @property
    def max_queue_bytes(self) -> int:
        """--max-waiting-bytes, or more if requests may be very large."""
        return max(self.max_waiting_bytes, MIN_WAITING_MESSAGES * self.max_recv_bytes)

    def has_data(self) -> bool:
        """Whether this member already has a WAL. If so, the --initial-* settings are ignored.

        Raises StartError if the directory cannot be read: an existing member must never start as a new one.
        """
        try:
            return any(name.endswith(".wal") for name in os.listdir(self.wal_dir))
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError as failure:
            raise StartError(
                f"cannot read the WAL directory {self.wal_dir}: {failure.strerror}",
                remedy_for(failure),
            ) from failure
