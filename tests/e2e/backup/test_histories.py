"""Several histories with one cluster id: when the service continues one, and how the other commands treat them."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest

from raftkv.cli.commands import backup as backup_command
from raftkv.client import Code, Refused
from raftkv.errors import StartError, UsageError
from raftkv.pb import backup_pb2
from raftkv.raft.codec.records import encode_entries
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.batch import encode_batch
from raftkv.tools.backup import logfile
from raftkv.tools.backup.catalog import Base, Generation, LogName, Status, restorable
from raftkv.tools.backup.errors import BackupError, CorruptBackup
from raftkv.tools.backup.expiry import expired
from raftkv.tools.backup.health import Health
from raftkv.tools.backup.position import Position
from raftkv.tools.backup.service import Schedule, Service
from raftkv.tools.snapshot.save import snapshot_hash
from tests.e2e.backup.support import Histories, LocalBackup
from tests.support.cli import parse, run_raising
from tests.support.old_releases import FORMAT_2, extract_release
from tests.support.processes import Server, clean_environment
from tests.support.waiting import wait_until


def _service(hashes: dict[int, int], batch: int | None = None, log_begins: int = 0) -> Service:
    """Its member is at entry 20, and knows these hashes. Every entry has that batch."""

    async def log(index, term):
        if index > 20:
            raise Refused("differs", Code.FAILED_PRECONDITION)
        if index < log_begins:
            raise Refused("too short", Code.OUT_OF_RANGE)
        yield backup_pb2.LogPiece(index=index, term=term, state_hash=hashes.get(index, 0))
        entry = Entry(term, index + 1, EntryType.NORMAL, encode_batch(1, batch, []))
        yield backup_pb2.LogPiece(index=index, term=term, entries=encode_entries([entry]))

    return Service(SimpleNamespace(maintenance=SimpleNamespace(log=log)), None, Schedule(1, 1, 1), Health())


def _base(index: int, taken_s: int = 1, state_hash: int = 0) -> Base:
    return Base(2, "c", index, 2, index, 1, taken_s, 5, "", f"g/base-{index}-{taken_s}.db", state_hash)


@pytest.mark.parametrize(
    ("own_hash", "their_hash", "their_batch", "continues"),
    [
        pytest.param(5, 5, 70, True, id="everything agrees"),
        pytest.param(5, 6, 70, False, id="another state"),
        pytest.param(5, 5, 71, False, id="the same keys, but other users or leases"),
        pytest.param(5, 5, None, True, id="the entry is compacted"),
        pytest.param(5, 0, 70, True, id="the member has forgotten the hash"),
        pytest.param(0, 5, 70, True, id="the backup never learned the hash"),
        pytest.param(5, 0, 71, False, id="a recreated cluster that has forgotten the hash"),
        pytest.param(5, 0, None, False, id="no proof"),
        pytest.param(0, 0, None, False, id="two unknown hashes are not equal"),
    ],
)
async def test_a_generation_is_continued_only_on_proof(own_hash, their_hash, their_batch, continues):
    service = _service({}, their_batch, log_begins=10 if their_batch is None else 0)
    service._position = Position(10, 2, own_hash, 70)
    assert await service._continues(Position(10, 2, their_hash)) is continues


@pytest.mark.parametrize(
    ("index", "hashes", "mismatch"),
    [
        (12, {10: 5, 12: 6}, ""),
        (8, {10: 5, 8: 6}, ""),
        (12, {10: 5}, ""),
        (8, {10: 5}, "is behind"),
        (12, {10: 5, 12: 7}, "different history"),
        (30, {10: 5}, "different history"),
        (12, {10: 4, 12: 6}, "recreated"),
    ],
)
async def test_a_snapshot_must_belong_to_the_history_of_the_log(index, hashes, mismatch):
    service = _service(hashes)
    service._cluster_id, service._position = "c", Position(10, 2, 5)
    found = await service._mismatch(_base(index, state_hash=6), read_index=10)
    assert mismatch in found
    assert bool(found) == bool(mismatch)


@pytest.mark.parametrize("ends", [False, True])
async def test_a_snapshot_waits_until_the_log_up_to_it_is_written(ends):
    """Otherwise a cluster that is rolled back to an entry in between would continue the log, past a foreign base."""
    service = _service({})
    service._target = SimpleNamespace(put=lambda *_: None)
    service._generation, service._position = "g", Position(10, 2)

    waiting = asyncio.create_task(service._log_up_to(_base(11), 0))
    await service._receive(backup_pb2.LogPiece(index=10, term=2, entries=encode_entries([Entry(2, 11)])))
    await service._has_full_file.wait()
    assert not waiting.done()
    service._streams += ends
    await service._write_next(1)
    assert bool(await waiting) is ends


def test_snapshots_of_an_idle_cluster_expire_except_the_one_that_retention_needs():
    bases = [_base(7, taken_s) for taken_s in (10, 20, 30, 40)]
    generation = Generation("g", bases, stores=[(7, each.name) for each in bases])
    assert expired([generation], "g", 19) == {}
    names = [f"g/base-7-{at}.{kind}" for kind in ("json", "db") for at in (10, 20)]
    assert expired([generation], "g", 39) == {bases[2]: names}


def test_no_revision_in_a_gap_is_offered():
    bases = [_base(10), _base(50)]
    logs = [LogName(11, 20, ""), LogName(31, 60, "")]
    ends = [Status(2, 20, 20), Status(4, 60, 60)]
    generation = Generation("g", bases, logs, Status(3, 40, 40), [(0, each.name) for each in bases], ends)
    assert [(span.bases[0].revision, span.revision) for span in generation.spans()] == [(10, 20), (50, 60)]


def test_a_member_clock_that_was_ahead_does_not_make_the_old_history_the_newest():
    old = Generation("1", [_base(900, 10)], status=Status(105, 900, 900))
    new = Generation("2", [_base(5, 100)], status=Status(200, 5, 5))
    assert restorable([old, new]) == [old, new]


@pytest.mark.slow
def test_a_revision_that_two_histories_have_is_restored_only_if_they_agree(raftkv_server, local_backup):
    histories, backup = Histories(raftkv_server), local_backup
    for count in (6, 3):
        backup.run_once()
        histories.write(count)
        backup.run_once()
        if count == 6:
            backup.restored("--to=3")
            histories.recreate(backup.snapshot, histories.hashes[0], "--bump-revision=0")
    old, new = backup.listed()
    assert [(row["from_revision"], row["to_revision"]) for row in (old, new)] == [(1, 7), (3, 6)]
    assert re.findall(r"history (\S+)", backup.command("list")) == [old["history"], new["history"]]
    assert backup.restored(f"--history={new['history']}") == (6, histories.hashes[1][6])
    assert backup.restored("--to=3") == (3, histories.hashes[0][3])
    assert backup.restored("--to=7") == (7, histories.hashes[0][7])
    backup.snapshot.unlink()
    with pytest.raises(BackupError, match=f"--history={old['history']} or --history={new['history']}"):
        backup.restored("--to=5")
    assert not backup.snapshot.exists()
    for row, hashes in zip((old, new), histories.hashes, strict=True):
        assert backup.restored("--to=5", f"--history={row['history']}") == (5, hashes[5])
    assert backup.restored(f"--history={old['history']}") == (7, histories.hashes[0][7])
    with pytest.raises(StartError, match="has no history 'other'"):
        backup.restored("--history=other")


def test_a_revision_within_a_jump_is_not_restored(raftkv_server, local_backup):
    histories, backup = Histories(raftkv_server), local_backup
    backup.run_once()
    histories.write(3)
    backup.run_once()
    # The first tick would trim the log before it has a reader, and the backup would then start a new history.
    histories.force_new_cluster("--heartbeat-interval=10000", "--election-timeout=50000")
    histories.write(1)
    backup.run_once()
    assert backup.restored("--to=4") == (4, histories.hashes[0][4])
    assert backup.restored() == (histories.revision, histories.hashes[1][histories.revision])
    with pytest.raises(BackupError, match="has skipped revision 5"):
        backup.restored("--to=5")
    histories.recreate()
    backup.run_once()
    histories.write(5)
    backup.run_once()
    assert backup.restored("--to=5") == (5, histories.hashes[2][5]), "another history has it"


def _rewrite(path, change_summary=lambda summary: summary, state_hash=None):
    """The file has a good checksum afterwards."""
    data = path.read_bytes()
    chunks = logfile.decode(data, "")
    if state_hash is not None:
        chunks[-1].state_hash = state_hash
    path.write_bytes(logfile.encode(change_summary(logfile.summary_of(data, "")), chunks))


@pytest.mark.slow
def test_verify_finds_intact_files_that_are_inconsistent(raftkv_server, local_backup, monkeypatch):
    histories, backup = Histories(raftkv_server), local_backup
    for _ in range(3):
        backup.run_once()
        histories.write(2)
    last = max(backup.path.glob("*/log-*"))
    good = last.read_bytes()
    for change, why in (
        (lambda each: each._replace(before=each.before._replace(state_hash=1)), "does not match"),
        (lambda each: each._replace(origin=1), "different history"),
        (lambda each: each._replace(after=each.after._replace(last_index=99)), "not those in its name"),
    ):
        _rewrite(last, change)
        with pytest.raises(CorruptBackup, match=why):
            backup.command("verify")
        last.write_bytes(good)
    assert "Restored 1 " in backup.command("verify", "--full")
    with pytest.raises(StartError, match="scratch space"):
        backup.command("verify", "--full", f"--work-dir={backup.path / 'missing'}")

    _rewrite(last, state_hash=1)
    with pytest.raises(CorruptBackup, match="differs from the members' state"):
        backup.command("verify", "--full")
    # Only a restore reads the contents, which may be encrypted.
    monkeypatch.setattr(logfile, "decode", None)
    backup.run_once()
    assert "Restored" not in backup.command("verify")
    assert [row["to_revision"] for row in backup.listed()] == [histories.revision]


@pytest.mark.slow
def test_a_mixed_backup_of_the_second_release_is_reported_and_restores_up_to_the_break(tmp_path, capsys, monkeypatch):
    """That release's service and members write it. Then this service takes over from the same members."""
    program = extract_release(FORMAT_2, tmp_path / "release")
    monkeypatch.setattr("raftkv.system.scratch.remove_on_signal", lambda: None)
    server = Server(program, tmp_path / "member").start()
    backup = LocalBackup(tmp_path, server.endpoint)
    old_run = [*program.command[:-1], "backup", "run", str(backup.path), "--once", f"--endpoints={server.endpoint}"]
    try:
        histories = Histories(server)
        histories.write(3)
        subprocess.run(old_run, check=True, env=clean_environment())
        assert "Restored 1 " in backup.command("verify")
        histories.recreate()
        histories.write(12)
        subprocess.run(old_run, check=True, env=clean_environment())

        [mixed] = backup.listed()
        assert " release wrote" in capsys.readouterr().err
        for command in (("verify",), *(("restore", f"--snapshot={backup.snapshot}", f"--to={to}") for to in (6, 13))):
            with pytest.raises(CorruptBackup, match=r"does not continue the history before it.*--to=4"):
                backup.command(*command)
        assert backup.restored("--to=4") == (4, histories.hashes[0][4])

        for _ in range(2):
            histories.write(2)
            backup.run_once()
        assert [(row["from_revision"], row["to_revision"]) for row in backup.listed()[1:]] == [(15, 17)]
        assert backup.listed()[0] == mixed
        assert backup.restored(f"--history={backup.listed()[1]['history']}") == (17, histories.hashes[1][17])
    finally:
        server.kill9()


