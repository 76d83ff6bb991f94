"""All problems of a configuration are reported together; settings of older etcd releases."""

from pathlib import Path

import pytest

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import ConfigError

SAMPLE = """
name: 'default'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://localhost:2380
listen-client-urls: http://localhost:2379
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
client-transport-security:
  ca-file:
  cert-file:
  client-cert-auth: false
  auto-tls: false
peer-transport-security:
  ca-file:
  key-file:
  peer-client-cert-auth: false
  trusted-ca-file:
  allowed-cn:
force-new-cluster: false
"""
"""The keys that the sample files of all etcd releases have; those of only some releases are below."""

OLD = """
enable-v2: true
proxy: 'off'
proxy-failure-wait: 5000
proxy-refresh-interval: 30000
proxy-dial-timeout: 1000
proxy-write-timeout: 5000
proxy-read-timeout: 0
debug: false
log-package-levels:
log-output: default
logger: capnslog
"""
NEW = """
enable-pprof: true
listen-curve-preferences: [X25519MLKEM768, X25519, CurveP256]
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
auto-compaction-mode: periodic
auto-compaction-retention: "1"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
"""


def load_text(tmp_path: Path, text: str) -> Config:
    file = tmp_path / "etcd.yml"
    file.write_text(text)
    return load([f"--config-file={file}"], {})


def problem(tmp_path: Path, text: str) -> str:
    with pytest.raises(ConfigError) as caught:
        load_text(tmp_path, text)
    return str(caught.value).replace(f"{tmp_path}/", "")


@pytest.mark.parametrize(("more", "count"), [("", 1), (OLD, 9), (NEW, 3)])
def test_sample_files_of_etcd_start_with_one_warning(tmp_path: Path, more: str, count: int) -> None:
    (notice,) = load_text(tmp_path, SAMPLE + more).notices
    assert notice.text == "settings are accepted but have no effect"
    assert len(notice.fields) == count


def test_retired_variables_are_one_warning() -> None:
    config = load([], {"ETCD_ENABLE_V2": "true", "ETCD_PROXY": "off", "ETCD_DISCOVERY_FALLBACK": "proxy"})
    (notice,) = config.notices
    assert set(notice.fields) == {"ETCD_ENABLE_V2", "ETCD_PROXY", "discovery-fallback"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("proxy: on", "etcd.yml line 1: proxy no longer exists: etcd removed its v2 proxy."),
        (
            "peer-transport-security:\n  ca-file: ca.crt",
            "etcd.yml line 2: peer-transport-security.ca-file no longer exists: etcd replaced it with trusted",
        ),
    ],
)
def test_retired_settings_that_are_unsafe_to_ignore_are_rejected(tmp_path: Path, text: str, message: str) -> None:
    assert problem(tmp_path, text).startswith(message)


def test_every_problem_is_reported_with_its_line(tmp_path: Path) -> None:
    text = """\
heartbeat-interval: 100
nmae: n1
max-wals: many
election-timeout: 200
name: a
auth-token: other
name: b
client-transport-security:
  cert-file: c
  key_file: k
log-outputs: [default, stdout]
"""
    assert problem(tmp_path, text) == (
        "etcd.yml has 7 problems:\n"
        "  lines 1 and 4: --election-timeout (200 ms) is less than 5 times --heartbeat-interval (100 ms): a single "
        "lost heartbeat could start an election. Set it to 500 or more; 10 heartbeat intervals is typical.\n"
        "  line 2: unknown setting 'nmae'. Did you mean name?\n"
        "  line 3: max-wals: 'many' is not a whole number\n"
        "  line 6: --auth-token=other: the token type must be simple or jwt. Use simple, or "
        "jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE.\n"
        "  line 7: name is given twice. Keep one of the two.\n"
        "  line 10: unknown setting 'key_file' in client-transport-security. Did you mean key-file?\n"
        "  line 11: --log-outputs combines 'default' with other outputs. Use stderr instead of default."
    )


def test_consequences_of_another_problem_are_omitted(tmp_path: Path) -> None:
    """--listen-client-urls requires --advertise-client-urls, which is there, but invalid."""
    listen = "listen-client-urls: http://127.0.0.1:1\n"
    assert problem(tmp_path, f"{listen}advertise-client-urls: 127.0.0.1:1").count("advertise") == 1
    assert problem(tmp_path, "cert-file: a\nkey-fil: b").startswith("etcd.yml line 2: unknown")


def test_single_problem_is_reported_with_its_line(tmp_path: Path) -> None:
    assert problem(tmp_path, "name: a\nheartbeat-interval: 0").startswith(
        "etcd.yml line 2: --heartbeat-interval is 0 ms."
    )
    assert problem(tmp_path, "\nlisten-client-urls: https://127.0.0.1:1\nadvertise-client-urls: http://a:1").startswith(
        "etcd.yml line 2: https://127.0.0.1:1 uses TLS, but no certificate is configured."
    )


def test_problems_in_variables_are_reported_together() -> None:
    with pytest.raises(ConfigError) as caught:
        load([], {"ETCD_MAX_WALS": "x", "ETCD_PRE_VOTE": "maybe"})
    assert str(caught.value) == (
        "there are 2 problems:\n"
        "  environment variable ETCD_MAX_WALS: 'x' is not a whole number\n"
        "  environment variable ETCD_PRE_VOTE: 'maybe' is neither true nor false"
    )
