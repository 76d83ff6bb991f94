"""Checks of settings that depend on each other (F-60 to F-68, TLS), and unsupported settings."""

import re
from pathlib import Path

import pytest

from raftkv.config.loader import load
from raftkv.config.model import AutoCompaction, Config
from raftkv.config.tables import FEATURE_GATES, SETTINGS
from raftkv.errors import ConfigError, StartError, UsageError

TLS = ["--cert-file=c", "--key-file=k"]
HTTPS = ["--listen-client-urls=https://127.0.0.1:2379", "--advertise-client-urls=https://127.0.0.1:2379"]
PEERS = [
    "--listen-peer-urls=https://127.0.0.1:2380",
    "--peer-cert-file=c",
    "--peer-key-file=k",
    "--peer-trusted-ca-file=ca",
]


def load_flags(*argv: str) -> Config:
    return load(argv, {})


def problem(*argv: str) -> str:
    with pytest.raises(ConfigError) as caught:
        load_flags(*argv)
    assert not isinstance(caught.value, UsageError)
    assert caught.value.exit_code == 1
    assert caught.value.hint, "an error says what to do"
    return caught.value.text


def notices(config: Config) -> list[str]:
    return [notice.text for notice in config.notices]


def test_defaults_are_valid() -> None:
    config = load([], {})
    assert config.data_dir == Path("default.etcd")
    assert config.wal_dir == Path("default.etcd/member/wal")
    assert config.quota_backend_bytes == 2 * 2**30
    assert config.election_ticks == 10
    assert config.request_timeout_s == 7.0
    assert config.max_recv_bytes == 2 * 2**20
    assert config.cors == config.host_whitelist == frozenset()
    assert [str(url) for url in config.initial_cluster["default"]] == ["http://localhost:2380"]
    assert notices(config) == []


def test_defaults_derived_from_other_settings() -> None:
    config = load(["--name=n1", "--initial-advertise-peer-urls=http://10.0.0.1:2380"], {})
    assert config.data_dir == Path("n1.etcd")
    assert [str(url) for url in config.initial_cluster["n1"]] == ["http://10.0.0.1:2380"]
    assert load(["--wal-dir=/w"], {}).wal_dir == Path("/w")
    assert load(["--data-dir=/d"], {}).wal_dir == Path("/d/member/wal")


def test_quota() -> None:
    """AL-20."""
    assert load(["--quota-backend-bytes=-1"], {}).quota_backend_bytes is None
    assert load(["--quota-backend-bytes=5"], {}).quota_backend_bytes == 5
    large = load(["--name=a", "--quota-backend-bytes=8589934593"], {})
    assert notices(large) == ["quota exceeds the recommended 8 GiB"]


@pytest.mark.parametrize("quota_bytes", [65 << 40, 2**63 - 1])
def test_huge_quota_means_no_quota_from_any_source(quota_bytes: int, tmp_path: Path) -> None:
    """The first release accepted such values."""
    file = tmp_path / "etcd.yml"
    file.write_text(f"quota-backend-bytes: {quota_bytes}\n")
    for argv, environment in (
        ([f"--quota-backend-bytes={quota_bytes}"], {}),
        ([], {"ETCD_QUOTA_BACKEND_BYTES": str(quota_bytes)}),
        ([f"--config-file={file}"], {}),
    ):
        config = load(argv, environment)
        assert config.quota_backend_bytes is None
        assert "quota exceeds the recommended 8 GiB" in notices(config)


@pytest.mark.parametrize(
    ("flag", "default"),
    [("snapshot-count", 10000), ("compaction-batch-limit", 1000), ("watch-progress-notify-interval", 600.0)],
)
def test_zero_means_the_default(flag: str, default: float) -> None:
    config = load([f"--{flag}=0"], {})
    field = flag.replace("-", "_")
    assert getattr(config, field, None) == default or getattr(config, f"{field}_s", None) == default


def test_scrub_settings() -> None:
    default, given = load([], {}), load(["--scrub-interval=0"], {"ETCD_SCRUB_RATE_BYTES": "65536"})
    assert (default.scrub_interval_s, default.scrub_bytes_per_s) == (60.0, 8 << 20)
    assert (given.scrub_interval_s, given.scrub_bytes_per_s) == (0.0, 65536)


