"""Creates a member of a new cluster from a snapshot, or from the files of an etcd (from_etcd.py).

The store keeps its keys, leases, alarms and users, and its revision jumps when the cluster starts (state/mvcc/jump.py).
Its identity is new: the members are those of --initial-cluster, all voters, with the ids that a new cluster with the
same settings has, and the log is empty. Every member of the new cluster is restored from the same snapshot, with the
same settings except for its name.

A directory that is not empty is rejected; lost+found does not count. This order ensures that no member can start from
an unfinished restore:

    1  an empty store, marked as having had a WAL          from now on a start is rejected
    2  the snapshot, verified and with its new identity    replaces the empty store
    3  the WAL                                             the member exists

After a failure everything that was created is removed. After a crash the directory must be removed by hand.
"""

from __future__ import annotations

import logging
import shutil
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.config.bootstrap import verify_bootstrap
from raftkv.errors import StartError
from raftkv.raft.codec.records import encode_conf_state
from raftkv.server.bootstrap.data_dir import DirectoryLock, Ids, write_initial_cluster
from raftkv.server.bootstrap.initial_cluster import GENESIS, static_initial_cluster
from raftkv.state.apply.results import Response
from raftkv.state.apply.state_hash import NO_EVENTS, mix
from raftkv.state.mvcc.jump import write_due
from raftkv.state.mvcc.store import Store
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install, make_directory
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.integrity.last_commit import forget_commits
from raftkv.storage.backend.schema import Meta, pack_u64, unpack_u64
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot
from raftkv.storage.backend.snapshot.saved_store import check_saved
from raftkv.storage.backend.snapshot.snapshot_file import TAKE_ANOTHER, open_snapshot, store_chunks
from raftkv.storage.upgrade.conversion import convert_file
from raftkv.storage.upgrade.old_store import open_saved
from raftkv.storage.wal.wal import Wal
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import contents, exists, is_directory, sync_directory
from raftkv.system.unnamed_file import NAMED_PREFIX
from raftkv.tools.snapshot.from_etcd import EtcdSource, is_of_etcd, open_etcd_source
from raftkv.tools.snapshot.ownership import give_to_owner_of

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.server.bootstrap.initial_cluster import InitialCluster
    from raftkv.state.membership.members import Member
    from raftkv.storage.backend.handles import WriteTxn
    from raftkv.storage.backend.snapshot.saved_store import StoreInfo
    from raftkv.storage.backend.snapshot.snapshot_file import Progress, SnapshotFile

_log = logging.getLogger(__name__)

MAX_BUMPED_REVISION: Final = 1 << 62
"""Half of int64, which leaves revisions for later writes."""
_SCRATCH_PREFIX: Final = "raftkv-restore-"
"""The prefix of the directory in which `backup restore` builds the snapshot that it then restores."""
_RESERVE_BYTES: Final = 1 << 20
"""For the pages that writing the new identity copies: a few in each table."""

_PARENTS_MODE: Final = 0o777
"""Less the umask. Root may restore for another user, and then give that user only the directories themselves."""


class Restored(NamedTuple):
    """The new member."""

    member_id: int
    cluster_id: int
    members: tuple[Member, ...]
    revision: int
    compacted_revision: int
    """-1: never compacted."""
    same_cluster: bool
    """The snapshot comes from a cluster with the same id: same URLs and token."""
    replayed: int = 0
    """The entries replayed from etcd's WAL."""


def restore(
    config: Config,
    path: Path,
    *,
    etcd_wal_dir: Path | None = None,
    skip_hash_check: bool = False,
    bump: int | None = None,
    progress: Progress | None = None,
) -> Restored:
    """Create the member that `config` describes, in its data directory, from `path`: a snapshot of raftkv or etcd, or
    the data directory of a stopped etcd, whose WAL may be in `etcd_wal_dir`.

    `bump`: in place of the jump, add this much to the newest revision, which then counts as compacted; 0: leave both as
    they are.
    Raises StartError, CorruptionError, NoSpaceError, WalError, OSError; nothing is left behind then.
    """
    check_new(config)
    with _open_source(path, etcd_wal_dir, skip_hash_check) as source:
        directory = _Directory(config)
        try:
            directory.claim()
            initial, store_dir = static_initial_cluster(config), directory.store_dir
            if isinstance(source, EtcdSource):
                same_cluster, replayed = False, source.fill(store_dir, initial.member_id, progress)
            else:
                info = copy_store(source, store_dir, initial.member_id, verify=not skip_hash_check, progress=progress)
                same_cluster, replayed = info.cluster_id == initial.cluster_id, 0
            ids = Ids.new(initial)
            revision, compacted = own_store(store_dir, initial, ids.data_id, bump)
            directory.make_wal_dir()
            # From now on the member exists.
            Wal.create(config.wal_dir, ids.encode(), base=GENESIS, unsafe_no_fsync=config.unsafe_no_fsync).close()
            directory.give_to_owner()
        except BaseException:
            directory.roll_back()
            raise
        directory.release()
    return Restored(initial.member_id, initial.cluster_id, initial.members, revision, compacted, same_cluster, replayed)


