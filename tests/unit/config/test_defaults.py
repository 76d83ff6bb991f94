"""RAFTKV_DEFAULTS: flags that replace the built-in defaults and have the lowest precedence."""

from pathlib import Path

import pytest

from raftkv.config.loader import load
from raftkv.errors import ConfigError

DEFAULTS = {"RAFTKV_DEFAULTS": "--data-dir=/image --snapshot-count=7"}


@pytest.mark.parametrize(
    ("flags", "variables", "data_dir"),
    [([], {}, "/image"), (["--data-dir=/flag"], {}, "/flag"), ([], {"ETCD_DATA_DIR": "/variable"}, "/variable")],
)
def test_flags_and_variables_override_defaults(flags, variables, data_dir):
    config = load(flags, DEFAULTS | variables)
    assert (config.data_dir, config.snapshot_count) == (Path(data_dir), 7)


@pytest.mark.parametrize(("text", "data_dir"), [("name: n1", "/image"), ("data-dir: /file", "/file")])
def test_file_overrides_defaults(tmp_path, text, data_dir):
    (tmp_path / "raftkv.yml").write_text(text)
    config = load([f"--config-file={tmp_path / 'raftkv.yml'}"], DEFAULTS)
    assert (config.data_dir, config.snapshot_count) == (Path(data_dir), 7)


def test_member_with_a_file_keeps_the_data_directory_of_an_earlier_image(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("raftkv.yml").write_text("name: n1")
    Path("n1.etcd/member").mkdir(parents=True)
    assert load(["--config-file=raftkv.yml"], DEFAULTS).data_dir == Path("n1.etcd")


def test_an_invalid_default_names_the_variable():
    with pytest.raises(ConfigError, match="environment variable RAFTKV_DEFAULTS: unknown flag --data-dri"):
        load([], {"RAFTKV_DEFAULTS": "--data-dri=/image"})
