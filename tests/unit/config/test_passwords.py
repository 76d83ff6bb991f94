"""The file of --initial-root-password-file."""

import os
from pathlib import Path

import pytest

from raftkv.config import load
from raftkv.config.root_password import RootPasswordFile
from raftkv.errors import ConfigError


@pytest.mark.parametrize("text", ["{}", "{}\n", "\ufeff{}\r\n", "{}\r", "{}\nsecond line\n"])
def test_the_first_line_is_the_password(tmp_path: Path, text: str) -> None:
    file = tmp_path / "password"
    file.write_bytes(text.format(' "pä:ss" ').encode())
    assert RootPasswordFile(str(file)).read() == ' "pä:ss" '


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "is empty"),
        (b" \r\nsecret", "is empty"),
        ("secret".encode("utf-16"), "not UTF-8"),
        ("secret".encode("utf-16-le"), "not UTF-8"),
        (b"secret\xe4", "not UTF-8"),
        (b"secret" * 12 + b"!", "longer than 72 bytes"),
    ],
)
def test_an_unusable_file_is_explained_and_not_quoted(tmp_path: Path, content: bytes, reason: str) -> None:
    file = tmp_path / "password"
    file.write_bytes(content)
    with pytest.raises(ConfigError, match=reason) as raised:
        RootPasswordFile(str(file)).read()
    assert "secret" not in str(raised.value)


def test_a_pipe_is_read_once() -> None:
    reading, writing = os.pipe()
    os.write(writing, b"secret\n")
    os.close(writing)
    file = RootPasswordFile(f"/dev/fd/{reading}")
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
    assert load(argv, environ).initial_root_password_file == RootPasswordFile("other")