@pytest.mark.slow
def test_the_service_runs_restore_drills_and_backs_up_meanwhile(backup, client, tmp_path):
    (tmp_path / "work").mkdir()
    backup.start("--verify-every=1s", f"--work-dir={tmp_path / 'work'}")
    backup.wait_for(client.put("k", "v").revision)
    wait_until("a drill succeeds", lambda: backup.metrics()["raftkv_backup_verified_timestamp_seconds"], 120)
    assert backup.metrics()["raftkv_backup_verify_interval_seconds"] == 1
    [base] = tmp_path.glob("target/*/base-*.db")
    base.write_bytes(base.read_bytes()[:-1])
    wait_until("a drill fails", lambda: backup.metrics()["raftkv_backup_verify_failed"], 120)
    wait_until("the log says why", lambda: re.search("drill failed.*SHA-256 does not match", backup.log.read_text()))
    verified_s = backup.metrics()["raftkv_backup_verified_timestamp_seconds"]
    backup.wait_for(client.put("k", "later").revision)
    assert backup.metrics()["raftkv_backup_verified_timestamp_seconds"] == verified_s
    backup.process.terminate()
    backup.process.wait()
    assert not list((tmp_path / "work").iterdir())


def test_the_time_of_the_last_drill_survives_a_restart(local_backup):
    local_backup.run_once()
    [status] = local_backup.path.glob("*/status-*.json")
    status.write_text(json.dumps(json.loads(status.read_text()) | {"verified": 1234}))
    local_backup.run_once()
    [status] = local_backup.path.glob("*/status-*.json")
    assert local_backup.health.verified_s == json.loads(status.read_text())["verified"] == 1234


