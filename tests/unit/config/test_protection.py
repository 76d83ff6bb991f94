"""A setting that asks for protection has that effect or stops the start, and its error names what works."""

import re

import pytest

from raftkv.config.bootstrap import verify_bootstrap
from raftkv.config.loader import load
from raftkv.config.protection import PROTECTIVE
from raftkv.config.tables import SETTINGS
from raftkv.config.tables.security import AUTH, SECURITY
from raftkv.errors import ConfigError

PLAIN, SECURE = "http://127.0.0.1:1", "https://127.0.0.1:2"
PAIR = "--cert-file=c --key-file=k"
PEER_PAIR = "--peer-cert-file=c --peer-key-file=k"
ADVERTISED = f"--advertise-client-urls={SECURE}"
CLIENTS = f"--listen-client-urls={SECURE} {ADVERTISED} {PAIR}"
PEERS = f"--listen-peer-urls={SECURE} {PEER_PAIR}"
MUTUAL = f"{PAIR} --client-cert-auth --trusted-ca-file=ca"
JWT = "--auth-token=jwt,sign-method=HS256,priv-key=k"


def rejection(flags: str = "", **environ: str) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        load(flags.split(), environ)
    return caught.value


def test_every_security_setting_is_classified() -> None:
    others = {
        *("client-cert-file", "client-key-file", "self-signed-cert-validity"),  # choose no protection
        *("peer-skip-client-san-verification", "tls-max-version"),  # only weaken
        *("listen-curve-preferences", "initial-root-password-file"),  # have their own rules
    }
    security = {each.name for each in (*SECURITY, *AUTH)}
    assert security - PROTECTIVE == others
    assert SETTINGS.keys() >= PROTECTIVE


@pytest.mark.parametrize(
    "flags",
    [
        *(PAIR, MUTUAL, "--auto-tls", "--client-cert-auth", "--trusted-ca-file=ca", "--client-crl-file=crl"),
        *(PEER_PAIR, "--peer-auto-tls", "--peer-client-cert-auth", "--peer-trusted-ca-file=ca", "--peer-crl-file=crl"),
        *("--client-cert-allowed-hostname=a", "--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=a"),
        "--peer-client-cert-file=c --peer-client-key-file=k",
    ],
)
def test_tls_settings_need_a_url_with_tls(flags: str) -> None:
    error = rejection(flags)
    assert re.search("asks for protection, but no URL in --listen-(client|peer)-urls uses TLS", error.text)
    assert all(flag.partition("=")[0] in error.hint.rpartition("remove")[2] for flag in flags.split())


@pytest.mark.parametrize("flags", [MUTUAL, PEER_PAIR, f"{PAIR} --listen-client-urls=unix://a.sock:0"])
def test_both_urls_that_the_error_names_work(flags: str) -> None:
    ways_out = re.findall(r"--listen-\S+=\S+[^\s,.]", rejection(f"{ADVERTISED} {flags}").hint)
    assert len(ways_out) == 2
    for flag in ways_out:
        load([ADVERTISED, *flags.split(), flag], {})


@pytest.mark.parametrize(
    ("flags", "why"),
    [
        (f"{MUTUAL} --listen-metrics-urls={SECURE}", "no URL in --listen-client-urls"),
        (f"{MUTUAL} --listen-client-http-urls={SECURE}", "no URL in --listen-client-urls"),
        (f"{PEER_PAIR} --peer-client-cert-auth --initial-advertise-peer-urls={SECURE}", "no URL in --listen-peer-urls"),
        (f"{CLIENTS} --client-cert-auth", "any public CA"),
        (f"{PEERS} --peer-client-cert-auth --peer-cert-allowed-cn=a", "any public CA"),
        (f"{CLIENTS} --client-crl-file=crl", "need no certificate"),
        (f"{CLIENTS} --client-cert-allowed-hostname=a", "need no certificate"),
        (f"{PEERS} --peer-cert-allowed-cn=a", "need no certificate"),
        (f"--listen-peer-urls={SECURE} --peer-auto-tls --peer-trusted-ca-file=ca", "does not verify the peers"),
        (f"{CLIENTS} --listen-curve-preferences=X25519MLKEM768", "excludes X25519"),
        ("--bcrypt-cost=40", "above 31"),
        ("--auth-token=simple,ttl=1m", "does not apply to simple tokens"),
        (f"{JWT} --auth-token-ttl=60", "does not apply to jwt"),
        (f"{JWT},ttl=1h --auth-token-ttl=300", "does not apply to jwt"),
    ],
)
def test_protection_that_would_not_be_in_force(flags: str, why: str) -> None:
    error = rejection(flags)
    assert why in error.text
    assert error.hint