@pytest.mark.parametrize("flag", ["--scrub-interval=-1s", "--scrub-rate-bytes=0", "--scrub-rate-bytes=65535"])
def test_scrub_settings_have_minimums(flag: str) -> None:
    with pytest.raises(ConfigError, match=flag.partition("=")[0][2:]):
        load([flag], {})


@pytest.mark.parametrize(
    ("heartbeat", "election", "ok"),
    [
        (100, 500, True),
        (100, 499, False),
        (0, 1000, False),
        (-1, 1000, False),
        (100, 0, False),
        (100, 50_000, True),
        (100, 50_001, False),
        (10_000, 50_000, True),
    ],
)
def test_heartbeat_and_election_timeout_limits(heartbeat: int, election: int, ok: bool) -> None:
    """F-60."""
    argv = (f"--heartbeat-interval={heartbeat}", f"--election-timeout={election}")
    if ok:
        assert load_flags(*argv).election_timeout_ms == election
    else:
        assert problem(*argv).startswith(("--heartbeat-interval", "--election-timeout"))


@pytest.mark.parametrize(
    "flag", ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls", "listen-peer-urls"]
)
def test_listen_urls_need_an_ip_address_or_localhost(flag: str) -> None:
    """F-61."""
    advertise = "--advertise-client-urls=http://10.0.0.1:1"
    for url in ("http://127.0.0.1:1", "http://localhost:1", "http://[::]:1", "unix:///run/x"):
        load_flags(f"--{flag}={url}", advertise)
    for url in ("http://example.org:1", "http://:1"):
        assert problem(f"--{flag}={url}", advertise).startswith(f"--{flag}: URL '{url}' has host")


def test_empty_listen_urls_are_rejected() -> None:
    assert problem("--listen-peer-urls=") == "--listen-peer-urls is empty"


@pytest.mark.parametrize("flag", ["advertise-client-urls", "initial-advertise-peer-urls"])
def test_advertised_hosts(flag: str) -> None:
    """F-62."""
    assert problem(f"--{flag}=http://:1") == f"--{flag}: URL 'http://:1' has no host"
    assert problem(f"--{flag}=") == f"--{flag} is empty"
    for url in ("http://0.0.0.0:1", "http://[::]:1"):
        config = load_flags("--name=a", f"--{flag}={url}")
        assert notices(config) == ["advertised URL has a wildcard address, which other hosts cannot reach"]


def test_listen_client_urls_require_advertise_client_urls() -> None:
    """F-63."""
    assert "without --advertise-client-urls" in problem("--listen-client-urls=http://127.0.0.1:1")
    load_flags("--advertise-client-urls=http://127.0.0.1:1")


@pytest.mark.parametrize(
    "argv",
    [
        ("--initial-cluster=a=http://h:1", "--discovery-srv=example.org"),
        ("--discovery-srv=example.org", "--discovery-endpoints=h:1", "--discovery-token=t"),
    ],
)
def test_only_one_bootstrap_source_is_allowed(argv: tuple[str, ...]) -> None:
    """F-64."""
    assert problem(*argv).endswith("both define the members of the cluster")


def test_discovery_replaces_the_default_cluster() -> None:
    config = load(["--discovery-srv=example.org", "--discovery-srv-name=x"], {})
    assert (config.initial_cluster, config.discovery) == ({}, None)
    assert (config.discovery_srv, config.discovery_srv_name) == ("example.org", "x")
    config = load([*REGISTRY, "--discovery-user=u:p:q", "--discovery-dial-timeout=3s"], {})
    assert config.initial_cluster == {}
    assert config.discovery is not None
    assert [str(url) for url in config.discovery.endpoints] == ["http://h:1", "https://g:2"]
    assert (config.discovery.user, config.discovery.password) == ("u", "p:q")
    assert config.discovery.dial_timeout_s == 3
    config = load([*REGISTRY, "--discovery-insecure-transport=false"], {})
    assert [url.scheme for url in config.discovery.endpoints] == ["https", "https"]


REGISTRY = ("--discovery-token=t", "--discovery-endpoints=h:1,https://g:2")


