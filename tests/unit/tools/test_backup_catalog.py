"""Which files of a backup restore a point in time, which have expired, and which are rejected as corrupt."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.errors import StartError
from raftkv.pb import backup_pb2, peer_pb2
from raftkv.raft.codec.records import encode_entries
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.storage.encryption import NO_IDENTITIES
from raftkv.tools.backup import logfile
from raftkv.tools.backup.catalog import (
    Generation,
    LogName,
    Status,
    plan,
    read_catalog,
    read_restorable,
    status_name,
)
from raftkv.tools.backup.errors import BackupError, CorruptBackup, TargetError
from raftkv.tools.backup.expiry import Expiry
from raftkv.tools.backup.position import Position
from raftkv.tools.backup.replay import RestorePoint, _candidates, _check_reached, _correction_of, make_snapshot
from raftkv.tools.backup.targets import Target, open_target
from raftkv.tools.backup.verify import verify
from tests.support.cli import run_raising
from tests.unit.tools.backup_support import (
    DAY_S,
    GENERATION,
    encode_log,
    expired_names,
    log_name,
    make_generation,
    make_service,
    put_base,
)


@given(st.lists(st.tuples(st.integers(1, 30), st.integers(0, 8)), max_size=12), st.integers(0, 30))
def test_a_chain_has_every_entry_up_to_the_first_gap(files: list[tuple[int, int]], after: int) -> None:
    """Files may overlap in any way."""
    made = Generation("g", logs=[LogName(first, first + more, "") for first, more in files])
    chain = made.chain(after)
    there = {index for first, more in files for index in range(first, first + more + 1)}
    end = after
    while end + 1 in there:
        end += 1
    assert (chain[-1].last if chain else after) >= end
    position = after
    for each in chain:
        assert each.first <= position + 1 <= each.last, "each file continues where the last one ended"
        position = each.last
    assert position == end


def test_the_newest_base_before_the_restore_point_is_chosen() -> None:
    old = make_generation(1, (10, 1), (50, 2), logs=((11, 60),))
    new = make_generation(3, (90, 3), logs=((91, 120),))
    for revision, base in ((10, 10), (49, 10), (50, 50), (80, 50), (90, 90), (500, 90)):
        found = plan([old, new], revision=revision)
        assert found is not None
        assert found.base.revision == base
        assert (found.gap_before is None) == (base == 90), "the next base marks the end of a gap in the log"
    assert plan([old, new], revision=9) is None
    by_time = plan([old, new], time_s=3 * DAY_S - 1)
    assert by_time is not None
    assert by_time.base.revision == 50


@pytest.mark.parametrize(
    ("ended_s", "newest"),
    [pytest.param(99, 0, id="two services started together"), pytest.param(30, 1, id="the cluster was rolled back")],
)
async def test_the_newest_state_is_in_the_generation_that_continued_longest(
    tmp_path: Path, ended_s: int, newest: int
) -> None:
    """The first one has more of the log. It is the newer one only if it continued in parallel with the second."""
    target = open_target(str(tmp_path))
    names = GENERATION, GENERATION.replace("00Z", "01Z")
    for name, taken_s, last, confirmed_s in ((names[0], 10, 900, ended_s), (names[1], 40, 70, 60)):
        put_base(target, 50, taken_s, name, terms=None)
        chunk = backup_pb2.LogPiece(index=last - 1, entries=encode_entries([Entry(1, last)]))
        target.put(log_name(51, last, name), encode_log([chunk]))
        status = {"confirmed": confirmed_s, "last_index": last, "revision": last}
        target.put(f"{name}/status.json", json.dumps(status).encode())
    found = plan(read_restorable(target))
    assert found is not None
    assert found.generation.name == names[newest]
    service = make_service(target)
    await service._resume(read_catalog(target))
    assert service._generation == names[newest]


@pytest.mark.parametrize(
    ("root", "last", "expected"),
    [(True, 60, 0), (True, 61, 1), (False, 60, 1)],
    ids=["same state", "it has less", "not proved to be the same"],
)
def test_of_two_generations_with_the_newest_state_the_one_with_a_key_is_used(
    root: bool, last: int, expected: int
) -> None:
    made = [make_generation(1, (10, 1), logs=((11, 60),)), make_generation(2, (20, 2), logs=((21, last),))]
    made[1].bases[0] = made[1].bases[0]._replace(encrypted_to="age1other")
    made[1].root = made[0 if root else 1].name
    assert _candidates(made, RestorePoint(), NO_IDENTITIES) == [made[expected]]


def test_a_time_before_a_rollback_is_restored_from_the_earlier_generation() -> None:
    """On the third day, the cluster was restored to its state of the first day."""
    old, new = make_generation(1, (10, 1), logs=((11, 60),)), make_generation(3, (20, 3))
    old.status = Status(2 * DAY_S, 60, 60)
    new.bases[0] = new.bases[0]._replace(time=DAY_S)
    for time_s, generation in ((2 * DAY_S, old), (2 * DAY_S + 1, old), (3 * DAY_S, new)):
        found = plan([old, new], time_s=time_s)
        assert found is not None
        assert found.generation is generation


def test_a_time_without_writes_before_a_gap_is_restored() -> None:
    """A heartbeat confirmed that nothing was written between the last write and that time."""
    old, new = make_generation(1, (10, 1), logs=((11, 60),)), make_generation(3, (90, 3))
    old.status = Status(2 * DAY_S, 60, 60)
    replay: Any = SimpleNamespace(is_done=False, has_revision=False, index=60, revision=60, complete_s=0)
    for time_s, is_there in ((2 * DAY_S, True), (2 * DAY_S + 1, False)):
        replay.point = RestorePoint(time_s=time_s)
        found = plan([old, new], time_s=time_s)
        assert found is not None
        with nullcontext() if is_there else pytest.raises(BackupError, match="no log between"):
            _check_reached(replay, found)


def test_expiry_keeps_what_the_retention_period_needs() -> None:
    old = make_generation(1, (10, 1), (50, 2), logs=((11, 60),))
    new = make_generation(3, (90, 3), (150, 4), logs=((91, 120), (121, 160)))
    assert expired_names([old, new], DAY_S - 1) == []
    names = expired_names([old, new], 4 * DAY_S)
    assert {name.partition("/")[2] for name in names if name.startswith(new.name)} == {
        "base-90.json",
        "base-90.db",
        "log-91-120",
    }
    assert sum(name.startswith(old.name) for name in names) == 5
    assert names.index(f"{new.name}/base-90.json") < names.index(f"{new.name}/base-90.db")
    assert not [name for name in expired_names([old, new], 3 * DAY_S) if name.startswith(new.name)]


@given(st.sets(st.integers(0, 13), max_size=3))
def test_locked_files_leave_no_gap_and_do_not_keep_older_ones(locked_at: set[int]) -> None:
    """Like a bulk delete, the target deletes what it can of each request."""
    files: dict[str, bytes] = {}

    def delete(names: list[str]) -> None:
        for name in set(names) - locked:
            del files[name]
        if locked & set(names):
            raise TargetError("locked")

    target: Any = SimpleNamespace(put=files.__setitem__, get=files.get, names=lambda: sorted(files), delete=delete)
    target.chunks = lambda name: [files[name]]
    for index in (10, 20, 30, 40):
        put_base(target, index, index)
        files[log_name(index + 1, index + 5)] = files[log_name(index + 6, index + 10)] = b""
    by_age = list(files)
    locked = {by_age[at] for at in locked_at}
    with pytest.raises(TargetError) if locked & set(by_age[:12]) else nullcontext():
        Expiry(target).delete(read_catalog(target), GENERATION, 40)
    [found] = read_catalog(target)
    assert not found.has_gap
    assert {base.name for base in found.bases} <= set(files)
    kept_from = by_age.index(found.bases[0].name)
    assert kept_from == 12 or by_age[kept_from + 1] in locked
    assert set(by_age[:kept_from]) & set(files) <= locked


def test_an_active_generation_is_kept_although_a_later_one_exists() -> None:
    """Two services started one generation each, and the second service stopped long ago."""
    alive = make_generation(1, (10, 1), (50, 5), (90, 12), (150, 20), logs=((11, 160),))
    ended = make_generation(2, (11, 1), (20, 2), logs=((12, 30),))
    names = expired_names([alive, ended], 13 * DAY_S, alive)
    assert {name for name in names if name.startswith(alive.name)} == {
        f"{alive.name}/base-{index}.{kind}" for index in (10, 50) for kind in ("json", "db")
    }
    assert sum(name.startswith(ended.name) for name in names) == 5
    assert not [name for name in expired_names([alive, ended], 4 * DAY_S, alive) if name.startswith(alive.name)]


def test_a_base_without_its_file_does_not_expire_earlier_ones() -> None:
    """A restore uses the earlier base and the log after it."""
    made = make_generation(1, (10, 1), (50, 5), (90, 12), logs=((11, 160),))
    made.stores.remove((50, made.bases[1].name))
    assert expired_names([made], 6 * DAY_S) == []
    assert {name[-12:] for name in expired_names([made], 13 * DAY_S) if name.endswith("json")} == {
        "base-10.json",
        "base-50.json",
    }


def test_corrupt_files_are_rejected(tmp_path: Path) -> None:
    data = encode_log([backup_pb2.LogPiece(index=7, entries=encode_entries([Entry(1, 8)]))])
    assert logfile.decode(data, "f")[0].index == 7
    for at in (0, 25, len(data) - 1):
        corrupt = data[:at] + bytes((data[at] ^ 1,)) + data[at + 1 :]
        with pytest.raises(CorruptBackup, match="f is"):
            logfile.decode(corrupt, "f")
    with pytest.raises(CorruptBackup):
        logfile.decode(b"", "f")

    target = open_target(str(tmp_path))
    base = f"{GENERATION}/base-00000000000000000007-00000000"
    for content, why in (
        (b"no", "not JSON"),
        (b"[]", "not a JSON object"),
        (b'{"format": 9}', "upgrade"),
        (b'{"format": 1}', "no "),
    ):
        target.put(f"{base}.json", content)
        with pytest.raises(BackupError, match=why):
            read_restorable(target)
    put_base(target, 7)
    target.put(f"{GENERATION}/notes.txt", b"of somebody else")
    [found] = read_catalog(target)
    assert found.bases[0].name == f"{base}.db"


async def test_a_corrupt_manifest_does_not_hide_other_bases(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    newer = GENERATION.replace("00Z", "01Z")
    for index in (1, 5):
        put_base(target, index)
    entries = encode_entries([Entry(3, index) for index in range(2, 10)])
    target.put(log_name(2, 9), encode_log([backup_pb2.LogPiece(index=1, entries=entries)]))
    target.put(f"{GENERATION}/base-00000000000000000005-00000000.json", b'{"format": 1, "clu')
    [found] = read_restorable(target)
    assert [base.last_index for base in found.bases] == [1], "the log leads from there to every point in time"
    with pytest.raises(CorruptBackup, match="not JSON"):
        verify(target, [found])
    service = make_service(target)
    await service._resume(read_catalog(target))
    assert service._position == Position(9, 3), "the service resumes"
    put_base(target, 8)
    [found] = read_catalog(target)
    assert {name[-8:] for name in expired_names([found], DAY_S) if "00005-" in name} == {"000.json", "00000.db"}

    # Without another base, the newest state is lost. An older state is never restored in its place.
    put_base(target, 20, generation=newer)
    target.put(f"{newer}/base-00000000000000000020-00000000.json", b"")
    with pytest.raises(CorruptBackup, match=r"00020-00000000\.json is corrupt.*--to=7"):
        make_snapshot(target, read_restorable(target), RestorePoint(), tmp_path / "s.db")


def test_a_backup_can_be_read_while_old_files_are_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target = open_target(str(tmp_path))
    ended = GENERATION.replace("2026", "2025")
    for generation in (ended, GENERATION):
        put_base(target, 1, generation=generation)
    target.put(f"{ended}/status.json", b'{"confirmed": 9, "last_index": 1, "revision": 7}')
    get = target.get

    def deletes_first(name: str) -> bytes:
        target.delete([each for each in target.names() if each.startswith(ended)])
        return get(name)

    monkeypatch.setattr(target, "get", deletes_first)
    assert [each.name for each in read_restorable(target)] == [GENERATION]


def put_status(target: Target, name: str, confirmed_s: int, index: int = 1) -> None:
    target.put(name, json.dumps(Status(confirmed_s, index, 7)._asdict()).encode())


def test_only_the_last_status_counts_and_is_kept(tmp_path: Path) -> None:
    """The member's clock was ahead at first."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    put_status(target, f"{GENERATION}/status.json", 5)
    for number, confirmed_s in ((9, 5000), (10, 20)):
        put_status(target, status_name(GENERATION, number), confirmed_s)
    found = read_catalog(target)
    assert found[0].status.confirmed == 20
    Expiry(target).delete(found, GENERATION, 0)
    assert [each for each in target.names() if "status" in each] == [status_name(GENERATION, 10)]


