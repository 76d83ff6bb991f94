"""Reads the log of a member, and writes it to a target every second. Makes a copy of the store now and then.

Three tasks share the state of one Service:

    _read_log     appends what a member sends to `_waiting`, and begins a new generation unless it continues the backup
    _write_log    writes what waits as one file, and joins small files to larger ones
    _take_bases   copies the store for each new generation, and then every `base_every_s`; then deletes what is too old

A fourth one may run restore drills (drill.py).

Whatever fails is tried again, for ever. While the target is away, entries wait in memory up to MAX_WAITING_BYTES. Then
nothing more is read; when the target is back, the log may have a gap, and a new generation fills it.
"""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
import time
from calendar import timegm
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import reduce
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from raftkv.client import Code, EtcdError, PermissionDenied, Refused
from raftkv.raft.codec import WireError
from raftkv.storage.backend import BackendError
from raftkv.system.unnamed_file import unnamed_file
from raftkv.tools.backup import logfile
from raftkv.tools.backup.bases import describe, encrypted, take_store
from raftkv.tools.backup.catalog import Generation, Status, expired, read_catalog, restorable
from raftkv.tools.backup.errors import BackupError, CorruptBackup, TargetError, TargetFull
from raftkv.tools.backup.position import Position, has_entry, has_state, open_log, position_after

if TYPE_CHECKING:
    from raftkv.client import AsyncClient
    from raftkv.pb import backup_pb2
    from raftkv.storage.encryption import Recipients
    from raftkv.tools.backup.catalog import Base
    from raftkv.tools.backup.health import Health
    from raftkv.tools.backup.targets import Target

_log = logging.getLogger(__name__)

T = TypeVar("T")

MAX_WAITING_BYTES: Final = 256 << 20
MAX_FILE_BYTES: Final = 64 << 20
"""Uncompressed."""
JOINED_BYTES: Final = 8 << 20
JOINED_FILES: Final = 300
"""When the small files have reached either, they are joined to one."""
STATUS_EVERY_S: Final = 30.0
CHECK_EVERY_S: Final = 300.0
"""How often the service checks that its files are still there, and deletes those that are too old."""
FIRST_PAUSE_S: Final = 1.0
LONGEST_PAUSE_S: Final = 30.0
REPORT_EVERY_S: Final = 60.0
MAX_FAILURES_ONCE: Final = 5
_BEGAN: Final = "%Y%m%dT%H%M%SZ"
_GAP: Final = (Code.OUT_OF_RANGE, Code.FAILED_PRECONDITION)


class Schedule(NamedTuple):
    write_every_s: float
    base_every_s: float
    keep_s: float
    """Every moment can be restored for so long."""


class _Piece(NamedTuple):
    generation: str
    summary: logfile.Summary
    piece: backup_pb2.LogPiece