@pytest.mark.parametrize(
    ("argv", "text"),
    [
        (("--discovery-token=t",), "must be set together"),
        (("--discovery-endpoints=h:1",), "must be set together"),
        (("--discovery-token=t", "--discovery-endpoints=h"), "--discovery-endpoints: URL 'http://h' must have"),
        ((*REGISTRY, "--discovery-cert=c"), "--discovery-cert and --discovery-key"),
        ((*REGISTRY, "--discovery-user=u"), "--discovery-user and --discovery-password"),
        ((*REGISTRY, "--discovery-password=p"), "--discovery-user and --discovery-password"),
        ((*REGISTRY, "--initial-cluster-state=existing"), "--initial-cluster-state is existing"),
    ],
)
def test_incomplete_discovery_settings_are_rejected(argv: tuple[str, ...], text: str) -> None:
    """F-74."""
    assert text in problem(*argv)


def test_initial_cluster() -> None:
    config = load_flags("--initial-cluster=a=http://h1:1,b=http://h2:1,a=http://h0:1")
    assert {name: [str(url) for url in urls] for name, urls in config.initial_cluster.items()} == {
        "a": ["http://h0:1", "http://h1:1"],
        "b": ["http://h2:1"],
    }
    for text in ("a", "=http://h:1", "a="):
        assert "is not of the form name=url" in problem(f"--initial-cluster={text}")
    with pytest.raises(ConfigError, match="member 'a': URL 'h:1' must start with"):
        load_flags("--initial-cluster=a=h:1")


def test_duplicate_peer_url_is_rejected() -> None:
    """F-66."""
    assert problem("--initial-cluster=a=http://h:1,b=http://h:1").endswith("assigns http://h:1 to both 'a' and 'b'")
    problem("--initial-cluster=a=http://h:1,a=http://h:1,b=http://h:1")


def test_client_certificates_without_a_ca() -> None:
    """F-68."""
    assert "any public CA" in problem(*HTTPS, *TLS, "--client-cert-auth")


@pytest.mark.parametrize(
    ("name", "value", "why", "other"),
    [
        ("log-rotation-config-json", '{"maxsize": 1}', "--enable-log-rotation is off", "--enable-log-rotation"),
        ("audit-log-rotation-config-json", '{"maxsize": 1}', "--audit-log is not set", "--audit-log=a"),
        ("auto-compaction-mode", "revision", "automatic compaction is off", "--auto-compaction-retention=9"),
        ("auth-token-ttl", "900", "jwt tokens use the ttl option of --auth-token", ""),
    ],
)
def test_option_of_a_disabled_feature_logs_a_warning(name: str, value: str, why: str, other: str) -> None:
    """No setting is ignored silently."""
    flags = ["--name=a", "--log-outputs=log", f"--{name}={value}"]
    jwt = [] if other else ["--auth-token=jwt,sign-method=HS256,priv-key=k"]
    (notice,) = load_flags(*flags, *jwt).notices
    assert notice.fields == {name: why}
    assert notices(load_flags(*flags, *filter(None, [other]))) == []


def test_trusted_ca_alone_requires_client_certificates() -> None:
    """TLS-03."""
    assert load_flags(*HTTPS, *TLS, "--trusted-ca-file=ca").client_tls.wants_client_cert


@pytest.mark.parametrize(
    "flag", ["--name=m{}nchen", "--initial-cluster-token=m{}nchen", "--initial-cluster=m{}=http://h:1"]
)
def test_names_must_be_valid_utf8(flag: str) -> None:
    """An environment file that was saved as Windows-1252 has this byte for ü."""
    assert problem(flag.format("\udcfc")) == f"{flag.partition('=')[0]} is not valid UTF-8"
    load_flags(flag.format("ü"))
    load_flags("--data-dir=m\udcfcnchen")  # file names may contain any bytes


def test_https_for_metrics_needs_the_client_certificate() -> None:
    with pytest.raises(ConfigError) as caught:
        load_flags("--listen-metrics-urls=https://127.0.0.1:1")
    assert "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url" in caught.value.hint


def test_https_needs_a_certificate() -> None:
    """TLS-01."""
    assert problem(*HTTPS).endswith("but no certificate is configured")
    load_flags(*HTTPS, "--auto-tls")


