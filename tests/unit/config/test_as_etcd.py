"""Settings with which etcd serves."""

from dataclasses import replace

import pytest

from raftkv.config.loader import load
from raftkv.errors import ConfigError

GOOD_SUITE = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
HTTPS = "listen-client-urls: https://127.0.0.1:1\nauto-tls: true"


def from_file(tmp_path, text):
    (tmp_path / "etcd.yml").write_text(text)
    return load([f"--config-file={tmp_path / 'etcd.yml'}"], {})


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (f"cipher-suites: [{GOOD_SUITE}, TLS_RSA_WITH_3DES_EDE_CBC_SHA]", "3DES are not offered"),
        ("listen-client-urls: http://127.0.0.1:1", "advertise-client-urls is not set"),
        (f"{HTTPS}\nclient-transport-security: {{ca-file: ca.pem, trusted-ca-file: ca.pem}}", "no effect"),
        ("distributed-tracing-sampling-rate: 100", "no effect"),
        ("log-outputs: [systemd/journal]", "logging to stderr"),
        ("bcrypt-cost: 3", "using the default"),
        ("{auto-compaction-mode: revision, auto-compaction-retention: 1h}", "automatic compaction is off"),
        ("auth-token: simple,ttl=5m", "simple tokens have no options"),
        ("discovery-srv-name: x", "no effect"),
        ("max-request-bytes: 10000000000", "exceeds the recommended"),
        ("heartbeat-intervall: 5", "ignoring unknown key"),
    ],
)
def test_accepted_with_a_warning(tmp_path, text, warning):
    assert any(warning in notice.text for notice in from_file(tmp_path, text).notices)


def test_effective_values(tmp_path):
    config = from_file(
        tmp_path, "{bcrypt-cost: 0, auth-token-ttl: 0, listen-peer-urls: '', log-outputs: systemd/journal}"
    )
    assert (config.bcrypt_cost, config.auth_token_ttl_s, config.log.outputs) == (10, 300, ("stderr",))
    assert config.listen_peer_urls == load([], {}).listen_peer_urls
    assert load(["--enable-log-rotation", "--log-outputs=stderr,member.log"], {}).log.rotation is not None


@pytest.mark.parametrize(
    "flag",
    [
        *("--log-level=", "--log-format=", "--metrics=", "--tls-min-version=", "--auth-token="),
        *("--auto-compaction-retention=", "--max-concurrent-streams=0", "--self-signed-cert-validity=0"),
        "--backend-bbolt-freelist-type=hashmap",
    ],
)
def test_what_a_template_leaves_for_an_unset_variable_means_the_default(flag):
    assert replace(load([flag], {}), given={}) == load([], {})


def test_rotation_keys_are_read_as_go_reads_them():
    flags = ["--enable-log-rotation", "--log-outputs=member.log"]
    text = '{"MaxSize": 1, "filename": "other.log", "compress": null}'
    assert load([*flags, f"--log-rotation-config-json={text}"], {}).log.rotation.max_size_bytes == 2**20


@pytest.mark.parametrize(
    "text",
    [
        "cipher-suites: [TLS_RSA_WITH_RC4_128_SHA]",
        "client-transport-security: {ca-file: ca.pem, trusted-ca-file: ''}",
        "client-transport-securty: {client-cert-auth: true}",
        "client_cert_auth: true",
        "data_dir: /var/lib/etcd",
    ],
)
def test_rejected_because_ignoring_it_is_unsafe(tmp_path, text):
    with pytest.raises(ConfigError):
        from_file(tmp_path, text)