@pytest.mark.parametrize(("confirmed_s", "expected_s"), [(10, 20), (30, 30)])
def test_the_status_of_an_earlier_release_counts_if_it_is_newer(
    tmp_path: Path, confirmed_s: int, expected_s: int
) -> None:
    target = open_target(str(tmp_path))
    put_status(target, f"{GENERATION}/status.json", confirmed_s)
    put_status(target, status_name(GENERATION, 1), 20)
    assert read_catalog(target)[0].status.confirmed == expected_s


def test_a_status_is_found_while_it_is_superseded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target, first = open_target(str(tmp_path)), status_name(GENERATION, 1)
    put_status(target, first, 10)
    get = target.get

    def supersedes_first(name: str) -> bytes:
        put_status(target, status_name(GENERATION, 2), 20)
        target.delete([first])
        return get(name)

    monkeypatch.setattr(target, "get", supersedes_first)
    assert read_catalog(target)[0].status.confirmed == 20


def test_a_truncated_status_file_is_ignored(tmp_path: Path) -> None:
    """The service writes another."""
    target = open_target(str(tmp_path))
    put_base(target, 7)
    target.put(f"{GENERATION}/status.json", b'{"confirmed": 9, "la')
    [found] = read_restorable(target)
    assert found.status == Status()


def test_restore_finds_a_clock_correction_in_concurrently_merged_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = open_target(str(tmp_path))
    put_base(target, 1)
    mark = peer_pb2.LeaseCheckpoints(term=1, time_s=50, replaces_later_times=True).SerializeToString()
    batches = b"", encode_batch(0, 0, [(Kind.LEASE_CHECKPOINT, mark)])
    entries = [Entry(1, at, EntryType.NORMAL, data) for at, data in enumerate(batches, 2)]
    chunks = [backup_pb2.LogPiece(index=each.index - 1, entries=encode_entries([each])) for each in entries]
    small = [log_name(at, at) for at in (2, 3)]
    for each, chunk in zip(small, chunks, strict=True):
        target.put(each, encode_log([chunk]))
    get = target.get

    def merges_first(name: str) -> bytes:
        if name in small:
            target.put(log_name(2, 3), encode_log(chunks))
            target.delete(small)
        return get(name)

    monkeypatch.setattr(target, "get", merges_first)
    assert _correction_of(target, NO_IDENTITIES, GENERATION, 1, 100) == 3


