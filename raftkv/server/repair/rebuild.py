"""Replaces the store of a stopped member with a snapshot from a peer, and its WAL if that is corrupt or lost.

The identity stays, so the member rejoins as itself. If the WAL is intact, the vote stays too, and what happens to the
log depends on the snapshot's last entry (`must_restart`):

    the log has that entry             The log stays, and the next start applies the entries after the snapshot.
    it is after the end of the log,    Entries are missing, or were never committed. The log restarts after the
    or the log has it with another     snapshot, as when a leader sends one.
    term

A crash leaves either the old store with the old log, or the snapshot with a log that continues from it. If the log
restarts, its new WAL record is the commit point, and the member's next start finishes the installation
(raftkv.storage.backend.snapshot.received). Otherwise the log fits both stores, and the rename is the commit point.

A lost WAL is replaced by one that covers whatever the member may have promised (`survey`). That takes several steps.
The marker is on disk during all of them, so after a crash the repair starts over.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.raft.types import NOBODY, Entry, HardState
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.bootstrap.data_dir import DirectoryLock, Ids
from raftkv.server.bootstrap.etcd_data import reject_etcd_data
from raftkv.server.bootstrap.initial_cluster import fetch_members
from raftkv.server.bootstrap.own_wal import check_own_wal
from raftkv.server.errors import Cause, Corrupt, CorruptWal
from raftkv.server.repair import kept_files
from raftkv.server.repair.conflict import CONFLICT, clear_conflict, has_conflict
from raftkv.server.repair.history import SALVAGED, Repair, add_to_history
from raftkv.server.repair.identity import (
    SavedIdentity,
    own_identity,
    read_identity,
    salvage_identity,
    wal_location,
    write_identity,
)
from raftkv.server.repair.marker import WAL_ABSORBED, clear_marker, read_marker, write_marker
from raftkv.server.repair.survey import (
    REPLACE,
    UNPROVEN_HINT,
    Unrepairable,
    members_known_to,
    name_of,
    survey,
    verify_peer,
)
from raftkv.server.repair.threads import run_detached
from raftkv.server.transport.protocol import TEXT_OTHER_DATA, TEXT_REMOVED, TEXT_UNPROVEN, Identity, rejection_in
from raftkv.server.transport.snapshot_fetch import Progress, fetch_snapshot
from raftkv.storage.backend.durability.datadir import install, make_directory
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.integrity.last_commit import last_applied
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot, resolve_received
from raftkv.storage.upgrade.conversion import convert_file
from raftkv.storage.wal.errors import WalCorruptError, WalError, WalFormatError, WalMissingError
from raftkv.storage.wal.reader import WalContents, salvage_metadata
from raftkv.storage.wal.records import LogPosition
from raftkv.storage.wal.wal import Wal
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import is_directory
from raftkv.system.remedies import remedy_for

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.state.salvage.choice import Salvaged
    from raftkv.storage.wal.remains import WalRemains

_log = logging.getLogger(__name__)

APPLY_WAIT_S: Final = 3.0
"""How long a peer may take to apply the leader's last entry."""
RETRY_S: Final = 0.1

_REPLACE: Final = "Remove this member from the cluster and add it again, with an empty data directory"
_TRY_ANOTHER: Final = "Nothing was changed. Try again, or with another member"


class Rebuilt(NamedTuple):
    member_id: int
    peer_name: str
    size_bytes: int
    snapshot: LogPosition
    """The last entry that is applied in the store."""
    last: LogPosition
    """The end of the log. The next start applies the entries in between."""
    log_restarted: bool
    wal_replaced: bool = False


def must_restart(contents: WalContents, snapshot: LogPosition) -> bool:
    """Whether the log has to restart after the snapshot. Raises StartError if the two are incompatible."""
    base = contents.base
    if snapshot.index < base.index:
        raise StartError(
            f"that member has applied up to entry {snapshot.index}, but the log here begins after entry {base.index}",
            "Nothing was changed. Wait until it has caught up, or use another member",
        )
    if snapshot.index > contents.last.index:
        return True
    term = base.term if snapshot.index == base.index else contents.entries[snapshot.index - contents.first_index].term
    if term == snapshot.term:
        return False
    if snapshot.index <= max(base.index, contents.hard_state.commit):
        # Two different committed entries with one index: one of the logs is corrupt or from another cluster.
        raise StartError(
            f"entry {snapshot.index} was committed with term {term} here, and with term {snapshot.term} there: "
            "the logs contradict each other, which Raft rules out",
            f"Nothing was changed. {_REPLACE}",
        )
    # An entry of another term was committed at this index. So this log's entries from here on were never committed and
    # never will be (thesis §3.6), and may be dropped although this member acknowledged them.
    return True


