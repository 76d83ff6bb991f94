"""Values as people, editors, shells and templates write them, by flag, variable and file."""

import codecs
from pathlib import Path
from typing import Any

import pytest

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import ConfigError

GIB = 1 << 30


def by_flag(name: str, text: str, _file: Path) -> Config:
    return load([f"--{name}={text}"], {})


def by_variable(name: str, text: str, _file: Path) -> Config:
    return load([], {f"ETCD_{name.replace('-', '_').upper()}": text})


def by_file(name: str, text: str, file: Path) -> Config:
    file.write_text(f"{name}: {text}\n")
    return load([f"--config-file={file}"], {})


every_source = pytest.mark.parametrize("load_by", [by_flag, by_variable, by_file])


@every_source
@pytest.mark.parametrize(
    ("name", "text", "field", "value"),
    [
        ("quota-backend-bytes", "8.589934592e+09", "quota_backend_bytes", 8 * GIB),
        ("quota-backend-bytes", "8GiB", "quota_backend_bytes", 8 * GIB),
        ("quota-backend-bytes", "8Gi", "quota_backend_bytes", 8 * GIB),
        ("quota-backend-bytes", "1.5 GiB", "quota_backend_bytes", 3 * GIB // 2),
        ("quota-backend-bytes", "'8589934592'", "quota_backend_bytes", 8 * GIB),
        ("max-request-bytes", "2MiB", "max_request_bytes", 2 << 20),
        ("list-cache-bytes", "128MiB", "list_cache_bytes", 128 << 20),
        ("bootstrap-defrag-threshold-megabytes", "1GiB", "bootstrap_defrag_threshold_bytes", GIB),
        ("max-txn-ops", "1e+04", "max_txn_ops", 10_000),
        ("heartbeat-interval", "150ms", "heartbeat_interval_ms", 150),
        ("election-timeout", "2s", "election_timeout_ms", 2000),
        ("auth-token-ttl", "5m", "auth_token_ttl_s", 300),
        ("grpc-keepalive-timeout", "10s", "grpc_keepalive_timeout_s", 10.0),
        ("grpc-keepalive-timeout", '"10 sec"', "grpc_keepalive_timeout_s", 10.0),
        ("pre-vote", "False", "pre_vote", False),
        ("pre-vote", "no", "pre_vote", False),
        ("pre-vote", "'false'", "pre_vote", False),
        ("tls-min-version", "TLSv1.3", "tls_min_version", "TLS1.3"),
        ("tls-min-version", "1.3", "tls_min_version", "TLS1.3"),
        ("tls-min-version", "VersionTLS13", "tls_min_version", "TLS1.3"),
        ("metrics", "Extensive", "metrics", "extensive"),
        ("initial-cluster-state", "New", "initial_cluster_state", "new"),
        ("initial-cluster-token", "' token '", "initial_cluster_token", "token"),
        ("cors", "https://a.example/,", "cors", {"https://a.example"}),
    ],
)
def test_accepted_spellings(load_by: Any, name: str, text: str, field: str, value: object, tmp_path: Path) -> None:
    assert getattr(load_by(name, text, tmp_path / "c.yml"), field) == value


@every_source
@pytest.mark.parametrize(
    ("text", "level"),
    [("WARNING", "warn"), ("Warn", "warn"), ("'info'", "info"), ("ERR", "error"), ("critical", "fatal")],
)
def test_log_level(load_by: Any, text: str, level: str, tmp_path: Path) -> None:
    assert load_by("log-level", text, tmp_path / "c.yml").log.level == level


@every_source
@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("quota-backend-bytes", "8G", "'8G' can mean 8589934592 or 8000000000 bytes; write 8GiB or 8000000000"),
        ("quota-backend-bytes", "8GB", "'8GB' can mean 8589934592 or 8000000000 bytes; write 8GiB or 8000000000"),
        ("quota-backend-bytes", "8 giga", "'8 giga' is not a size; write a number of bytes, or one with KiB"),
        ("quota-backend-bytes", "0.3KiB", "'0.3KiB' is not a whole number of bytes"),
        ("max-txn-ops", "10.000", "'10.000' is not a whole number; write 10000, without separators"),
        ("max-txn-ops", "10,000", "'10,000' is not a whole number; write 10000, without separators"),
        ("max-txn-ops", "1.5", "'1.5' is not a whole number"),
        ("auth-token-ttl", "1500ms", "'1500ms' is not a whole number of seconds"),
        ("listen-peer-urls", "http://::1:2380", "has an IPv6 address without brackets; write [::1]:2380"),
        ("listen-peer-urls", "'::1:2380'", "write http://[::1]:2380, or https:// for TLS"),
        ("listen-peer-urls", "localhost:2380", "write http://localhost:2380, or https:// for TLS"),
    ],
)
def test_ambiguous_value_is_rejected_with_a_correction(
    load_by: Any, name: str, text: str, message: str, tmp_path: Path
) -> None:
    with pytest.raises(ConfigError) as caught:
        load_by(name, text, tmp_path / "c.yml")
    assert message in str(caught.value)


