"""A test of an earlier release fails, and does not skip, where the history lacks that release."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support import old_releases


def test_source_archive_is_told_to_clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(old_releases, "_ROOT", tmp_path)
    with pytest.raises(pytest.fail.Exception, match="Run it in a full clone"):
        old_releases.first_release(tmp_path)


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_clone_without_the_commit_is_told_to_fetch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    monkeypatch.setattr(old_releases, "_ROOT", tmp_path)
    with pytest.raises(pytest.fail.Exception, match="git fetch --unshallow"):
        old_releases.first_release(tmp_path)
