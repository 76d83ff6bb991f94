"""New directories of a member have mode 700, as etcd's do and the CIS benchmark for Kubernetes demands."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.server.security.self_signed import keep_self_signed
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import save_offline
from tests.support.stopped_member import booted
from tests.unit.server.backup_support import config


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Path]:
    """An existing directory that everybody may read, under the usual umask."""
    umask = os.umask(0o022)
    (tmp_path / "volume").mkdir()
    yield tmp_path / "volume"
    os.umask(umask)


def assert_only_new_directories_are_private(volume: Path) -> None:
    assert volume.stat().st_mode & 0o777 == 0o755
    assert {oct(path.stat().st_mode & 0o777) for path in volume.rglob("*") if path.is_dir()} == {"0o700"}


@pytest.mark.parametrize("data_dir", ["lib/raftkv/m1", "."])
def test_a_first_start(volume: Path, data_dir: str) -> None:
    with booted(config(volume / data_dir, wal_dir=volume / "logs/raftkv/m1")):
        assert_only_new_directories_are_private(volume)


def test_a_certificate_that_is_stored_before_the_first_start(volume: Path) -> None:
    keep_self_signed(volume / "lib/m1/fixtures/client", ["127.0.0.1"], 1)
    assert_only_new_directories_are_private(volume)


def test_a_restore_leaves_the_way_open_for_the_user_who_gets_the_directory(volume: Path, tmp_path: Path) -> None:
    with booted(config(tmp_path / "source")):
        pass
    save_offline(tmp_path / "source", None, tmp_path / "backup.db")
    restore(config(volume / "lib/raftkv/m1", wal_dir=volume / "logs/raftkv/m1"), tmp_path / "backup.db")
    modes = [
        (volume / each).stat().st_mode & 0o777 for each in ("lib/raftkv", "lib/raftkv/m1", "logs", "logs/raftkv/m1")
    ]
    assert modes == [0o755, 0o700, 0o755, 0o700]
