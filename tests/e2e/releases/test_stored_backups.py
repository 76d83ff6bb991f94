"""This release verifies and restores the scheduled backups that earlier ones wrote."""

import json
import subprocess
import sys
import tarfile

import pytest

from raftkv.tools.snapshot.save import snapshot_hash
from tests.e2e.releases.support import HERE, NAME, member_on
from tests.support.archives import extract
from tests.support.backup_service import Backup


@pytest.mark.parametrize("archive", sorted(HERE.glob("backups/*.tar.xz")), ids=lambda each: each.name)
def test_archived_backup_restores_to_the_original_hashes(archive, directory):
    """The last restored snapshot is also served, and converted to the current format."""
    with tarfile.open(archive) as stored:
        extract(stored, directory)
    backup = Backup(str(directory / "backup"), "", directory)
    identities = [f"--identity={key}" for key in directory.glob("*.key")]
    verified = backup.run("verify", "--full", *identities)
    assert verified.returncode == 0, verified.stderr
    hashes = json.loads((directory / "hashes.json").read_text())
    assert hashes
    for revision, expected in hashes.items():
        snapshot = directory / f"{revision}.db"
        restored = backup.run("restore", f"--to={revision}", f"--snapshot={snapshot}", *identities)
        assert restored.returncode == 0, restored.stderr
        found = snapshot_hash(snapshot)
        assert [found.hash, found.hash_revision] == expected
    flags = (f"--data-dir={directory / 'data'}", f"--name={NAME}", f"--initial-cluster={NAME}=http://localhost:2380")
    subprocess.run(
        [sys.executable, "-m", "raftkv", "snapshot", "restore", snapshot, *flags, "--bump-revision=0"], check=True
    )
    with member_on(directory) as member:
        member.wait_converted()
        assert member.client.hash_kv(found.hash_revision).hash == found.hash
