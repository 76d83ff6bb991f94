"""Opens a member's data directory, or makes a new one.

`joining` says what a new member begins with. A new directory is made so that a crash at any point does no harm: first
the store, then the log, then a mark in the store that the log exists. The log decides whether a member exists. A store
without log and without mark is left over from such a crash and is made again. The directory is locked while a process
uses it. Starts nothing and knows no event loop.
"""

from __future__ import annotations

import fcntl
import logging
import os
import secrets
import shutil
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.observability.metrics import new_histogram
from raftkv.raft import ConfState, HardState, Snapshot
from raftkv.raft.codec import encode_conf_state
from raftkv.server.bootstrap.etcd_data import reject_etcd_data
from raftkv.server.bootstrap.force_new_cluster import force_new_cluster, is_due, remember_use
from raftkv.server.bootstrap.initial_cluster import Founding, found_cluster
from raftkv.server.consensus.replica_log import ReplicaLog
from raftkv.state.apply import Alarms, Applier, reserve_record
from raftkv.state.auth import AuthStore
from raftkv.state.lease import Lessor
from raftkv.state.membership import Members
from raftkv.state.mvcc import Store
from raftkv.storage.backend import (
    Backend,
    BackendError,
    CorruptionError,
    LimitError,
    Meta,
    last_applied,
    resolve_received,
)
from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.storage.backend.schema import pack_consistent_index, pack_u64, unpack_u64
from raftkv.storage.wal import (
    ORIGIN,
    LogPosition,
    Wal,
    WalContents,
    WalCorruptError,
    WalError,
    WalFullError,
    WalMissingError,
)
from raftkv.system.paths import exists, sync_directory
from raftkv.system.remedies import remedy_for
from raftkv.version import CLUSTER_VERSION

if TYPE_CHECKING:
    from raftkv.config import Config
    from raftkv.storage.backend import Tables, WriteTxn

_log = logging.getLogger(__name__)

GENESIS: Final = LogPosition(1, 1)
"""Where the log of a new cluster of several members begins. All of them start as if from the same snapshot at entry 1,
with the first membership in it. A member that joins later does not have that, so it gets a snapshot and never entry
2."""

_REPLACE: Final = (
    "replace this member: raftkv member replace. Never bring back an old copy of its directory, because acknowledged "
    "writes may be lost then. Only a lone member has to be made from a backup: raftkv snapshot restore"
)
"""An old copy has the id of this directory, so the other members cannot refuse it."""

_UNWANTED_NAME: Final = "snap.tmp"
"""A half-made store that is being deleted."""


class Ids(NamedTuple):
    """The metadata of the log: which member, of which cluster, with which data."""

    member_id: int
    cluster_id: int
    data_id: int
    """Random, made with the log. It distinguishes this data directory from others of the same member. 0 in old ones."""

    def encode(self) -> bytes:
        return _IDS.pack(_METADATA_FORMAT, *self)

    @classmethod
    def decode(cls, raw: bytes) -> Ids | None:
        """None if raftkv has not written it."""
        for metadata_format, layout in ((_METADATA_FORMAT, _IDS), (1, _OLD_IDS)):
            if len(raw) == layout.size and raw[0] == metadata_format:
                return cls(*(*layout.unpack(raw)[1:], 0)[:3])
        return None


_IDS: Final = Struct(">BQQQ")
"""Format 2, member id, cluster id, data id."""
_METADATA_FORMAT: Final = 2
_OLD_IDS: Final = Struct(">BQQ")
"""Format 1: without a data id."""


class Booted(NamedTuple):
    """The opened data of a member: log, store, and the state machines over the store."""

    member_id: int
    cluster_id: int
    data_id: int
    conf_state: ConfState
    backend: Backend
    wal: Wal
    storage: ReplicaLog
    store: Store
    lessor: Lessor
    members: Members
    alarms: Alarms
    auth: AuthStore
    applier: Applier
    lock: DirectoryLock

    def close(self) -> None:
        """For a command that runs no node. Raises WalError, BackendError or OSError if the rest could not be written;
        everything is closed then too."""
        with ExitStack() as last_first:
            last_first.callback(self.lock.release)
            last_first.callback(self.backend.close)
            last_first.callback(self.wal.close)