def is_wal_lost(data_dir: Path, wal_dir: Path, saved: SavedIdentity | None) -> bool:
    """For a WAL directory without segments: whether the WAL was there. Otherwise --wal-dir is wrong, its volume is not
    mounted, or the directory was emptied for a new member."""
    if saved is None or saved.wal_location != wal_location(data_dir, wal_dir):
        return False
    return is_directory(MemberPaths(data_dir).store) and (not saved.wal_location or is_directory(wal_dir))


@contextmanager
def open_rebuild(data_dir: Path, wal_dir: Path, tls: Tls | None, found: Corrupt | None = None) -> Iterator[Rebuild]:
    """Lock the directory, and open its WAL if that is intact. `found`: the corruption, if it is known. Raises
    StartError."""
    reject_etcd_data(data_dir, wal_dir)
    with ExitStack() as stack:
        with _explained(data_dir):
            saved = read_identity(data_dir)
            metadata = salvage_metadata(wal_dir)
            if metadata is None and not is_wal_lost(data_dir, wal_dir, saved):
                raise StartError(
                    f"there is no WAL in {wal_dir}, so there is no member to rebuild",
                    "Check --data-dir, and --wal-dir if the member is started with one. If they are right, "
                    f"{_REPLACE[0].lower()}{_REPLACE[1:]}",
                )
            stack.callback(DirectoryLock(MemberPaths(data_dir).member).release)
            ids = _identify(data_dir, wal_dir, metadata, saved)
            found = found if isinstance(found, CorruptWal) else read_marker(data_dir) or found
            if has_conflict(data_dir):
                found = CorruptWal(CONFLICT)  # no snapshot fits this log, so it is replaced like a lost one
            rebuild = Rebuild(data_dir, wal_dir, tls, ids, found)
            stack.callback(rebuild.close)
            rebuild.open_wal()
        yield rebuild


def _identify(data_dir: Path, wal_dir: Path, metadata: bytes | None, saved: SavedIdentity | None) -> Ids:
    ids = Ids.decode(metadata) if metadata else None
    if metadata and ids is None:
        raise StartError("the WAL was not written by this version of raftkv", "Use the version that wrote it")
    known = [] if ids is None else [ids]
    known += [each.ids for each in (saved, salvage_identity(data_dir)) if each is not None]
    if not known:
        raise Unrepairable(f"no intact file in {data_dir} has the ids of this member", REPLACE)
    # In the formats without checksums the ids in the store may be corrupt, so the saved ones come first.
    if len(known) > 1 and known[0][:2] != known[1][:2]:
        raise StartError(
            f"the WAL in {wal_dir} and the data directory {data_dir} belong to different members",
            "Correct --data-dir or --wal-dir",
        )
    if ids is not None:
        check_own_wal(data_dir, wal_dir, ids.member_id, ids.data_id, 0 if saved is None else saved.ids.data_id)
    return known[0]