def test_max_age_rejects_old_and_future_backups(tmp_path: Path) -> None:
    """The clock was ahead when the last snapshot was taken. Then the service stopped."""
    target, now_s = open_target(str(tmp_path)), int(time.time())
    for index, age_s, why in ((1, 0, ""), (2, DAY_S, "s old"), (3, -DAY_S, "in the future")):
        put_base(target, index, now_s - age_s)
        assert run_raising("backup", "verify", str(tmp_path)) == 0
        with pytest.raises(StartError, match=why) if why else nullcontext():
            assert run_raising("backup", "verify", str(tmp_path), "--max-age=5m") == 0


def test_verify_follows_files_that_were_merged_meanwhile(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    put_base(target, 1)
    chunks = [backup_pb2.LogPiece(index=at - 1, entries=encode_entries([Entry(1, at)])) for at in (2, 3)]
    small = [log_name(at, at) for at in (2, 3)]
    for each, chunk in zip(small, chunks, strict=True):
        target.put(each, encode_log([chunk]))
    listed = read_restorable(target)
    merged = encode_log(chunks)
    target.put(log_name(2, 3), merged)
    target.delete(small)
    assert verify(target, listed) == (2, 5 + len(merged), 0)


def test_a_listing_during_a_merge_has_no_gap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Listings are paged. An early page can miss the merged file, and a later page the small ones."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    chunks = [backup_pb2.LogPiece(index=at - 1, entries=encode_entries([Entry(1, at)])) for at in (2, 3, 4)]
    small = [log_name(at, at) for at in (2, 3, 4)]
    for each, chunk in zip(small, chunks, strict=True):
        target.put(each, encode_log([chunk]))
    names, lists = target.names, iter(range(100))

    def merges_meanwhile() -> list[str]:
        found = names()
        if next(lists) == 1:
            target.put(log_name(2, 4), encode_log(chunks))
            target.delete(small)
            return [each for each in found if each not in small]
        return found

    monkeypatch.setattr(target, "names", merges_meanwhile)
    [found] = read_restorable(target)
    assert found.chain(1)[-1].last == 4
    assert verify(target, [found]).files == 2


def test_verify_notices_that_the_last_file_is_missing(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    put_base(target, 1)
    target.put(f"{GENERATION}/status.json", b'{"confirmed": 9, "last_index": 1, "revision": 7}')
    assert verify(target, read_restorable(target)).files == 1
    target.put(f"{GENERATION}/status.json", b'{"confirmed": 9, "last_index": 2, "revision": 8}')
    with pytest.raises(CorruptBackup, match="gap"):
        verify(target, read_restorable(target))


def test_list_warns_of_a_gap_in_the_log(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Otherwise it would promise every point in time between the first and the last."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    for first, last in ((2, 5), (6, 7), (8, 9)):
        target.put(log_name(first, last), b"log")
    assert run_raising("backup", "list", str(tmp_path)) == 0
    assert capsys.readouterr().err == ""
    target.delete([log_name(6, 7)])
    assert run_raising("backup", "list", str(tmp_path)) == 0
    assert f"{GENERATION} has a gap in its log" in capsys.readouterr().err


def test_verify_needs_no_scratch_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """/tmp is often a tmpfs that is smaller than the store."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert verify(target, read_restorable(target)) == (1, 5, 0)


def test_verify_notices_a_missing_base(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target = open_target(str(tmp_path))
    for index in (1, 5):
        put_base(target, index)
    listed = read_restorable(target)
    target.delete([listed[0].bases[1].name])
    chunks, tries = target.chunks, iter(range(9))

    def reads(name: str) -> Iterator[bytes]:
        assert next(tries, None) is not None, "it retries the file endlessly"
        return chunks(name)

    monkeypatch.setattr(target, "chunks", reads)
    with pytest.raises(CorruptBackup, match=r"00005-00000000\.db is missing"):
        verify(target, listed)
