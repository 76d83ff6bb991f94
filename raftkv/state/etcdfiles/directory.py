"""The data directory of a stopped etcd member: which files etcd would use on startup, and up to which log entry.

    member/snap/db                  the database
    member/snap/INDEX.snap.db       a snapshot received from a peer; newer than db if etcd stopped before installing it
    member/wal/                     the WAL, unless --wal-dir is set

The directory is only read, and locked meanwhile in the same way as etcd locks it, so that no etcd starts on it.
"""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, Self

from google.protobuf.message import DecodeError

from raftkv.pb.etcdfiles_pb2 import ConfChange, Entry, InternalRaftRequest
from raftkv.state.etcdfiles.database import EtcdDatabase
from raftkv.state.etcdfiles.recognition import DATABASE, LOG, has_log
from raftkv.state.etcdfiles.wal import USE_SNAPSHOT, EtcdLog
from raftkv.storage.backend.errors import CorruptionError, LockedError
from raftkv.system.paths import exists, files_with_suffix, is_file

_COPY_V2_KEYS: Final = (
    "raftkv supports only the v3 API; copy the keys with a program that reads them through the v2 API"
)
_V2_KEYS: Final = b"/1/"
"""The prefix of user keys in the etcd 2 store."""
_V2_KEY_IN_SNAPSHOT: Final = b'"Path":"/1/'


class EtcdDirectory:
    """Close it, or use it in a `with`."""

    __slots__ = ("_opened", "applied", "committed", "database", "log")

    def __init__(self, data_dir: Path, wal_dir: Path | None = None) -> None:
        """`wal_dir`: the directory of the WAL, if it is not in `data_dir`. Reads the WAL.

        Raises LockedError if etcd uses the directory, CorruptionError, OSError.
        """
        path = data_dir / DATABASE
        wal_dir = wal_dir or data_dir / LOG
        _check(data_dir, path, wal_dir)
        with ExitStack() as opened:
            hint = "stop it first, or take a snapshot of it: raftkv snapshot save"
            opened.enter_context(locked_database(path, f"{data_dir}: a running etcd uses this directory; {hint}"))
            self.database = EtcdDatabase(path)
            opened.callback(lambda: self.database.close())  # perhaps another one by then
            self.applied = self.database.position()[0]
            """The last log entry that the database contains."""
            try:
                self.log = EtcdLog(wal_dir, self.applied)
                self._use_received(path)
                self.committed = self._last_committed()
                """The last entry that is known to be committed."""
                self._reject_v2_only(path.parent)
            except DecodeError as error:
                raise CorruptionError(wal_dir, f"a WAL entry cannot be read: {error}", USE_SNAPSHOT) from error
            self._opened = opened.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        self._opened.close()

    def _use_received(self, path: Path) -> None:
        """If the WAL continues after a snapshot that the database does not have yet, its file is the database."""
        if self.log.snapshot <= self.applied:
            return
        received = path.with_name(f"{self.log.snapshot:016x}.snap.db")
        if not exists(received):
            found = f"it ends at log entry {self.applied}, and {received.name}, which should continue it, is missing"
            raise CorruptionError(path, found, USE_SNAPSHOT)
        outdated, self.database = self.database, EtcdDatabase(received)
        outdated.close()
        self.applied = self.database.position()[0]

    def _last_committed(self) -> int:
        """If this member is the sole voter, every entry in its WAL is committed, up to the first membership change."""
        log, applied = self.log, self.applied
        if applied > log.last:
            found = f"it has applied log entry {applied}, but the WAL ends at {log.last}: they do not belong together"
            raise CorruptionError(self.database.path, found, USE_SNAPSHOT)
        if log.first > applied + 1:
            found = f"it ends at log entry {applied}, but the WAL starts at {log.first}: entries are missing"
            raise CorruptionError(self.database.path, found, USE_SNAPSHOT)
        last = max(applied, min(log.commit, log.last))
        # Prefer the WAL: the database may still list members of a cluster that it was restored from.
        known, state = log.configuration or (applied, None)
        voters = set(self.database.voters() if state is None else state.voters)
        for entry in log.entries(known + 1, last):
            _change_voters(voters, entry)
        if voters != {log.member_id}:
            return last
        for entry in log.entries(last + 1, log.last):
            last = entry.index
            if entry.type != Entry.NORMAL:
                break
        return last

    def _reject_v2_only(self, snap_dir: Path) -> None:
        """Raises CorruptionError if this etcd was used through the v2 API only: the result would be an empty store."""
        if next(self.database.history(), None) is not None:
            return
        has_old = any(_V2_KEY_IN_SNAPSHOT in path.read_bytes() for path in files_with_suffix(snap_dir, ".snap")[-1:])
        for entry in self.log.entries(self.log.first, self.log.last):
            if entry.type == Entry.NORMAL:
                request = InternalRaftRequest.FromString(entry.data)
                if request.HasField("v2"):
                    has_old = has_old or request.range.startswith(_V2_KEYS)
                elif request.HasField("put") or request.HasField("txn"):
                    return
        if has_old:
            raise CorruptionError(snap_dir.parents[1], "this etcd has only v2 API keys", _COPY_V2_KEYS)


def _change_voters(voters: set[int], entry: Entry) -> None:
    if entry.type != Entry.CONF_CHANGE:
        return
    change = ConfChange.FromString(entry.data)
    if change.type == ConfChange.ADD_NODE:
        voters.add(change.node_id)
    elif change.type != ConfChange.UPDATE_NODE:
        voters.discard(change.node_id)


def _check(data_dir: Path, path: Path, wal_dir: Path) -> None:
    """Raises CorruptionError unless there is a database and a WAL."""
    has_wal = has_log(wal_dir)
    if not is_file(path):
        if has_wal:
            raise CorruptionError(data_dir, "this is an etcd 2 data directory: it has no member/snap/db", _COPY_V2_KEYS)
        raise CorruptionError(
            data_dir,
            "this is not an etcd data directory: it has no member/snap/db",
            "pass the directory that etcd uses as --data-dir",
        )
    if not has_wal:
        raise CorruptionError(
            wal_dir,
            "no etcd WAL found",
            "if that etcd uses --wal-dir, pass it as --etcd-wal-dir; if the WAL is lost, restore member/snap/db "
            "alone, with --skip-hash-check",
        )


@contextmanager
def locked_database(path: Path, in_use: str) -> Iterator[None]:
    """Holds a shared lock. etcd has an exclusive one while it runs.

    Raises LockedError with the text `in_use` if a running etcd uses the database, OSError."""
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LockedError(in_use) from None
        yield