class Rebuild:
    """A locked data directory. `run` may be called again after a failure."""

    def __init__(self, data_dir: Path, wal_dir: Path, tls: Tls | None, ids: Ids, found: Corrupt | None) -> None:
        """Use `open_rebuild`."""
        self.saved = own_identity(read_identity(data_dir), ids)
        self.found = found
        """None if no corruption is known: an operator wants the store replaced."""
        self._data_dir = data_dir
        self.store_dir = MemberPaths(data_dir).store
        self._wal_dir = wal_dir
        self._tls = tls
        self._log: tuple[Wal, WalContents] | None = None
        """None if the WAL is lost."""
        self._started_s = time.monotonic()

    def open_wal(self) -> None:
        if isinstance(self.found, CorruptWal):
            return
        try:
            wal, contents = self._log = Wal.open(self._wal_dir)
        except WalFormatError:
            raise
        except (WalCorruptError, WalMissingError) as error:
            self.found = CorruptWal(str(error))
            return
        # First resolve an interrupted installation, or it would replace the new snapshot later.
        resolve_received(self.store_dir, (contents.base.index, contents.base.term))
        if (applied := last_applied(self.store_dir)) > contents.last.index:
            self.found = CorruptWal(f"the store has applied entry {applied}, but the WAL ends before it")
            self._log = None
            wal.close()

    @property
    def ids(self) -> Ids:
        return self.saved.ids

    @property
    def has_wal(self) -> bool:
        return self._log is not None

    def close(self) -> None:
        if self._log is not None:
            with _explained(self._data_dir):
                self._log[0].close()

    async def run(self, url: str, progress: Progress | None = None) -> Rebuilt:
        """Fetch a snapshot from the member at the peer URL `url`, and install it. Raises StartError; the member is then
        unchanged, unless the text says otherwise."""
        with _explained(self._data_dir, url):
            cluster = await self._fetch_members(url)
            source = _Source(_find_peer(self.ids, url, cluster), url, cluster, progress)
            if self._log is None:
                rebuilt = await self._replace_both(source)
            else:
                rebuilt = await self._replace_store(source, *self._log)
            self._finish(rebuilt.peer_name, rebuilt.size_bytes)
        return rebuilt

    def adopt(self, salvaged: Salvaged, wal: WalRemains, peer_urls: Sequence[str]) -> None:
        """Install a store that was salvaged from this member's own. It has applied only committed entries, so the log
        fits it. If the WAL is corrupt, `wal` must have the vote and all later entries. Raises OSError, WalError and
        BackendError."""
        file = salvaged.store_dir / DATA_NAME
        size_bytes = file.stat().st_size
        self._install(file)
        if self._log is None:
            base = LogPosition(salvaged.applied, salvaged.term)
            later = [wal.entries[index] for index in range(base.index + 1, wal.last_index + 1)]
            assert self.found is not None
            found = self.found if peer_urls or later else CorruptWal(WAL_ABSORBED, Cause.ABSORBED)
            self._mark_wal_lost(found, tuple(peer_urls))
            self._replace_wal(base, max(wal.hard_state.term, base.term), wal.hard_state.vote, later)
        self._finish(SALVAGED, size_bytes, salvaged.losses.history_before)

    def _finish(self, source: str, size_bytes: int, lost_history_before: int = 0) -> None:
        clear_marker(self._data_dir)
        kept_files.enforce_limits(self.store_dir)
        if has_conflict(self._data_dir):  # no disk was at fault, so it does not count as a repair
            clear_conflict(self._data_dir)
        elif self.found is not None:
            now_s, took_s = round(time.time(), 3), round(time.monotonic() - self._started_s, 3)
            repair = Repair(now_s, self.found.part, source, size_bytes, took_s, lost_history_before)
            add_to_history(self._data_dir, repair)

    async def _replace_store(self, source: _Source, wal: Wal, contents: WalContents) -> Rebuilt:
        # A member that has just joined has applied nothing, and its store has no Raft configuration.
        received, snapshot = await self._fetch(source, max(contents.base.index, 1), partial(must_restart, contents))
        restart = must_restart(contents, snapshot)
        try:
            if restart:
                _restart_log(wal, contents, snapshot)
            self._install(received.path)
        except (WalError, BackendError, OSError) as failure:
            # `contents` may be outdated now, so there must be no further attempt until the WAL is read again.
            raise Unrepairable(f"rebuilding {self._data_dir} failed: {failure}", _retry_hint(failure)) from failure
        last = snapshot if restart else contents.last
        return Rebuilt(self.ids.member_id, name_of(source.peer), received.size_bytes, snapshot, last, restart)

    async def _replace_both(self, source: _Source) -> Rebuilt:
        assert self.found is not None
        if not self.ids.data_id:
            members = await members_known_to(self._identity, source.peer, self._tls)
            data_id = next((each.data_id for each in members if self.ids.member_id == each.ID), 0)
            self.saved = self.saved._replace(ids=self.ids._replace(data_id=data_id))
        promises = await survey(self._identity, source.cluster.members, self._tls)
        received, snapshot = await self._fetch_when_applied(source, promises.last_index)
        try:
            # A member that was added by an entry up to that index may have been a candidate too.
            members = await members_known_to(self._identity, source.peer, self._tls)
            others = [each for each in members if self.ids.member_id != each.ID]
            if any(each.ID not in promises.asked for each in others):
                raise StartError("a member was added during the repair", "Nothing was changed. Try again")
            self._mark_wal_lost(self.found, tuple(url for each in others for url in each.peerURLs))
        except BaseException:
            received.discard()
            raise
        self._install(received.path)
        # A vote for itself: it may have voted in this term, so it must not vote for anyone else.
        self._replace_wal(snapshot, max(promises.term, snapshot.term), self.ids.member_id)
        return Rebuilt(self.ids.member_id, name_of(source.peer), received.size_bytes, snapshot, snapshot, True, True)

    def _mark_wal_lost(self, found: Corrupt, peer_urls: tuple[str, ...]) -> None:
        """After a crash, these two files are all that shows that this member had a WAL."""
        location = wal_location(self._data_dir, self._wal_dir)
        write_identity(self._data_dir, self.saved._replace(wal_location=location, peer_urls=peer_urls))
        write_marker(self._data_dir, found)

    def _replace_wal(self, base: LogPosition, term: int, vote: int, entries: Sequence[Entry] = ()) -> None:
        make_directory(self._wal_dir)
        kept_files.retire_wal(self._wal_dir)
        kept_files.enforce_limits(self.store_dir)  # before the new WAL needs the space
        kept_files.enforce_limits(self._wal_dir)
        state = HardState(term, vote, base.index)
        with closing(Wal.create(self._wal_dir, self.ids.encode(), base=base, hard_state=state)) as wal:
            for entry in entries:
                wal.stage(None, (entry,))
                wal.sync()

    def _install(self, file: Path) -> None:
        kept_files.keep_store(self.store_dir)
        install(self.store_dir, file)

    @property
    def _identity(self) -> Identity:
        return self.saved.for_calls

    async def _fetch_members(self, url: str) -> peer_pb2.MembersResponse:
        try:
            return await fetch_members(url, tls=self._tls)
        except RpcError as failure:
            raise StartError(
                f"no member responds at {url}: {failure.text}",
                "Is it a peer URL (port 2380 by default) of a running member?",
            ) from failure

    async def _fetch_when_applied(self, source: _Source, index: int) -> tuple[ReceivedSnapshot, LogPosition]:
        loop = asyncio.get_running_loop()
        until_s = loop.time() + APPLY_WAIT_S
        while True:
            try:
                return await self._fetch(source, index, lambda _snapshot: None)
            except RpcError as failure:
                if failure.code is not Code.OUT_OF_RANGE or loop.time() >= until_s:
                    raise
            await asyncio.sleep(RETRY_S)

    async def _fetch(
        self, source: _Source, min_index: int, check: Callable[[LogPosition], object]
    ) -> tuple[ReceivedSnapshot, LogPosition]:
        """Download, verify and fsync a snapshot next to the store. A failure leaves nothing behind. `check` may reject
        the snapshot before the download."""
        offered: list[peer_pb2.OpenCopyResponse] = []

        def check_offer(info: peer_pb2.OpenCopyResponse) -> None:
            check(LogPosition(info.index, info.term))
            offered.append(info)

        try:
            return await self._download(source, min_index, check_offer)
        except NoSpaceError as failure:
            data, info = self.store_dir / DATA_NAME, offered[-1]
            if self.found is None or not source.cluster.leader or _free_without(data) < info.size_bytes:
                raise
            # The corrupt store has to make way. If the peer's is corrupt too, it may have records that no other has.
            _log.info("no disk space for both stores, waiting until the peer has verified its own")
            if reason := await verify_peer(self._identity, source.peer.ID, source.url, info.index, self._tls):
                raise NoSpaceError(
                    f"{failure}. The old store is kept, because {name_of(source.peer)} {reason}"
                ) from failure
        write_marker(self._data_dir, self.found)
        _log.warning("deleting the old store, because the disk has no space for both it and the snapshot")
        await run_detached(data.unlink)
        return await self._download(source, min_index, check_offer)

    async def _download(
        self, source: _Source, min_index: int, check: Callable[[peer_pb2.OpenCopyResponse], None]
    ) -> tuple[ReceivedSnapshot, LogPosition]:
        started: list[ReceivedSnapshot] = []

        def begin(info: peer_pb2.OpenCopyResponse) -> ReceivedSnapshot:
            check(info)
            started.append(self._reserve(info.size_bytes))
            return started[0]

        try:
            peer_id, url = source.peer.ID, source.url
            info = await fetch_snapshot(self._identity, peer_id, url, min_index, begin, source.progress, self._tls)
            expected = Expected(info.index, info.term, self.ids.cluster_id, info.conf_state, self.ids.member_id)
            await run_detached(partial(started[0].finish, expected, convert_file))
        except Exception:  # not when cancelled: a thread may still use the file, and the next start deletes it
            for received in started:
                received.discard()
            raise
        return started[0], LogPosition(info.index, info.term)

    def _reserve(self, size_bytes: int) -> ReceivedSnapshot:
        """On a full disk, the files of an earlier repair are deleted."""
        with suppress(NoSpaceError):
            return ReceivedSnapshot(self.store_dir, size_bytes)
        kept_files.delete_kept(self.store_dir)
        kept_files.delete_kept(self._wal_dir)
        return ReceivedSnapshot(self.store_dir, size_bytes)


