"""Which files restore a moment, which are no longer needed, and what is refused as corrupt."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import nullcontext
from functools import reduce
from hashlib import sha256
from http.server import ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.client import Code, Unavailable
from raftkv.errors import StartError
from raftkv.pb import backup_pb2, peer_pb2
from raftkv.raft import Entry, EntryType
from raftkv.raft.codec import decode_entries, encode_entries
from raftkv.state.apply import Kind, encode_batch
from raftkv.storage.encryption import NO_IDENTITIES
from raftkv.system.launcher.ports import free_port
from raftkv.tools.backup import logfile
from raftkv.tools.backup import service as service_module
from raftkv.tools.backup.catalog import Base, Generation, LogName, Status, expired, plan, read_catalog, read_restorable
from raftkv.tools.backup.errors import BackupError, CorruptBackup, TargetError
from raftkv.tools.backup.health import HEALTHY_S, Health, serve_health
from raftkv.tools.backup.position import Position, position_after
from raftkv.tools.backup.replay import RestorePoint, _check_reached, _correction_of, make_snapshot
from raftkv.tools.backup.service import Schedule, Service
from raftkv.tools.backup.targets import Target, open_target
from raftkv.tools.backup.verify import verify
from tests.support.async_waiting import WAIT_TIMEOUT_S, until
from tests.support.cli import run_raising

DAY_S = 86400
GENERATION = "20261221T000000Z-00000000"


def _put_base(target: Target, index: int, taken_s: int = 1, generation: str = GENERATION) -> None:
    """A complete copy of the store with 5 bytes."""
    name = f"{generation}/base-{index:020}-00000000"
    fields = {"format": 2, "cluster_id": "c", "last_index": index, "term": 3, "revision": 7, "time": 1}
    fields |= {"taken": taken_s, "state_hash": 0, "origin": 0, "encrypted_to": ""}
    target.put(f"{name}.db", b"store")
    digest = sha256(b"store").hexdigest()
    target.put(f"{name}.json", json.dumps(fields | {"size_bytes": 5, "sha256": digest}).encode())


def _log(first: int, last: int, generation: str = GENERATION) -> str:
    """The name of its file."""
    return f"{generation}/log-{first:020}-{last:020}"


def _chunk(chunk: backup_pb2.LogPiece, generation: str = GENERATION) -> service_module._Chunk:
    summary = logfile.Summary(0, Position(chunk.index, chunk.term), position_after(chunk), chunk.revision, chunk.time)
    return service_module._Chunk(generation, summary, chunk)


def _encode(chunks: list[backup_pb2.LogPiece]) -> bytes:
    return logfile.encode(reduce(logfile.Summary.followed_by, (_chunk(each).summary for each in chunks)), chunks)


def _service(target: Any, write_every_s: float = 1) -> Service:
    """It has no member to ask."""
    client: Any = None
    return Service(client, target, Schedule(write_every_s, 1, 1), Health())


def _generation(number: int, *bases: tuple[int, int], logs: tuple[tuple[int, int], ...] = ()) -> Generation:
    """bases: (last index, day on which it was taken). The revision is the index."""
    name = f"202612{number:02}T000000Z-00000000"
    made = Generation(name, logs=[LogName(*each, f"{name}/log-{each[0]}-{each[1]}") for each in logs])
    for index, day in bases:
        file = f"{name}/base-{index}.db"
        made.bases.append(Base(2, "c", index, 1, index, day * DAY_S, day * DAY_S, 10, "", file))
        made.stores.append((index, file))
    return made


@given(st.lists(st.tuples(st.integers(1, 30), st.integers(0, 8)), max_size=12), st.integers(0, 30))
def test_a_chain_has_every_entry_up_to_the_first_gap(files: list[tuple[int, int]], behind: int) -> None:
    """Files may overlap in any way."""
    made = Generation("g", logs=[LogName(first, first + more, "") for first, more in files])
    chain = made.chain(behind)
    there = {index for first, more in files for index in range(first, first + more + 1)}
    end = behind
    while end + 1 in there:
        end += 1
    assert (chain[-1].last if chain else behind) >= end
    position = behind
    for each in chain:
        assert each.first <= position + 1 <= each.last, "each file goes on where the last one ended"
        position = each.last
    assert position == end


def test_the_newest_copy_before_the_moment_is_taken() -> None:
    old = _generation(1, (10, 1), (50, 2), logs=((11, 60),))
    new = _generation(3, (90, 3), logs=((91, 120),))
    for revision, base in ((10, 10), (49, 10), (50, 50), (80, 50), (90, 90), (500, 90)):
        found = plan([old, new], revision=revision)
        assert found is not None
        assert found.base.revision == base
        assert (found.gap_before is None) == (base == 90), "the next copy tells where a gap in the log ends"
    assert plan([old, new], revision=9) is None
    by_time = plan([old, new], time_s=3 * DAY_S - 1)
    assert by_time is not None
    assert by_time.base.revision == 50


@pytest.mark.parametrize(
    ("ended_s", "newest"),
    [pytest.param(99, 0, id="two services began at once"), pytest.param(30, 1, id="the cluster went back")],
)
def test_the_newest_moment_is_in_the_generation_that_went_on_longest(tmp_path: Path, ended_s: int, newest: int) -> None:
    """The first one has more of the log. Only if it went on beside the second one, that is the newer part."""
    target = open_target(str(tmp_path))
    names = GENERATION, GENERATION.replace("00Z", "01Z")
    for name, taken_s, last, confirmed_s in ((names[0], 10, 900, ended_s), (names[1], 40, 70, 60)):
        _put_base(target, 50, taken_s, name)
        chunk = backup_pb2.LogPiece(index=last - 1, entries=encode_entries([Entry(1, last)]))
        target.put(_log(51, last, name), _encode([chunk]))
        status = {"confirmed": confirmed_s, "last_index": last, "revision": last}
        target.put(f"{name}/status.json", json.dumps(status).encode())
    found = plan(read_restorable(target))
    assert found is not None
    assert found.generation.name == names[newest]
    service = _service(target)
    asyncio.run(service._resume(read_catalog(target)))
    assert service._generation == names[newest]


def test_a_time_before_the_cluster_went_back_is_taken_from_the_log_of_then() -> None:
    """The cluster was made anew on the third day, from what it had on the first one."""
    old, new = _generation(1, (10, 1), logs=((11, 60),)), _generation(3, (20, 3))
    old.status = Status(2 * DAY_S, 60, 60)
    new.bases[0] = new.bases[0]._replace(time=DAY_S)
    for time_s, generation in ((2 * DAY_S, old), (2 * DAY_S + 1, old), (3 * DAY_S, new)):
        found = plan([old, new], time_s=time_s)
        assert found is not None
        assert found.generation is generation


def test_a_time_without_writes_before_a_gap_is_restored() -> None:
    """Nothing came between the last write and that time, for a member said so."""
    old, new = _generation(1, (10, 1), logs=((11, 60),)), _generation(3, (90, 3))
    old.status = Status(2 * DAY_S, 60, 60)
    replay: Any = SimpleNamespace(is_done=False, has_revision=False, index=60, revision=60, complete_s=0)
    for time_s, is_there in ((2 * DAY_S, True), (2 * DAY_S + 1, False)):
        replay.point = RestorePoint(time_s=time_s)
        found = plan([old, new], time_s=time_s)
        assert found is not None
        with nullcontext() if is_there else pytest.raises(BackupError, match="no log between"):
            _check_reached(replay, found)


def test_every_moment_of_the_kept_days_can_still_be_restored() -> None:
    old = _generation(1, (10, 1), (50, 2), logs=((11, 60),))
    new = _generation(3, (90, 3), (150, 4), logs=((91, 120), (121, 160)))
    assert expired([old, new], DAY_S - 1) == []
    names = expired([old, new], 4 * DAY_S)
    assert {name.partition("/")[2] for name in names if name.startswith(new.name)} == {
        "base-90.json",
        "base-90.db",
        "log-91-120",
    }
    assert sum(name.startswith(old.name) for name in names) == 5
    assert names.index(f"{new.name}/base-90.json") < names.index(f"{new.name}/base-90.db")
    assert not [name for name in expired([old, new], 3 * DAY_S) if name.startswith(new.name)]


def test_a_generation_that_goes_on_is_kept_although_a_later_one_began() -> None:
    """Two services began one generation each, and the other service ended long ago."""
    alive = _generation(1, (10, 1), (50, 5), (90, 12), (150, 20), logs=((11, 160),))
    ended = _generation(2, (11, 1), (20, 2), logs=((12, 30),))
    names = expired([alive, ended], 13 * DAY_S)
    assert {name for name in names if name.startswith(alive.name)} == {
        f"{alive.name}/base-{index}.{kind}" for index in (10, 50) for kind in ("json", "db")
    }
    assert sum(name.startswith(ended.name) for name in names) == 5
    assert not [name for name in expired([alive, ended], 4 * DAY_S) if name.startswith(alive.name)]


def test_a_copy_whose_store_is_missing_replaces_no_earlier_one() -> None:
    """A restore takes the earlier one and the log behind it."""
    made = _generation(1, (10, 1), (50, 5), (90, 12), logs=((11, 160),))
    made.stores.remove((50, made.bases[1].name))
    assert expired([made], 6 * DAY_S) == []
    assert {name[-12:] for name in expired([made], 13 * DAY_S) if name.endswith("json")} == {
        "base-10.json",
        "base-50.json",
    }


def test_a_wrong_clock_of_the_service_deletes_no_kept_moment(tmp_path: Path) -> None:
    began_s = int(time.time())
    made = _generation(1, (10, 1), (50, 5), (90, 12), logs=((11, 160),))
    made.bases[1] = made.bases[1]._replace(taken=0)  # the machine had just started, and did not know the time yet
    assert expired([made], 4 * DAY_S) == []

    target = open_target(str(tmp_path))
    for index, taken_s in ((1, began_s - DAY_S), (2, began_s - 60)):
        _put_base(target, index, taken_s)
    service = _service(target)
    service._schedule = service._schedule._replace(keep_s=DAY_S / 2)
    service._confirmed = Status(began_s, 2, 7)
    with pytest.MonkeyPatch.context() as wrong:
        wrong.setattr(service_module, "time", SimpleNamespace(time=lambda: began_s + 30 * DAY_S))
        asyncio.run(service._delete_expired())
    assert len(read_catalog(target)[0].bases) == 2


def test_corrupt_files_are_rejected(tmp_path: Path) -> None:
    data = _encode([backup_pb2.LogPiece(index=7, entries=encode_entries([Entry(1, 8)]))])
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
    _put_base(target, 7)
    target.put(f"{GENERATION}/notes.txt", b"of somebody else")
    [found] = read_catalog(target)
    assert found.bases[0].name == f"{base}.db"


def test_a_corrupt_description_of_one_copy_hides_no_other_copy(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    newer = GENERATION.replace("00Z", "01Z")
    for index in (1, 5):
        _put_base(target, index)
    entries = encode_entries([Entry(3, index) for index in range(2, 10)])
    target.put(_log(2, 9), _encode([backup_pb2.LogPiece(index=1, entries=entries)]))
    target.put(f"{GENERATION}/base-00000000000000000005-00000000.json", b'{"format": 1, "clu')
    [found] = read_restorable(target)
    assert [base.last_index for base in found.bases] == [1], "the log leads from there to every moment"
    with pytest.raises(CorruptBackup, match="not JSON"):
        verify(target, [found])
    service = _service(target)
    asyncio.run(service._resume(read_catalog(target)))
    assert service._position == Position(9, 3), "the service goes on"
    _put_base(target, 8)
    [found] = read_catalog(target)
    assert {name[-8:] for name in expired([found], DAY_S) if "00005-" in name} == {"000.json", "00000.db"}

    # Without any other copy the newest moment is lost. An older one is never given for it.
    _put_base(target, 20, generation=newer)
    target.put(f"{newer}/base-00000000000000000020-00000000.json", b"")
    with pytest.raises(CorruptBackup, match=r"00020-00000000\.json is corrupt.*--to=7"):
        make_snapshot(target, read_restorable(target), RestorePoint(), tmp_path / "s.db")


def test_a_backup_can_be_read_while_old_files_are_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target = open_target(str(tmp_path))
    ended = GENERATION.replace("2026", "2025")
    for generation in (ended, GENERATION):
        _put_base(target, 1, generation=generation)
    target.put(f"{ended}/status.json", b'{"confirmed": 9, "last_index": 1, "revision": 7}')
    get = target.get

    def deletes_first(name: str) -> bytes:
        target.delete([each for each in target.names() if each.startswith(ended)])
        return get(name)

    monkeypatch.setattr(target, "get", deletes_first)
    assert [each.name for each in read_restorable(target)] == [GENERATION]


def test_a_status_that_was_cut_rejects_no_backup(tmp_path: Path) -> None:
    """The service writes it anew."""
    target = open_target(str(tmp_path))
    _put_base(target, 7)
    target.put(f"{GENERATION}/status.json", b'{"confirmed": 9, "la')
    [found] = read_restorable(target)
    assert found.status == Status()


def test_a_service_goes_on_behind_the_last_entry_and_not_behind_the_copy(tmp_path: Path) -> None:
    """It may have been killed after it made the copy, and before it wrote the entries up to there."""
    target = open_target(str(tmp_path))
    _put_base(target, 600)
    entries = encode_entries([Entry(2, 499), Entry(3, 500)])
    target.put(_log(499, 500), _encode([backup_pb2.LogPiece(index=498, entries=entries)]))
    service = _service(target)
    asyncio.run(service._resume(read_catalog(target)))
    assert service._position == Position(500, 3)


def test_a_service_that_wrote_no_log_yet_goes_on_behind_the_first_copy(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    for index in (400, 600):
        _put_base(target, index)
    service = _service(target)
    asyncio.run(service._resume(read_catalog(target)))
    assert service._position == Position(400, 3)


def test_a_service_starts_although_another_one_joins_files_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file that was the last one is gone when it is read."""
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    chunks = [backup_pb2.LogPiece(index=at - 1, entries=encode_entries([Entry(1, at)])) for at in (2, 3)]
    target.put(_log(3, 3), _encode(chunks[1:]))
    get = target.get

    def joins_first(name: str) -> bytes:
        if name == _log(3, 3):
            target.put(_log(2, 3), _encode(chunks))
            target.delete([name])
        return get(name)

    async def start() -> None:
        running = asyncio.create_task(service.run())
        await until(lambda: service._position.last_index)
        running.cancel()

    async def nothing() -> None: ...

    service = _service(target)
    monkeypatch.setattr(target, "get", joins_first)
    for task in ("_read_log", "_write_log", "_take_bases"):
        monkeypatch.setattr(service, task, nothing)
    asyncio.run(start())
    assert service._position == Position(3, 1)


