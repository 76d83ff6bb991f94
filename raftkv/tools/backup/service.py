"""Streams the Raft log from a member and writes it to a target every second, with periodic base snapshots.

These tasks share the state of one Service. The first two never wait for the others, however slow the target is:

    _read_log          appends received entries to `_waiting`; starts a new generation unless they continue the backup
    _write_log         writes the waiting entries as one file
    _report_written    writes a status file, and updates the metrics
    _merge_files       merges small files into larger ones
    _take_bases        takes a snapshot for each new generation and every `base_every_s`, then deletes expired files
    _expire_when_full  deletes expired files (expiry.py) if a write finds no space
    run                checks that no file is missing, and deletes expired files

Another task may run restore drills (drill.py).

Every failure is retried indefinitely. While the target is unavailable, entries wait in memory up to MAX_WAITING_BYTES.
Then reading stops. When the target is back, the log may have a gap, and a new generation starts.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial, reduce
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from raftkv.client import Code, EtcdError, PermissionDenied, Refused
from raftkv.raft.codec.records import WireError, decode_entries
from raftkv.storage.backend.errors import BackendError
from raftkv.system.unnamed_file import unnamed_file
from raftkv.tools.backup import logfile
from raftkv.tools.backup.bases import describe, encrypted, read_back, take_store
from raftkv.tools.backup.catalog import Generation, Status, last_states, read_catalog, restorable, status_name
from raftkv.tools.backup.errors import BackupError, CorruptBackup, TargetError, TargetForbidden, TargetFull
from raftkv.tools.backup.expiry import Expiry
from raftkv.tools.backup.position import Position, has_entry, has_state, open_log, position_after
from raftkv.tools.backup.targets.names import generation_name, started_s
from raftkv.tools.backup.terms import mark_name, marks_of
from raftkv.tools.backup.tracing import trace

if TYPE_CHECKING:
    from raftkv.client import AsyncClient
    from raftkv.pb import backup_pb2
    from raftkv.state.apply.lineage import TermStart
    from raftkv.storage.encryption import Recipients
    from raftkv.tools.backup.catalog import Base
    from raftkv.tools.backup.health import Health
    from raftkv.tools.backup.targets import Target

_log = logging.getLogger(__name__)

T = TypeVar("T")

MAX_WAITING_BYTES: Final = 256 << 20
MAX_FILE_BYTES: Final = 64 << 20
"""Uncompressed."""
MERGE_BYTES: Final = 8 << 20
MERGE_FILES: Final = 300
"""When the small files have reached either limit, they are merged into one."""
MAX_PENDING_MERGES: Final = 2
"""Their entries wait in memory. Further files stay small."""
STATUS_EVERY_S: Final = 30.0
CHECK_EVERY_S: Final = 300.0
"""How often the service checks that its files are still there, and deletes those that are too old."""
FIRST_PAUSE_S: Final = 1.0
MAX_PAUSE_S: Final = 30.0
REPORT_EVERY_S: Final = 60.0
MAX_FAILURES_ONCE: Final = 5
_GAP: Final = (Code.OUT_OF_RANGE, Code.FAILED_PRECONDITION)


class Schedule(NamedTuple):
    write_every_s: float
    base_every_s: float
    keep_s: float
    """The retention period for point-in-time recovery."""


class _Chunk(NamedTuple):
    generation: str
    summary: logfile.Summary
    chunk: backup_pb2.LogPiece


class _Written(NamedTuple):
    name: str
    chunks: list[_Chunk]


class _Heartbeat(NamedTuple):
    generation: str
    status: Status
    arrived_s: float


def _marks_in(each: _Chunk) -> Iterable[TermStart]:
    before, after = each.summary.before, each.summary.after
    is_plain = before.term == after.term and before.batch  # nearly always, and then nothing is decoded
    return () if is_plain else marks_of(before, decode_entries(each.chunk.entries))


class Service:
    def __init__(
        self,
        client: AsyncClient,
        target: Target,
        schedule: Schedule,
        health: Health,
        work_dir: Path | None = None,
        recipients: Recipients = (),
    ) -> None:
        """`work_dir`: scratch space for snapshots. `recipients`: the public keys to encrypt to."""
        self._client = client
        self._target = target
        self._schedule = schedule
        self._health = health
        health.every_s, health.target = schedule.write_every_s, str(target)
        self._work_dir = work_dir
        self._recipients = recipients
        self._cluster_id = ""
        """Empty until a manifest or the log stream provides it."""
        self._generation = ""
        """The generation to which new entries are added."""
        self._own = ""
        """The last generation of this service that has a base. Files expire in it, and in those that it continues."""
        self._expiry = Expiry(target)
        self._has_surveyed = False
        """Whether the other generations were compared with `_own` since its last base."""
        self._started_s = 0
        """When the newest generation started."""
        self._origin = 0
        """The state hash at which that generation started."""
        self._min_base_index = 0
        """The next base must include this entry."""
        self._position = Position()
        """After the last entry that was read."""
        self._streams = 0
        """How many log streams have closed."""
        self._progress = asyncio.Event()
        """Set when entries were read or written, or the stream has closed."""
        self._follows = asyncio.Event()
        """Set while a member streams a log that continues this backup."""
        self._rejections = 0
        """How many members in a row did not have that position."""
        self._waiting: list[_Chunk] = []
        """Not written yet. Bounded by MAX_WAITING_BYTES."""
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()
        self._has_full_file = asyncio.Event()
        """Set when enough entries are waiting to fill a file."""
        self._confirmed = Status()
        """The last heartbeat of the stream (a chunk without entries). It is backed up once `_waiting` is empty."""
        self._heartbeat_s = 0.0
        """When that heartbeat arrived."""
        self._has_heartbeat = asyncio.Event()
        """Set by the first heartbeat."""
        self._base_index = -1
        """The index of the last base in `_generation`; -1 if there is none yet."""
        self._base_due = asyncio.Event()
        self._read_back_pause_s = FIRST_PAUSE_S
        """Doubles up to `base_every_s`: each new base loads the cluster, and a bucket may keep the failed ones."""
        self._snapshotting = asyncio.Lock()
        """Held while a base snapshot is taken."""
        self._small: list[_Written] = []
        """Files of `_generation` that will be merged."""
        self._merges: asyncio.Queue[list[_Written]] = asyncio.Queue(MAX_PENDING_MERGES)
        self._written = _Heartbeat("", Status(), 0.0)
        """The last heartbeat whose entries are all in the target."""
        self._has_written = asyncio.Event()
        """Set when `_written` is replaced."""
        self._status_number = 0
        """The highest that was written, or seen in the target."""
        self._is_complete = asyncio.Event()
        """Set once `_generation` has a base, and has caught up."""
        self._is_full = asyncio.Event()
        self._expiring = asyncio.Lock()
        """Held while the target is listed for a check or for expiry, and while expired files are deleted."""
        self._failures_left: int | None = None
        """The service gives up after this many more failures; None: never."""
        self._failing_since: dict[str, float] = {}
        """Each operation that is currently failing -> when that was last logged."""

    async def run(self, *, once: bool = False, drills: Callable[[], Coroutine[Any, Any, None]] | None = None) -> None:
        """Runs indefinitely, or with `once` until the backup has caught up. `drills` is started when it has caught
        up. Raises BackupError if the target or the cluster cannot be used."""
        if once:
            self._failures_left = MAX_FAILURES_ONCE
            self._schedule = self._schedule._replace(write_every_s=min(self._schedule.write_every_s, FIRST_PAUSE_S))
        await asyncio.to_thread(self._target.claim)
        await self._find_end()
        jobs = (
            self._read_log,
            self._write_log,
            self._report_written,
            self._merge_files,
            self._take_bases,
            self._expire_when_full,
        )
        try:
            async with asyncio.TaskGroup() as tasks:
                running = [tasks.create_task(each()) for each in jobs]
                await self._check_files()
                if once:
                    await self._merges.join()
                    await self._snapshotting.acquire()  # a snapshot that is due has started by now
                    for task in running:
                        task.cancel()
                    if self._expiry.blocked is not None:
                        raise self._expiry.blocked
                    return
                if drills is not None:
                    tasks.create_task(drills())
                while True:
                    await asyncio.sleep(CHECK_EVERY_S)
                    await self._check_files()
        except* BackupError as failures:
            failure = failures.exceptions[0]
        raise failure  # Debian 12's Python would wrap it in a group again if it were raised in the handler

    async def _find_end(self) -> None:
        while True:
            generations = await self._until_done("read the target", lambda: read_catalog(self._target))
            try:
                await self._resume(generations)
            except TargetError as failure:  # perhaps another service has merged that file into a larger one
                self._failed("read the end of the log", failure.text)
                await asyncio.sleep(FIRST_PAUSE_S)
            else:
                self._recovered("read the end of the log")
                return

    async def _resume(self, generations: list[Generation]) -> None:
        """Resume where the newest generation ends. Raises TargetError."""
        self._note_statuses(generations)
        if generations:
            self._started_s = started_s(generations[-1].name)
            self._health.verified_s = max(each.status.verified for each in generations)
        found = [each for each in restorable(generations) if self._health.cluster_id in ("", each.cluster_id)]
        if not found:
            return
        newest = found[-1]
        first, base = newest.bases[0], newest.bases[-1]
        self._cluster_id, self._own = base.cluster_id, newest.name
        if newest.is_format_1:
            return  # it may mix two histories already
        position = first.position
        if newest.logs:
            # Even if the last base is newer: the points in time before it need the entries.
            name = max(newest.logs, key=lambda each: each.last).name
            try:
                data = await asyncio.to_thread(self._target.get, name)
                position = logfile.summary_of(data, name).after
            except CorruptBackup as error:
                _log.error("last backup file is corrupt, starting a new history", extra={"kv": {"error": str(error)}})
                return
        self._generation, self._position, self._base_index = newest.name, position, base.last_index
        self._origin, self._health.base_s = base.origin, base.taken
        if base.recipients and base.terms is None:
            self._health.base_s = 0  # only a new base can show its terms without the key
        if base.recipients != self._recipients:
            self._change_keys(base)

    def _change_keys(self, base: Base) -> None:
        """Continue the log in a new generation, because the newest base has other keys. The service that took it may
        still be running. In one directory, the two would replace each other's files, and a restore would need both
        keys."""
        keys = {"before": base.encrypted_to or "unencrypted", "now": " ".join(self._recipients) or "unencrypted"}
        _log.warning("backup encryption keys changed", extra={"kv": keys})
        self._name_generation(follows=self._generation)
        self._min_base_index = max(self._position.last_index, base.last_index)

    # --- reading ------------------------------------------------------------------------------------------------------

    async def _read_log(self) -> None:
        if not self._generation:
            self._begin_generation()
        while True:
            try:
                await self._follow()
                continue
            except PermissionDenied as rejection:
                self._failed("read the log", f"{rejection}. With authentication enabled, only root may read it")
            except Refused as rejection:
                if rejection.code is Code.UNIMPLEMENTED:
                    raise BackupError("this server is etcd, which cannot be backed up this way") from None
                if rejection.code in _GAP and self._position.last_index:
                    self._rejections += 1
                    if self._rejections < len(self._client.endpoints):
                        continue  # the log of another member may reach back further
                    _log.warning("backup needs a new base snapshot", extra={"kv": {"reason": str(rejection)}})
                    self._begin_generation()
                    continue
                self._failed("read the log", str(rejection))
            except (EtcdError, WireError) as failure:
                self._failed("read the log", str(failure))
            finally:
                self._follows.clear()
                self._streams += 1
                self._progress.set()
            await asyncio.sleep(FIRST_PAUSE_S)

    async def _follow(self) -> None:
        """Read one log stream. Returns if it needs a new generation. Raises EtcdError, WireError."""
        async with open_log(self._client, self._position.last_index, self._position.term) as chunks:
            first = await anext(chunks)
            if not await self._is_same_cluster(f"{first.cluster_id:x}"):
                return
            if self._position.last_index and not await self._continues(position_after(first)):
                reason = (
                    "the cluster was recreated or restored, or can no longer show that its log continues the backup"
                )
                _log.warning("backup needs a new base snapshot", extra={"kv": {"reason": reason}})
                self._begin_generation()
                return
            self._recovered("read the log")
            self._rejections = 0
            self._follows.set()
            await self._receive(first)
            async for chunk in chunks:
                await self._receive(chunk)

    async def _continues(self, theirs: Position) -> bool:
        """Whether the member's history is proven to be the backup's. `theirs`: its position at the backup's end."""
        if self._position.contradicts(theirs):
            return False
        # The entry is the better proof: the state hash does not cover users and leases.
        is_same = await has_entry(self._client, self._position)
        return bool(self._position.state_hash and theirs.state_hash) if is_same is None else is_same

    def _begin_generation(self) -> None:
        self._name_generation()
        self._position, self._rejections = Position(), 0
        self._confirmed, self._heartbeat_s = Status(), 0.0

    def _name_generation(self, follows: str = "") -> None:
        """Add further entries to a new generation. Names sort by time, even if the clock was set back."""
        self._started_s = max(int(time.time()), self._started_s + 1)
        self._generation, self._base_index = generation_name(self._started_s, follows), -1
        self._is_complete.clear()

    async def _is_same_cluster(self, cluster_id: str) -> bool:
        """If not, switch to a generation of that cluster. A restore with a new token changes the id."""
        before, is_first = self._cluster_id, not self._health.cluster_id
        self._cluster_id = self._health.cluster_id = cluster_id
        if before in ("", cluster_id):
            return True
        _log.warning("backup target has another cluster's history", extra={"kv": {"its": before, "own": cluster_id}})
        self._own, self._min_base_index = "", 0
        self._begin_generation()
        if is_first:
            await self._find_end()  # the target may have an earlier one of this cluster too
        return False

    async def _receive(self, chunk: backup_pb2.LogPiece) -> None:
        after = position_after(chunk)
        if chunk.entries:
            await self._has_capacity.wait()
            summary = logfile.Summary(self._origin, self._position, after, chunk.revision, chunk.time)
            self._waiting.append(_Chunk(self._generation, summary, chunk))
            self._position = after
            self._count_waiting(len(chunk.entries))
            return
        if not self._position.last_index:
            self._position, self._min_base_index, self._origin = after, after.last_index, after.state_hash
        if self._base_index < 0:
            self._base_due.set()
        if chunk.revision:  # else more entries follow
            self._confirmed, self._heartbeat_s = Status(chunk.time, chunk.index, chunk.revision), time.monotonic()
            self._has_heartbeat.set()

    def _count_waiting(self, more_bytes: int) -> None:
        self._progress.set()
        self._health.waiting_bytes += more_bytes
        if self._health.waiting_bytes < MAX_FILE_BYTES:
            self._has_full_file.clear()
        else:
            self._has_full_file.set()
        if self._health.waiting_bytes < MAX_WAITING_BYTES:
            self._has_capacity.set()
        else:
            self._has_capacity.clear()

    # --- writing ------------------------------------------------------------------------------------------------------

    async def _write_log(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._schedule.write_every_s):
                    await self._has_full_file.wait()
            # Entries that arrive meanwhile wait for the next round, because each file costs a request.
            heartbeat, left = _Heartbeat(self._generation, self._confirmed, self._heartbeat_s), len(self._waiting)
            while left > 0:
                left -= await self._write_next(left)
            self._written = heartbeat
            self._has_written.set()

    async def _report_written(self) -> None:
        status_s, reported = 0.0, ""
        while True:
            await self._has_written.wait()
            self._has_written.clear()
            generation, status, arrived_s = self._written
            if arrived_s <= self._health.heartbeat_s or not self._has_base(generation):
                continue
            if generation != reported or time.monotonic() - status_s >= STATUS_EVERY_S:
                status_s, reported = time.monotonic(), generation
                body = json.dumps(status._replace(verified=self._health.verified_s)._asdict()).encode()
                # The time keeps two services in step. The numbers still rise if a clock is set back.
                self._status_number = max(int(time.time()), self._status_number + 1)
                await self._put(status_name(generation, self._status_number), body, "write the status")
            if self._has_base(generation):
                self._health.confirmed_s, self._health.revision = status.confirmed, status.revision
                self._health.heartbeat_s = arrived_s
                self._is_complete.set()

    def _note_statuses(self, generations: list[Generation]) -> None:
        numbers = (number for each in generations for number, _ in each.status_files[-1:])
        self._status_number = max([self._status_number, *numbers])

    def _has_base(self, generation: str) -> bool:
        """Whether this is the current generation, and it needs no new base."""
        return generation == self._generation and self._base_index >= 0

    async def _write_next(self, limit: int) -> int:
        """Write up to `limit` waiting chunks of one generation as one file. Returns how many."""
        generation, size_bytes = self._waiting[0].generation, 0
        chunks: list[_Chunk] = []
        for each in self._waiting[:limit]:
            if each.generation != generation or (chunks and size_bytes + len(each.chunk.entries) > MAX_FILE_BYTES):
                break
            chunks.append(each)
            size_bytes += len(each.chunk.entries)
        for mark in (mark for each in chunks for mark in _marks_in(each)):
            await self._put(mark_name(generation, mark), b"")
        written = await self._write_file(chunks)
        del self._waiting[: len(chunks)]
        self._count_waiting(-size_bytes)
        if self._small and not self._small[0].name.startswith(generation):
            self._small.clear()
        self._small.append(written)
        small_bytes = sum(len(each.chunk.entries) for file in self._small for each in file.chunks)
        if len(self._small) >= MERGE_FILES or small_bytes >= MERGE_BYTES:
            if len(self._small) > 1 and not self._merges.full():
                self._merges.put_nowait(self._small)
            self._small = []
        return len(chunks)

    async def _write_file(self, chunks: list[_Chunk]) -> _Written:
        summary = reduce(logfile.Summary.followed_by, (each.summary for each in chunks))
        name = f"{chunks[0].generation}/log-{summary.before.last_index + 1:020}-{summary.after.last_index:020}"
        await self._put(
            name, await asyncio.to_thread(logfile.encode, summary, [each.chunk for each in chunks], self._recipients)
        )
        return _Written(name, chunks)

    async def _merge_files(self) -> None:
        """Write each merged file before deleting the small ones."""
        while True:
            small = await self._merges.get()
            merged = await self._write_file([chunk for each in small for chunk in each.chunks])
            names = [each.name for each in small if each.name != merged.name]
            del small, merged  # the next merge may be minutes away
            await self._once("delete merged files", partial(self._target.delete, names))
            self._merges.task_done()

    async def _put(self, name: str, data: bytes | Path, what: str = "write to the target") -> None:
        await self._until_done(what, lambda: self._target.put(name, data))
        self._health.written_bytes += len(data) if isinstance(data, bytes) else data.stat().st_size

    # --- base snapshots -----------------------------------------------------------------------------------------------

    async def _take_bases(self) -> None:
        while True:
            every_s = self._schedule.base_every_s
            left_s = self._health.base_s + every_s - time.time()  # more than every_s if the clock was set back
            with suppress(TimeoutError):
                async with asyncio.timeout(min(max(0.0, left_s), every_s)):
                    await self._base_due.wait()
            if self._position.last_index:
                async with self._snapshotting:
                    await self._take_base()
                    self._base_due.clear()
                    await self._has_heartbeat.wait()  # expiry also depends on the members' clock
                    await self._delete_expired()
            else:
                await asyncio.sleep(FIRST_PAUSE_S)

    async def _take_base(self) -> None:
        while (base := await self._upload_snapshot()) is None:
            await asyncio.sleep(FIRST_PAUSE_S)
        await self._put(base.manifest_name, json.dumps(base._asdict()).encode())
        if base.name.partition("/")[0] == self._generation:
            self._base_index, self._own = base.last_index, self._generation
        self._has_surveyed = False
        self._expiry.forget()
        self._health.base_s = base.taken
        fields = {"revision": base.revision, "size_bytes": base.size_bytes, "target": str(self._target)}
        _log.info("saved base snapshot", extra={"kv": fields})

    async def _upload_snapshot(self) -> Base | None:
        """Take a snapshot, upload it and read it back. None if it must be retried."""
        while not self._follows.is_set():
            await self._follows.wait()
        generation, stream, read_index = self._generation, self._streams, self._position.last_index
        taken_s = int(time.time())
        try:
            with unnamed_file(self._work_dir) as path, unnamed_file(self._work_dir) as ciphertext:
                await take_store(self._client, path)
                base = await asyncio.to_thread(describe, path, generation, taken_s)
                base = base._replace(origin=self._origin)
                reason = await self._mismatch(base, read_index) or await self._log_up_to(base, stream)
                if not reason:
                    self._recovered("take a snapshot")
                    if self._recipients:
                        base = await asyncio.to_thread(encrypted, base, path, ciphertext, self._recipients)
                    stored = ciphertext if self._recipients else path
                    await self._put(base.name, stored)
                    return base if await self._reads_back(base) else None
        except (EtcdError, BackendError, OSError) as failure:
            reason = str(failure)
        self._failed("take a snapshot", reason)
        return None

    async def _reads_back(self, base: Base) -> bool:
        """Whether this base may get its manifest. If not, it is deleted."""
        what = "read back the new snapshot"
        for is_last in (False, True):  # a server may show a new object late
            try:
                await asyncio.to_thread(read_back, self._target, base)
            except TargetForbidden as rejection:
                # A host that can write backups but not read them must still get them.
                fields = {"reason": rejection.text, "remedy": "allow it, or no old file will expire"}
                _log.warning("base snapshot may not be read back, so it is unchecked", extra={"kv": fields})
                self._health.has_unchecked_base = True
            except BackupError as failure:
                if is_last or self._failures_left == 1:
                    await self._once("delete an unreadable snapshot", partial(self._target.delete, [base.name]))
                hint = failure.hint or "Repair the target, or back up to another one"
                self._failed(what, f"{failure.text}. It does not count as a backup. {hint}")
                if not is_last:
                    await asyncio.sleep(self._read_back_pause_s)
                    self._read_back_pause_s = min(2 * self._read_back_pause_s, self._schedule.base_every_s)
                continue
            self._read_back_pause_s = FIRST_PAUSE_S
            self._recovered(what)
            return True
        return False

    async def _mismatch(self, base: Base, read_index: int) -> str:
        """Why this snapshot does not belong to the backup; empty if it does. Any member serves a snapshot, even one of
        a recreated cluster or without a quorum. `read_index`: the last entry that was read before it was requested."""
        if base.cluster_id != self._cluster_id:
            return f"the member belongs to cluster {base.cluster_id}, not to {self._cluster_id}"
        if await has_state(self._client, self._position) is False:
            return "the cluster was recreated or restored"
        is_proven = await has_state(self._client, base.position)
        if is_proven is False:
            return "the member's snapshot belongs to a different history than the log"
        # Under load the members forget the hash before a large snapshot has arrived. Then it must at least be current.
        if base.last_index < max(self._min_base_index, self._base_index, 0 if is_proven else read_index):
            return "the member is behind"
        return ""

    async def _log_up_to(self, base: Base, stream: int) -> str:
        """Wait until the target has the log up to this base. Returns why it never will, or an empty string. A base
        ahead of the log would belong to another history if the cluster were rolled back to an entry between the two."""
        while stream == self._streams:
            written = self._waiting[0].summary.before if self._waiting else self._position
            is_same = not self._waiting or self._waiting[0].generation == self._generation
            if is_same and written.last_index >= base.last_index:
                return ""
            if self._waiting:
                self._has_full_file.set()
            self._progress.clear()
            await self._progress.wait()
        return "the log stream closed in the meantime"

    # --- missing and expired files ------------------------------------------------------------------------------------

    async def _check_files(self) -> None:
        """Wait until the backup has caught up and no file is missing, then delete expired files."""
        while True:
            await self._is_complete.wait()
            async with self._expiring:
                generation, index = self._generation, self._written.status.last_index
                if not self._is_complete.is_set():
                    continue
                found = await self._read_catalog()
                if found is None:
                    if self._failures_left is None:
                        return  # until the next check
                    self._failed("check for missing files", f"{self._target} cannot be listed")
                    await asyncio.sleep(FIRST_PAUSE_S)
                elif self._has_base(generation) and self._is_intact(found, index):
                    await self._delete_from(found)
                    return

    def _is_intact(self, found: list[Generation], index: int) -> bool:
        """Whether this entry can be restored. If not, schedule a new base snapshot."""
        if any(each.name == self._generation and each.can_restore(index) for each in found):
            return True
        reason = f"files of the backup are missing in {self._target}"
        _log.warning("backup needs a new base snapshot", extra={"kv": {"reason": reason}})
        self._min_base_index, self._base_index = self._position.last_index, -1
        self._is_complete.clear()
        self._base_due.set()
        return False

    async def _expire_when_full(self) -> None:
        while True:
            await self._is_full.wait()
            await self._delete_expired()
            self._is_full.clear()

    async def _delete_expired(self) -> None:
        async with self._expiring:
            if found := await self._read_catalog():
                await self._delete_from(found)

    async def _read_catalog(self) -> list[Generation] | None:
        found = await self._once("check the target", lambda: read_catalog(self._target))
        self._note_statuses(found or [])
        return found

    async def _delete_from(self, found: list[Generation]) -> None:
        # If one of the two clocks is ahead, the other one keeps the files. Times are whole seconds, rounded down.
        before_s = int(min(time.time(), self._confirmed.confirmed) - self._schedule.keep_s) - 1
        if not self._has_surveyed and any(each.name == self._own for each in found):
            self._has_surveyed = True
            await self._once("record the terms of earlier histories", partial(self._survey, found))
        await self._once("delete old files", partial(self._expiry.delete, found, self._own, before_s))
        blocked, what = self._expiry.blocked, "read back what replaces old files"
        self._health.expiry_problem = "" if blocked is None else str(blocked)
        if blocked is None:
            self._recovered(what)
        else:
            self._log_failure(logging.ERROR, "backup cleanup failed, keeping the files", what, str(blocked))

    def _survey(self, found: list[Generation]) -> None:
        """Find out which generations this one continues, and report the others. Raises TargetError."""
        for name in trace(self._target, found, self._work_dir):
            self._target.put(name, b"")
        ends = last_states(restorable(found))
        if len(ends) > 1:
            fields = {"histories": " ".join(each.name for each in ends), "remedy": "see `raftkv backup list`"}
            _log.warning("backup has several last states, which never expire", extra={"kv": fields})

    # --- failures -----------------------------------------------------------------------------------------------------

    async def _once(self, what: str, action: Callable[[], T]) -> T | None:
        """One attempt, for work that the backup does not depend on. None if it failed. That is no reason to give up:
        in a bucket that locks its objects, deletions fail all the time."""
        try:
            result = await asyncio.to_thread(action)
        except BackupError as failure:
            self._log_failure(logging.WARNING, "backup cleanup failed, keeping the files", what, failure.text)
            return None
        self._recovered(what)
        return result

    async def _until_done(self, what: str, action: Callable[[], T]) -> T:
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                result = await asyncio.to_thread(action)
            except TargetError as failure:
                self._failed(what, str(failure))
                if isinstance(failure, TargetFull) and self._failures_left is None:
                    self._is_full.set()
                elif isinstance(failure, TargetFull):  # further attempts would only use up the allowed failures
                    await self._delete_expired()
            else:
                self._recovered(what)
                return result
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_PAUSE_S)

    def _failed(self, what: str, reason: str) -> None:
        if self._failures_left is not None:
            self._failures_left -= 1
            if not self._failures_left:
                raise BackupError(f"cannot {what}: {reason}")
        self._log_failure(logging.ERROR, "backup failed, retrying", what, reason)

    def _log_failure(self, level: int, message: str, what: str, reason: str) -> None:
        self._health.failures += 1
        now_s = time.monotonic()
        if now_s - self._failing_since.get(what, -REPORT_EVERY_S) >= REPORT_EVERY_S:
            self._failing_since[what] = now_s
            fields: dict[str, Any] = {"reason": reason, "behind_s": round(self._health.behind_s)}
            _log.log(level, message, extra={"kv": {"cannot": what} | fields})

    def _recovered(self, what: str) -> None:
        if self._failing_since.pop(what, None) is not None:
            _log.info("backup recovered", extra={"kv": {"can": what}})