def _open_source(
    path: Path, etcd_wal_dir: Path | None, skip_hash_check: bool
) -> AbstractContextManager[EtcdSource | SnapshotFile]:
    if is_of_etcd(path):
        return open_etcd_source(path, etcd_wal_dir, skip_hash_check=skip_hash_check)
    if is_directory(path):
        raise StartError(
            f"{path} is a directory, but not an etcd data directory",
            "Specify a snapshot. To take one of a stopped raftkv member: raftkv snapshot save FILE --data-dir=DIR",
        )
    saved = open_snapshot(path)
    if saved.digest is None and not skip_hash_check:
        raise StartError(
            f"{path} has no trailing checksum, so `snapshot save` did not write it, or it is incomplete",
            "If it is a copy of the data file of a stopped member, add --skip-hash-check",
        )
    return nullcontext(saved)


def check_new(config: Config) -> None:
    """Raises StartError if these settings cannot create a new member."""
    verify_bootstrap(config)
    data_dir = config.data_dir
    if exists(data_dir) and (not is_directory(data_dir) or any(_is_data(config, path) for path in contents(data_dir))):
        raise StartError(
            f"{data_dir} is not an empty directory, and a restore never overwrites data",
            "Pass a new directory with --data-dir, or remove this one if it is left over from an interrupted restore",
        )
    _check_new_log(config.wal_dir)


def _is_data(config: Config, path: Path) -> bool:
    """Whether this entry of the data directory prevents a restore."""
    return path != config.wal_dir and not path.name.startswith((_SCRATCH_PREFIX, NAMED_PREFIX))


def _check_new_log(wal_dir: Path) -> None:
    if exists(wal_dir) and (not is_directory(wal_dir) or contents(wal_dir)):
        raise StartError(
            f"{wal_dir} is not an empty directory, and a restore never overwrites a WAL",
            "Pass a new or empty directory with --wal-dir",
        )


class _Directory:
    """The directories that this restore creates."""

    def __init__(self, config: Config) -> None:
        self._data_dir = config.data_dir
        self._wal_dir = config.wal_dir
        self._member_dir = MemberPaths(config.data_dir).member
        self.store_dir = MemberPaths(config.data_dir).store
        self._created: list[Path] = []
        """Removed again after a failure; in the order in which they were created."""
        self._above_wal: list[Path] = []
        """New directories above that of the WAL. They stay after a failure: others may use them by then."""
        self._uses_existing_wal_dir = False
        """It was empty, so all that it has now is from this restore."""
        self._lock: DirectoryLock | None = None

    def claim(self) -> None:
        """From now on no member can start in the directory, and no other restore can begin."""
        if not exists(self._data_dir):
            make_directory(self._data_dir, _PARENTS_MODE)
            self._created.append(self._data_dir)
        self._create(self._member_dir)
        self._lock = DirectoryLock(self._member_dir)
        with closing(Backend.open(self.store_dir)) as backend:  # closing makes it durable
            backend.tables.meta.put(backend.begin_write(), Meta.LOG_CREATED, b"\x01")
            backend.commit()

    def make_wal_dir(self) -> None:
        if exists(self._wal_dir):  # such as a mount point
            _check_new_log(self._wal_dir)  # again: another process may have used it meanwhile
            self._uses_existing_wal_dir = True
            return
        self._above_wal = [path for path in self._wal_dir.parents if not exists(path)]
        make_directory(self._wal_dir.parent, _PARENTS_MODE)
        self._create(self._wal_dir)

    def _create(self, directory: Path) -> None:
        """Fails if the directory exists: another process has created it meanwhile."""
        directory.mkdir(mode=0o700)
        self._created.append(directory)
        sync_directory(directory.parent)

    def give_to_owner(self) -> None:
        """An empty data directory may exist already, for the user that the member runs as."""
        inside = [path for each in self._created for path in each.rglob("*")]
        give_to_owner_of(self._data_dir, [*self._above_wal, *self._created, *inside, *self._loose_log_files()])

    def _loose_log_files(self) -> list[Path]:
        """The WAL files outside the directories that this restore created."""
        return contents(self._wal_dir) if self._uses_existing_wal_dir else []

    def release(self) -> None:
        if self._lock is not None:
            self._lock.release()
            self._lock = None

    def roll_back(self) -> None:
        """Remove what this restore created, and nothing else."""
        with suppress(OSError):
            for path in self._loose_log_files():
                path.unlink()
        for directory in reversed(self._created):
            shutil.rmtree(directory, ignore_errors=True)
        self.release()