def test_a_restore_looks_for_a_right_time_in_files_that_are_joined_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    mark = peer_pb2.LeaseCheckpoints(term=1, time_s=50, replaces_later_times=True).SerializeToString()
    batches = b"", encode_batch(0, 0, [(Kind.LEASE_CHECKPOINT, mark)])
    entries = [Entry(1, at, EntryType.NORMAL, data) for at, data in enumerate(batches, 2)]
    chunks = [backup_pb2.LogPiece(index=each.index - 1, entries=encode_entries([each])) for each in entries]
    small = [_log(at, at) for at in (2, 3)]
    for each, chunk in zip(small, chunks, strict=True):
        target.put(each, _encode([chunk]))
    get = target.get

    def joins_first(name: str) -> bytes:
        if name in small:
            target.put(_log(2, 3), _encode(chunks))
            target.delete(small)
        return get(name)

    monkeypatch.setattr(target, "get", joins_first)
    assert _correction_of(target, NO_IDENTITIES, GENERATION, 1, 100) == 3


def test_a_wrong_clock_makes_no_old_backup_new(tmp_path: Path) -> None:
    """The clock was ahead when the last copy was made. Then the service ended."""
    target, now_s = open_target(str(tmp_path)), int(time.time())
    for index, age_s, why in ((1, 0, ""), (2, DAY_S, "s old"), (3, -DAY_S, "in the future")):
        _put_base(target, index, now_s - age_s)
        assert run_raising("backup", "verify", str(tmp_path)) == 0
        with pytest.raises(StartError, match=why) if why else nullcontext():
            assert run_raising("backup", "verify", str(tmp_path), "--max-age=5m") == 0


