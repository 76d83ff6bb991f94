"""Writes a scheduled backup for the tests of later releases: `make release-data`. Needs GNU tar and xz."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from pyrage.x25519 import Identity

from raftkv.tools.backup.catalog import FORMAT
from tests.e2e.releases.support import HERE, member_on, set_quota, unreleased_version
from tests.support.backup_service import Backup, hashes_of
from tests.support.endpoints import client_of


def make(directory: Path) -> Path:
    """The first half is unencrypted, and the second encrypted to a key that protects nothing else."""
    archive = HERE / "backups" / f"backup-{FORMAT}-{unreleased_version()}.tar.xz"
    identity = Identity.generate()
    (directory / "test.key").write_text(f"{identity}\n")
    (directory / "backup").mkdir()
    revisions = []
    with member_on(directory) as member, client_of([member.endpoint], 30) as client:
        backup = Backup(str(directory / "backup"), member.endpoint, directory)
        client.put("full", "")
        set_quota(member.endpoint, b"full", 1)
        for flags in ((), (f"--encrypt-to={identity.to_public()}",)):
            backup.start(*flags)
            backup.wait_for(client.put("started", "").revision)
            for number in range(20):
                client.put(f"key/{number % 7}", f"value {number}" * 500, previous=True)
            client.put("full", "needs the margin of its quota" * (len(revisions) + 1))
            revisions.append(client.put("half", "").revision)
            client.delete("key/3", previous=True)
            backup.wait_for(client.put("end", "").revision)
            backup.kill()
        (directory / "hashes.json").write_text(json.dumps(hashes_of(client, revisions)))
    names = ("backup", "hashes.json", "test.key")
    subprocess.run(["tar", "-C", directory, "--owner=0", "--group=0", "-caf", archive, *names], check=True)
    return archive


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        sys.stdout.write(f"{make(Path(scratch))}\n")
