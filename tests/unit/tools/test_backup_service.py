"""The backup service against a fake member: resuming, writing, merging, snapshots and health."""

from __future__ import annotations

import asyncio
import errno
import json
import os
import socket
import threading
import time
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from bench.harness.ports import free_port
from raftkv.client import Code, Unavailable
from raftkv.pb import backup_pb2
from raftkv.raft.codec.records import decode_entries, encode_entries
from raftkv.raft.types import Entry
from raftkv.tools.backup import logfile
from raftkv.tools.backup import service as service_module
from raftkv.tools.backup.catalog import Base, Status, read_catalog, status_name
from raftkv.tools.backup.errors import BackupError, TargetError, TargetForbidden, TargetFull
from raftkv.tools.backup.health import HEALTHY_S, Health, serving_health
from raftkv.tools.backup.position import Position
from raftkv.tools.backup.service import Schedule, Service
from raftkv.tools.backup.targets import open_target
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.tools.backup_support import (
    DAY_S,
    GENERATION,
    encode_log,
    expired_names,
    log_name,
    make_generation,
    make_service,
    put_base,
    waiting_chunk,
)


async def test_a_wrong_service_clock_does_not_shorten_retention(tmp_path: Path) -> None:
    started_s = int(time.time())
    made = make_generation(1, (10, 1), (50, 5), (90, 12), logs=((11, 160),))
    made.bases[1] = made.bases[1]._replace(taken=0)  # the machine had just started, and did not know the time yet
    assert expired_names([made], 4 * DAY_S) == []

    target = open_target(str(tmp_path))
    for index, taken_s in ((1, started_s - DAY_S), (2, started_s - 60)):
        put_base(target, index, taken_s)
    service = make_service(target)
    service._schedule = service._schedule._replace(keep_s=DAY_S / 2)
    service._own, service._confirmed = GENERATION, Status(started_s, 2, 7)
    with pytest.MonkeyPatch.context() as wrong:
        wrong.setattr(service_module, "time", SimpleNamespace(time=lambda: started_s + 30 * DAY_S))
        await service._delete_expired()
    assert len(read_catalog(target)[0].bases) == 2


async def test_service_resumes_after_the_last_entry_not_after_the_base(tmp_path: Path) -> None:
    """It may have been killed after it took the snapshot, and before it wrote the entries up to there."""
    target = open_target(str(tmp_path))
    put_base(target, 600)
    entries = encode_entries([Entry(2, 499), Entry(3, 500)])
    target.put(log_name(499, 500), encode_log([backup_pb2.LogPiece(index=498, entries=entries)]))
    service = make_service(target)
    await service._resume(read_catalog(target))
    assert service._position == Position(500, 3)


async def test_service_without_log_files_resumes_after_the_first_base(tmp_path: Path) -> None:
    target = open_target(str(tmp_path))
    for index in (400, 600):
        put_base(target, index)
    service = make_service(target)
    await service._resume(read_catalog(target))
    assert service._position == Position(400, 3)


async def test_service_starts_while_another_one_merges_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The file that was the last one is gone when it is read."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    chunks = [backup_pb2.LogPiece(index=at - 1, entries=encode_entries([Entry(1, at)])) for at in (2, 3)]
    target.put(log_name(3, 3), encode_log(chunks[1:]))
    get = target.get

    def merges_first(name: str) -> bytes:
        if name == log_name(3, 3):
            target.put(log_name(2, 3), encode_log(chunks))
            target.delete([name])
        return get(name)

    async def nothing() -> None: ...

    service = make_service(target)
    monkeypatch.setattr(target, "get", merges_first)
    for task in ("_read_log", "_write_log", "_take_bases"):
        monkeypatch.setattr(service, task, nothing)
    running = asyncio.create_task(service.run())
    await until(lambda: service._position.last_index)
    running.cancel()
    assert service._position == Position(3, 1)