def test_verify_reads_a_file_into_which_others_were_joined_meanwhile(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    chunks = [backup_pb2.LogPiece(index=at - 1, entries=encode_entries([Entry(1, at)])) for at in (2, 3)]
    small = [_log(at, at) for at in (2, 3)]
    for each, chunk in zip(small, chunks, strict=True):
        target.put(each, _encode([chunk]))
    listed = read_restorable(target)
    joined = _encode(chunks)
    target.put(_log(2, 3), joined)
    target.delete(small)
    assert verify(target, listed) == (2, 5 + len(joined), 0)


def test_a_list_that_is_made_while_files_are_joined_has_no_gap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A list of many files comes in pages. The large file can be missing in an early one, and the small ones in a late
    one."""
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    chunks = [backup_pb2.LogPiece(index=at - 1, entries=encode_entries([Entry(1, at)])) for at in (2, 3, 4)]
    small = [_log(at, at) for at in (2, 3, 4)]
    for each, chunk in zip(small, chunks, strict=True):
        target.put(each, _encode([chunk]))
    names, lists = target.names, iter(range(100))

    def joins_meanwhile() -> list[str]:
        found = names()
        if next(lists) == 1:
            target.put(_log(2, 4), _encode(chunks))
            target.delete(small)
            return [each for each in found if each not in small]
        return found

    monkeypatch.setattr(target, "names", joins_meanwhile)
    [found] = read_restorable(target)
    assert found.chain(1)[-1].last == 4
    assert verify(target, [found]).files == 2


def test_verify_notices_that_the_last_file_is_missing(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    target.put(f"{GENERATION}/status.json", b'{"confirmed": 9, "last_index": 1, "revision": 7}')
    assert verify(target, read_restorable(target)).files == 1
    target.put(f"{GENERATION}/status.json", b'{"confirmed": 9, "last_index": 2, "revision": 8}')
    with pytest.raises(CorruptBackup, match="gap"):
        verify(target, read_restorable(target))


def test_a_list_names_a_gap_in_the_log(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """It promises every moment between the first and the last one."""
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    for first, last in ((2, 5), (6, 7), (8, 9)):
        target.put(_log(first, last), b"log")
    assert run_raising("backup", "list", str(tmp_path)) == 0
    assert capsys.readouterr().err == ""
    target.delete([_log(6, 7)])
    assert run_raising("backup", "list", str(tmp_path)) == 0
    assert f"{GENERATION} has a gap in its log" in capsys.readouterr().err


def test_verify_needs_no_room_for_a_copy_of_the_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """/tmp is often a part of the memory, and the store is larger."""
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "no room"))
    assert verify(target, read_restorable(target)) == (1, 5, 0)


def test_verify_notices_that_a_copy_of_the_store_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target = open_target(str(tmp_path))
    for index in (1, 5):
        _put_base(target, index)
    listed = read_restorable(target)
    target.delete([listed[0].bases[1].name])
    chunks, tries = target.chunks, iter(range(9))

    def reads(name: str) -> Iterator[bytes]:
        assert next(tries, None) is not None, "it looks for the file for ever"
        return chunks(name)

    monkeypatch.setattr(target, "chunks", reads)
    with pytest.raises(CorruptBackup, match=r"00005-00000000\.db is missing"):
        verify(target, listed)


def test_under_load_a_file_is_written_only_every_so_often() -> None:
    """Each one costs a request. What comes while one is written waits for the next."""
    written: list[str] = []

    class Busy:
        def put(self, name: str, _data: bytes) -> None:
            written.append(name)
            arrive()

    def arrive() -> None:
        index = service._position.last_index + 1
        entries = encode_entries([Entry(1, index)])
        service._waiting.append(_chunk(backup_pb2.LogPiece(index=index - 1, entries=entries)))
        service._position = Position(index, 1)

    async def run() -> float:
        began_s = time.monotonic()
        task = asyncio.create_task(service._write_log())
        await until(lambda: len(written) >= 3)
        task.cancel()
        return time.monotonic() - began_s

    service = _service(Busy(), 0.2)
    arrive()
    assert asyncio.run(run()) >= 0.6


def test_what_does_not_fit_into_memory_is_written_before_its_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise nothing more is read until then, and the log of the members no longer reaches back."""
    written: list[str] = []
    target = SimpleNamespace(put=lambda name, _data: written.append(name))
    service = _service(target, DAY_S)
    service._generation = GENERATION

    async def run() -> None:
        task = asyncio.create_task(service._write_log())
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            for index in range(1, 10):
                await service._receive(backup_pb2.LogPiece(index=index - 1, entries=encode_entries([Entry(1, index)])))
            await until(lambda: len(written) >= 2)
        task.cancel()

    for name in ("MAX_WAITING_BYTES", "MAX_FILE_BYTES"):
        monkeypatch.setattr(service_module, name, 30)
    asyncio.run(run())


def _run_once(target: Any, monkeypatch: pytest.MonkeyPatch) -> Service:
    """A run with `--once`. The copy of the store is new enough, and the member has no entries behind it."""
    _put_base(target, 1)
    service = _service(target, DAY_S)
    service._schedule = service._schedule._replace(base_every_s=2 * time.time())

    async def read() -> None:
        await service._receive(backup_pb2.LogPiece(index=1, term=3, revision=7, time=1))

    async def run() -> None:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            await service.run(once=True)

    monkeypatch.setattr(service, "_read_log", read)
    asyncio.run(run())
    return service


def test_once_does_not_wait_for_the_time_between_two_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert _run_once(open_target(str(tmp_path)), monkeypatch)._health.revision == 7


def test_once_says_how_far_the_backup_is_also_on_a_machine_that_has_just_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = open_target(str(tmp_path))
    clock, began_s = time.monotonic, time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: clock() - began_s + 1)
    _run_once(target, monkeypatch)
    assert read_catalog(target)[0].status.last_index == 1