def test_a_snapshot_goes_to_standard_output_and_nothing_else_does(local_backup, client, tmp_path):
    revision = client.put("k", "v").revision
    local_backup.run_once()
    command = [sys.executable, "-m", "raftkv", "backup", "restore", "target", "--snapshot=-", "--name=unused"]
    done = subprocess.run(command, capture_output=True, check=True, cwd=tmp_path, env=clean_environment())
    local_backup.snapshot.write_bytes(done.stdout)
    assert snapshot_hash(local_backup.snapshot).hash == client.maintenance.hash_kv(revision).hash
    assert f"Revision {revision}" in done.stderr.decode()
    assert "give --name to `raftkv snapshot restore`" in done.stderr.decode()
    assert not (tmp_path / "-").exists()


def test_flags_that_could_have_no_effect_are_rejected(tmp_path, monkeypatch):
    with pytest.raises(UsageError, match="--verify-every needs"):
        run_raising("backup", "run", str(tmp_path), "--once", "--verify-every=1d")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    with pytest.raises(UsageError, match="is a terminal"):
        run_raising("backup", "restore", str(tmp_path), "--snapshot=-")


def test_the_timeout_and_the_window_reach_the_service(monkeypatch):
    monkeypatch.setattr("raftkv.client.AsyncClient", dict)
    arguments = parse("backup", "run", "target", "--command-timeout=90s", "--keep=7d")
    assert backup_command._client(arguments)["timeout"] == 90
    assert arguments["keep"] == 7 * 86400


def test_a_restore_leaves_out_what_was_compacted(local_backup, client, monkeypatch):
    monkeypatch.setattr("raftkv.state.apply.offline.RECLAIM_BYTES", 1 << 18)
    local_backup.start()
    wait_until("there is a base", lambda: local_backup.health.revision)
    hashes = {}
    for number in range(100):
        revision = client.put(f"k{number % 3}", os.urandom(100_000)).revision
        if number % 45 == 4:
            hashes[revision] = client.maintenance.hash_kv(revision).hash
        elif number % 5 == 0:
            client.compact(revision)
    wait_until("the backup has caught up", lambda: local_backup.health.revision == revision)
    local_backup.kill()
    for each in hashes.items():
        assert local_backup.restored(f"--to={each[0]}") == each
        assert local_backup.snapshot.stat().st_size < 2 << 20
    local_backup.command("verify", "--full")