class DirectoryLock:
    """Allows one process at a time on a data directory. Released by `release`, or when the process ends."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "lock"
        self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(self._fd, 64, 0).decode("ascii", "replace").strip()
            os.close(self._fd)
            raise StartError(
                f"the data directory {directory.parent} is in use by another raftkv (process {holder or 'unknown'})",
                "Stop that process first, or give this one a data directory of its own with --data-dir",
            ) from None
        with suppress(OSError):  # only for the message above; a full disk may have no block for it
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def release(self) -> None:
        os.close(self._fd)


def boot(config: Config, founding: Founding | None = None) -> Booted:
    """Open the member's data, or make it if there is none. Raises StartError with a remedy.

    `founding`: what new data begins with; by default it follows from the settings alone.
    """
    reject_etcd_data(config.data_dir, config.wal_dir)
    member_dir = config.data_dir / "member"
    try:
        make_directory(member_dir)
        lock = DirectoryLock(member_dir)
    except OSError as failure:
        raise StartError(
            f"the data directory {config.data_dir} cannot be used: {failure.strerror}",
            remedy_for(failure) or "Give --data-dir a directory that this user may write to",
        ) from failure
    try:
        return _open_or_explain(config, member_dir / "snap", lock, founding)
    except BaseException:
        lock.release()
        raise


def _open_or_explain(config: Config, store_dir: Path, lock: DirectoryLock, founding: Founding | None) -> Booted:
    try:
        return _open(config, store_dir, lock, founding)
    except WalCorruptError as damage:
        raise StartError(
            str(damage),
            f"Nothing was changed. Do not delete the file by hand, but {_REPLACE}",
        ) from damage
    except WalFullError as failure:
        raise StartError(str(failure), "Make room on the disk: the log needs 64 MiB, the store as much") from failure
    except LimitError as limit:
        raise StartError(limit.reason, f"{limit.remedy[0].upper()}{limit.remedy[1:]}") from limit
    except (WalError, BackendError, OSError, MemoryError) as failure:
        reason = str(failure) or "there is not enough memory"
        raise StartError(f"the data in {config.data_dir} cannot be opened: {reason}", remedy_for(failure)) from failure


def _open(config: Config, store_dir: Path, lock: DirectoryLock, founding: Founding | None) -> Booted:
    try:
        wal, contents = Wal.open(config.wal_dir, unsafe_no_fsync=config.unsafe_no_fsync)
    except WalMissingError:
        config.has_data()  # raises if the directory cannot be read: the log may exist then
        _reject_lost_log(config, store_dir)
        _make(config, store_dir, founding or found_cluster(config))
        wal, contents = Wal.open(config.wal_dir, unsafe_no_fsync=config.unsafe_no_fsync)
    _report_log(contents)
    ids = Ids.decode(contents.metadata)
    if ids is None:
        raise StartError(f"the log in {config.wal_dir} was not written by this raftkv", "Use the version that wrote it")
    # The log decides whether a received copy of another member's store replaces this one.
    resolve_received(store_dir, (contents.base.index, contents.base.term))
    if not config.unsafe_no_fsync:  # with that flag, the store may be ahead of the log after a crash
        # Checked before the store is reset to its last checkpoint, which does not show this any more.
        _reject_short_log(contents, last_applied(store_dir), config)
    commit_durations = new_histogram("etcd_disk_backend_commit_duration_seconds")
    backend = Backend.open(store_dir, quota_bytes=config.quota_backend_bytes, commit_durations=commit_durations)
    _defragment_if_due(config, backend)
    tables = backend.tables
    compress = config.value_compression == "zstd"
    store = Store(tables, compress=compress, cache_bytes=config.list_cache_bytes)
    lessor = Lessor(tables, new_histogram("etcd_debugging_lease_ttl_total"))
    members, alarms = Members(tables), Alarms(tables)
    auth = AuthStore(tables, partial(reserve_record, backend))
    applier = Applier(backend, store, lessor, members, alarms, auth)
    applier.load()
    _reject_other_owner(config, store_dir, backend, ids)
    _reject_mismatch(contents, applier, config)
    if backend.read().get(Meta.LOG_CREATED, db=tables.meta) is None:
        backend.reserve_batch(0, 1)
        backend.begin_write().put(Meta.LOG_CREATED, b"\x01", db=tables.meta)
        backend.make_durable()  # before the log has entries that the store does not have
    if backend.read().get(Meta.CONF_STATE, db=tables.meta) is None:
        raise StartError(f"the store in {store_dir} does not name its members", f"Delete nothing, but {_REPLACE}")
    if is_due(config):
        if members.get(ids.member_id) is None:
            raise StartError(
                f"member {ids.member_id:x} was removed from its cluster, so --force-new-cluster cannot use its data",
                "Use the data directory of a member that was not removed",
            )
        contents = force_new_cluster(ids.member_id, wal, contents, backend, applier, members)
        remember_use(config)
    elif config.force_new_cluster:
        _log.warning(
            "--force-new-cluster has no effect: an earlier start has done it. Remove it from the settings. To do it "
            "again, start this member once without it"
        )
    storage = _remember_log(contents, applier)
    return Booted(*ids, applier.conf_state, backend, wal, storage, store, lessor, members, alarms, auth, applier, lock)


def _defragment_if_due(config: Config, backend: Backend) -> None:
    """If the copy cannot be made, for want of room or memory, the member starts anyway: free pages are used again."""
    reclaimable_bytes = backend.size_bytes - backend.in_use_bytes
    threshold_bytes = config.bootstrap_defrag_threshold_bytes
    if not threshold_bytes or reclaimable_bytes < threshold_bytes:
        return
    job = backend.begin_defragment()
    try:
        job.run()
    except CorruptionError:
        raise
    except (BackendError, OSError) as failure:
        backend.abandon_defragment(job)
        _log.warning("could not defragment the store at start", extra={"kv": {"reason": str(failure)}})
    else:
        backend.finish_defragment(job)


def _reject_other_owner(config: Config, store_dir: Path, backend: Backend, ids: Ids) -> None:
    meta = backend.tables.meta
    owner = [unpack_u64(backend.read().get(key, bytes(8), meta)) for key in (Meta.MEMBER_ID, Meta.CLUSTER_ID)]
    if owner != [ids.member_id, ids.cluster_id]:
        raise StartError(
            f"the log in {config.wal_dir} and the store in {store_dir} belong to different members",
            f"If --wal-dir was changed, change it back; otherwise {_REPLACE}",
        )


def _reject_lost_log(config: Config, store_dir: Path) -> None:
    """Raise StartError if this store had a log: with a new one, entries would get indexes that were used before.

    Only the mark tells. The applied index does not, because the first writes may have been in the log only. A store
    without the mark is deleted.
    """
    unwanted = store_dir.with_name(_UNWANTED_NAME)
    shutil.rmtree(unwanted, ignore_errors=True)
    if not exists(store_dir):
        return
    backend = Backend.open(store_dir)
    had_log = backend.read().get(Meta.LOG_CREATED, db=backend.tables.meta) is not None
    backend.close()
    if had_log:
        raise StartError(
            f"there is a store in {store_dir} but no log in {config.wal_dir}",
            "If --wal-dir was changed, change it back. If a restore was interrupted, delete the directory and restore "
            f"again. Otherwise {_REPLACE}",
        )
    # Under its old name, what a crash leaves of it would be taken for a damaged store.
    os.rename(store_dir, unwanted)
    sync_directory(store_dir.parent)
    shutil.rmtree(unwanted)


def _make(config: Config, store_dir: Path, founding: Founding) -> None:
    """Make the data of a new member: the store, then the log."""
    # The log of a single first member begins at entry 1, as in every version of raftkv.
    base = GENESIS if len(founding.members) > 1 and not founding.joins else ORIGIN
    backend = Backend.open(store_dir)
    write_founding(backend.begin_write(), backend.tables, founding, base)
    backend.commit()
    backend.close()  # durable before the log
    ids = Ids(founding.member_id, founding.cluster_id, secrets.randbits(64) or 1)
    make_directory(config.wal_dir)
    Wal.create(config.wal_dir, ids.encode(), base=base, unsafe_no_fsync=config.unsafe_no_fsync).close()
    fields = {
        "member_id": f"{ids.member_id:x}",
        "cluster_id": f"{ids.cluster_id:x}",
        "data_dir": str(config.data_dir),
        "members": len(founding.members),
        "joins": founding.joins,
    }
    _log.info("created the data of a new member", extra={"kv": fields})


def write_founding(txn: WriteTxn, tables: Tables, founding: Founding, base: LogPosition) -> ConfState:
    """Write the members, the ids and Raft's configuration into a new store; returns the configuration. `base`: the
    position after which the log begins. The tables of members must be empty."""
    members = Members(tables)
    for each in founding.members:
        members.add(txn, each)
    for removed_id in founding.removed:
        txn.put(pack_u64(removed_id), b"", db=tables.members_removed)
    conf_state = ConfState(voters=() if founding.joins else tuple(each.id for each in founding.members))
    meta = {
        Meta.CONF_STATE: encode_conf_state(conf_state),
        Meta.CLUSTER_ID: pack_u64(founding.cluster_id),
        Meta.MEMBER_ID: pack_u64(founding.member_id),
        Meta.STORAGE_VERSION: CLUSTER_VERSION.encode("ascii"),
        Meta.CONSISTENT_INDEX: pack_consistent_index(base.index, base.term),
    }
    for key, value in meta.items():
        txn.put(key, value, db=tables.meta)
    return conf_state


def _report_log(contents: WalContents) -> None:
    if contents.torn is not None:
        _log.warning(
            "removed an incomplete record from the end of the log: it was being written when this member stopped, and "
            "was never acknowledged",
            extra={"kv": contents.torn._asdict()},
        )


def _reject_mismatch(contents: WalContents, applier: Applier, config: Config) -> None:
    """Raise StartError unless the applied index of the store lies within the log."""
    if applier.index < contents.base.index:
        raise StartError(
            f"the store has applied entry {applier.index}, but the log in {config.wal_dir} begins after entry "
            f"{contents.base.index}",
            f"The two do not belong together. Delete nothing, but {_REPLACE}",
        )
    _reject_short_log(contents, applier.index, config)


def _reject_short_log(contents: WalContents, applied: int, config: Config) -> None:
    """Raise StartError if the store is ahead of the log. Only durable entries are applied, so entries must have been
    lost, and new entries at those indexes would never be applied."""
    if applied > contents.last.index:
        raise StartError(
            f"the store has applied entry {applied}, but the log in {config.wal_dir} ends at entry "
            f"{contents.last.index}",
            f"Entries were lost from the log. Delete nothing, but {_REPLACE}",
        )


def _remember_log(contents: WalContents, applier: Applier) -> ReplicaLog:
    term, vote, commit = contents.hard_state
    # The commit index on disk may be old. Everything applied was committed.
    commit = min(max(commit, applier.index), contents.last.index)
    conf_state = applier.conf_state
    storage = ReplicaLog(applier, HardState(term, vote, commit), conf_state)
    storage.apply_snapshot(Snapshot(contents.base.index, contents.base.term, conf_state))
    storage.append(contents.entries)
    return storage