def test_a_member_whose_clock_was_ahead_hides_no_backup_that_stands_still(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_module, "STATUS_EVERY_S", 0)
    target = open_target(str(tmp_path))
    _put_base(target, 8)
    service = _service(target, 0.01)
    service._generation, service._base_index = GENERATION, 8

    async def run() -> None:
        task = asyncio.create_task(service._write_log())
        for revision, clock_s in ((7, time.time() + DAY_S), (8, time.time())):
            chunk = backup_pb2.LogPiece(index=revision, term=1, revision=revision, time=int(clock_s))
            await service._receive(chunk)
            await until(lambda revision=revision: service._health.revision >= revision)  # type: ignore[misc]
        task.cancel()

    asyncio.run(run())
    assert read_catalog(target)[0].status.revision == 8
    later_s = time.monotonic() + 300
    monkeypatch.setattr("raftkv.tools.backup.health.time", SimpleNamespace(monotonic=lambda: later_s, time=time.time))
    assert service._health.behind_s > HEALTHY_S


def test_a_backup_that_is_written_seldom_is_healthy_in_between() -> None:
    def status() -> int:
        try:
            with urllib.request.urlopen(f"http://{address}/health", timeout=5) as response:
                return int(response.status)
        except urllib.error.HTTPError as rejection:
            with rejection:
                return rejection.code

    health, address = _service(None, 600)._health, f"127.0.0.1:{free_port()}"
    server = serve_health(health, address)
    try:
        for behind_s, expected in ((HEALTHY_S + 550, 200), (HEALTHY_S + 610, 503)):
            health.heartbeat_s = time.monotonic() - behind_s
            assert status() == expected
    finally:
        server.shutdown()
        server.server_close()


