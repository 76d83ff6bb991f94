"""What systemd, Docker and a shell make of an env file with inline comments or Windows line ends."""

from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.client._environment import client_arguments
from raftkv.config.env_files import client_value, client_warnings
from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.config.tables import SETTINGS
from raftkv.errors import ConfigError
from raftkv.tools.backup.targets.s3_settings import Settings

TLS = ["--auto-tls", *(f"--{name}-client-urls=https://127.0.0.1:1" for name in ("listen", "advertise"))]
EXAMPLE = Path(__file__).parents[3] / "deploy" / "systemd" / "raftkv.env.example"
WARNING = "value includes a # and the text after it"

every_form = pytest.mark.parametrize(
    "form",
    [
        pytest.param("{} # why, a=b", id="comment"),
        pytest.param("{}\t#why", id="tab"),
        pytest.param('"{}" # why', id="quoted, by Docker"),
        pytest.param("{}# why", id="quoted, by systemd"),
        pytest.param("{}\r", id="CR"),
        pytest.param("{} # why\r", id="comment and CR"),
    ],
)


def warned_about(config: Config) -> list[str]:
    return [each.fields["setting"].split()[-1] for each in config.notices if each.text == WARNING]


@every_form
def test_example_file_gives_the_same_settings(form: str) -> None:
    plain = dict(line.split("=", 1) for line in EXAMPLE.read_text().splitlines() if line.startswith("ETCD_"))
    free_text = {name: plain[name] for name in ("ETCD_NAME", "ETCD_INITIAL_CLUSTER_TOKEN")}
    saved = {name: form.format(text) for name, text in plain.items()} | free_text
    assert load([], saved) == load([], plain)


@every_form
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("feature-gates", "LeaseCheckpoint=true"),
        ("auth-token", "simple"),
        ("rate-limit-overrides", "ann=5"),
        ("log-rotation-config-json", '{"maxsize": 5}'),
        ("cipher-suites", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"),
        ("pre-vote", "false"),
        ("trusted-ca-file", __file__),
        ("snapshot-count", ""),
    ],
)
def test_comment_is_removed_where_it_cannot_belong_to_the_value(form: str, name: str, text: str) -> None:
    if '"' in text and '"' in form:
        form = form.replace('"', "'")
    variable = SETTINGS[name].env
    assert load(TLS, {variable: form.format(text)}) == load(TLS, {variable: text})


def test_invalid_value_is_rejected_with_or_without_a_comment() -> None:
    with pytest.raises(ConfigError, match="ETCD_PRE_VOTE: 'maybe' is neither"):
        load([], {"ETCD_PRE_VOTE": "maybe # why"})


@pytest.mark.parametrize("text", ["a #1", "a # first", "a# first"])
@pytest.mark.parametrize(
    "name", ["name", "initial-cluster-token", "data-dir", "wal-dir", "log-outputs", "cors", "discovery-password"]
)
def test_free_text_is_kept_with_a_warning(name: str, text: str) -> None:
    config = load([], {SETTINGS[name].env: text})
    assert replace(config, given={}, notices=()) == replace(load([f"--{name}={text}"], {}), given={}, notices=())
    assert warned_about(config) == [SETTINGS[name].env]
    assert text not in str(config.notices), "it may be a secret"


def test_member_names_keep_their_hash() -> None:
    config = load([], {"ETCD_NAME": "db #1", "ETCD_INITIAL_CLUSTER": "db #1=http://localhost:2380"})
    assert list(config.initial_cluster) == [config.name] == ["db #1"]


def test_hash_inside_a_word_is_no_comment() -> None:
    config = load([], {"ETCD_NAME": "db#1", "ETCD_INITIAL_CLUSTER_TOKEN": "#1"})
    assert (config.name, config.initial_cluster_token, warned_about(config)) == ("db#1", "#1", [])


def test_existing_file_keeps_its_name(tmp_path: Path) -> None:
    plain, odd = tmp_path / "a", tmp_path / "a #1"
    plain.write_text("name: plain")
    assert load([], {"ETCD_CONFIG_FILE": str(odd)}).name == "plain"
    assert client_value("ETCDCTL_CACERT", str(odd)) == str(plain)
    odd.write_text("name: odd")
    assert load([], {"ETCD_CONFIG_FILE": str(odd)}).name == "odd"
    assert load(TLS, {"ETCD_TRUSTED_CA_FILE": str(odd)}).client_tls.trusted_ca_file == str(odd)
    assert client_value("ETCDCTL_CACERT", str(odd)) == str(odd)
    assert client_value("ETCDCTL_ENDPOINTS", f"a:1,unix://{odd}") == f"a:1,unix://{odd}"


@every_form
def test_python_client_gets_the_same_arguments(form: str) -> None:
    plain = {
        "ETCDCTL_ENDPOINTS": "a:1,b:2",
        "ETCDCTL_CACERT": "/etc/ca.crt",
        "ETCDCTL_COMMAND_TIMEOUT": "3s",
        "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "true",
        "ETCDCTL_AUTH_JWT_TOKEN": "a.b.c",
        "ETCDCTL_DISCOVERY_SRV": "",
    }
    saved = {name: form.format(text) for name, text in plain.items()}
    assert client_arguments(saved, {}) == client_arguments(plain, {})
    assert client_warnings(saved) == []


@every_form
def test_password_is_kept_with_a_warning(form: str) -> None:
    environ = {"ETCDCTL_USER": "ann", "ETCDCTL_PASSWORD": form.format("secret")}
    assert client_arguments(environ, {})["password"] == form.format("secret")
    [warning] = client_warnings(environ)
    assert warning.startswith("ETCDCTL_PASSWORD includes a ")
    assert "secret" not in warning


@every_form
def test_s3_gets_the_same_settings(form: str) -> None:
    keys = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "a #1", "AWS_SESSION_TOKEN": "b #2"}
    plain = {"AWS_REGION": "eu-west-1", "AWS_ENDPOINT_URL": "http://127.0.0.1:9000"}
    settings = Settings(keys | {name: form.format(text) for name, text in plain.items()})
    assert settings.variables == keys | plain
    assert [each.split()[0] for each in client_warnings(keys)] == ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