def test_duration_flag_without_a_unit_is_rejected() -> None:
    """Only in the file does a plain number mean nanoseconds."""
    with pytest.raises(ConfigError, match="'20' is not a duration: the unit is missing; write 20s for seconds"):
        load(["--grpc-keepalive-timeout=20"], {})


def test_tiny_unitless_duration_in_the_file_logs_a_warning(tmp_path: Path) -> None:
    config = by_file("grpc-keepalive-timeout", "20", tmp_path / "c.yml")
    assert config.grpc_keepalive_timeout_s == 20e-9
    assert [notice.text for notice in config.notices] == [
        "duration without a unit in the configuration file is read as nanoseconds"
    ]


@pytest.mark.parametrize("quoted", ['"n1"', "'n1'", '\\"n1\\"', "\u201cn1\u201d", "n1\r", " n1\u00a0", "\ufeffn1"])
def test_quotes_and_blanks_around_a_name_are_removed(quoted: str) -> None:
    assert load([f"--name={quoted}"], {}).name == "n1"
    assert load([], {"ETCD_NAME": quoted}).name == "n1"
    cluster = f"{quoted}=http://10.0.0.1:2380,n2=http://10.0.0.2:2380"
    assert list(load([f"--initial-cluster={cluster}"], {}).initial_cluster) == ["n1", "n2"]


@pytest.mark.parametrize("text", ['a"b', '"', 'x"', '"a" and "b"'])
def test_quotes_inside_a_value_are_kept(text: str) -> None:
    assert load([f"--initial-cluster-token={text}"], {}).initial_cluster_token == text


def test_password_is_used_verbatim() -> None:
    flags = ["--discovery-token=t", "--discovery-endpoints=h:1", "--discovery-user=u", '--discovery-password=" p "\r']
    discovery = load(flags, {}).discovery
    assert discovery is not None
    assert discovery.password == '" p "'


def test_an_empty_value_from_a_template_sets_nothing(tmp_path: Path) -> None:
    assert load([], {"ETCD_MAX_TXN_OPS": '""', "ETCD_PRE_VOTE": " "}).max_txn_ops == 128
    assert by_file("max-txn-ops", "''", tmp_path / "c.yml").max_txn_ops == 128


def test_existing_directory_with_quotes_in_its_name_stays_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the member would start empty, next to its data."""
    monkeypatch.chdir(tmp_path)
    assert load(['--data-dir="d"'], {}).data_dir == Path("d")
    (tmp_path / '"d"').mkdir()
    (tmp_path / '"n1".etcd').mkdir()
    for flag in ('--data-dir="d"', '--name="n1"'):
        config = load([flag], {})
        assert config.data_dir.name.startswith('"')
        assert [notice.text for notice in config.notices] == [
            "using an existing directory whose name has surrounding quotes or spaces"
        ]


@pytest.mark.parametrize("text", ["${HOSTNAME}", "$HOSTNAME", "$(POD_NAME)", "{{ .Values.name }}", "<no value>"])
def test_unexpanded_template_placeholder_logs_a_warning(text: str) -> None:
    config = load([f"--initial-cluster-token={text}"], {})
    assert config.initial_cluster_token == text
    assert [notice.text for notice in config.notices] == ["value contains an unexpanded template placeholder"]


@pytest.mark.parametrize(
    ("argument", "message"),
    [
        ('"--name=n1"', "Remove the quotes or spaces around it: --name=n1."),
        ("--name n1", "'--name n1' is a single argument, because of the quotes around it. Write --name=n1."),
        ("\u2013name=n1", "It begins with a typographic dash. Write two hyphens: --name=n1."),
    ],
)
def test_mangled_argument_is_explained(argument: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load([argument], {})
    assert str(caught.value).endswith(message)


# --- the file ---------------------------------------------------------------------------------------------------------

TEXT = (
    "name: n1  # é\ndata-dir: /d\nlisten-client-urls: https://127.0.0.1:1\n"
    "client-transport-security:\n  cert-file: c\n  key-file: k\n"
)
UNREAD_ENCODINGS = ("utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be")


@pytest.mark.parametrize(
    "raw",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        TEXT.replace(": ", ":\t").replace("  #", "\t#").encode(),
        TEXT.replace("\n", " \t\n").encode(),
        TEXT.rstrip().encode(),
        b"\t\n\t# tabs alone\n" + TEXT.encode(),
    ],
)
def test_file_encodings_line_endings_and_tabs(raw: bytes, tmp_path: Path) -> None:
    file = tmp_path / "c.yml"
    file.write_bytes(raw)
    config = load([f"--config-file={file}"], {})
    assert (config.name, config.data_dir) == ("n1", Path("/d"))
    assert (config.client_tls.cert_file, config.client_tls.key_file) == ("c", "k")


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (TEXT.encode("latin-1"), "line 1 is not YAML: it is not UTF-8. Save the file as UTF-8."),
        *((TEXT.encode(each), "UTF-32, and UTF-16 without a byte-order mark") for each in UNREAD_ENCODINGS),
        *(("name: n1".encode(each), "U+0000. Save the file as UTF-8.") for each in UNREAD_ENCODINGS),
        ("ETCD_NAME=n1\n".encode("utf-16"), "This is a file of environment variables"),
        ("name: n1\ndata-dir: \x07\n".encode("utf-16"), "line 2 is not YAML"),
        (b"name: n1\nsocket-options:\n\treuse-port: true\n", "Line 3 starts with a tab: indent with spaces."),
        (b"name: n1\ndata-dir:/d\n", "Line 2 needs a space after the colon: write data-dir: /d"),
        (b"name:n1\n", "is not a map of settings. Line 1 needs a space after the colon: write name: n1"),
        ("name:\u00a0n1\n".encode(), "Line 1 has a no-break space, which YAML treats as a letter"),
        (b'# [member]\nETCD_NAME="n1"\nETCD_DATA_DIR=/d\n', "This is a file of environment variables"),
        (b"```yaml\nname: n1\n```\n", "Line 1 is a Markdown code fence: delete it."),
        (b"{{- if .Values.x }}\nname: n1\n", "Line 1 is part of a template: render it first."),
        (b"name: n1\ndata-dir: \x07\n", "line 2 is not YAML: it contains the character U+0007"),
    ],
)
def test_invalid_yaml_is_rejected_with_a_hint(raw: bytes, message: str, tmp_path: Path) -> None:
    file = tmp_path / "c.yml"
    file.write_bytes(raw)
    with pytest.raises(ConfigError) as caught:
        load([f"--config-file={file}"], {})
    assert message in str(caught.value)


def test_lists_and_maps_in_the_file(tmp_path: Path) -> None:
    file = tmp_path / "c.yml"
    file.write_text(
        """
