"""Writes an archive of the present release for the tests of later ones: `make release-data`. Needs GNU tar and xz."""

from __future__ import annotations

import json
import socket
import subprocess
import tempfile
from pathlib import Path

from raftkv.config.loader import load
from raftkv.server.repair.conflict import record_conflict
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import SCHEMA_VERSION, Meta, unpack_u64
from raftkv.system.member_paths import MemberPaths
from tests.e2e.releases.support import HERE, member_on, set_quota, unreleased_version
from tests.support.archive_workload import pod, write_before_kill, write_before_restart
from tests.support.cluster import Member, when_healthy
from tests.support.state_dump import dump_state
from tests.support.waiting import wait_until

_SLOW_COMPACTION = ("--compaction-batch-limit=10", "--compaction-sleep-interval=1h")
"""So that the compaction is still in progress when the member is killed."""


def make(directory: Path) -> Path:
    archive = HERE / f"full-{SCHEMA_VERSION}-{unreleased_version()}.tar.xz"
    with member_on(directory, flags=_SLOW_COMPACTION) as member:
        write_before_restart(member.client)
    with member_on(directory, flags=_SLOW_COMPACTION) as member:
        _look_up_a_name(member)
        set_quota(member.endpoint, b"large/", 1 << 30, 1_000_000)
        set_quota(member.endpoint, pod(0), 1)  # the next update of this key needs the margin, also when it is replayed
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
    _record_a_conflict(directory / "conflict")
    _pack(archive, directory, "data", "conflict", "answers.json")
    return archive


def _look_up_a_name(member: Member) -> None:
    """A member stores the addresses of peers that have a host name."""
    with socket.create_server(("127.0.0.1", 0)) as unused_listener:
        url = f"http://localhost:{unused_listener.getsockname()[1]}"
        learner = when_healthy(lambda: member.client.add_member(url, learner=True)).member
        wait_until("the address is stored", MemberPaths(member.data_dir).addresses.exists)
        when_healthy(lambda: member.client.remove_member(learner.ID))


def _record_a_conflict(data_dir: Path) -> None:
    """Not in `data`, because no member starts with this record."""
    MemberPaths(data_dir).member.mkdir(parents=True)
    record_conflict(load([f"--data-dir={data_dir}"], {}), 7)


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
        print(f"{made}: {made.stat().st_size:,} bytes.")