class _Source(NamedTuple):
    """The peer that sends the snapshot."""

    peer: peer_pb2.MemberRecord
    url: str
    cluster: peer_pb2.MembersResponse
    progress: Progress | None


def _free_without(path: Path) -> int:
    """The free disk space if that file were deleted. 0 if there is no such file."""
    try:
        return kept_files.free_bytes(path.parent) + path.stat().st_blocks * 512
    except FileNotFoundError:
        return 0


def _restart_log(wal: Wal, contents: WalContents, snapshot: LogPosition) -> None:
    """Durable when this returns. The term never goes back, and the vote is kept for its term."""
    term, vote, _ = contents.hard_state
    kept = (term, vote) if term >= snapshot.term else (snapshot.term, NOBODY)
    wal.stage(HardState(*kept, snapshot.index), (), snapshot)
    wal.sync()


def _find_peer(ids: Ids, url: str, response: peer_pb2.MembersResponse) -> peer_pb2.MemberRecord:
    """The member that listens at that URL. Raises StartError unless it is a peer of this member."""
    if response.cluster_id != ids.cluster_id:
        raise StartError(
            f"the member at {url} belongs to cluster {response.cluster_id:x}, this one to {ids.cluster_id:x}",
            "Pass the peer URL of a member of the same cluster with --from",
        )
    others = [each for each in response.members if ids.member_id != each.ID]
    if len(others) == len(response.members):
        gone = "was removed from" if ids.member_id in response.removed else "does not belong to"
        raise Unrepairable(f"this member, {ids.member_id:x}, {gone} the cluster", _REPLACE)
    peer = next((each for each in others if url in each.peerURLs), None)
    if peer is None:
        known = "; ".join(f"{name_of(each)}={','.join(each.peerURLs)}" for each in others)
        raise StartError(f"no other member of the cluster has the peer URL {url}", f"Use one of these: {known or '-'}")
    return peer