@pytest.mark.parametrize(
    ("address", "family"),
    [
        ("127.0.0.1:2389", socket.AF_INET),
        ("[::1]:2389", socket.AF_INET6),
        ("127.0.0.1:²", None),
        ("127.0.0.1:" + 5000 * "1", None),
    ],
)
def test_the_address_for_metrics(
    monkeypatch: pytest.MonkeyPatch, address: str, family: socket.AddressFamily | None
) -> None:
    asked: list[int] = []

    def bind(server: ThreadingHTTPServer) -> None:
        asked.append(server.address_family)
        raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))

    monkeypatch.setattr(ThreadingHTTPServer, "server_bind", bind)
    with pytest.raises(BackupError, match="is not an address" if family is None else "Address already in use"):
        serve_health(Health(), address)
    assert asked == ([] if family is None else [family])


def test_the_store_is_copied_although_the_clock_was_ahead_at_the_last_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else there is no new copy until the clock has caught up, and no old file is deleted."""
    service = _service(None)
    service._position, service._health.base_s = Position(7, 1), int(time.time()) + 30 * DAY_S
    is_taken = asyncio.Event()

    async def take() -> None:
        is_taken.set()
        await asyncio.sleep(DAY_S)

    async def run() -> None:
        task = asyncio.create_task(service._take_bases())
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            await is_taken.wait()
        task.cancel()

    monkeypatch.setattr(service, "_take_base", take)
    asyncio.run(run())


def test_once_ends_only_after_the_copy_that_was_due(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a backup by cron never gets a second copy, and deletes nothing."""
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    service, ended = _service(target), []

    async def nothing() -> None: ...

    async def complete() -> None:
        await asyncio.sleep(0.1)
        service._has_heartbeat.set()
        service._is_complete.set()

    async def take() -> None:
        await asyncio.sleep(0.5)
        service._health.base_s = int(time.time()) + DAY_S
        ended.append("copy")

    monkeypatch.setattr(service, "_read_log", nothing)
    monkeypatch.setattr(service, "_write_log", complete)
    monkeypatch.setattr(service, "_take_base", take)
    asyncio.run(service.run(once=True))
    assert ended == ["copy"]