def test_certificate_and_key_must_be_set_together() -> None:
    assert "must be set together" in problem(*HTTPS, "--cert-file=c")
    assert "must be set together" in problem(*PEERS, "--peer-client-key-file=k")


def test_allowed_cn_and_allowed_hostname_are_mutually_exclusive() -> None:
    """TLS-05."""
    text = problem(*PEERS, "--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b")
    assert text == "--peer-cert-allowed-cn and --peer-cert-allowed-hostname are mutually exclusive"


def test_tls_versions() -> None:
    """TLS-07."""
    assert "is newer than" in problem("--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2")
    suite = "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    assert "cannot be used with" in problem("--tls-min-version=TLS1.3", suite)
    load_flags("--tls-min-version=TLS1.3", "--tls-max-version=TLS1.3")


def test_cipher_suites() -> None:
    """TLS-07: Go's names. An unknown one must not be replaced by another."""
    suites = ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_AES_128_GCM_SHA256")
    assert load_flags(f"--cipher-suites={','.join(suites)}").cipher_suites == suites
    for suite in ("ECDHE-RSA-AES128-GCM-SHA256", "x"):
        assert problem(f"--cipher-suites={suites[0]},{suite}").startswith(
            f"--cipher-suites: {suite!r} is not available"
        )
    assert "only TLS 1.3 suites" in problem(f"--cipher-suites={suites[1]}")


@pytest.mark.parametrize(
    ("flags", "what"),
    [
        (("--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",), "--cipher-suites on a single server"),
        (("--tls-min-version=TLS1.3",), "a --tls-min-version other than TLS1.2"),
        (("--tls-max-version=TLS1.2",), "--tls-max-version"),
        (("--listen-client-urls=http://127.0.0.1:2379,https://127.0.0.1:2379",), "http and https on one port"),
    ],
)
def test_tls_settings_that_grpcio_does_not_support(flags: tuple[str, ...], what: str) -> None:
    assert problem("--rpc-server=grpcio", *HTTPS, *TLS, *flags) == f"--rpc-server=grpcio does not support {what}"
    load_flags("--rpc-server=native", *HTTPS, *TLS, *flags)
    if "http:" not in flags[0]:
        load_flags("--rpc-server=grpcio", *flags)


def test_plaintext_url_alongside_client_certificate_auth_logs_a_warning() -> None:
    """Metrics URLs are exempt, because they serve health probes."""
    listen, advertise = HTTPS
    flags = ("--name=a", advertise, *TLS, "--trusted-ca-file=ca")
    assert notices(load_flags(*flags, listen, "--listen-metrics-urls=http://127.0.0.1:1")) == []
    (notice,) = load_flags(*flags, "--listen-client-urls=https://127.0.0.1:1,http://127.0.0.1:1").notices
    assert notice.text.startswith("clients can connect without a certificate through an http URL")
    assert notice.fields == {"url": "http://127.0.0.1:1"}


def test_log_outputs() -> None:
    assert load(["--log-outputs="], {}).log.outputs == ("stderr",)
    assert load(["--log-outputs=stdout,/x.log"], {}).log.outputs == ("stdout", "/x.log")
    assert "with other outputs" in problem("--log-outputs=default,stdout")
    assert "combines" in problem("--log-outputs=systemd/journal,stderr")
    assert "rotates one file" in problem("--enable-log-rotation")
    assert "rotates one file" in problem("--enable-log-rotation", "--log-outputs=a,b")


def test_large_request_limit_logs_a_warning() -> None:
    """LIM-06."""
    assert notices(load(["--name=a", "--max-request-bytes=10485760"], {})) == []
    config = load(["--name=a", "--max-request-bytes=10485761"], {})
    assert notices(config) == ["max-request-bytes exceeds the recommended 10 MiB"]


def test_unsafe_no_fsync_logs_a_warning() -> None:
    assert "will lose acknowledged writes" in notices(load(["--name=a", "--unsafe-no-fsync"], {}))[0]