@contextmanager
def _explained(data_dir: Path, url: str = "") -> Iterator[None]:
    """Turns failures into StartErrors with a remedy."""
    try:
        yield
    except WalFormatError as error:
        raise StartError(str(error), "Use the version of raftkv that wrote it") from error
    except RpcError as failure:
        if reason := rejection_in(failure):
            kind = Unrepairable if reason in (TEXT_REMOVED, TEXT_OTHER_DATA) else StartError
            hint = UNPROVEN_HINT if reason == TEXT_UNPROVEN else _REPLACE
            raise kind(f"the member at {url} rejected the request: {failure.text}", hint) from failure
        behind = failure.code is Code.OUT_OF_RANGE
        hint = "Nothing was changed. Wait until it has caught up, or use another member" if behind else _TRY_ANOTHER
        raise StartError(f"cannot fetch a snapshot from {url}: {failure.text}", hint) from failure
    except NoSpaceError as failure:
        raise StartError(str(failure), "Nothing was changed. Free disk space and try again") from failure
    except (WalError, BackendError, OSError) as failure:
        raise StartError(f"rebuilding {data_dir} failed: {failure}", _retry_hint(failure)) from failure


def _retry_hint(failure: Exception) -> str:
    again = "Run the command again. If the store was not replaced yet, the member keeps the old one"
    remedy = remedy_for(failure)
    return f"{remedy}. {again}" if remedy else again