def test_joined_files_have_every_entry_of_the_small_ones(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_module, "MERGE_FILES", 4)
    target = open_target(str(tmp_path))
    service = _service(target)

    async def write(indexes: range) -> None:
        for index in indexes:
            chunk = backup_pb2.LogPiece(index=index - 1, entries=encode_entries([Entry(1, index)]))
            service._waiting.append(_chunk(chunk))
            assert await service._write_next(1) == 1
            [made] = read_catalog(target)
            chain = made.chain(0)
            chunks = [chunk for each in chain for chunk in logfile.decode(target.get(each.name), each.name)]
            found = [entry.index for chunk in chunks for entry in decode_entries(chunk.entries)]
            assert found == list(range(1, index + 1)), "nothing is missing after any step"

    asyncio.run(write(range(1, 11)))
    [made] = read_catalog(target)
    assert [(each.first, each.last) for each in made.chain(0)] == [(1, 4), (5, 8), (9, 9), (10, 10)]
    assert len(made.logs) == 4


def test_files_that_cannot_be_deleted_end_no_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keys for S3 that may not delete are common: they protect old backups."""

    def rejects(_names: list[str]) -> None:
        raise TargetError("cannot delete from s3://backups: AccessDenied")

    async def run() -> None:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            for index in range(1, 10):
                chunk = backup_pb2.LogPiece(index=index - 1, entries=encode_entries([Entry(1, index)]))
                service._waiting.append(_chunk(chunk))
                await service._write_next(1)

    monkeypatch.setattr(service_module, "MERGE_FILES", 4)
    target = open_target(str(tmp_path))
    monkeypatch.setattr(target, "delete", rejects)
    service = _service(target)
    asyncio.run(run())
    assert read_catalog(target)[0].chain(0)[-1].last == 9
    assert service._health.failures == 2


def test_a_directory_is_never_made(tmp_path: Path) -> None:
    """A disk that is not mounted would leave the backup on the disk below."""
    for place in (str(tmp_path / "missing"), "ftp://host/path", "s3:/bucket"):
        with pytest.raises(BackupError):
            open_target(place)


def test_an_empty_target_is_not_the_current_directory() -> None:
    """Perhaps a script has not set its variable."""
    with pytest.raises(BackupError, match="empty"):
        open_target("")


def test_a_part_of_a_backup_that_cannot_be_read_is_not_left_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a restore by another user gives an older moment, and `list` says that there is no backup."""
    target = open_target(str(tmp_path))
    newer = GENERATION.replace("00Z", "01Z")
    for generation in (GENERATION, newer):
        _put_base(target, 1, generation=generation)
    (tmp_path / "lost+found").mkdir()

    def rejects(reads: Callable[..., Any]) -> Callable[..., Any]:
        def read(place: Any = ".") -> Any:
            if str(place).endswith((newer, "lost+found")):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), place)
            return reads(place)

        return read

    for each in ("scandir", "listdir"):
        monkeypatch.setattr(os, each, rejects(getattr(os, each)))
    with pytest.raises(TargetError, match="Permission denied"):
        read_restorable(target)
    (tmp_path / newer).rename(tmp_path / "moved away")
    assert [each.name for each in read_restorable(target)] == [GENERATION]