def test_a_default_of_the_image_is_not_a_url_that_was_listed() -> None:
    flags = f"{MUTUAL} {ADVERTISED} --listen-client-http-urls={SECURE}"
    assert "no URL" in rejection(flags, RAFTKV_DEFAULTS=f"--listen-client-urls={PLAIN}").text


@pytest.mark.parametrize(
    "flags",
    [
        f"{MUTUAL} {ADVERTISED} --listen-client-urls={PLAIN},{SECURE}",
        f"{MUTUAL} {ADVERTISED} --listen-client-urls={PLAIN} --listen-client-http-urls={SECURE}",
        f"{CLIENTS} --trusted-ca-file=ca --client-crl-file=crl --listen-metrics-urls={PLAIN}",
        f"{PAIR} --listen-metrics-urls={SECURE}",
        f"{PEER_PAIR} --peer-trusted-ca-file=ca --initial-advertise-peer-urls={SECURE}",
        f"--peer-trusted-ca-file=ca --initial-cluster=default={PLAIN},b={SECURE}",
        f"{PEERS} --peer-auto-tls --peer-trusted-ca-file=ca",
        f"{CLIENTS} --listen-curve-preferences=X25519MLKEM768,X25519",
        "--client-cert-auth=false --peer-auto-tls=false --cert-file= --peer-cert-allowed-cn= --tls-min-version=TLS1.3",
        "--auth-token=simple,ttl=1h",
        "--auth-token=simple,ttl=soon",
        f"{JWT},ttl=1m --auth-token-ttl=60",
        f"{JWT},ttl=1h",
    ],
)
def test_settings_that_start(flags: str) -> None:
    load(flags.split(), {})


@pytest.mark.parametrize(
    ("variable", "value", "meant"),
    [
        ("ETCD_CLIENT_CERT_AUHT", "true", "ETCD_CLIENT_CERT_AUTH"),
        ("ETCD_CLIENT_AUTH", "true # required", "ETCD_CLIENT_CERT_AUTH"),
        ("ETCD_CFG_CLIENT_CERT_AUTH", "true", "ETCD_CLIENT_CERT_AUTH"),
        ("RAFTKV_CLIENT_CERT_AUTH", "true", "ETCD_CLIENT_CERT_AUTH"),
        ("ETCD_TRUSTED_CA", "ca", "ETCD_TRUSTED_CA_FILE"),
        ("ETCD_CA_FILE", "ca", "ETCD_TRUSTED_CA_FILE"),
        ("ETCD_CA_CERT_FILE", "ca", "ETCD_TRUSTED_CA_FILE"),
        ("ETCD_CLIENT_CA_FILE", "ca", "ETCD_TRUSTED_CA_FILE"),
        ("ETCD_PEER_CA_FILE", "ca", "ETCD_PEER_TRUSTED_CA_FILE"),
        ("ETCD_AUDITLOG", "audit", "ETCD_AUDIT_LOG"),
    ],
)
def test_a_variable_that_is_not_read(variable: str, value: str, meant: str) -> None:
    flags = f"{CLIENTS} {PEERS}"
    error = rejection(flags, **{variable: value})
    assert error.text == f"environment variable {variable} asks for protection, but a member does not read it"
    assert error.hint.startswith(f"Set {meant} instead.")
    ca = {"ETCD_TRUSTED_CA_FILE": "ca"}
    load(flags.split(), ca | {variable: value, meant: value.partition(" ")[0]})


@pytest.mark.parametrize(
    "variable", ["ETCD_ROOT_PASSWD", "ETCD_ROOTPASSWORD", "ETCD_ROOT_PASSWORD_PATH", "ETCD_INITIAL_ROOT_PASSWORD_FLIE"]
)
def test_a_misspelt_variable_for_the_password(variable: str) -> None:
    assert f"environment variable {variable} asks for" in rejection(**{variable: "secret"}).text
    assert load([], {variable: "secret", "ETCD_ROOT_PASSWORD": "secret"}).root_password is not None
    load([], {variable: ""})


def test_the_way_out_for_a_variable_is_a_variable() -> None:
    hint = rejection(f"{ADVERTISED} {MUTUAL}", ETCD_LISTEN_CLIENT_URLS=PLAIN).hint
    assert hint.startswith("Set ETCD_LISTEN_CLIENT_URLS=https://")


