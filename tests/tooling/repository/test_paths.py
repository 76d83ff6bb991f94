"""raftkv.system.paths, which all sources use to check whether a file or directory exists."""

import errno
import os
import re
from pathlib import Path

import pytest

from raftkv.system import paths

ROOT = Path(__file__).parents[3]


def test_existing_and_missing_paths(tmp_path: Path) -> None:
    file, missing, below = tmp_path / "file", tmp_path / "missing", tmp_path / "file" / "below"
    file.touch()
    assert [paths.exists(each) for each in (tmp_path, file, missing, below)] == [True, True, False, False]
    assert [paths.is_directory(each) for each in (tmp_path, file, missing, below)] == [True, False, False, False]
    assert [paths.is_file(each) for each in (tmp_path, file, missing, below)] == [False, True, False, False]


def test_unreadable_path_is_not_reported_as_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A member that mistook its WAL for missing would start empty."""

    def fail(*_: object, **_named: object) -> os.stat_result:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "stat", fail)
    for check in (paths.exists, paths.is_directory, paths.is_file):
        with pytest.raises(OSError, match="Input/output error"):
            check(tmp_path)


def test_files_are_listed_by_suffix(tmp_path: Path) -> None:
    for name in ("2.wal", "1.wal", "1.tmp"):
        (tmp_path / name).touch()
    assert paths.files_with_suffix(tmp_path, ".wal") == [tmp_path / "1.wal", tmp_path / "2.wal"]
    with pytest.raises(FileNotFoundError):
        paths.files_with_suffix(tmp_path / "missing", ".wal")


def test_no_source_bypasses_the_module() -> None:
    """`Path.exists`, `Path.glob` and the like hide disk errors in newer versions of Python."""
    bypass = re.compile(r"\w\.(exists|is_dir|is_file|glob)\(")
    found = {f"{path.relative_to(ROOT)}" for path in ROOT.glob("raftkv/**/*.py") if bypass.search(path.read_text())}
    assert found == {
        "raftkv/tools/backup/targets/directory.py",  # for files that a killed process has left
        "raftkv/cli/commands/completion/candidates.py",
        "raftkv/client/_make_sync.py",
    }