@pytest.mark.parametrize("flag", ["--discovery", "--discovery-proxy"])
def test_unsupported_is_rejected_not_ignored(flag: str) -> None:
    with pytest.raises(StartError) as caught:
        load([f"{flag}=http://example.org"], {})
    assert caught.value.text == f"flag {flag} needs discovery with etcd's v2 protocol, which raftkv does not support"
    assert caught.value.hint.startswith("Instead, use --discovery-endpoints")
    assert caught.value.exit_code == 1


@pytest.mark.parametrize("state", ["new", "existing"])
def test_cluster_settings_load_without_warnings(state: str) -> None:
    members = ("--name=a", "--initial-cluster=a=http://localhost:2380,b=http://h:1", f"--initial-cluster-state={state}")
    settings = ("--strict-reconfig-check=false", "--max-learners=2", "--listen-peer-urls=http://127.0.0.1:2380")
    config = load([*members, *settings], {})
    assert list(config.initial_cluster) == ["a", "b"]
    assert (config.initial_cluster_state, config.strict_reconfig_check, config.max_learners) == (state, False, 2)
    assert config.notices == ()


def test_default_values_of_unsupported_settings_are_accepted() -> None:
    assert load(["--cert-file=", "--client-cert-auth=false", "--discovery="], {}).discovery is None


def test_settings_and_gates_without_effect_log_a_warning() -> None:
    config = load(["--name=a", "--max-wals=3", "--feature-gates=StopGRPCServiceOnDefrag=true"], {})
    gate, settings = config.notices
    assert gate.text == "feature gate is accepted but has no effect"
    assert gate.fields["because"]
    assert settings.text == "settings are accepted but have no effect"
    assert settings.fields == {"max-wals": SETTINGS["max-wals"].no_effect}


def test_every_default_is_valid_and_every_help_text_is_a_sentence() -> None:
    for setting in SETTINGS.values():
        assert setting.check(setting.default_value()) == setting.default_value()
        assert setting.help.endswith(".")
        assert not (setting.unsupported and setting.no_effect)
    for gate in FEATURE_GATES.values():
        assert gate.stage in ("alpha", "beta")


KUBEADM = """
--advertise-client-urls=http://10.0.0.1:2379 --data-dir=/var/lib/etcd --feature-gates=InitialCorruptCheck=true
--initial-advertise-peer-urls=http://10.0.0.1:2380 --initial-cluster=cp1=http://10.0.0.1:2380
--listen-client-urls=http://127.0.0.1:2379,http://10.0.0.1:2379 --listen-metrics-urls=http://127.0.0.1:2381
--listen-peer-urls=http://10.0.0.1:2380 --name=cp1 --snapshot-count=10000 --watch-progress-notify-interval=5s
"""
KUBEADM_TLS = """
--cert-file=server.crt --client-cert-auth=true --key-file=server.key --peer-cert-file=peer.crt
--peer-client-cert-auth=true --peer-key-file=peer.key --peer-trusted-ca-file=ca.crt --trusted-ca-file=ca.crt
"""


def test_kubeadm_static_pod_flags_load() -> None:
    """F-80, without and with TLS."""
    config = load(KUBEADM.split(), {})
    assert config.watch_progress_notify_interval_s == 5.0
    assert config.feature_gates["InitialCorruptCheck"]
    secure = load_flags(
        *(KUBEADM.replace("http:", "https:") + KUBEADM_TLS).split(),
        "--listen-metrics-urls=http://127.0.0.1:2381",
    )
    assert not secure.client_tls.is_empty
    assert secure.peer_tls.trusted_ca_file == "ca.crt"


def test_settings_in_the_kubernetes_guide_load() -> None:
    """Idle watches get progress notifications as often as with kubeadm's etcd (F-80). And members compact too: on a
    full store the API servers cannot, because they write a key first (K8-18)."""
    page = (Path(__file__).parents[3] / "docs/guide/kubernetes.md").read_text()
    config = load([], dict(re.findall(r"^(ETCD_\w+)=(.*)$", page, re.MULTILINE)))
    assert config.watch_progress_notify_interval_s == 5.0
    assert config.auto_compaction == AutoCompaction(period_s=900.0)


def test_default_name_in_a_multi_member_cluster_logs_a_warning() -> None:
    cluster = "--initial-cluster=default=http://localhost:2380,b=http://localhost:2382"
    (notice,) = notices(load([cluster], {}))
    assert "default name" in notice