async def test_under_load_one_file_is_written_per_interval() -> None:
    """Each file costs a request. Entries that arrive during a write wait for the next one."""
    written: list[str] = []

    class Busy:
        def put(self, name: str, _data: bytes) -> None:
            written.extend([name] * ("/log-" in name))
            arrive()

    def arrive() -> None:
        index = service._position.last_index + 1
        entries = encode_entries([Entry(1, index)])
        service._waiting.append(waiting_chunk(backup_pb2.LogPiece(index=index - 1, entries=entries)))
        service._position = Position(index, 1)

    service = make_service(Busy(), 0.05)
    arrive()
    started_s = time.monotonic()
    task = asyncio.create_task(service._write_log())
    await until(lambda: len(written) >= 3)
    task.cancel()
    assert time.monotonic() - started_s >= 0.14


async def test_a_full_buffer_is_written_before_the_interval_is_over(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise reading stalls until then, and the members compact entries that the backup still needs."""
    written: list[str] = []
    target = SimpleNamespace(put=lambda name, _data: written.append(name))
    service = make_service(target, DAY_S)
    service._generation = GENERATION

    for name in ("MAX_WAITING_BYTES", "MAX_FILE_BYTES"):
        monkeypatch.setattr(service_module, name, 30)
    task = asyncio.create_task(service._write_log())
    async with asyncio.timeout(PATIENCE_S):
        for index in range(1, 10):
            await service._receive(backup_pb2.LogPiece(index=index - 1, entries=encode_entries([Entry(1, index)])))
        await until(lambda: len(written) >= 2)
    task.cancel()


async def _run_once(target: Any, monkeypatch: pytest.MonkeyPatch) -> Service:
    """A run with `--once`. The base snapshot is recent enough, and the member has no entries after it."""
    put_base(target, 1)
    service = make_service(target, DAY_S)
    service._schedule = service._schedule._replace(base_every_s=2 * time.time())

    async def read() -> None:
        await service._receive(backup_pb2.LogPiece(index=1, term=3, revision=7, time=1))

    monkeypatch.setattr(service, "_read_log", read)
    async with asyncio.timeout(PATIENCE_S):
        await service.run(once=True)
    return service


async def test_once_does_not_wait_for_the_write_interval(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    service = await _run_once(open_target(str(tmp_path)), monkeypatch)
    assert service._health.revision == 7


@pytest.mark.parametrize("failures", [1, service_module.MAX_FAILURES_ONCE])
async def test_once_succeeds_only_after_a_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failures: int) -> None:
    """Without the listing, nothing shows that the earlier files are still there."""
    target, fails = open_target(str(tmp_path)), [False] + [True] * failures

    def read(_target: Any) -> Any:
        if fails and fails.pop(0):
            raise TargetError("cannot read the target")
        return read_catalog(target)

    monkeypatch.setattr(service_module, "FIRST_PAUSE_S", 0.01)
    monkeypatch.setattr(service_module, "read_catalog", read)
    with pytest.raises(BackupError, match="cannot be listed") if failures > 1 else nullcontext():
        await _run_once(target, monkeypatch)


async def test_once_writes_the_status_on_a_machine_that_has_just_booted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = open_target(str(tmp_path))
    clock, started_s = time.monotonic, time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: clock() - started_s + 1)
    await _run_once(target, monkeypatch)
    assert read_catalog(target)[0].status.last_index == 1


async def test_no_status_is_written_twice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A bucket may limit the versions of a key. The clock of the service that ran before was ahead."""
    monkeypatch.setattr(service_module, "STATUS_EVERY_S", 0)
    target, ahead_s = open_target(str(tmp_path)), int(time.time()) + DAY_S
    put_base(target, 1)
    target.put(status_name(GENERATION, ahead_s), b"{}")
    service = make_service(target, 0.01)
    await service._find_end()
    task = asyncio.gather(service._write_log(), service._report_written())
    for revision in (7, 8, 9):
        await service._receive(backup_pb2.LogPiece(index=1, term=3, revision=revision, time=1))
        await until(lambda revision=revision: service._health.revision >= revision)
    task.cancel()
    [found] = read_catalog(target)
    assert (len(found.status_files), found.status.revision) == (4, 9)
    await service._delete_expired()
    assert read_catalog(target)[0].status_files == found.status_files[-1:]


@pytest.mark.parametrize("ahead_s", [-60, DAY_S], ids=["not seen yet", "seen, with a clock that is ahead"])
async def test_a_status_supersedes_those_of_another_service(tmp_path: Path, ahead_s: int) -> None:
    """Otherwise it would be deleted as outdated, and the backup would seem to end where the other one stopped."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    service = make_service(target, 0.01)
    await service._find_end()
    target.put(status_name(GENERATION, int(time.time()) + ahead_s), json.dumps(Status(1, 1, 7)._asdict()).encode())
    if ahead_s > 0:
        await service._delete_expired()
    task = asyncio.gather(service._write_log(), service._report_written())
    await service._receive(backup_pb2.LogPiece(index=1, term=3, revision=8, time=1))
    await until(lambda: service._health.revision >= 8)
    task.cancel()
    assert read_catalog(target)[0].status.revision == 8


async def test_a_stalled_backup_is_unhealthy_even_if_a_member_clock_was_ahead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_module, "STATUS_EVERY_S", 0)
    target = open_target(str(tmp_path))
    put_base(target, 8)
    service = make_service(target, 0.01)
    service._generation, service._base_index = GENERATION, 8

    task = asyncio.gather(service._write_log(), service._report_written())
    for revision, clock_s in ((7, time.time() + DAY_S), (8, time.time())):
        chunk = backup_pb2.LogPiece(index=revision, term=1, revision=revision, time=int(clock_s))
        await service._receive(chunk)
        await until(lambda revision=revision: service._health.revision >= revision)
    task.cancel()
    assert read_catalog(target)[0].status.revision == 8
    later_s = time.monotonic() + 300
    monkeypatch.setattr("raftkv.tools.backup.health.time", SimpleNamespace(monotonic=lambda: later_s, time=time.time))
    assert service._health.behind_s > HEALTHY_S


async def test_health_allows_for_a_long_write_interval() -> None:
    def status() -> int:
        try:
            with urllib.request.urlopen(f"http://{address}/health", timeout=PATIENCE_S) as response:
                return int(response.status)
        except urllib.error.HTTPError as rejection:
            with rejection:
                return rejection.code

    health, address = make_service(None, 600)._health, f"127.0.0.1:{free_port()}"
    async with serving_health(health, address):
        for behind_s, expected in ((HEALTHY_S + 550, 200), (HEALTHY_S + 610, 503)):
            health.heartbeat_s = time.monotonic() - behind_s
            assert await asyncio.to_thread(status) == expected


@pytest.mark.parametrize(
    ("address", "family"),
    [
        ("127.0.0.1:2389", socket.AF_INET),
        ("[::1]:2389", socket.AF_INET6),
        ("127.0.0.1:²", None),
        ("127.0.0.1:" + 5000 * "1", None),
    ],
)
async def test_the_address_for_metrics(
    monkeypatch: pytest.MonkeyPatch, address: str, family: socket.AddressFamily | None
) -> None:
    create_server = Mock(side_effect=OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE)))
    monkeypatch.setattr(socket, "create_server", create_server)
    with pytest.raises(BackupError, match="is not an address" if family is None else "Address already in use"):
        await serving_health(Health(), address).__aenter__()
    assert [each.kwargs["family"] for each in create_server.call_args_list] == ([] if family is None else [family])


async def test_a_snapshot_is_taken_even_if_the_clock_was_ahead_at_the_last_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise there is no new snapshot until the clock has caught up, and no old file is deleted."""
    service = make_service(None)
    service._position, service._health.base_s = Position(7, 1), int(time.time()) + 30 * DAY_S
    is_taken = asyncio.Event()

    async def take() -> None:
        is_taken.set()
        await asyncio.sleep(DAY_S)

    monkeypatch.setattr(service, "_take_base", take)
    task = asyncio.create_task(service._take_bases())
    async with asyncio.timeout(PATIENCE_S):
        await is_taken.wait()
    task.cancel()


async def test_once_waits_for_a_snapshot_that_is_due(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a backup run from cron never takes a second snapshot, and deletes nothing."""
    target = open_target(str(tmp_path))
    put_base(target, 1)
    service, ended = make_service(target), []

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
    await service.run(once=True)
    assert ended == ["copy"]


async def test_merging_files_never_loses_an_entry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_module, "MERGE_FILES", 4)
    target = open_target(str(tmp_path))
    service = make_service(target)

    async def write(indexes: range) -> None:
        for index in indexes:
            chunk = backup_pb2.LogPiece(index=index - 1, entries=encode_entries([Entry(1, index)]))
            service._waiting.append(waiting_chunk(chunk))
            assert await service._write_next(1) == 1
            await service._merges.join()
            [made] = read_catalog(target)
            chain = made.chain(0)
            chunks = [chunk for each in chain for chunk in logfile.decode(target.get(each.name), each.name)]
            found = [entry.index for chunk in chunks for entry in decode_entries(chunk.entries)]
            assert found == list(range(1, index + 1)), "nothing is missing after any step"

    merging = asyncio.create_task(service._merge_files())
    await write(range(1, 11))
    merging.cancel()
    [made] = read_catalog(target)
    assert [(each.first, each.last) for each in made.chain(0)] == [(1, 4), (5, 8), (9, 9), (10, 10)]
    assert len(made.logs) == 4


async def test_failed_deletions_do_not_stop_the_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """S3 credentials without delete permission are common: they protect old backups."""

    def rejects(_names: list[str]) -> None:
        raise TargetError("cannot delete from s3://backups: AccessDenied")

    monkeypatch.setattr(service_module, "MERGE_FILES", 4)
    target = open_target(str(tmp_path))
    monkeypatch.setattr(target, "delete", rejects)
    service = make_service(target)
    service._failures_left = 1  # nor do they end a run with --once
    merging = asyncio.create_task(service._merge_files())
    async with asyncio.timeout(PATIENCE_S):
        for index in range(1, 10):
            chunk = backup_pb2.LogPiece(index=index - 1, entries=encode_entries([Entry(1, index)]))
            service._waiting.append(waiting_chunk(chunk))
            await service._write_next(1)
            await service._merges.join()
    merging.cancel()
    assert read_catalog(target)[0].chain(0)[-1].last == 9
    assert service._health.failures == 2


def _serve_snapshots(monkeypatch: pytest.MonkeyPatch, *copies: Base) -> None:
    """The snapshots that the service gets from a member, in order. The last one repeats."""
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


async def test_a_missing_work_directory_does_not_stop_the_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log is still backed up, and the snapshot is taken once the directory exists."""
    (tmp_path / "target").mkdir()
    target, work_dir = open_target(str(tmp_path / "target")), tmp_path / "work"
    service = Service(make_service(target)._client, target, Schedule(1, 1, 1), Health(), work_dir)
    service._generation, service._position, service._cluster_id = GENERATION, Position(7, 1), "c"
    service._follows.set()
    _serve_snapshots(monkeypatch, make_generation(1, (7, 1)).bases[0])

    task = asyncio.create_task(service._take_base())
    async with asyncio.timeout(PATIENCE_S):
        while not service._health.failures:
            assert not task.done() or task.result()
            await asyncio.sleep(0.01)
        work_dir.mkdir()
        await task
    assert read_catalog(target)[0].bases[0].last_index == 7


async def test_a_snapshot_is_taken_only_while_the_log_is_streaming(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member may have been recreated, or belong to another cluster. Without a quorum it still serves a snapshot,
    but not its log. A restore would then give the data of the wrong cluster."""
    target = open_target(str(tmp_path))
    service, has_quorum = make_service(target, 0.01), asyncio.Event()
    service._generation, service._position, service._cluster_id = GENERATION, Position(7, 1, 5), "c"
    base = make_generation(1, (7, 1)).bases[0]
    _serve_snapshots(monkeypatch, base._replace(cluster_id="d"), base)

    async def log(_index: int, _term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        if not has_quorum.is_set():
            raise Unavailable("etcdserver: no leader", Code.UNAVAILABLE)
        yield backup_pb2.LogPiece(cluster_id=12, index=7, term=1, state_hash=5, revision=7, time=1)
        await asyncio.sleep(DAY_S)

    service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))
    reading, copying = asyncio.create_task(service._read_log()), asyncio.create_task(service._take_base())
    await asyncio.sleep(0.3)
    assert read_catalog(target) == []
    has_quorum.set()
    async with asyncio.timeout(PATIENCE_S):
        await copying
    reading.cancel()
    [found] = read_catalog(target)
    assert found.bases == [base._replace(taken=found.bases[0].taken, name=found.bases[0].name)]


async def test_once_deletes_expired_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The snapshot of a small store is complete before the first heartbeat, which carries the member's clock."""
    target, now_s = open_target(str(tmp_path)), int(time.time())
    for index, days in ((1, 9), (2, 8), (3, 2)):
        put_base(target, index, now_s - days * DAY_S)
    entries = encode_entries([Entry(3, 2), Entry(3, 3)])
    target.put(log_name(2, 3), encode_log([backup_pb2.LogPiece(index=1, entries=entries, state_hash=5)]))

    async def log(index: int, term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        yield backup_pb2.LogPiece(cluster_id=12, index=index, term=term, state_hash=5)
        yield backup_pb2.LogPiece(cluster_id=12, index=index, entries=encode_entries([Entry(3, index + 1)]))
        await asyncio.sleep(0.5)
        yield backup_pb2.LogPiece(cluster_id=12, index=index + 1, term=3, revision=8, time=now_s)
        await asyncio.sleep(DAY_S)

    _serve_snapshots(monkeypatch, make_generation(1, (4, 1)).bases[0])
    service = make_service(target, 0.01)
    service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))
    service._schedule = Schedule(0.01, DAY_S, 7 * DAY_S)
    await service.run(once=True)
    assert [base.last_index for base in read_catalog(target)[0].bases] == [2, 3, 4]


def _service_with_a_due_base(target: Any, monkeypatch: pytest.MonkeyPatch) -> Service:
    """The target has the bases 1, which has expired, and 2. The service takes base 3."""
    now_s = int(time.time())
    for index in (1, 2):
        put_base(target, index, now_s - (10 - index) * DAY_S)
    entries = encode_entries([Entry(3, 2), Entry(3, 3)])
    target.put(log_name(2, 3), encode_log([backup_pb2.LogPiece(index=1, entries=entries, state_hash=5)]))

    async def log(index: int, term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        yield backup_pb2.LogPiece(cluster_id=12, index=index, term=term, state_hash=5, revision=8, time=now_s)
        await asyncio.sleep(DAY_S)

    _serve_snapshots(monkeypatch, make_generation(1, (3, 1)).bases[0])
    service = make_service(target, 0.01)
    service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))
    service._schedule = Schedule(0.01, DAY_S, 7 * DAY_S)
    return service


@pytest.mark.parametrize("fault", ["an error", "other bytes"])
async def test_a_base_that_cannot_be_read_back_does_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    def chunks(_name: str) -> Iterator[bytes]:
        if fault == "an error":
            raise TargetError("cannot read")
        yield b"other"

    target = open_target(str(tmp_path))
    monkeypatch.setattr(target, "chunks", chunks)
    with pytest.raises(BackupError, match=r"cannot read back .* does not count as a backup\. Repair the target"):
        await _service_with_a_due_base(target, monkeypatch).run(once=True)
    [found] = read_catalog(target)
    assert found.bases[-1].last_index == found.stores[-1][0] == 2
    assert found.can_restore(3)


@pytest.mark.parametrize(
    ("failures", "uploads"),
    [([TargetError("not yet")], 1), ([TargetError("lost")] * 2, 2)],
    ids=["it appears late", "it is lost once"],
)
async def test_reading_back_does_not_stop_a_working_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failures: list[TargetError], uploads: int
) -> None:
    target = open_target(str(tmp_path))
    service = _service_with_a_due_base(target, monkeypatch)
    put, chunks, left = Mock(wraps=target.put), target.chunks, list(failures)

    def read(name: str) -> Iterator[bytes]:
        if left and name.endswith("3-00000000.db"):
            raise left.pop()
        return chunks(name)

    monkeypatch.setattr(target, "put", put)
    monkeypatch.setattr(target, "chunks", read)
    await service.run(once=True)
    assert [base.last_index for base in read_catalog(target)[0].bases] == [2, 3]
    assert sum(each.args[0].endswith(".db") for each in put.call_args_list) == uploads
    assert not service._health.has_unchecked_base