class _Written(NamedTuple):
    name: str
    pieces: list[_Piece]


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
        """`work_dir`: for copies of the store on their way. `recipients`: what is written is encrypted to them."""
        self._client = client
        self._target = target
        self._schedule = schedule
        self._health = health
        health.every_s = schedule.write_every_s
        self._work_dir = work_dir
        self._recipients = recipients
        self._cluster_id = ""
        """Empty until the first file or piece has told it."""
        self._generation = ""
        """The generation to which new entries of the log are added."""
        self._began_s = 0
        """When the newest generation began."""
        self._origin = 0
        """The state hash at which that generation began."""
        self._begin = 0
        """The next base must include this entry."""
        self._position = Position()
        """After the last entry that was read."""
        self._streams = 0
        """How many streams of the log have ended."""
        self._progress = asyncio.Event()
        """Set when entries were read or written, or the stream has ended."""
        self._follows = asyncio.Event()
        """Set while a member sends the log that goes on where this backup ends."""
        self._rejections = 0
        """So many members one after the other do not have that position."""
        self._waiting: list[_Piece] = []
        """Not written yet. Bounded by MAX_WAITING_BYTES."""
        self._has_room = asyncio.Event()
        self._has_room.set()
        self._has_much = asyncio.Event()
        """Enough waits for a whole file."""
        self._confirmed = Status()
        """The last thing a member said without new entries. It is in the backup when nothing waits."""
        self._heard_s = 0.0
        """When it said that."""
        self._has_heard = asyncio.Event()
        """It did so since the start."""
        self._base_index = -1
        """Of the last copy of the store in `_generation`; -1: none yet."""
        self._base_due = asyncio.Event()
        self._copying = asyncio.Lock()
        """Held while the store is copied."""
        self._small: list[_Written] = []
        """Files of `_generation` that will be joined."""
        self._is_complete = asyncio.Event()
        """Everything was in the backup at a moment after the start."""
        self._max_failures = 0
        """Then the service gives up; 0: never."""
        self._failing_since: dict[str, float] = {}
        """What fails at the moment -> when that was last reported."""

    async def run(self, *, once: bool = False, drills: Callable[[], Awaitable[None]] | None = None) -> None:
        """For ever. `once`: until the backup has everything up to a moment after the start. `drills` is called when it
        has. Raises BackupError if the target cannot be used for this cluster."""
        if once:
            self._max_failures = MAX_FAILURES_ONCE
            self._schedule = self._schedule._replace(write_every_s=min(self._schedule.write_every_s, FIRST_PAUSE_S))
        await asyncio.to_thread(self._target.claim)
        await self._find_end()
        try:
            async with asyncio.TaskGroup() as tasks:
                running = [tasks.create_task(each()) for each in (self._read_log, self._write_log, self._take_bases)]
                if once:
                    await self._is_complete.wait()
                    await self._copying.acquire()  # a copy that is due has begun by now
                    for task in running:
                        task.cancel()
                elif drills is not None:
                    await self._is_complete.wait()
                    await drills()
        except* BackupError as failures:
            raise failures.exceptions[0] from None

    async def _find_end(self) -> None:
        while True:
            generations = await self._until_done("read the target", lambda: read_catalog(self._target))
            try:
                await self._resume(generations)
            except TargetError as failure:  # perhaps another service has joined that file to a larger one
                self._failed("read the end of the log", failure.text)
                await asyncio.sleep(FIRST_PAUSE_S)
            else:
                self._recovered("read the end of the log")
                return

    async def _resume(self, generations: list[Generation]) -> None:
        """Go on where the newest generation ends. Raises TargetError."""
        if generations:
            self._began_s = timegm(time.strptime(generations[-1].name.partition("-")[0], _BEGAN))
            self._health.verified_s = max(each.status.verified for each in generations)
        found = restorable(generations)
        if not found:
            return
        newest = found[-1]
        first, base = newest.bases[0], newest.bases[-1]
        self._cluster_id = base.cluster_id
        if newest.is_format_1:
            return  # it may mix two histories already
        position = first.position
        if newest.logs:
            # Also if the copy of the store has more: moments in between need the entries.
            name = max(newest.logs, key=lambda each: each.last).name
            try:
                data = await asyncio.to_thread(self._target.get, name)
                position = logfile.summary_of(data, name).after
            except CorruptBackup as damage:
                _log.error(
                    "the last file of the backup is damaged: beginning anew", extra={"kv": {"error": str(damage)}}
                )
                return
        self._generation, self._position, self._base_index = newest.name, position, base.last_index
        self._origin, self._health.base_s = base.origin, base.taken
        if base.recipients != self._recipients:
            # A new base at once, so that later moments need only the new key.
            keys = {"before": base.encrypted_to or "unencrypted", "now": " ".join(self._recipients) or "unencrypted"}
            _log.warning("the encryption of the backup changes", extra={"kv": keys})
            self._begin, self._base_index = max(position.last_index, base.last_index), -1
            await asyncio.sleep(1)  # of two bases with one index a restore takes the later, by whole seconds

    # --- reading ------------------------------------------------------------------------------------------------------

    async def _read_log(self) -> None:
        if not self._generation:
            self._begin_generation()
        while True:
            try:
                await self._follow()
                continue
            except PermissionDenied as rejection:
                self._failed("read the log", f"{rejection}. With authentication on, only root may")
            except Refused as rejection:
                if rejection.code is Code.UNIMPLEMENTED:
                    raise BackupError(
                        "this server is etcd or an earlier raftkv, which cannot be backed up this way"
                    ) from None
                if rejection.code in _GAP and self._position.last_index:
                    self._rejections += 1
                    if self._rejections < len(self._client.endpoints):
                        continue  # the log of another member may reach back further
                    _log.warning("a new copy of the store is needed", extra={"kv": {"reason": str(rejection)}})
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
        """Read one stream of the log. Returns if it needs a new generation. Raises EtcdError, WireError."""
        async with open_log(self._client, self._position.last_index, self._position.term) as pieces:
            first = await anext(pieces)
            self._check_cluster(first)
            if self._position.last_index and not await self._continues(position_after(first)):
                reason = (
                    "the cluster was recreated or restored, or can no longer show that its log continues the backup"
                )
                _log.warning("a new copy of the store is needed", extra={"kv": {"reason": reason}})
                self._begin_generation()
                return
            self._recovered("read the log")
            self._rejections = 0
            self._follows.set()
            await self._take(first)
            async for piece in pieces:
                await self._take(piece)

    async def _continues(self, theirs: Position) -> bool:
        """Whether the member's history is proven to be the backup's. `theirs`: what it has at the backup's end."""
        if self._position.contradicts(theirs):
            return False
        # The entry is the better proof: the state hash does not cover users and leases.
        is_same = await has_entry(self._client, self._position)
        return bool(self._position.state_hash and theirs.state_hash) if is_same is None else is_same

    def _begin_generation(self) -> None:
        """Names sort by time, also if the clock was set back."""
        self._began_s = max(int(time.time()), self._began_s + 1)
        self._generation = f"{time.strftime(_BEGAN, time.gmtime(self._began_s))}-{secrets.token_hex(4)}"
        self._position, self._base_index, self._rejections = Position(), -1, 0
        self._confirmed, self._heard_s = Status(), 0.0

    def _check_cluster(self, piece: backup_pb2.LogPiece) -> None:
        cluster_id = f"{piece.cluster_id:x}"
        if self._cluster_id and cluster_id != self._cluster_id:
            raise BackupError(
                f"{self._target} has the backup of cluster {self._cluster_id}, and the members are of {cluster_id}",
                "Give each cluster a directory or a prefix of its own",
            )
        self._cluster_id = cluster_id

    async def _take(self, piece: backup_pb2.LogPiece) -> None:
        after = position_after(piece)
        if piece.entries:
            await self._has_room.wait()
            summary = logfile.Summary(self._origin, self._position, after, piece.revision, piece.time)
            self._waiting.append(_Piece(self._generation, summary, piece))
            self._position = after
            self._count_waiting(len(piece.entries))
            return
        if not self._position.last_index:
            self._position, self._begin, self._origin = after, after.last_index, after.state_hash
        if self._base_index < 0:
            self._base_due.set()
        if piece.revision:  # else more entries follow
            self._confirmed, self._heard_s = Status(piece.time, piece.index, piece.revision), time.monotonic()
            self._has_heard.set()

    def _count_waiting(self, more_bytes: int) -> None:
        self._progress.set()
        self._health.waiting_bytes += more_bytes
        if self._health.waiting_bytes < MAX_FILE_BYTES:
            self._has_much.clear()
        else:
            self._has_much.set()
        if self._health.waiting_bytes < MAX_WAITING_BYTES:
            self._has_room.set()
        else:
            self._has_room.clear()

    # --- writing ------------------------------------------------------------------------------------------------------

    async def _write_log(self) -> None:
        status_s, checked_s = -STATUS_EVERY_S, -CHECK_EVERY_S
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._schedule.write_every_s):
                    await self._has_much.wait()
            # What comes meanwhile waits for the next time: each file costs a request.
            generation, confirmed, heard_s, left = self._generation, self._confirmed, self._heard_s, len(self._waiting)
            while left > 0:
                left -= await self._write_next(left)
            if heard_s > self._health.heard_s and self._base_index >= 0 and generation == self._generation:
                if time.monotonic() - status_s >= STATUS_EVERY_S:
                    status_s = time.monotonic()
                    body = json.dumps(confirmed._replace(verified=self._health.verified_s)._asdict()).encode()
                    await self._put(f"{generation}/status.json", body)
                if time.monotonic() - checked_s >= CHECK_EVERY_S:
                    checked_s = time.monotonic()
                    if await self._misses_files(generation, confirmed.last_index):
                        continue
                    await self._delete_expired()
                self._health.confirmed_s, self._health.revision = confirmed.confirmed, confirmed.revision
                self._health.heard_s = heard_s
                self._is_complete.set()

    async def _misses_files(self, generation: str, index: int) -> bool:
        """Whether files are gone that lead to this entry. Then a new copy of the store is made."""
        found: list[Generation] = []
        if not await self._once("read the target", lambda: found.extend(read_catalog(self._target))):
            return False  # not known
        if any(each.name == generation and each.can_restore(index) for each in found):
            return False
        reason = f"files of the backup are missing in {self._target}"
        _log.warning("a new copy of the store is needed", extra={"kv": {"reason": reason}})
        self._begin, self._base_index = self._position.last_index, -1
        self._base_due.set()
        return True

    async def _write_next(self, most: int) -> int:
        """Write the first pieces that belong together, at most so many. Returns how many."""
        generation, size_bytes = self._waiting[0].generation, 0
        pieces: list[_Piece] = []
        for each in self._waiting[:most]:
            if each.generation != generation or (pieces and size_bytes + len(each.piece.entries) > MAX_FILE_BYTES):
                break
            pieces.append(each)
            size_bytes += len(each.piece.entries)
        written = await self._write_file(pieces)
        del self._waiting[: len(pieces)]
        self._count_waiting(-size_bytes)
        if self._small and not self._small[0].name.startswith(generation):
            self._small.clear()
        self._small.append(written)
        small_bytes = sum(len(each.piece.entries) for file in self._small for each in file.pieces)
        if len(self._small) >= JOINED_FILES or small_bytes >= JOINED_BYTES:
            await self._join()
        return len(pieces)

    async def _write_file(self, pieces: list[_Piece]) -> _Written:
        summary = reduce(logfile.Summary.followed_by, (each.summary for each in pieces))
        name = f"{pieces[0].generation}/log-{summary.before.last_index + 1:020}-{summary.after.last_index:020}"
        await self._put(
            name, await asyncio.to_thread(logfile.encode, summary, [each.piece for each in pieces], self._recipients)
        )
        return _Written(name, pieces)

    async def _join(self) -> None:
        """The large file is there before the small ones go. If they cannot be deleted, the log goes on all the same."""
        small, self._small = self._small, []
        if len(small) > 1:
            joined = await self._write_file([piece for each in small for piece in each.pieces])
            names = [each.name for each in small if each.name != joined.name]
            await self._once("delete joined files", lambda: self._target.delete(names))

    async def _put(self, name: str, data: bytes | Path) -> None:
        await self._until_done("write to the target", lambda: self._target.put(name, data))
        self._health.written_bytes += len(data) if isinstance(data, bytes) else data.stat().st_size

    # --- copies of the store ------------------------------------------------------------------------------------------

    async def _take_bases(self) -> None:
        while True:
            every_s = self._schedule.base_every_s
            left_s = self._health.base_s + every_s - time.time()  # more than every_s if the clock was set back
            try:
                async with asyncio.timeout(min(max(0.0, left_s), every_s)):
                    await self._base_due.wait()
            except TimeoutError:
                pass
            if self._position.last_index:
                async with self._copying:
                    await self._take_base()
                    self._base_due.clear()
                    await self._has_heard.wait()  # the clock of the members also says what is old
                    await self._delete_expired()
            else:
                await asyncio.sleep(FIRST_PAUSE_S)

    async def _take_base(self) -> None:
        while (base := await self._copy_store()) is None:
            await asyncio.sleep(FIRST_PAUSE_S)
        await self._put(f"{base.name.removesuffix('.db')}.json", json.dumps(base._asdict()).encode())
        if base.name.partition("/")[0] == self._generation:
            self._base_index = base.last_index
        self._health.base_s = base.taken
        fields = {"revision": base.revision, "size_bytes": base.size_bytes, "target": str(self._target)}
        _log.info("saved a copy of the store", extra={"kv": fields})

    async def _copy_store(self) -> Base | None:
        """Bring a copy to the target. None: try again."""
        while not self._follows.is_set():
            await self._follows.wait()
        generation, stream, began = self._generation, self._streams, self._position.last_index
        taken_s = int(time.time())
        try:
            with unnamed_file(self._work_dir) as path, unnamed_file(self._work_dir) as ciphertext:
                await take_store(self._client, path)
                base = await asyncio.to_thread(describe, path, generation, taken_s)
                base = base._replace(origin=self._origin)
                reason = await self._objection(base, began) or await self._log_up_to(base, stream)
                if not reason:
                    self._recovered("copy the store")
                    if self._recipients:
                        base = await asyncio.to_thread(encrypted, base, path, ciphertext, self._recipients)
                    await self._put(base.name, ciphertext if self._recipients else path)
                    return base
        except (EtcdError, BackendError, OSError) as failure:
            reason = str(failure)
        self._failed("copy the store", reason)
        return None

    async def _objection(self, base: Base, began: int) -> str:
        """Why this snapshot does not belong to the backup; empty if it does. Any member gives its store, also one of a
        recreated cluster, or without a majority. `began`: the last entry that was read before it was requested."""
        if base.cluster_id != self._cluster_id:
            return f"the member is of cluster {base.cluster_id}, and not of {self._cluster_id}"
        if await has_state(self._client, self._position) is False:
            return "the cluster was recreated or restored"
        is_proven = await has_state(self._client, base.position)
        if is_proven is False:
            return "the member's store is of another history than the log"
        # Under load the members forget the hash before a large snapshot has arrived. Then it must at least be current.
        if base.last_index < max(self._begin, self._base_index, 0 if is_proven else began):
            return "the member is behind"
        return ""

    async def _log_up_to(self, base: Base, stream: int) -> str:
        """Wait until the target has the log up to this base; else the reason why it will not. A base ahead of the log
        would be of another history if the cluster went back to an entry between the two."""
        while stream == self._streams:
            written = self._waiting[0].summary.before if self._waiting else self._position
            is_same = not self._waiting or self._waiting[0].generation == self._generation
            if is_same and written.last_index >= base.last_index:
                return ""
            if self._waiting:
                self._has_much.set()
            self._progress.clear()
            await self._progress.wait()
        return "the log has ended meanwhile"

    async def _delete_expired(self) -> None:
        # If one of the two clocks is ahead, the other one keeps the files. Times are whole seconds, rounded down.
        before_s = int(min(time.time(), self._confirmed.confirmed) - self._schedule.keep_s) - 1
        await self._once("delete old files", lambda: self._target.delete(expired(read_catalog(self._target), before_s)))

    # --- failures -----------------------------------------------------------------------------------------------------

    async def _once(self, what: str, action: Callable[[], None]) -> bool:
        """For what the backup does not depend on. Whether it was done."""
        try:
            await asyncio.to_thread(action)
        except BackupError as failure:
            self._failed(what, failure.text)
            return False
        self._recovered(what)
        return True

    async def _until_done(self, what: str, action: Callable[[], T]) -> T:
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                result = await asyncio.to_thread(action)
            except TargetError as failure:
                self._failed(what, failure.text)
                if isinstance(failure, TargetFull):
                    await self._delete_expired()
            else:
                self._recovered(what)
                return result
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)

    def _failed(self, what: str, reason: str) -> None:
        self._health.failures += 1
        if self._health.failures == self._max_failures:
            raise BackupError(f"cannot {what}: {reason}")
        now_s = time.monotonic()
        if now_s - self._failing_since.get(what, -REPORT_EVERY_S) >= REPORT_EVERY_S:
            self._failing_since[what] = now_s
            fields: dict[str, Any] = {"reason": reason, "behind_s": round(self._health.behind_s)}
            _log.error("the backup fails and tries again", extra={"kv": {"cannot": what} | fields})

    def _recovered(self, what: str) -> None:
        if self._failing_since.pop(what, None) is not None:
            _log.info("the backup goes on", extra={"kv": {"can": what}})
