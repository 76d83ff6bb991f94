"""Opens a member's data directory, or creates it.

`initial_cluster` determines the initial state of a new member. Creation is crash-safe: first the store, then the WAL,
then a marker in the store that the WAL exists. A member exists if its WAL does. A store with neither WAL nor marker is
left over from a crash and is recreated. The directory is locked while a process uses it. This module starts nothing and
does not use the event loop.
"""

from __future__ import annotations

import fcntl
import logging
import os
import secrets
import shutil
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.observability.metrics.tables import new_histogram
from raftkv.raft.codec.records import WireError, encode_conf_state
from raftkv.raft.types import ConfState, HardState, Snapshot
from raftkv.server.bootstrap.etcd_data import reject_etcd_data
from raftkv.server.bootstrap.force_new_cluster import force_new_cluster, should_force, write_marker
from raftkv.server.bootstrap.initial_cluster import GENESIS, InitialCluster, static_initial_cluster
from raftkv.server.bootstrap.own_wal import check_own_wal, other_wal
from raftkv.server.consensus.replica_log import ReplicaLog
from raftkv.server.errors import Corrupt, CorruptWal, as_corrupt
from raftkv.state.apply.applier import Applier
from raftkv.state.apply.lineage import Lineage
from raftkv.state.apply.state_machines import StateMachines
from raftkv.state.membership.members import Members
from raftkv.state.mvcc.store import Store
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.checkpoint_file import CHECKPOINT_NAME
from raftkv.storage.backend.durability.datadir import NEXT_NAME, make_directory
from raftkv.storage.backend.errors import BackendError, CorruptionError, LimitError, OldFormatError
from raftkv.storage.backend.integrity.check import check_directory
from raftkv.storage.backend.integrity.last_commit import last_applied
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.storage.backend.schema import Meta, pack_consistent_index, pack_u64, unpack_u64
from raftkv.storage.backend.snapshot.received import resolve_received
from raftkv.storage.upgrade.conversion import convert_directory, has_old_store
from raftkv.storage.upgrade.old_store import open_saved
from raftkv.storage.wal.errors import WalError, WalFormatError, WalFullError, WalMissingError
from raftkv.storage.wal.reader import WalContents
from raftkv.storage.wal.records import ORIGIN, LogPosition
from raftkv.storage.wal.wal import Wal
from raftkv.system.member_paths import LOCK_NAME, MemberPaths
from raftkv.system.paths import exists, sync_directory
from raftkv.system.remedies import remedy_for
from raftkv.version import CLUSTER_VERSION

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from raftkv.config.model import Config
    from raftkv.storage.backend.handles import WriteTxn
    from raftkv.storage.backend.schema import Tables

_log = logging.getLogger(__name__)

_REPLACE: Final = (
    "replace this member: raftkv member replace. Never restore an old copy of its data directory: acknowledged "
    "writes could be lost. Only a single-node cluster has to be restored from a backup: raftkv snapshot restore"
)
"""An old copy has the same data ID as this directory, so peers cannot reject it."""

_LOADED_TABLES: Final = ("meta", "members", "members_removed", "alarms", "auth_users", "auth_roles", "leases", "blocks")
"""What `boot` reads into memory. It is verified first: LMDB may crash on a corrupt page, and what is loaded from an
outdated one would stay."""


class Ids(NamedTuple):
    """The WAL's metadata."""

    member_id: int
    cluster_id: int
    data_id: int
    """Random, generated with the WAL. Distinguishes this data directory from others of the same member. 0 in format
    1."""

    @classmethod
    def new(cls, initial: InitialCluster) -> Ids:
        return cls(initial.member_id, initial.cluster_id, secrets.randbits(64) or 1)

    def encode(self) -> bytes:
        return _IDS.pack(_METADATA_FORMAT, *self)

    @classmethod
    def decode(cls, raw: bytes) -> Ids | None:
        """Returns None if the metadata was not written by raftkv."""
        for metadata_format, layout in ((_METADATA_FORMAT, _IDS), (1, _OLD_IDS)):
            if len(raw) == layout.size and raw[0] == metadata_format:
                return cls(*(*layout.unpack(raw)[1:], 0)[:3])
        return None


