"""This release verifies and restores the scheduled backups that earlier ones wrote."""

import json
import tarfile

import pytest

from raftkv.tools.snapshot.save import snapshot_hash
from tests.e2e.releases.support import HERE
from tests.support.backup_service import Backup


@pytest.mark.parametrize("archive", sorted(HERE.glob("backups/*.tar.xz")), ids=lambda each: each.name)
def test_archived_backup_restores_to_the_original_hashes(archive, tmp_path):
    with tarfile.open(archive) as stored:
        stored.extractall(tmp_path, filter="data")
    backup = Backup(str(tmp_path / "backup"), "", tmp_path)
    identities = [f"--identity={key}" for key in tmp_path.glob("*.key")]
    verified = backup.run("verify", "--full", *identities)
    assert verified.returncode == 0, verified.stderr
    hashes = json.loads((tmp_path / "hashes.json").read_text())
    assert hashes
    for revision, expected in hashes.items():
        snapshot = tmp_path / f"{revision}.db"
        restored = backup.run("restore", f"--to={revision}", f"--snapshot={snapshot}", *identities)
        assert restored.returncode == 0, restored.stderr
        found = snapshot_hash(snapshot)
        assert [found.hash, found.hash_revision] == expected
