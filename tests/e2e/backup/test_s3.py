"""A backup in S3-compatible storage, against moto."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.client import Client
from tests.support.backup_service import S3_KEYS, Backup, hashes_of
from tests.support.processes import Server


@pytest.mark.slow
def test_a_bucket_holds_a_backup_of_every_revision(
    raftkv_server: Server, client: Client, s3_server: str, tmp_path: Path
) -> None:
    endpoint = {"AWS_ENDPOINT_URL": s3_server}
    first = client.put("k", "first").revision
    services = []
    for number in range(2):
        (tmp_path / str(number)).mkdir()
        location = "s3://backups/cluster-1"
        services.append(Backup(location, raftkv_server.endpoint, tmp_path / str(number), endpoint))
        services[-1].start()
    one, other = services
    try:
        for each in services:
            each.wait_for(first)
        revisions = [client.put(f"k{number}", "v" * 1000).revision for number in range(100)]
        one.wait_for(revisions[49])
        one.kill()
        other.wait_for(revisions[-1])
        for revision, expected in hashes_of(client, (revisions[0], revisions[-1])).items():
            assert one.hash_at(str(revision), tmp_path / f"{revision}.db") == expected
        verified = one.run("verify", "--max-age=2m")
        assert verified.returncode == 0, verified.stderr
    finally:
        one.kill()
        other.kill()
    logs = one.log.read_text() + other.log.read_text()
    assert S3_KEYS["AWS_SECRET_ACCESS_KEY"] not in logs