def _copies_of_the_store(monkeypatch: pytest.MonkeyPatch, *copies: Base) -> None:
    """What a service gets from a member, one after the other. The last one comes for ever."""
    left = list(copies)

    async def take_store(_client: Any, path: Path) -> None:
        path.write_bytes(b"store")

    def describe(_path: Path, generation: str, taken_s: int) -> Base:
        base = left.pop(0) if len(left) > 1 else left[0]
        return base._replace(taken=taken_s, name=f"{generation}/base-{base.last_index:020}-00000000.db")

    async def has_state(_client: Any, _position: Position) -> bool:
        return True

    monkeypatch.setattr(service_module, "FIRST_PAUSE_S", 0.01)
    monkeypatch.setattr(service_module, "take_store", take_store)
    monkeypatch.setattr(service_module, "describe", describe)
    monkeypatch.setattr(service_module, "has_state", has_state)


def test_a_missing_work_directory_ends_no_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The log goes on, and the store is copied when there is a place for it."""
    (tmp_path / "target").mkdir()
    target, work_dir = open_target(str(tmp_path / "target")), tmp_path / "work"
    service = Service(_service(target)._client, target, Schedule(1, 1, 1), Health(), work_dir)
    service._generation, service._position, service._cluster_id = GENERATION, Position(7, 1), "c"
    service._follows.set()
    _copies_of_the_store(monkeypatch, _generation(1, (7, 1)).bases[0])

    async def run() -> None:
        task = asyncio.create_task(service._take_base())
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not service._health.failures:
                assert not task.done() or task.result()
                await asyncio.sleep(0.01)
            work_dir.mkdir()
            await task

    asyncio.run(run())
    assert read_catalog(target)[0].bases[0].last_index == 7


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_restore_that_is_ended_leaves_no_copy_of_the_store(tmp_path: Path, number: signal.Signals) -> None:
    """SIGHUP comes when the connection to the machine is lost."""
    work = (
        "import sys, time, pathlib\n"
        "from raftkv.tools.backup import scratch\n"
        "scratch.remove_on_signal()\n"
        "with scratch.scratch_directory('restore', pathlib.Path(sys.argv[1])) as made:\n"
        "    (made / 'store').touch()\n"
        "    print('ready', flush=True)\n"
        "    time.sleep(60)\n"
    )
    with subprocess.Popen([sys.executable, "-c", work, str(tmp_path)], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        process.send_signal(number)
        assert process.wait(30) == -number
    assert not list(tmp_path.iterdir())


def test_a_disk_without_locks_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def rejects(*_arguments: Any) -> None:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, "flock", rejects)
    with pytest.raises(BackupError, match=f"cannot lock {tmp_path}: No locks available"):
        open_target(str(tmp_path)).claim()


def test_a_service_deletes_only_its_own_unfinished_files(tmp_path: Path) -> None:
    """`raftkv snapshot save` also calls its file so until it is complete."""
    target = open_target(str(tmp_path))
    _put_base(target, 1)
    (tmp_path / "daily").mkdir()
    own, other = tmp_path / GENERATION / "log.00000000.part", tmp_path / "daily" / "backup.db.part"
    for each in (own, other):
        each.touch()
    target.claim()
    assert not own.exists()
    assert other.exists()


def test_what_is_gone_already_does_not_keep_the_rest_from_being_deleted(tmp_path: Path) -> None:
    """A person has deleted a directory since the service listed its files."""
    target = open_target(str(tmp_path))
    for generation in (GENERATION, GENERATION.replace("00Z", "01Z")):
        _put_base(target, 1, generation=generation)
    listed = target.names()
    shutil.rmtree(tmp_path / GENERATION)
    target.delete(listed)
    assert target.names() == []


def test_a_backup_does_not_go_on_without_its_beginning(tmp_path: Path) -> None:
    """Its directory was moved away, deleted, or is on a disk that is no longer mounted. What follows cannot be restored
    alone, and the service would say that all is well."""
    place, away = tmp_path / "target", tmp_path / "away"
    place.mkdir()
    target = open_target(str(place))
    _put_base(target, 1)
    place.rename(away)
    place.mkdir()
    with pytest.raises(TargetError, match=f"{GENERATION} is gone"):
        target.put(_log(2, 2), b"log")
    assert not list(place.iterdir())
    target.put(_log(2, 2, GENERATION.replace("00Z", "01Z")), b"a new one")

    shutil.rmtree(place)
    away.rename(place)
    target.put(_log(2, 2), b"log")
    target.delete(target.names())
    target.put(_log(3, 3), b"what still waited when the rest was too old")


def test_the_store_is_copied_only_while_the_log_goes_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The member may have been made anew, or be of another cluster. Without a majority it gives its store, and says
    nothing about its log. A restore would give the data of the wrong cluster."""
    target = open_target(str(tmp_path))
    service, has_majority = _service(target, 0.01), asyncio.Event()
    service._generation, service._position, service._cluster_id = GENERATION, Position(7, 1, 5), "c"
    base = _generation(1, (7, 1)).bases[0]
    _copies_of_the_store(monkeypatch, base._replace(cluster_id="d"), base)

    async def log(_index: int, _term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        if not has_majority.is_set():
            raise Unavailable("etcdserver: no leader", Code.UNAVAILABLE)
        yield backup_pb2.LogPiece(cluster_id=12, index=7, term=1, state_hash=5, revision=7, time=1)
        await asyncio.sleep(DAY_S)

    async def run() -> None:
        service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))  # type: ignore[assignment]
        reading, copying = asyncio.create_task(service._read_log()), asyncio.create_task(service._take_base())
        await asyncio.sleep(0.3)
        assert read_catalog(target) == []
        has_majority.set()
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            await copying
        reading.cancel()

    asyncio.run(run())
    [found] = read_catalog(target)
    assert found.bases == [base._replace(taken=found.bases[0].taken, name=found.bases[0].name)]