_IDS: Final = Struct(">BQQQ")
"""Format 2, member id, cluster id, data id."""
_METADATA_FORMAT: Final = 2
_OLD_IDS: Final = Struct(">BQQ")
"""Format 1: without a data id."""


class CorruptData(StartError):
    """The store or the WAL is corrupt, so peers can repair it. Wrong settings and system errors are not corruption."""

    def __init__(self, found: Corrupt) -> None:
        super().__init__(
            str(found),
            "Nothing was changed. Do not delete anything. Repair this member from a peer with raftkv rebuild, or "
            + _REPLACE,
        )
        self.found = found


class Booted(NamedTuple):
    """The opened data of a member: WAL, store, and the state machines on top of the store."""

    member_id: int
    cluster_id: int
    data_id: int
    conf_state: ConfState
    backend: Backend
    wal: Wal
    storage: ReplicaLog
    machines: StateMachines
    applier: Applier
    lock: DirectoryLock
    is_verified: bool
    """This start has created the store, or has read all of it."""
    is_converted: bool = False
    """This start has converted it from an earlier format."""

    @property
    def store(self) -> Store:
        return self.machines.store

    @property
    def members(self) -> Members:
        return self.machines.members

    def close(self) -> None:
        """For commands that run no node. Raises WalError, BackendError or OSError if the final writes fail; everything
        is closed even then."""
        with ExitStack() as stack:
            stack.callback(self.lock.release)
            stack.callback(self.backend.close)
            stack.callback(self.wal.close)


