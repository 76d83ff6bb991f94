"""A directory as the target of a backup, and scratch space."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import pytest

from raftkv.tools.backup.catalog import read_restorable
from raftkv.tools.backup.errors import BackupError, TargetError
from raftkv.tools.backup.targets import directory, open_target
from tests.support.patience import PATIENCE_S
from tests.unit.tools.backup_support import (
    GENERATION,
    log_name,
    put_base,
)

OVERTAKING_EXPIRES_S = 0.05


def test_the_target_directory_is_never_created(tmp_path: Path) -> None:
    """If a disk is not mounted, the backup would end up on the parent file system."""
    for place in (str(tmp_path / "missing"), "ftp://host/path", "s3:/bucket"):
        with pytest.raises(BackupError):
            open_target(place)


def test_an_empty_target_is_not_the_current_directory() -> None:
    """Perhaps a script has not set its variable."""
    with pytest.raises(BackupError, match="empty"):
        open_target("")


def test_an_unreadable_generation_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a restore by another user silently uses older data, and `list` says that there is no backup."""
    target = open_target(str(tmp_path))
    newer = GENERATION.replace("00Z", "01Z")
    for generation in (GENERATION, newer):
        put_base(target, 1, generation=generation)
    (tmp_path / "lost+found").mkdir()

    def rejects(reads: Callable[..., Any]) -> Callable[..., Any]:
        def read(place: Any = ".") -> Any:
            if str(place).endswith((newer, "lost+found")):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), place)
            return reads(place)

        return read

    for each in ("scandir", "listdir"):
        monkeypatch.setattr(os, each, rejects(getattr(os, each)))
    with pytest.raises(TargetError, match="Permission denied"):
        read_restorable(target)
    (tmp_path / newer).rename(tmp_path / "moved away")
    assert [each.name for each in read_restorable(target)] == [GENERATION]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_removes_the_scratch_directory(tmp_path: Path, number: signal.Signals) -> None:
    """SIGHUP arrives when an SSH connection is lost."""
    work = (
        "import sys, time, pathlib\n"
        "from raftkv.system import scratch\n"
        "scratch.remove_on_signal()\n"
        "with scratch.scratch_directory('restore', pathlib.Path(sys.argv[1])) as made:\n"
        "    (made / 'store').touch()\n"
        "    print('ready', flush=True)\n"
        "    for _ in range(6000):\n"  # a signal that arrives just before a sleep is handled only after it
        "        time.sleep(0.01)\n"
    )
    with subprocess.Popen([sys.executable, "-c", work, str(tmp_path)], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(number)
        assert process.wait(PATIENCE_S) == -number
    assert not list(tmp_path.iterdir())


def test_a_file_system_without_locks_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def rejects(*_arguments: Any) -> None:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, "flock", rejects)
    with pytest.raises(BackupError, match=f"cannot lock {tmp_path}: No locks available"):
        open_target(str(tmp_path)).claim()


def test_a_service_deletes_only_its_own_unfinished_files(tmp_path: Path) -> None:
    """`raftkv snapshot save` uses the same suffix for its incomplete file."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    (tmp_path / "daily").mkdir()
    own, other = tmp_path / GENERATION / "log.00000000.part", tmp_path / "daily" / "backup.db.part"
    for each in (own, other):
        each.touch()
    target.claim()
    assert not own.exists()
    assert other.exists()


def test_delete_ignores_missing_files(tmp_path: Path) -> None:
    """An operator has deleted a directory since the service listed its files."""
    target = open_target(str(tmp_path))
    for generation in (GENERATION, GENERATION.replace("00Z", "01Z")):
        put_base(target, 1, generation=generation)
    listed = target.names()
    shutil.rmtree(tmp_path / GENERATION)
    target.delete(listed)
    assert target.names() == []


def test_writes_fail_if_the_generation_directory_has_disappeared(tmp_path: Path) -> None:
    """Its directory was moved away, deleted, or is on a disk that is no longer mounted. Later files cannot be restored
    without it, yet the service would look healthy."""
    place, away = tmp_path / "target", tmp_path / "away"
    place.mkdir()
    target = open_target(str(place))
    put_base(target, 1)
    place.rename(away)
    place.mkdir()
    with pytest.raises(TargetError, match=f"{GENERATION} is gone"):
        target.put(log_name(2, 2), b"log")
    assert not list(place.iterdir())
    target.put(log_name(2, 2, GENERATION.replace("00Z", "01Z")), b"a new one")

    shutil.rmtree(place)
    away.rename(place)
    target.put(log_name(2, 2), b"log")
    target.delete(target.names())
    target.put(log_name(3, 3), b"what still waited when the rest was too old")


def test_a_directory_that_is_emptied_at_the_end_of_a_write_is_not_missed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = open_target(str(tmp_path))

    def deletes_all(path: Path) -> None:
        if path.name == GENERATION:
            target.delete(target.names())

    with monkeypatch.context() as patch:
        patch.setattr(directory, "sync_directory", deletes_all)
        target.put(log_name(2, 2), b"log")
    assert not list(tmp_path.iterdir())
    target.put(log_name(3, 3), b"log")
    assert target.names() == [log_name(3, 3)]


def test_a_write_waits_while_its_empty_directory_is_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The service deletes a snapshot that it cannot read back, while it writes the first file of the log."""
    target, rmdir, writes = open_target(str(tmp_path)), Path.rmdir, []
    put_base(target, 1)

    def writes_first(path: Path) -> None:
        writes.append(thread.submit(target.put, log_name(2, 2), b"log"))
        wait(writes, OVERTAKING_EXPIRES_S)
        rmdir(path)

    with ThreadPoolExecutor(1) as thread, monkeypatch.context() as patch:
        patch.setattr(Path, "rmdir", writes_first)
        target.delete(target.names())
    writes[0].result()
    assert target.names() == [log_name(2, 2)]
