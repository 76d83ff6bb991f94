"""Root's password in a member's settings."""

import os
from pathlib import Path

import pytest

from raftkv.config.loader import load
from raftkv.config.root_password import RootPassword
from raftkv.errors import ConfigError


@pytest.mark.parametrize("text", ["{}", "{}\n", "\ufeff{}\r\n", "{}\r", "{}\nsecond line\n"])
def test_the_first_line_is_the_password(tmp_path: Path, text: str) -> None:
    file = tmp_path / "password"
    file.write_bytes(text.format(' "pä:ss" ').encode())
    assert RootPassword("the flag", str(file)).read() == ' "pä:ss" '


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "is empty"),
        (b" \r\nsecret", "is empty"),
        ("secret".encode("utf-16"), "not UTF-8.*UTF-16.*Save it as UTF-8"),
        ("secret".encode("utf-16-le"), "not UTF-8.*UTF-16"),
        (b"secret\xe4", "not UTF-8"),
        (b"secret" * 12 + b"!", "longer than 72 bytes"),
    ],
)
def test_an_unusable_file_is_explained_and_not_quoted(tmp_path: Path, content: bytes, reason: str) -> None:
    file = tmp_path / "password"
    file.write_bytes(content)
    with pytest.raises(ConfigError, match=reason) as raised:
        RootPassword("the flag", str(file)).read()
    assert "secret" not in str(raised.value)


def test_a_pipe_is_read_once() -> None:
    reading, writing = os.pipe()
    os.write(writing, b"secret\n")
    os.close(writing)
    file = RootPassword("the flag", f"/dev/fd/{reading}")
    assert [file.read(), file.read()] == ["secret", "secret"]
    assert "secret" not in repr(file)
    os.close(reading)


def test_an_empty_flag_does_not_start_an_open_cluster() -> None:
    with pytest.raises(ConfigError, match="--initial-root-password-file is empty"):
        load(["--initial-root-password-file="], {})


@pytest.mark.parametrize(
    ("flags", "environ"), [(["--initial-root-password-file=pw"], {}), ([], {"ETCD_INITIAL_ROOT_PASSWORD_FILE": "pw"})]
)
def test_a_configuration_file_does_not_drop_the_setting(tmp_path: Path, flags, environ) -> None:
    file = tmp_path / "member.yaml"
    file.write_text("name: default\n")
    argv = [f"--config-file={file}", *flags]
    with pytest.raises(ConfigError, match="would be ignored"):
        load(argv, environ)
    file.write_text("initial-root-password-file: other\n")
    assert load(argv, environ).root_password.path == "other"


@pytest.mark.parametrize("prefix", ["ETCD_", "ETCD_INITIAL_", "RAFTKV_", "RAFTKV_INITIAL_"])
def test_each_variable_takes_effect(tmp_path: Path, prefix: str) -> None:
    (tmp_path / "password").write_text("secret\n")
    for environ in ({f"{prefix}ROOT_PASSWORD": "secret\r"}, {f"{prefix}ROOT_PASSWORD_FILE": f"{tmp_path}/password"}):
        config = load([], environ)
        assert (config.root_password.read(), config.notices) == ("secret", ())
        assert "secret" not in repr(config)
    assert load([], {f"{prefix}ROOT_PASSWORD": "", f"{prefix}ROOT_PASSWORD_FILE": ""}).root_password is None


def test_bitnamis_variable_applies_beside_a_configuration_file(tmp_path: Path) -> None:
    (tmp_path / "member.yaml").write_text("name: default\n")
    config = load([f"--config-file={tmp_path}/member.yaml"], {"ETCD_ROOT_PASSWORD": " a # b"})
    assert (config.root_password.read(), config.notices) == (" a # b", ())


def test_the_flag_comes_before_a_file_and_that_before_a_password_and_the_defaults() -> None:
    environ = {"RAFTKV_DEFAULTS": "--initial-root-password-file=default"}
    assert load([], environ).root_password.path == "default"
    environ |= {"ETCD_ROOT_PASSWORD": "secret"}
    assert load([], environ).root_password.read() == "secret"
    environ |= {"RAFTKV_ROOT_PASSWORD_FILE": "variable"}
    assert load([], environ).root_password.path == "variable"
    config = load(["--initial-root-password-file=flag"], environ)
    assert config.root_password.path == "flag"
    assert [each.text for each in config.notices] == ["root's password is set twice"] * 2


@pytest.mark.parametrize(("text", "reason"), [(" ", "blank"), ("secret\udce4", "not UTF-8"), ("secret" * 13, "longer")])
def test_an_unusable_variable_is_explained_and_not_quoted(text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=f"variable ETCD_ROOT_PASSWORD: .*{reason}") as raised:
        load([], {"ETCD_ROOT_PASSWORD": text}).root_password.read()
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("name", "asks", "does_not"),
    [("ALLOW_NONE_AUTHENTICATION", "No", "yes"), ("RAFTKV_COMPOSE_VARIABLES", " ETCD_ROOT_PASSWORD=set ", " ")],
)
def test_a_request_for_a_login_needs_a_password(name: str, asks: str, does_not: str) -> None:
    with pytest.raises(ConfigError, match="password"):
        load([], {name: asks})
    assert load([], {name: does_not}).root_password is None
    assert load([], {name: asks, "ETCD_ROOT_PASSWORD": "secret"}).root_password is not None