name: n1
listen-peer-urls: [http://127.0.0.1:2380/, 'http://[::1]:2380']
initial-cluster:
  n1: http://localhost:2380
  n2: [http://10.0.0.2:2380, http://10.0.1.2:2380]
feature-gates: {CompactHashCheck: true}
host-whitelist: [a, b]
cipher-suites: TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
"""
    )
    config = load([f"--config-file={file}"], {})
    assert [str(url) for url in config.listen_peer_urls] == ["http://127.0.0.1:2380", "http://[::1]:2380"]
    assert {name: len(urls) for name, urls in config.initial_cluster.items()} == {"n1": 1, "n2": 2}
    assert config.feature_gates["CompactHashCheck"]
    assert config.host_whitelist == {"a", "b"}


@every_source
@pytest.mark.parametrize(
    "text",
    [
        '{"maxsize": 7, "compress": true}',
        """'{"maxsize": 7, "compress": true}'""",
        '"{\\"maxsize\\": 7, \\"compress\\": true}"',
    ],
)
def test_json_with_and_without_quotes(load_by: Any, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without quotes it is a YAML map. A wrong value would be an error."""
    load_by("log-rotation-config-json", text, tmp_path / "c.yml")
    with pytest.raises(ConfigError, match="maxsize cannot be -7"):
        load_by("log-rotation-config-json", text.replace("7", "-7"), tmp_path / "c.yml")


@pytest.mark.parametrize("between", [",", ", ", "; ", "\n", " ,\n"])
def test_initial_cluster_accepts_other_separators(between: str) -> None:
    text = between.join(("a b=http://10.0.0.1:1/", "c=http://10.0.0.2:1", "c=http://10.0.0.3:1/", ""))
    assert {name: len(urls) for name, urls in load([f"--initial-cluster={text}"], {}).initial_cluster.items()} == {
        "a b": 1,
        "c": 2,
    }


def test_socket_path_may_contain_a_space() -> None:
    [url] = load(["--initial-cluster=a=unix:///run/my socket"], {}).initial_cluster["a"]
    assert url.path == "/run/my socket"


@pytest.mark.parametrize("key", ["ETCD_DATA_DIR", "--data-dir", "data_dir", "dataDir"])
def test_keys_in_other_spellings_are_explained(key: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="Did you mean data-dir"):
        by_file(key, "/d", tmp_path / "c.yml")


@pytest.mark.parametrize("name", ["initial-cluster-state", "log-level", "log-format", "tls-min-version", "metrics"])
def test_empty_choice_in_the_file_is_unset(name: str, tmp_path: Path) -> None:
    """As in etcd."""
    assert name not in by_file(name, "''", tmp_path / "c.yml").given
