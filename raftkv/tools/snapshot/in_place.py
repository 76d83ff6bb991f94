"""Converts the data directory of a single-node etcd in place, when a member starts (--convert-etcd-data).

The directory of the store and that of the WAL may be on different file systems, and either may be a mount point. So
neither is renamed. Each gets two subdirectories: `converting` for raftkv's new files, and `etcd` for etcd's old ones.

    1  build the store and the WAL in `converting`      etcd's files are only read; etcd can still start
    2  replace member/snap/db with a note, atomically   the commit point: etcd fails on the note from now on
    3  move etcd's files to `etcd`, and ours up         renames only
    4  replace the note with another guard              a job that copies member/snap/db must fail

The database has a second hard link by step 2, so its name is never free: without it, etcd would bootstrap an empty
store. After a crash before step 2 the next start begins again. After a later crash, the next start repeats the rest.
"""

from __future__ import annotations

import fcntl
import logging
import os
import shutil
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from raftkv.errors import StartError
from raftkv.observability.progress_log import ProgressLog
from raftkv.server.bootstrap.data_dir import Ids
from raftkv.server.bootstrap.etcd_data import STAGING, is_conversion_committed
from raftkv.server.bootstrap.initial_cluster import GENESIS, InitialCluster
from raftkv.state.etcdfiles.directory import EtcdDirectory
from raftkv.state.etcdfiles.membership import read_membership
from raftkv.state.etcdfiles.recognition import (
    CONVERTED_NOTE,
    DATABASE,
    STORE,
    has_log,
    is_converted,
    is_etcd_directory,
    is_etcd_log,
)
from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.wal.errors import WalError, WalFullError
from raftkv.storage.wal.wal import Wal
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, files_with_suffix, is_file, sync_directory
from raftkv.system.remedies import remedy_for
from raftkv.tools.snapshot.from_etcd import EtcdSource
from raftkv.tools.snapshot.restore import own_store

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.state.membership.members import Member

_log = logging.getLogger(__name__)

KEPT: Final = "etcd"
"""The subdirectory with etcd's files."""
GUARD: Final = ".touch"
"""etcd tests whether it may write to member/snap by creating a file of this name, so a directory stops it there. It
would also fail on raftkv's WAL, but only after it has created an empty database."""
_ETCD_SUFFIXES: Final = (".wal", ".snap", ".snap.db", ".broken")
_UNCHANGED: Final = "etcd's data is unchanged"


def convert_in_place(config: Config) -> None:
    """Converts, or finishes an interrupted conversion. Blocks; may be interrupted anywhere. Raises StartError."""
    snap_dir = (config.data_dir / DATABASE).parent
    try:
        with ExitStack() as stack:
            stack.callback(os.close, _lock(config))
            if is_etcd_directory(config.data_dir):
                _check(config, snap_dir)
                directory = stack.enter_context(EtcdDirectory(config.data_dir, config.wal_dir))
                _convert(config, directory, snap_dir)
            if is_conversion_committed(config.data_dir):
                _finish(snap_dir, config.wal_dir)
            if is_converted(config.data_dir):
                _replace_note(snap_dir)
    except (BackendError, WalError, OSError, MemoryError) as failure:
        raise _explain(config, failure) from failure