def test_variables_that_ask_for_nothing_do_not_stop_the_start() -> None:
    services = ("ETCD", "ETCD_CLIENT", "ETCD_PEER_CERT_FILE", "ETCD_AUDIT_LOG", "ETCD_CONSOLE")
    links = ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_CLIENT", "PORT", "PORT_2379_TCP_ADDR")
    environ = {f"{service}_{link}": "10.0.0.1" for service in services for link in links}
    environ |= dict.fromkeys(("ETCD_CACERT", "ETCD_CERT", "ETCD_KEY", "ETCD_CONF_FILE", "ETCD_LOG_FILE"), "file")
    environ |= {"ETCD_CLIENT_CERT_AUHT": "false", "ETCD_CA_FILE": '""', "ETCD_AUTO_TLS_PATH": "dir"}
    load([], environ)


@pytest.mark.parametrize("key", ["allowed-cn: a", "audit-logs: a", "root-password: a", "discovery-ca-cert: a"])
def test_an_unknown_key_in_the_file(tmp_path, key: str) -> None:
    (tmp_path / "etcd.yml").write_text(f"{key}\n")
    assert "unknown setting" in rejection(f"--config-file={tmp_path}/etcd.yml").text


DISCOVERY = ["--discovery-token=t", "--discovery-cacert=ca"]


def test_the_ca_of_discovery_needs_an_endpoint_with_tls_at_the_first_start() -> None:
    config = load([*DISCOVERY, f"--discovery-endpoints={PLAIN}"], {})
    with pytest.raises(ConfigError, match="no URL in --discovery-endpoints uses TLS"):
        verify_bootstrap(config)
    verify_bootstrap(load([*DISCOVERY, f"--discovery-endpoints={PLAIN},{SECURE}"], {}))


@pytest.mark.parametrize("flag", [DISCOVERY[1], "--discovery-insecure-skip-tls-verify"])
def test_tls_settings_of_discovery_turn_on_tls_for_an_address_without_a_scheme(flag: str) -> None:
    service = load([DISCOVERY[0], flag, "--discovery-endpoints=127.0.0.1:2"], {}).discovery
    assert service is not None
    assert [str(url) for url in service.endpoints] == [SECURE]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("trusted-ca-file", "ca"),
        ("tls-min-version", "TLS1.3"),
        ("audit-log", "audit"),
        ("console", "off"),
        ("host-whitelist", "db.example"),
        ("auth-token", "jwt,sign-method=HS256,priv-key=k,ttl=10s"),
    ],
)
def test_protection_beside_a_configuration_file_must_be_in_the_file(tmp_path, name: str, value: str) -> None:
    file = tmp_path / "etcd.yml"
    file.write_text(f"listen-client-urls: {SECURE}\nauto-tls: true\n")
    flag, given, variable = f"--config-file={file}", f"--{name}={value}", {SETTINGS[name].env: value}
    for error in (rejection(f"{flag} {given}"), rejection(flag, **variable)):
        assert error.text.endswith("are ignored beside --config-file")
        assert error.hint.startswith(f"Set {name} in the configuration file")
    file.write_text(f"{file.read_text()}{name}: '{value}'")
    load([flag, given], variable)


def test_other_settings_beside_a_configuration_file_are_ignored(tmp_path) -> None:
    (tmp_path / "etcd.yml").write_text("name: a")
    flags = [f"--config-file={tmp_path}/etcd.yml", "--console=read-write", "--auth-token-ttl=900", f"{JWT},ttl=10m"]
    assert load(flags, {"ETCD_AUTO_TLS": "false", "ETCD_CERT_FILE": "", "ETCD_NAME": "b"}).name == "a"


@pytest.mark.parametrize(
    ("flags", "environ"),
    [
        ("--config-file=etcd.yml --data-dir=named", {}),
        ("--config-file=etcd.yml", {"ETCD_DATA_DIR": "named"}),
        ("", {"ETCD_DATADIR": "named"}),
        ("", {"RAFTKV_DATA_DIR": "named"}),
    ],
)
def test_no_store_is_created_beside_an_ignored_data_directory(
    tmp_path, monkeypatch: pytest.MonkeyPatch, flags: str, environ: dict[str, str]
) -> None:
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "etcd.yml"
    file.write_text("name: default")
    assert "names the data directory, but" in rejection(flags, **environ).text
    assert "names the data directory, but" in rejection(flags, RAFTKV_DEFAULTS="--data-dir=image", **environ).text
    assert load(flags.split(), environ | {"RAFTKV_DEFAULTS": f"--data-dir={tmp_path}/named"}).data_dir.name == "named"

    (tmp_path / "default.etcd/member").mkdir(parents=True)
    assert load(flags.split(), environ).data_dir.name == "default.etcd"
    (tmp_path / "default.etcd/member").rmdir()

    file.write_text("data-dir: chosen")
    assert load(flags.split(), environ | {"ETCD_DATA_DIR": "chosen"}).data_dir.name == "chosen"
