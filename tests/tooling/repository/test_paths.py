"""raftkv.system.paths, which all sources use to ask whether a file or directory exists."""

import errno
import os
import re
from pathlib import Path

import pytest

from raftkv.system import paths

ROOT = Path(__file__).parents[3]


def test_what_is_there(tmp_path: Path) -> None:
    file, missing, below = tmp_path / "file", tmp_path / "missing", tmp_path / "file" / "below"
    file.touch()
    assert [paths.exists(each) for each in (tmp_path, file, missing, below)] == [True, True, False, False]
    assert [paths.is_directory(each) for each in (tmp_path, file, missing, below)] == [True, False, False, False]
    assert [paths.is_file(each) for each in (tmp_path, file, missing, below)] == [False, True, False, False]


def test_what_cannot_be_read_is_not_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A member that takes its log for missing begins anew."""

    def fail(*_: object, **_named: object) -> os.stat_result:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "stat", fail)
    for ask in (paths.exists, paths.is_directory, paths.is_file):
        with pytest.raises(OSError, match="Input/output error"):
            ask(tmp_path)


def test_files_by_the_end_of_their_name(tmp_path: Path) -> None:
    for name in ("2.wal", "1.wal", "1.tmp"):
        (tmp_path / name).touch()
    assert paths.files_with_suffix(tmp_path, ".wal") == [tmp_path / "1.wal", tmp_path / "2.wal"]
    with pytest.raises(FileNotFoundError):
        paths.files_with_suffix(tmp_path / "missing", ".wal")


def test_no_source_asks_in_another_way() -> None:
    """`Path.exists`, `Path.glob` and the like hide errors of the disk in newer versions of Python."""
    asks = re.compile(r"\w\.(exists|is_dir|is_file|glob)\(")
    found = {f"{path.relative_to(ROOT)}" for path in ROOT.glob("raftkv/**/*.py") if asks.search(path.read_text())}
    assert found == {
        "raftkv/tools/backup/targets/directory.py",  # for files that a killed process has left
        "raftkv/cli/commands/completion/candidates.py",
        "raftkv/client/_make_sync.py",
    }
