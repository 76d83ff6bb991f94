"""The store that a restore creates from etcd's files, without a running member."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.server.bootstrap.data_dir import boot
from raftkv.state.mvcc.errors import CompactedError
from raftkv.tools.snapshot import restore as restore_module
from raftkv.tools.snapshot.restore import restore
from tests.e2e.etcdfiles.support import EtcdFiles, settings
from tests.support.stopped_member import booted
from tests.support.store_check import check

NAMES = "m1=http://127.0.0.1:1,m2=http://127.0.0.1:2,m3=http://127.0.0.1:3"


def member_of_three(directory: Path, number: int) -> Config:
    url = f"--initial-advertise-peer-urls=http://127.0.0.1:{number}"
    return settings(directory / f"m{number}", f"--name=m{number}", f"--initial-cluster={NAMES}", url)


def test_state_hash_shows_whether_the_sources_had_the_same_content(files: EtcdFiles, tmp_path: Path) -> None:
    """A snapshot and a database with the same keys match. A directory whose WAL has more entries does not."""
    database = files.data_dir / "member" / "snap" / "db"
    hashes = []
    for number, source in enumerate((files.snapshot, database, files.data_dir), 1):
        config = member_of_three(tmp_path, number)
        assert len(restore(config, source, skip_hash_check=source == database).members) == 3
        with booted(config) as member:
            hashes.append(member.applier.hashes.at(1))
    assert hashes[0] == hashes[1] != hashes[2]


def test_revision_can_be_bumped(files: EtcdFiles, tmp_path: Path) -> None:
    config = settings(tmp_path / "new")
    made = restore(config, files.snapshot, bump=1000)
    newest = files.dumps["snapshot"]["revision"] + 1000
    assert (made.revision, made.compacted_revision) == (newest, newest)
    with booted(config) as member:
        with pytest.raises(CompactedError):
            member.store.check_readable(newest - 1)
        assert check(member.backend.read(), member.store) == []


def test_an_unfinished_restore_is_not_started_as_an_empty_member(
    files: EtcdFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process dies after etcd's data has replaced the empty store, without any cleanup."""

    def dies(*_: object) -> None:
        raise KeyboardInterrupt

    config = settings(tmp_path / "new")
    monkeypatch.setattr(restore_module, "own_store", dies)
    monkeypatch.setattr(restore_module._Directory, "roll_back", restore_module._Directory.release)
    with pytest.raises(KeyboardInterrupt):
        restore(config, files.snapshot)
    with pytest.raises(StartError, match="but no WAL in"):
        boot(config)