async def test_a_target_that_forbids_reading_gets_new_bases_and_keeps_the_old_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = open_target(str(tmp_path))
    service = _service_with_a_due_base(target, monkeypatch)
    monkeypatch.setattr(target, "chunks", Mock(side_effect=TargetForbidden("AccessDenied")))
    with pytest.raises(BackupError, match=r"old files are kept, .*2-00000000.db.* cannot be read: AccessDenied"):
        await service.run(once=True)
    assert [base.last_index for base in read_catalog(target)[0].bases] == [1, 2, 3]
    assert service._health.has_unchecked_base
    assert not service._health.is_healthy


async def test_unreadable_bases_are_retried_ever_less_often(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Otherwise snapshots would load the cluster all the time, and fill a bucket that locks its objects."""
    service, sleep = make_service(open_target(str(tmp_path))), AsyncMock()
    service._schedule = Schedule(1, 10, 10)
    monkeypatch.setattr(service_module, "read_back", Mock(side_effect=TargetError("cannot read")))
    monkeypatch.setattr(asyncio, "sleep", sleep)
    for _ in range(6):
        assert not await service._reads_back(make_generation(1, (7, 1)).bases[0])
    assert [each.args[0] for each in sleep.call_args_list] == [1, 2, 4, 8, 10, 10]


async def test_the_service_reports_the_remedy_of_a_failure() -> None:
    service = make_service(SimpleNamespace(put=Mock(side_effect=TargetError("it failed", "Do this"))))
    service._failures_left = 1
    with pytest.raises(BackupError, match="Do this"):
        await service._put(log_name(1, 1), b"log")


@pytest.mark.parametrize("lost", ["", "log-", ".db"], ids=["everything", "the log after the base", "the base"])
async def test_missing_files_trigger_a_new_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lost: str) -> None:
    """A lifecycle rule or an operator deletes them. Until the next snapshot, nothing could be restored."""
    target = open_target(str(tmp_path))

    async def log(index: int, term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        yield backup_pb2.LogPiece(cluster_id=12, index=7, term=3, revision=7, time=1)
        entries = encode_entries([Entry(3, 8), Entry(3, 9)])
        yield backup_pb2.LogPiece(cluster_id=12, index=7, term=3, entries=entries)
        while True:
            yield backup_pb2.LogPiece(cluster_id=12, index=9, term=3, revision=8, time=1)
            await asyncio.sleep(0.02)

    _serve_snapshots(monkeypatch, *(make_generation(1, (index, 1)).bases[0] for index in (7, 9)))
    for name in ("CHECK_EVERY_S", "STATUS_EVERY_S"):
        monkeypatch.setattr(service_module, name, 0)
    service = make_service(target, 0.01)
    service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))
    service._schedule = Schedule(0.01, DAY_S, DAY_S)
    running = asyncio.create_task(service.run())
    await until(lambda: service._health.revision >= 8)
    assert [base.last_index for base in read_catalog(target)[0].bases] == [7]
    target.delete([each for each in target.names() if lost in each])
    await until(lambda: [base for each in read_catalog(target) for base in each.bases if base.last_index == 9])
    running.cancel()


@pytest.mark.parametrize("slow", ["listing", "deleting", "merged file", "/status-", ".db", "no space"])
async def test_no_slow_operation_delays_the_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, slow: str) -> None:
    target, is_stuck, is_released = open_target(str(tmp_path)), threading.Event(), threading.Event()
    logs: list[str] = []

    def wait_if(condition: bool) -> None:
        if condition and logs:
            is_stuck.set()
            is_released.wait()

    class Slow:
        claim, get, chunks = target.claim, target.get, target.chunks

        def names(self) -> list[str]:
            wait_if(slow in ("listing", "no space"))
            return target.names()

        def delete(self, names: list[str]) -> None:
            wait_if(slow == "deleting")
            target.delete(names)

        def put(self, name: str, data: bytes | Path) -> None:
            is_log = "/log-" in name
            is_merged = is_log and bool(logs) and name[:-21] <= logs[-1][:-21]
            wait_if(slow in name or (is_merged and slow == "merged file"))
            if slow == "no space" and logs and not is_stuck.is_set():
                raise TargetFull("full")
            target.put(name, data)
            if is_log and not is_merged:
                logs.append(name)

    async def log(index: int, _term: int) -> AsyncIterator[backup_pb2.LogPiece]:
        index = index or 7
        while True:
            yield backup_pb2.LogPiece(cluster_id=12, index=index, term=3, revision=index, time=1)
            yield backup_pb2.LogPiece(cluster_id=12, index=index, term=3, entries=encode_entries([Entry(3, index + 1)]))
            index += 1
            await asyncio.sleep(0.005)

    _serve_snapshots(monkeypatch, make_generation(1, (8, 1)).bases[0])
    for name, value in (("CHECK_EVERY_S", 0), ("STATUS_EVERY_S", 0), ("MERGE_FILES", 2)):
        monkeypatch.setattr(service_module, name, value)
    service = make_service(Slow(), 0.005)
    service._client = SimpleNamespace(maintenance=SimpleNamespace(log=log))
    service._schedule = Schedule(0.005, DAY_S, DAY_S)
    running = asyncio.create_task(service.run())
    try:
        await until(is_stuck.is_set)
        before = len(logs)
        await until(lambda: len(logs) >= before + 10)
    finally:
        running.cancel()
        is_released.set()


@pytest.mark.parametrize("once", [False, True])
async def test_a_full_target_deletes_expired_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, once: bool) -> None:
    """Otherwise it stays full, because files normally expire only after a new snapshot was written."""
    target, now_s = open_target(str(tmp_path)), int(time.time())
    for index, days in ((1, 9), (2, 8), (3, 1)):
        put_base(target, index, now_s - days * DAY_S)
    put = target.put

    def put_if_space(name: str, data: bytes | Path) -> None:
        if len(target.names()) >= 6:
            with target._explained("write to"):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        put(name, data)

    monkeypatch.setattr(service_module, "FIRST_PAUSE_S", 0.01)
    monkeypatch.setattr(target, "put", put_if_space)
    service = make_service(target)
    service._schedule, service._confirmed = Schedule(1, DAY_S, 7 * DAY_S), Status(now_s, 3, 7)
    service._own, service._failures_left = GENERATION, 2 if once else None
    expiring = asyncio.create_task(service._expire_when_full())
    async with asyncio.timeout(PATIENCE_S):
        await service._put(log_name(4, 4), b"log")
    await until(lambda: not service._is_full.is_set())
    expiring.cancel()
    [found] = read_catalog(target)
    assert [base.last_index for base in found.bases] == [2, 3], "the last week can still be restored"


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this kernel has no IPv6")
@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]"])
async def test_a_wildcard_serves_both_families(wildcard):
    port = free_port()
    async with serving_health(Health(), f"{wildcard}:{port}"), asyncio.timeout(PATIENCE_S):
        for host in ("127.0.0.1", "::1"):
            page, client = await asyncio.open_connection(host, port)
            with closing(client):
                client.write(b"GET /metrics HTTP/1.0\r\n\r\n")
                assert (await page.read()).split()[1] == b"200"
