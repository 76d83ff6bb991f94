"""Edge cases of point-in-time recovery: next to a base snapshot, after the end of the backup, at a missing file."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.pb import backup_pb2, peer_pb2, rpc_pb2
from raftkv.raft.codec.records import decode_entries, encode_entries
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import Meta
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from raftkv.tools.backup import logfile
from raftkv.tools.backup.catalog import read_restorable
from raftkv.tools.backup.position import Position
from raftkv.tools.backup.replay import RestorePoint, make_snapshot
from raftkv.tools.backup.targets import open_target
from tests.support.backup_service import Backup, hashes_of
from tests.support.waiting import wait_until


def _users(snapshot: Path) -> int:
    with SavedStore(snapshot) as saved:
        return len(list(saved.tables.auth_users.items(saved.txn)))


@pytest.mark.slow
def test_a_revision_has_the_same_users_whichever_base_is_used(backup: Backup, client: Client, tmp_path: Path) -> None:
    target = Path(backup.target)
    backup.start("--base-every=1s")
    revision = client.put("k", "v").revision
    backup.wait_for(revision)
    client.auth.add_user("first", "password")
    count = len(list(target.glob("*/base-*.json")))
    wait_until("there are later snapshots", lambda: len(list(target.glob("*/base-*.json"))) > count + 1)
    client.auth.add_user("second", "password")
    following = client.put("k", "next").revision
    client.auth.add_user("third", "password")
    backup.wait_for(client.put("k", "last").revision)
    backup.kill()
    expected = hashes_of(client, (revision, following))
    snapshot = tmp_path / "s.db"
    for _ in ("all snapshots", "only the first"):
        for each, users in ((revision, 2), (following, 3)):
            assert backup.hash_at(str(each), snapshot) == expected[each]
            assert _users(snapshot) == users
        for manifest in sorted(target.glob("*/base-*.json"))[1:]:
            manifest.unlink()


@pytest.mark.slow
def test_a_restore_never_stops_early_silently(backup: Backup, client: Client, tmp_path: Path) -> None:
    snapshot = tmp_path / "s.db"
    client.put("k", "v")
    backup.start()
    revisions = []
    for number in range(3):
        revisions.append(client.put("k", str(number)).revision)
        backup.wait_for(revisions[-1])
    backup.kill()
    stopped_s = time.time()
    wait_until("there is a time that the backup does not have", lambda: time.time() > stopped_s + 3)
    rejected = backup.run("restore", "--to=1 second ago", f"--snapshot={snapshot}")
    assert rejected.returncode == 1
    assert "the backup ends" in rejected.stderr
    assert f"--to={revisions[-1]}" in rejected.stderr

    missing = sorted(Path(backup.target).glob("*/log-*"))[-2]
    shutil.move(missing, tmp_path)
    for flags in ((), (f"--to={revisions[-1]}",)):
        rejected = backup.run("restore", f"--snapshot={snapshot}", *flags)
        assert rejected.returncode == 1
        assert "of the log is missing" in rejected.stderr
    assert not snapshot.exists()
    newest = rejected.stderr.rpartition("--to=")[2].strip()
    assert backup.hash_at(newest, snapshot) == hashes_of(client, (int(newest),))[int(newest)]


@pytest.mark.slow
def test_a_restore_continues_when_the_service_merges_files(backup: Backup, client: Client, tmp_path: Path) -> None:
    client.put("k", "v")
    backup.start()
    for number in range(4):
        revision = client.put("k", str(number)).revision
        backup.wait_for(revision)
    backup.kill()
    target = open_target(backup.target)
    listed = read_restorable(target)
    [generation] = listed
    logs = sorted(generation.logs)
    chunks = [chunk for each in logs for chunk in logfile.decode(target.get(each.name), each.name)]
    first, last = (logfile.summary_of(target.get(each.name), each.name) for each in (logs[0], logs[-1]))
    merged = logfile.encode(first.followed_by(last), chunks)
    target.put(f"{generation.name}/log-{logs[0].first:020}-{logs[-1].last:020}", merged)
    target.delete([each.name for each in logs])
    assert make_snapshot(target, listed, RestorePoint(), tmp_path / "s.db").revision == revision


def _state_of(data_dir: Path) -> bytes | None:
    """The state hash. Members with different hashes reject each other."""
    backend = Backend.open(data_dir / "member" / "snap")
    try:
        return backend.tables.meta.get(backend.read(), Meta.STATE_HASH)
    finally:
        backend.close()


@pytest.mark.slow
def test_members_that_are_restored_one_by_one_have_the_same_state(
    backup: Backup, client: Client, tmp_path: Path
) -> None:
    """Users, leases and times can still change after the newest revision, so it is restored only as one snapshot."""
    cluster = "--initial-cluster=n1=http://127.0.0.1:1,n2=http://127.0.0.1:2"

    def restore(number: int, *flags: str) -> subprocess.CompletedProcess[str]:
        urls = f"--initial-advertise-peer-urls=http://127.0.0.1:{number}"
        return backup.run("restore", f"--name=n{number}", urls, cluster, *flags)

    backup.start()
    revision = client.put("k", "v").revision
    backup.wait_for(revision)
    for flags in ((), (f"--to={revision}",)):
        rejected = restore(1, f"--data-dir={tmp_path / 'rejected'}", *flags)
        assert rejected.returncode == 1, rejected.stdout
        assert "--snapshot=" in rejected.stderr
        assert not (tmp_path / "rejected").exists()

    written = client.time_of(revision)
    assert written is not None
    wait_until("the second is over", lambda: time.time() > written.timestamp() + 2)
    client.auth.add_user("later", "password")
    backup.wait_for(client.put("k", "next").revision)
    for to in (str(revision), written.isoformat()):
        first, second = (tmp_path / f"{number}-{to}" for number in (1, 2))
        made = restore(1, f"--data-dir={first}", f"--to={to}")
        assert made.returncode == 0, made.stderr
        hint = re.search(r"Restore the others with (--to=\S+), then", made.stdout)
        assert hint is not None, made.stdout
        made = restore(2, f"--data-dir={second}", hint[1])
        assert made.returncode == 0, made.stderr
        assert _state_of(first) == _state_of(second)


@pytest.mark.slow
def test_a_restore_to_a_time_ignores_timestamps_that_were_corrected(
    backup: Backup, client: Client, tmp_path: Path
) -> None:
    """The clock of the leader was an hour ahead for a while. What was written then counts as written before."""
    backup.start()
    backup.wait_for(client.put("k", "v").revision)
    revision = client.put("k", "last").revision
    backup.wait_for(revision)
    backup.kill()
    target = open_target(backup.target)
    [generation] = read_restorable(target)
    name = max(generation.logs, key=lambda each: each.last).name
    last = decode_entries(logfile.decode(target.get(name), name)[-1].entries)[-1]
    now_s = int(time.time()) + 10

    def entry(number: int, time_s: int, *, corrects: bool = False) -> Entry:
        mark = peer_pb2.LeaseCheckpoints(term=last.term, time_s=time_s, replaces_later_times=corrects)
        put = rpc_pb2.PutRequest(key=b"k", value=b"%d" % number)
        requests = [(Kind.LEASE_CHECKPOINT, mark.SerializeToString()), (Kind.PUT, put.SerializeToString())]
        return Entry(last.term, last.index + number, EntryType.NORMAL, encode_batch(0, 0, requests))

    wrong = [entry(1, now_s + 3600), entry(2, now_s + 3601)]
    right = [entry(3, now_s, corrects=True), entry(4, now_s + 10), entry(5, now_s + 20)]
    for entries in (wrong, right):
        first, end = entries[0].index, entries[-1].index
        chunk = backup_pb2.LogPiece(index=first - 1, entries=encode_entries(entries), revision=1, time=now_s + 20)
        summary = logfile.Summary(generation.bases[0].origin, Position(first - 1), Position(end), 1, chunk.time)
        target.put(f"{generation.name}/log-{first:020}-{end:020}", logfile.encode(summary, [chunk]))
    for time_s, more in ((now_s - 1, 2), (now_s, 3), (now_s + 15, 4), (now_s + 20, 5)):
        made = make_snapshot(target, read_restorable(target), RestorePoint(time_s=time_s), tmp_path / "s.db")
        assert made.revision == revision + more


@pytest.mark.slow
def test_an_earlier_base_and_the_log_replace_a_corrupt_base(backup: Backup, client: Client, tmp_path: Path) -> None:
    target, snapshot = Path(backup.target), tmp_path / "s.db"
    backup.start("--base-every=1s")
    backup.wait_for(client.put("k", "v").revision)
    wait_until("there is a first snapshot", lambda: list(target.glob("*/base-*.json")))
    revision = client.put("k", "next").revision
    backup.wait_for(revision)

    def revisions() -> list[int]:
        return [json.loads(each.read_bytes())["revision"] for each in sorted(target.glob("*/base-*.json"))]

    wait_until("there is a later snapshot", lambda: revisions()[-1] == revision)
    backup.kill()
    expected = hashes_of(client, (revision,))[revision]
    later = [each for each in sorted(target.glob("*/base-*.db")) if each.with_suffix(".json").exists()][1:]
    for base in later:
        base.write_bytes(base.read_bytes()[:-100])
    assert backup.hash_at(str(revision), snapshot) == expected
    for base in later:
        base.unlink()
    assert backup.hash_at(str(revision), snapshot) == expected
    for log in target.glob("*/log-*"):
        log.unlink()
    rejected = backup.run("restore", f"--snapshot={snapshot}")
    assert rejected.returncode == 1
    assert "is missing" in rejected.stderr


@pytest.mark.slow
def test_a_revision_that_only_the_log_of_the_old_cluster_has(backup: Backup, client: Client, tmp_path: Path) -> None:
    """The cluster was restored, with the same id, to the state of its first snapshot."""
    client.put("k", "v")
    backup.start()
    backup.wait_for(client.put("k", "v").revision)
    revision = client.put("k", "the last one").revision
    backup.wait_for(revision)
    backup.kill()
    [base] = Path(backup.target).glob("*/base-*.json")
    later = Path(backup.target) / "29991231T000000Z-00000000"
    shutil.copytree(base.parent, later, ignore=shutil.ignore_patterns("log-*", "status-*"))
    taken_s = int(time.time()) + 60
    (later / base.name).write_text(json.dumps(json.loads(base.read_bytes()) | {"taken": taken_s, "terms": []}))

    assert backup.hash_at(str(revision), tmp_path / "s.db") == hashes_of(client, (revision,))[revision]
    rejected = backup.run("restore", f"--to={revision + 1}", f"--snapshot={tmp_path / 's.db'}")
    first = json.loads(base.read_bytes())["revision"]
    assert f"the backup ends at revision {first}" in rejected.stderr
