"""The list of releases is right, and a test fails, and does not skip, where the history lacks its release."""

import shutil
import subprocess
from pathlib import Path

import pytest

from raftkv.version import OLDEST_PEER, RAFTKV_VERSION
from tests.e2e.releases.support import ARCHIVES
from tests.support import old_releases


def test_each_earlier_release_with_stored_data_has_a_commit() -> None:
    stored = {path.name.removesuffix(".tar.xz").rpartition("-")[2] for path in ARCHIVES}
    versions = {name for name in stored if "." in name}  # the oldest archives are named by commit
    assert "0.3.0" in versions
    assert versions <= {*old_releases.COMMITS, RAFTKV_VERSION}


def test_a_member_runs_beside_the_previous_release_only() -> None:
    assert OLDEST_PEER == old_releases.PREVIOUS, "set it in raftkv/version.py, and delete the code for older peers"


@pytest.mark.parametrize("version", list(old_releases.COMMITS)[2:])
def test_commit_reports_its_version(version: str, releases: old_releases.Releases) -> None:
    """The first two releases took their version from the installed package."""
    printed = subprocess.check_output([*releases(version).command[:-1], "version"], text=True)
    assert f"raftkv Version: {version}" in printed


def test_source_archive_is_told_to_clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(old_releases, "_ROOT", tmp_path)
    with pytest.raises(pytest.fail.Exception, match="Run it in a full clone"):
        old_releases.extract_release("0.3.0", tmp_path)


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_clone_without_the_commit_is_told_to_fetch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    monkeypatch.setattr(old_releases, "_ROOT", tmp_path)
    with pytest.raises(pytest.fail.Exception, match="git fetch --unshallow"):
        old_releases.extract_release("0.3.0", tmp_path)
