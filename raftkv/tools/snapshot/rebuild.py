"""Replaces the store of a stopped member with a snapshot from a peer, after its state diverged.

The Raft log, the vote and the identity stay, so the member rejoins as itself. With a new data directory it would have
to be added as a new member. What happens to the log depends on the snapshot's last entry (`must_restart`):

    the log has that entry             The log stays, and the next start applies the entries after the snapshot.
    it is after the end of the log,    Entries are missing, or were never committed. The log restarts after the
    or the log has it with another     snapshot, as when a leader sends one.
    term

A crash leaves either the old store with the old log, or the snapshot with a log that continues from it. If the log
restarts, its new WAL record is the commit point, and the member's next start finishes the installation
(raftkv.storage.backend.snapshot.received). Otherwise the log fits both stores, and the rename is the commit point.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.raft import NOBODY, HardState
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.bootstrap.data_dir import DirectoryLock, Ids
from raftkv.server.bootstrap.etcd_data import reject_etcd_data
from raftkv.server.bootstrap.initial_cluster import fetch_members
from raftkv.server.transport import Identity, PeerCallError, Rejected, SnapshotInfo, fetch_snapshot
from raftkv.storage.backend import BackendError, Expected, NoSpaceError, ReceivedSnapshot, install, resolve_received
from raftkv.storage.wal import LogPosition, Wal, WalContents, WalCorruptError, WalError, WalMissingError
from raftkv.system.remedies import remedy_for
from raftkv.tools.snapshot.ownership import keeping_owner

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls

Progress = Callable[[int, int], None]
"""progress(bytes written, total bytes)"""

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


async def rebuild(
    data_dir: Path, wal_dir: Path, url: str, progress: Progress | None = None, tls: Tls | None = None
) -> Rebuilt:
    """Fetch a snapshot from the member at the peer URL `url` (`tls`: for https) and install it. Raises StartError; the
    member is then unchanged, unless the text says otherwise."""
    reject_etcd_data(data_dir, wal_dir)
    member_dir = data_dir / "member"
    if not _has_log(wal_dir):
        raise StartError(
            f"there is no WAL in {wal_dir}, so there is no member to rebuild",
            "Check --data-dir, and --wal-dir if the member is started with one. If the WAL is lost, the member cannot "
            f"be rebuilt: {_REPLACE[0].lower()}{_REPLACE[1:]}",
        )
    with _explained(data_dir, url), keeping_owner(member_dir / "snap", wal_dir):
        lock = DirectoryLock(member_dir)
        try:
            wal, contents = Wal.open(wal_dir)
            try:
                return await _Rebuild(member_dir / "snap", wal, contents, tls).run(url, progress)
            finally:
                wal.close()
        finally:
            lock.release()


def _has_log(wal_dir: Path) -> bool:
    """Raises StartError if the directory cannot be read: the WAL may exist then."""
    try:
        return any(name.endswith(".wal") for name in os.listdir(wal_dir))
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as failure:
        raise StartError(f"{wal_dir} cannot be read: {failure.strerror}", remedy_for(failure)) from failure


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


class _Rebuild:
    """One rebuild, with the WAL open and the directory locked."""

    def __init__(self, store_dir: Path, wal: Wal, contents: WalContents, tls: Tls | None) -> None:
        ids = Ids.decode(contents.metadata)
        if ids is None:
            raise StartError("the WAL was not written by this version of raftkv", "Use the version that wrote it")
        self._ids = ids
        self._store_dir = store_dir
        self._wal = wal
        self._contents = contents
        self._tls = tls

    async def run(self, url: str, progress: Progress | None) -> Rebuilt:
        peer, base = _find_peer(self._ids, url, await self._fetch_members(url)), self._contents.base
        # First resolve an interrupted installation, or it would replace the new snapshot later.
        resolve_received(self._store_dir, (base.index, base.term))
        received, info = await self._fetch(peer.ID, url, progress)
        snapshot = LogPosition(info.applied, info.term)
        restart = must_restart(self._contents, snapshot)
        if restart:
            self._restart_log(snapshot)
        install(self._store_dir, received.path)
        last = snapshot if restart else self._contents.last
        return Rebuilt(self._ids.member_id, peer.name, info.size_bytes, snapshot, last, restart)

    async def _fetch_members(self, url: str) -> peer_pb2.MembersResponse:
        try:
            return await fetch_members(url, tls=self._tls)
        except RpcError as failure:
            raise StartError(
                f"no member responds at {url}: {failure.text}",
                "Is it a peer URL (port 2380 by default) of a running member?",
            ) from failure

    async def _fetch(self, peer_id: int, url: str, progress: Progress | None) -> tuple[ReceivedSnapshot, SnapshotInfo]:
        """Download, verify and fsync a snapshot next to the store. A failure leaves nothing behind."""
        member_id, cluster_id, data_id = self._ids
        started: list[ReceivedSnapshot] = []

        def begin(info: SnapshotInfo) -> ReceivedSnapshot:
            must_restart(self._contents, LogPosition(info.applied, info.term))
            started.append(ReceivedSnapshot(self._store_dir, info.size_bytes))
            return started[0]

        try:
            identity = Identity(cluster_id, member_id, data_id)
            index = self._contents.base.index
            info = await fetch_snapshot(identity, peer_id, url, index, begin, progress, self._tls)
            started[0].finish(Expected(info.applied, info.term, cluster_id, info.conf_state, member_id))
        except BaseException:
            for received in started:
                received.discard()
            raise
        return started[0], info

    def _restart_log(self, snapshot: LogPosition) -> None:
        """Durable when this returns. The term never goes back, and the vote is kept for its term."""
        term, vote, _ = self._contents.hard_state
        kept = (term, vote) if term >= snapshot.term else (snapshot.term, NOBODY)
        self._wal.stage(HardState(*kept, snapshot.index), (), snapshot)
        self._wal.sync()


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
        raise StartError(f"this member, {ids.member_id:x}, {gone} the cluster", _REPLACE)
    peer = next((each for each in others if url in each.peerURLs), None)
    if peer is None:
        known = "; ".join(f"{each.name or f'{each.ID:x}'}={','.join(each.peerURLs)}" for each in others)
        raise StartError(f"no other member of the cluster has the peer URL {url}", f"Use one of these: {known or '-'}")
    return peer


@contextmanager
def _explained(data_dir: Path, url: str) -> Iterator[None]:
    """Turns failures into StartErrors with a remedy."""
    try:
        yield
    except WalMissingError as failure:
        raise StartError(str(failure), "Check --wal-dir") from failure
    except WalCorruptError as error:
        raise StartError(str(error), _REPLACE) from error
    except Rejected as rejection:
        raise StartError(f"the member at {url} rejected the request: {rejection}", _REPLACE) from rejection
    except PeerCallError as failure:
        behind = failure.code is Code.OUT_OF_RANGE
        hint = "Nothing was changed. Wait until it has caught up, or use another member" if behind else _TRY_ANOTHER
        raise StartError(f"cannot fetch a snapshot from {url}: {failure}", hint) from failure
    except NoSpaceError as failure:
        raise StartError(str(failure), "Nothing was changed. Free disk space and try again") from failure
    except (WalError, BackendError, OSError) as failure:
        again = "Run the command again. If the store was not replaced yet, the member keeps the old one"
        remedy = remedy_for(failure)
        hint = f"{remedy}. {again}" if remedy else again
        raise StartError(f"rebuilding {data_dir} failed: {failure}", hint) from failure
