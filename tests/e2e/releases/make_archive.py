"""Writes an archive of the present release for the tests of later ones: `make release-data`. Needs GNU tar and xz."""

from __future__ import annotations

import json
import subprocess
import tempfile
from pathlib import Path

from raftkv.client import Client
from raftkv.pb import quota_pb2
from raftkv.storage.backend import SCHEMA_VERSION, Backend, Meta
from raftkv.storage.backend.schema import unpack_u64
from tests.e2e.releases.support import HERE, member_on
from tests.support.archive_workload import write_before_kill, write_before_restart
from tests.support.state_dump import dump_state

_SLOW_COMPACTION = ("--compaction-batch-limit=10", "--compaction-sleep-interval=1h")
"""So that the compaction is still in progress when the member is killed."""


def make(directory: Path) -> Path:
    with member_on(directory, flags=_SLOW_COMPACTION) as member:
        write_before_restart(member.client)
    with member_on(directory, flags=_SLOW_COMPACTION) as member:
        _set_quota(member.endpoint)
        write_before_kill(member.client)
        member.kill9()
        _pack(directory / "killed.tar", directory, "data")
    dumped = directory / "dumped"
    dumped.mkdir()
    subprocess.run(["tar", "-C", dumped, "-xf", directory / "killed.tar"], check=True)
    _check_compaction_in_progress(dumped / "data" / "member" / "snap")
    with member_on(dumped) as member:
        responses = dump_state(member.client)
    (directory / "answers.json").write_text(json.dumps(responses, indent=0))
    commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], cwd=HERE, text=True).strip()
    archive = HERE / f"full-{SCHEMA_VERSION}-{commit}.tar.xz"
    _pack(archive, directory, "data", "answers.json")
    return archive


def _set_quota(endpoint: str) -> None:
    request = quota_pb2.QuotaSetRequest(prefix=b"large/", max_bytes=1 << 30, max_keys=1_000_000)
    with Client(endpoint) as client:
        client.call("raftkvpb.Quota/Set", request, quota_pb2.QuotaSetResponse)


def _pack(archive: Path, directory: Path, *names: str) -> None:
    """tarfile writes holes as zeros; tar does not."""
    subprocess.run(["tar", "-C", directory, "--sparse", "--owner=0", "--group=0", "-caf", archive, *names], check=True)


def _check_compaction_in_progress(store: Path) -> None:
    backend = Backend.open(store)
    try:
        scheduled, finished = (
            unpack_u64(backend.tables.meta.get(backend.read(), key) or b"\0" * 8)
            for key in (Meta.COMPACT_SCHEDULED, Meta.COMPACT_FINISHED)
        )
    finally:
        backend.close()
    assert scheduled > finished, "the compaction has finished"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        made = make(Path(scratch))
        print(f"{made}: {made.stat().st_size:,} bytes. List it in {HERE / 'README.md'}, and run `make test`.")