class DirectoryLock:
    """Allows one process at a time on a data directory. Released by `release`, or when the process exits."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / LOCK_NAME
        self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(self._fd, 64, 0).decode("ascii", "replace").strip()
            os.close(self._fd)
            raise StartError(
                f"the data directory {directory.parent} is in use by another raftkv (process {holder or 'unknown'})",
                "Stop that process first, or use a different --data-dir",
            ) from None
        with suppress(OSError):  # only for the message above; a full disk may have no block for it
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def release(self) -> None:
        os.close(self._fd)


def boot(
    config: Config, initial: InitialCluster | None = None, *, convert_into: Callable[[], Path] | None = None
) -> Booted:
    """Open the member's data directory, creating it if needed. Raises StartError with a remedy.

    `initial`: the cluster that a new member starts in; by default it is derived from the settings alone.
    A store of an earlier format is converted in place, or else into the empty directory that `convert_into` returns.
    """
    with _opening(config) as (lock, on_failure):
        booted = _open(config, lock, initial, convert_into, on_failure)
        on_failure.pop_all()
        return booted


def convert_store(config: Config) -> None:
    """The part of `boot` that may take minutes, for a thread. It may be killed at any point. Raises StartError."""
    with _opening(config) as (_, opened):
        _open_wal(config, opened)
        store_dir = MemberPaths(config.data_dir).store
        convert_directory(store_dir, store_dir)


@contextmanager
def _opening(config: Config) -> Iterator[tuple[DirectoryLock, ExitStack]]:
    """Locks the directory, and turns failures into StartErrors. The stack has what must be closed again: a repair may
    follow in this process."""
    reject_etcd_data(config.data_dir, config.wal_dir)
    member_dir, store_dir = MemberPaths(config.data_dir).member, MemberPaths(config.data_dir).store
    try:
        make_directory(member_dir)
        lock = DirectoryLock(member_dir)
    except OSError as failure:
        raise StartError(
            f"the data directory {config.data_dir} cannot be used: {failure.strerror}",
            remedy_for(failure) or "Set --data-dir to a directory that this user can write to",
        ) from failure
    try:
        with ExitStack() as opened:
            opened.callback(lock.release)
            yield lock, opened
    except WalFormatError as error:
        raise StartError(str(error), "Nothing was changed. Use the version of raftkv that wrote it") from error
    except WireError as error:
        raise CorruptData(Corrupt(f"the store in {store_dir} is corrupt: {error}")) from error
    except WalFullError as failure:
        raise StartError(str(failure), "Free up disk space: the WAL and the store need 64 MiB each") from failure
    except LimitError as limit:
        raise StartError(limit.reason, f"{limit.remedy[0].upper()}{limit.remedy[1:]}") from limit
    except Exception as failure:
        if (found := as_corrupt(failure)) is not None:
            raise CorruptData(found) from failure
        if not isinstance(failure, WalError | BackendError | OSError | MemoryError):
            raise
        reason = str(failure) or "out of memory"
        raise StartError(f"the data in {config.data_dir} cannot be opened: {reason}", remedy_for(failure)) from failure


def _open_wal(config: Config, on_failure: ExitStack) -> tuple[Wal, WalContents, Ids]:
    """Also checks that the store belongs to it, as far as that is possible without opening the store. Raises
    WalMissingError."""
    store_dir = MemberPaths(config.data_dir).store
    wal, contents = Wal.open(config.wal_dir, unsafe_no_fsync=config.unsafe_no_fsync)
    on_failure.callback(wal.abandon)
    _report_log(contents)
    ids = Ids.decode(contents.metadata)
    if ids is None:
        raise StartError(
            f"the WAL in {config.wal_dir} was not written by this version of raftkv", "Use the version that wrote it"
        )
    check_own_wal(config.data_dir, config.wal_dir, ids.member_id, ids.data_id)
    # The WAL decides whether a received snapshot replaces this store.
    resolve_received(store_dir, (contents.base.index, contents.base.term))
    if not config.unsafe_no_fsync:  # with that flag, the store may be ahead of the WAL after a crash
        # Checked before the store is reset to its last checkpoint, which would hide the problem.
        _check_wal_not_behind(contents, last_applied(store_dir), config)
    _check_store_not_lost(config, store_dir)
    return wal, contents, ids


def _open(
    config: Config,
    lock: DirectoryLock,
    initial: InitialCluster | None,
    convert_into: Callable[[], Path] | None,
    on_failure: ExitStack,
) -> Booted:
    store_dir, is_new = MemberPaths(config.data_dir).store, False
    try:
        wal, contents, ids = _open_wal(config, on_failure)
    except WalMissingError:
        config.has_data()  # raises if the directory is unreadable, in which case the WAL may exist
        _check_wal_not_lost(config, store_dir)
        _create(config, store_dir, initial or static_initial_cluster(config))
        is_new = True
        wal, contents, ids = _open_wal(config, on_failure)
    check_directory(store_dir, only=_LOADED_TABLES)
    opened_dir = store_dir
    if is_old := has_old_store(store_dir):
        opened_dir = store_dir if convert_into is None else convert_into()
        convert_directory(store_dir, opened_dir)
    commit_durations = new_histogram("etcd_disk_backend_commit_duration_seconds")
    backend = Backend.open(
        opened_dir, quota_bytes=config.quota_backend_bytes, commit_durations=commit_durations, readahead=False
    )
    on_failure.callback(_abandon, backend)
    _defragment_if_due(config, backend)
    tables = backend.tables
    compress = config.value_compression == "zstd"
    store = Store(tables, compress=compress, cache_bytes=config.list_cache_bytes)
    machines = StateMachines.open(backend, store, new_histogram("etcd_debugging_lease_ttl_total"))
    members, applier = machines.members, Applier(backend, machines)
    applier.load()
    _check_same_member(config, store_dir, backend, ids)
    _check_store_matches_wal(contents, applier, config)
    if tables.meta.get(backend.read(), Meta.LOG_CREATED) is None:
        backend.reserve_batch(0, 1)
        tables.meta.put(backend.begin_write(), Meta.LOG_CREATED, b"\x01")
        backend.make_durable()  # before the WAL has entries that the store does not have
    if tables.meta.get(backend.read(), Meta.CONF_STATE) is None:
        raise Corrupt(f"the store in {store_dir} has no cluster membership")
    if should_force(config):
        if members.get(ids.member_id) is None:
            raise StartError(
                f"member {ids.member_id:x} was removed from its cluster, so --force-new-cluster cannot use its data",
                "Use the data directory of a member that was not removed",
            )
        contents = force_new_cluster(ids.member_id, wal, contents, backend, applier, members)
        write_marker(config)
    elif config.force_new_cluster:
        _log.warning(
            "ignoring --force-new-cluster: it was already applied at an earlier start. Remove it from the "
            "configuration. To apply it again, first start this member once without it",
        )
    storage = _load_raft_log(contents, applier)
    return Booted(*ids, applier.conf_state, backend, wal, storage, machines, applier, lock, is_new or is_old, is_old)


def _abandon(backend: Backend) -> None:
    """Close the store without writing to it."""
    backend.poison(BackendError("the member failed to start"))
    backend.close()


def _check_store_not_lost(config: Config, store_dir: Path) -> None:
    """Raise if there is a WAL but no store. Opening it would create an empty one."""
    if any(exists(store_dir / name) for name in (DATA_NAME, CHECKPOINT_NAME, NEXT_NAME)):
        return
    text = f"there is a WAL in {config.wal_dir} but no store in {store_dir}"
    if config.wal_dir.parent == store_dir.parent or exists(MemberPaths(config.data_dir).identity):
        raise Corrupt(text)
    raise StartError(text, f"If --data-dir or --wal-dir was changed, change it back; otherwise {_REPLACE}")


def _defragment_if_due(config: Config, backend: Backend) -> None:
    """If there is not enough disk space or memory, the member starts anyway: free pages are reused."""
    reclaimable_bytes = backend.size_bytes - backend.in_use_bytes
    threshold_bytes = config.bootstrap_defrag_threshold_bytes
    if not threshold_bytes:
        return
    if reclaimable_bytes < threshold_bytes:
        fields = {"reclaimable_bytes": reclaimable_bytes, "threshold_bytes": threshold_bytes}
        _log.info("Skipping defragmentation", extra={"kv": fields})  # capitalized as in etcd
        return
    job = backend.begin_defragment()
    try:
        job.verify()
        job.run()
    except CorruptionError:
        raise
    except (BackendError, OSError) as failure:
        backend.abandon_defragment(job)
        _log.warning("defragmentation at startup failed", extra={"kv": {"reason": str(failure)}})
    else:
        backend.finish_defragment(job)


def _check_same_member(config: Config, store_dir: Path, backend: Backend, ids: Ids) -> None:
    meta = backend.tables.meta
    owner = [unpack_u64(meta.get(backend.read(), key) or bytes(8)) for key in (Meta.MEMBER_ID, Meta.CLUSTER_ID)]
    if owner != [ids.member_id, ids.cluster_id]:
        raise StartError(
            f"the WAL in {config.wal_dir} and the store in {store_dir} belong to different members",
            f"If --wal-dir was changed, change it back; otherwise {_REPLACE}",
        )


def _check_wal_not_lost(config: Config, store_dir: Path) -> None:
    """Raise StartError if this store had a WAL: with a new one, log indexes would be reused.

    Only the marker shows this. The applied index does not, because the first writes may have been in the WAL only. A
    store without the marker is deleted.
    """
    deleting = MemberPaths(config.data_dir).deleted_store
    shutil.rmtree(deleting, ignore_errors=True)
    if not exists(store_dir):
        return
    with suppress(OldFormatError):
        Backend.open(store_dir).close()  # rolls back to the checkpoint
    with open_saved(store_dir / DATA_NAME) as saved:
        had_log = saved.tables.meta.get(saved.txn, Meta.LOG_CREATED) is not None
    if had_log:
        raise StartError(
            f"there is a store in {store_dir} but no WAL in {config.wal_dir}",
            "If --wal-dir was changed, change it back. If a restore was interrupted, delete the directory and restore "
            f"again. Otherwise {_REPLACE}",
        )
    # Rename it first. Otherwise a crash during deletion would leave what looks like a corrupt store.
    os.rename(store_dir, deleting)
    sync_directory(store_dir.parent)
    shutil.rmtree(deleting)


def _create(config: Config, store_dir: Path, initial: InitialCluster) -> None:
    """Create the files of a new member: first the store, then the WAL."""
    # The log of a single-node cluster starts at entry 1, as in every version of raftkv.
    base = GENESIS if len(initial.members) > 1 and not initial.joins else ORIGIN
    backend = Backend.open(store_dir)
    write_initial_cluster(backend.begin_write(), backend.tables, initial, base)
    if config.initial_auto_compaction_on_quota and not initial.joins:
        backend.tables.meta.put(backend.begin_write(), Meta.EXPENDABLE_HISTORY, b"\x01")
    backend.commit()
    backend.close()  # durable before the WAL
    ids = Ids.new(initial)
    make_directory(config.wal_dir)
    Wal.create(config.wal_dir, ids.encode(), base=base, unsafe_no_fsync=config.unsafe_no_fsync).close()
    fields = {
        "member_id": f"{ids.member_id:x}",
        "cluster_id": f"{ids.cluster_id:x}",
        "data_dir": str(config.data_dir),
        "members": len(initial.members),
        "joins": initial.joins,
    }
    _log.info("initialized data directory for new member", extra={"kv": fields})


def write_initial_cluster(txn: WriteTxn, tables: Tables, initial: InitialCluster, base: LogPosition) -> ConfState:
    """Write the members, the ids and Raft's configuration into a new store; returns the configuration. `base`: the
    position after which the log starts. The membership tables must be empty."""
    members = Members(tables)
    for each in initial.members:
        members.add(txn, each)
    for removed_id in initial.removed:
        tables.members_removed.put(txn, pack_u64(removed_id), b"")
    conf_state = ConfState(voters=() if initial.joins else tuple(each.id for each in initial.members))
    meta = {
        Meta.CONF_STATE: encode_conf_state(conf_state),
        Meta.CLUSTER_ID: pack_u64(initial.cluster_id),
        Meta.MEMBER_ID: pack_u64(initial.member_id),
        Meta.STORAGE_VERSION: CLUSTER_VERSION.encode("ascii"),
        Meta.CONSISTENT_INDEX: pack_consistent_index(base.index, base.term),
    }
    for key, value in meta.items():
        tables.meta.put(txn, key, value)
    return conf_state


def _report_log(contents: WalContents) -> None:
    if contents.torn is not None:
        _log.warning(
            "truncated a torn record at the end of the WAL: it was being written when this member stopped, and was "
            "never acknowledged",
            extra={"kv": contents.torn._asdict()},
        )


def _check_store_matches_wal(contents: WalContents, applier: Applier, config: Config) -> None:
    """Raise Corrupt unless the applied index of the store lies within the log, and StartError if the store has applied
    other entries: one of the two then belongs to a copy of this member."""
    if applier.index < contents.base.index:
        raise Corrupt(
            f"the store has applied entry {applier.index}, but the WAL in {config.wal_dir} starts after entry "
            f"{contents.base.index}"
        )
    _check_wal_not_behind(contents, applier.index, config)
    applied = contents.entries[: applier.index - contents.base.index]
    logged = (applier.index, applied[-1].term if applied else contents.base.term)
    if index := applier.lineage.conflict((applier.index, applier.term), Lineage.of_entries(applied), logged):
        raise other_wal(config.data_dir, config.wal_dir, f"they have different entries at index {index}")


def _check_wal_not_behind(contents: WalContents, applied: int, config: Config) -> None:
    """Raise CorruptWal if the store is ahead of the log. Only durable entries are applied, so entries must have been
    lost, and new entries at those indexes would never be applied."""
    if applied > contents.last.index:
        raise CorruptWal(
            f"the store has applied entry {applied}, but the WAL in {config.wal_dir} ends at entry "
            f"{contents.last.index}. Entries are missing from the WAL"
        )


def _load_raft_log(contents: WalContents, applier: Applier) -> ReplicaLog:
    term, vote, commit = contents.hard_state
    # The commit index on disk may be old. Everything applied was committed.
    commit = min(max(commit, applier.index), contents.last.index)
    conf_state = applier.conf_state
    storage = ReplicaLog(applier, HardState(term, vote, commit), conf_state)
    storage.apply_snapshot(Snapshot(contents.base.index, contents.base.term, conf_state))
    storage.append(contents.entries)
    return storage