def copy_store(
    saved: SnapshotFile, store_dir: Path, member_id: int, *, verify: bool = True, progress: Progress | None = None
) -> StoreInfo:
    """Replace the empty store with the snapshot, which gets this member id and the current format. Returns the identity
    and position that the snapshot had."""
    received = ReceivedSnapshot(store_dir, saved.size_bytes)
    try:
        for chunk in store_chunks(saved, verify=verify, progress=progress):
            received.write(received.received_bytes, chunk)
        check_saved(saved.path, progress)
        with open_saved(saved.path) as opened:
            info = opened.info()
        if info.cluster_id is None or info.conf_state is None:
            raise CorruptionError(saved.path, "it does not name its cluster", TAKE_ANOTHER)
        expect = Expected(info.consistent_index, info.term, info.cluster_id, info.conf_state, member_id)
        received.finish(expect, convert_file, is_verified=True)
    except BaseException:
        received.discard()
        raise
    install(store_dir, received.path)
    return info


def own_store(store_dir: Path, initial: InitialCluster, data_id: int, bump: int | None) -> tuple[int, int]:
    """Give the store its new identity, durably; (current revision, compact revision).

    The member's record names its data directory before the member has published that. Otherwise its first start could
    not tell the new WAL from the one that it had before the restore.
    """
    own_id = initial.member_id
    members = tuple(replace(each, data_id=data_id) if each.id == own_id else each for each in initial.members)
    with closing(Backend.open(store_dir)) as backend:
        store = Store(backend.tables)
        store.load(backend.read())
        _check_bump(store, bump or 0)
        backend.reserve(_RESERVE_BYTES)
        txn = backend.begin_write()
        if bump:
            store.jump(txn, store.current_revision + bump)
            store.flush(txn)
        _replace_members(txn, backend, initial._replace(members=members), store.current_revision)
        write_due(txn, backend.tables, GENESIS.index if bump is None else None)
        backend.commit()
    forget_commits(store_dir)
    return store.current_revision, store.compacted_revision


def _check_bump(store: Store, bump: int) -> None:
    if store.current_revision + bump > MAX_BUMPED_REVISION:
        raise StartError(
            f"the snapshot is at revision {store.current_revision}, and --bump-revision={bump} would exceed the "
            f"limit of {MAX_BUMPED_REVISION}",
            "Leave out --bump-revision and --mark-compacted: the cluster then chooses its revision",
        )


def _replace_members(txn: WriteTxn, backend: Backend, initial: InitialCluster, revision: int) -> None:
    """Write the new members, as of the beginning of an empty log (see GENESIS)."""
    tables = backend.tables
    for table in (tables.members, tables.members_removed):
        for key, _ in list(table.items(txn)):
            table.delete(txn, key)
    tables.meta.delete(txn, Meta.LINEAGE)
    old_index = tables.meta.get(txn, Meta.CONSISTENT_INDEX) or bytes(16)
    old_hash = unpack_u64(tables.meta.get(txn, Meta.STATE_HASH) or bytes(8))
    conf_state = encode_conf_state(write_initial_cluster(txn, tables, initial, GENESIS))
    # Not zero as in a new cluster: members that were restored from different snapshots must detect the difference.
    results = (Response(revision, old_index + conf_state),)
    state_hash = mix(old_hash, GENESIS.index, GENESIS.term, revision, NO_EVENTS, results)
    tables.meta.put(txn, Meta.STATE_HASH, pack_u64(state_hash))
    # The WAL is created next. Until then a start must be rejected.
    tables.meta.put(txn, Meta.LOG_CREATED, b"\x01")