def test_a_backup_by_cron_deletes_what_is_too_old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The copy of a small store is complete before the member has sent the whole log, and so before it says how late
    it is."""
    target, now_s = open_target(str(tmp_path)), int(time.time())
    for index, days in ((1, 9), (2, 8), (3, 2)):
        _put_base(target, index, now_s - days * DAY_S)
    entries = encode_entries([Entry(3, 2), Entry(3, 3)])
    target.put(_log(2, 3), _encode([backup_pb2.LogPiece(index=1, entries=entries, state_hash=5)]))

    async def log(index: int, term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        yield backup_pb2.LogPiece(cluster_id=12, index=index, term=term, state_hash=5)
        yield backup_pb2.LogPiece(cluster_id=12, index=index, entries=encode_entries([Entry(3, index + 1)]))
        await asyncio.sleep(0.5)
        yield backup_pb2.LogPiece(cluster_id=12, index=index + 1, term=3, revision=8, time=now_s)
        await asyncio.sleep(DAY_S)

    _copies_of_the_store(monkeypatch, _generation(1, (4, 1)).bases[0])
    service = _service(target, 0.01)
    service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))  # type: ignore[assignment]
    service._schedule = Schedule(0.01, DAY_S, 7 * DAY_S)
    asyncio.run(service.run(once=True))
    assert [base.last_index for base in read_catalog(target)[0].bases] == [2, 3, 4]


@pytest.mark.parametrize("lost", ["", "log-", ".db"], ids=["everything", "the log behind the copy", "the copy"])
def test_files_that_vanish_are_replaced_by_a_new_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lost: str
) -> None:
    """A rule of the bucket deletes them, or somebody does. Until the next copy, nothing could be restored."""
    target = open_target(str(tmp_path))

    async def log(index: int, term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        yield backup_pb2.LogPiece(cluster_id=12, index=7, term=3, revision=7, time=1)
        entries = encode_entries([Entry(3, 8), Entry(3, 9)])
        yield backup_pb2.LogPiece(cluster_id=12, index=7, term=3, entries=entries)
        while True:
            yield backup_pb2.LogPiece(cluster_id=12, index=9, term=3, revision=8, time=1)
            await asyncio.sleep(0.02)

    async def run() -> None:
        running = asyncio.create_task(service.run())
        await until(lambda: service._health.revision >= 8)
        assert [base.last_index for base in read_catalog(target)[0].bases] == [7]
        target.delete([each for each in target.names() if lost in each])
        await until(lambda: [base for each in read_catalog(target) for base in each.bases if base.last_index == 9])
        running.cancel()

    _copies_of_the_store(monkeypatch, *(_generation(1, (index, 1)).bases[0] for index in (7, 9)))
    for name in ("CHECK_EVERY_S", "STATUS_EVERY_S"):
        monkeypatch.setattr(service_module, name, 0, raising=False)
    service = _service(target, 0.01)
    service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))  # type: ignore[assignment]
    service._schedule = Schedule(0.01, DAY_S, DAY_S)
    asyncio.run(run())


def test_a_full_target_gets_rid_of_what_is_too_old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise it stays full: old files went only when a new copy of the store was complete."""
    target, now_s = open_target(str(tmp_path)), int(time.time())
    for index, days in ((1, 9), (2, 8), (3, 1)):
        _put_base(target, index, now_s - days * DAY_S)
    put = target.put

    def has_little_room(name: str, data: bytes | Path) -> None:
        if len(target.names()) >= 6:
            with target._explained("write to"):  # type: ignore[attr-defined]
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        put(name, data)

    async def run() -> None:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            await service._put(_log(4, 4), b"log")

    monkeypatch.setattr(service_module, "FIRST_PAUSE_S", 0.01)
    monkeypatch.setattr(target, "put", has_little_room)
    service = _service(target)
    service._schedule, service._confirmed = Schedule(1, DAY_S, 7 * DAY_S), Status(now_s, 3, 7)
    asyncio.run(run())
    [found] = read_catalog(target)
    assert [base.last_index for base in found.bases] == [2, 3], "every moment of the last week is still there"