def _lock(config: Config) -> int:
    """Excludes other conversions. Not `DirectoryLock`, whose file would be left in a directory that is rejected."""
    fd = os.open(MemberPaths(config.data_dir).member, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        raise StartError(f"another raftkv is converting {config.data_dir}", "Stop one of the two") from None
    return fd


def _explain(config: Config, failure: BaseException) -> StartError:
    remedy = remedy_for(failure)
    if isinstance(failure, NoSpaceError | WalFullError):
        remedy = "Free disk space: the conversion needs twice the size of member/snap/db, and 200 MiB"
    state = "The next start finishes the conversion" if is_conversion_committed(config.data_dir) else _UNCHANGED
    text = f"etcd's data in {config.data_dir} cannot be converted: {str(failure) or 'there is not enough memory'}"
    return StartError(text, f"{remedy}. {state}" if remedy else state)


def _check(config: Config, snap_dir: Path) -> None:
    for path in (config.data_dir / STORE, snap_dir / KEPT, config.wal_dir / KEPT):
        if exists(path):
            raise StartError(
                f"{config.data_dir} has etcd's data, but {path} is left from an earlier use by raftkv",
                "Nothing was changed. Do not mix the two sets of files: move raftkv's out of the way, and start again",
            )
    if not has_log(config.wal_dir):
        raise StartError(
            f"{config.data_dir} has etcd's database, but its WAL is not in {config.wal_dir}",
            "Nothing was changed. Pass the --wal-dir that etcd used. If the WAL is lost: raftkv snapshot restore "
            f"{config.data_dir / DATABASE} --skip-hash-check --data-dir=NEW",
        )


def _initial_cluster(config: Config, directory: EtcdDirectory) -> InitialCluster:
    """The identity that etcd had. Raises StartError unless this member is the whole cluster."""
    member_id = directory.log.member_id
    members, removed = read_membership(directory)
    if member_id not in {each.id for each in members}:
        raise StartError(
            f"{config.data_dir} has the data of etcd member {member_id:x}, which was removed from its cluster",
            "Nothing was changed. To add it again, move the directory `member` out of it, and run `raftkv member add`",
        )
    if len(members) > 1:
        raise _several_members(config, member_id, members)
    own = members[0]
    peer_urls = own.peer_urls or tuple(sorted(map(str, config.initial_advertise_peer_urls)))
    own = replace(own, peer_urls=peer_urls, is_learner=False)
    return InitialCluster(member_id, directory.log.cluster_id, (own,), removed, joins=False)


def _several_members(config: Config, member_id: int, members: tuple[Member, ...]) -> StartError:
    names = ", ".join(f"{each.id:x} ({each.name or 'not started'})" for each in members)
    removals = "; ".join(f"raftkv member remove {each.id:x}" for each in members if each.id != member_id)
    return StartError(
        f"{config.data_dir} belongs to an etcd cluster of {len(members)} members, {names}, and raftkv cannot be in one "
        "cluster with etcd",
        "Nothing was changed. 1. Start etcd here again, and save a snapshot. "
        f"2. Remove the other members, and stop each once it is removed: {removals}. "
        "3. Start raftkv here instead of etcd. "
        "4. For each other member in turn: move `member` out of its data directory; raftkv member add NAME --learner "
        "--peer-urls=URL; start raftkv there with the --initial-cluster that this prints and "
        '--initial-cluster-state=existing; raftkv member promote ID. See "In place" in docs/guide/migration.md',
    )


def _convert(config: Config, directory: EtcdDirectory, snap_dir: Path) -> None:
    """Steps 1 and 2."""
    initial = _initial_cluster(config, directory)
    fields = {
        "data_dir": str(config.data_dir),
        "member_id": f"{initial.member_id:x}",
        "cluster_id": f"{initial.cluster_id:x}",
        "size_bytes": directory.database.size_bytes,
    }
    _log.info("converting etcd's data directory", extra={"kv": fields})
    new_store, new_wal = snap_dir / STAGING, config.wal_dir / STAGING
    try:
        for staging in (new_store, new_wal):
            with suppress(FileNotFoundError):
                shutil.rmtree(staging)
            make_directory(staging / KEPT)
        # First, because not every file system has hard links.
        os.link(config.data_dir / DATABASE, new_store / KEPT / DATABASE.name)
        sync_directory(new_store / KEPT)
        # It counts to 100 percent for the database, and once more for the entries that are only in the WAL.
        progress = ProgressLog(_log, "conversion in progress")
        EtcdSource(directory.database, directory).fill(new_store, initial.member_id, progress)
        ids = Ids.new(initial)
        own_store(new_store, initial, ids.data_id, bump=0)
        Wal.create(new_wal, ids.encode(), base=GENESIS).close()
        _commit(new_store, config.data_dir / DATABASE)
    except BaseException:
        if is_etcd_directory(config.data_dir):  # not committed
            for staging in (new_store, new_wal):
                shutil.rmtree(staging, ignore_errors=True)
        raise


def _commit(new_store: Path, database: Path) -> None:
    note = new_store / database.name
    with open(os.open(note, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:
        file.write(CONVERTED_NOTE)
        file.flush()
        os.fsync(file.fileno())
    sync_directory(new_store)
    os.rename(note, database)


def _finish(snap_dir: Path, wal_dir: Path) -> None:
    """Step 3. The store's staging directory goes last: it is the sign that something is left to do."""
    sync_directory(snap_dir)  # the commit point is durable before any file of etcd moves
    if exists(wal_dir / STAGING):
        _swap(wal_dir)
    elif is_etcd_log(wal_dir) or not has_log(wal_dir):
        raise StartError(
            f"the conversion of {snap_dir.parents[1]} was interrupted, and its new WAL is not in {wal_dir}",
            "Start with the same --wal-dir as before",
        )
    _swap(snap_dir)
    kept = [str(snap_dir / KEPT), str(wal_dir / KEPT)]
    _log.info("converted etcd's data directory; etcd's files are kept", extra={"kv": {"kept": kept}})


def _replace_note(snap_dir: Path) -> None:
    """Step 4. On a full disk the member starts all the same, and the next start tries again."""
    try:
        make_directory(snap_dir / GUARD)
    except OSError as failure:
        _log.warning("cannot remove the note member/snap/db", extra={"kv": {"reason": failure.strerror}})
    else:
        (snap_dir / DATABASE.name).unlink()


def _swap(directory: Path) -> None:
    """Idempotent. etcd's files leave first, because a segment of the new WAL may have the name of one of them."""
    staging, kept = directory / STAGING, directory / KEPT
    if not exists(kept):
        old = [path for suffix in _ETCD_SUFFIXES for path in files_with_suffix(directory, suffix)]
        _move(old, directory, staging / KEPT)
        _move([staging / KEPT], staging, directory)
    _move([path for path in staging.iterdir() if is_file(path)], staging, directory)
    shutil.rmtree(staging)
    sync_directory(directory)


def _move(paths: Iterable[Path], source: Path, target: Path) -> None:
    for path in paths:
        os.rename(path, target / path.name)
    sync_directory(target)
    sync_directory(source)
