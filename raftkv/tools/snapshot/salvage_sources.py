"""Reads the sources of a salvage, and joins their logs if they belong to one history."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from itertools import permutations
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from raftkv.errors import StartError
from raftkv.server.bootstrap.data_dir import Ids
from raftkv.server.errors import Cause, Corrupt
from raftkv.server.repair.identity import read_identity
from raftkv.server.repair.marker import read_marker_of
from raftkv.state.salvage.evidence import Mismatch, Part, find_mismatch
from raftkv.state.salvage.logs import MemberLog, committed_index, join_logs, valid_entries
from raftkv.state.salvage.records import Gaps, Wanted, copies_of
from raftkv.storage.backend.durability.checkpoint_file import CHECKPOINT_NAME, read_checkpoint
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.integrity.remains import remains_of_directory, remains_of_file
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.storage.backend.schema import SCHEMA_VERSION, Meta, unpack_u64
from raftkv.storage.upgrade.old_remains import in_own_format
from raftkv.storage.wal.reader import salvage_metadata
from raftkv.storage.wal.remains import WalRemains, read_remains
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import is_directory
from raftkv.tools.snapshot.check import kept_stopped
from raftkv.tools.snapshot.from_etcd import is_of_etcd

if TYPE_CHECKING:
    from raftkv.state.salvage.logs import Log


class Source(NamedTuple):
    path: Path
    """A data directory, a snapshot, or a copy of a data file."""
    wal_dir: Path | None = None


class Opened(NamedTuple):
    path: Path
    stores: list[Gaps]
    wal_dir: Path | None = None
    """None for a file."""
    has_diverged: bool = False
    """Its member has found that its store differs from the others', although the checksums are intact."""

    @property
    def is_age_unknown(self) -> bool:
        """Whether it may have had later writes than it shows. In a data directory, the WAL would show them."""
        return self.wal_dir is None and any(
            each.store.may_be_outdated or (each.index is None and not each.knows_all_keys) for each in self.stores
        )


def open_source(source: Source, stack: ExitStack) -> Opened:
    """Its member cannot start until `stack` is closed. Raises StartError, BackendError and OSError."""
    path = source.path
    if is_of_etcd(path):
        raise StartError(f"{path} was written by etcd, and has no checksums", "Use `raftkv snapshot restore` for it")
    if not is_directory(path):
        if (remains := remains_of_file(path)) is None:
            hint = "If it is encrypted or compressed, unpack it first"
            raise StartError(f"{path} is not a raftkv snapshot, or its first pages are destroyed", hint)
        return Opened(path, [Gaps(in_own_format(remains))])
    paths = MemberPaths(path)
    if not is_directory(paths.member):
        raise StartError(f"{path} is not the data directory of a raftkv member", "Pass the member's --data-dir")
    stack.enter_context(kept_stopped(paths.member))
    marked = read_marker_of(path, Corrupt)
    stores = [Gaps(in_own_format(each)) for each in remains_of_directory(paths.store)]
    return Opened(path, stores, source.wal_dir or paths.default_wal, bool(marked and marked.cause is Cause.DIVERGED))


def combine(sources: Sequence[Opened]) -> Log:
    """The joined log. Raises StartError unless all stores and WALs belong together, WalError and OSError."""
    stores = [store for each in sources for store in each.stores]
    # A table's digest proves these copies right whatever their history, and they may bring back the evidence.
    for gaps, other in permutations(stores, 2):
        gaps.complete_tables(copies_of(other.store, Wanted([], gaps.incomplete_tables)))
    parts = [Part.of_store(each.path, store) for each in sources for store in each.stores]
    if not parts:
        raise StartError("no part of a store can be read in these sources", "Add a snapshot or a backup, if any")
    applied = [each for part in parts for each in part.lineage.positions(part.position)]
    voters = _voters(stores)
    directories = [_read_directory(each, each.wal_dir, voters) for each in sources if each.wal_dir is not None]
    logs = [log for log, _ in directories]
    for (_, found), entries in zip(directories, valid_entries(logs, applied), strict=True):
        parts += [found[0].with_entries(entries), *found[1:]]
    if (mismatch := find_mismatch(parts)) is not None:
        raise _rejection(mismatch, sources)
    return join_logs(logs, applied, voters)


def check_order(sources: Sequence[Opened], log: Log) -> None:
    """After the replays. Raises StartError if a snapshot may be older or newer than the entries that are left. They
    would overwrite its newer values, or it theirs."""
    placed = [each for source in sources for each in source.stores if each.index is not None]
    last = max([0, *log.entries, *log.doubtful])
    for source in sources:
        for each in source.stores if source.wal_dir is None else ():
            is_open = each.index is None and not each.is_placed and each.lowest_index < last
            if is_open and all(each.revision > other.revision for other in placed):
                raise StartError(
                    f"{_describe(source)} has lost its position in the log, and the log has gaps, so nothing shows "
                    "which of them is newer",
                    "Run the command once with it alone and once without it, and compare the results",
                )


def _voters(stores: Sequence[Gaps]) -> Collection[int]:
    """According to the newest store that knows. Empty if none does."""
    for each in sorted(stores, key=lambda each: -(each.index or 0)):
        if each.conf_state.voters:
            return each.conf_state.voters
        if "members" not in each.incomplete_tables:
            return [unpack_u64(key) for key in each.tables["members"]]
    return ()


def _read_directory(source: Opened, wal_dir: Path, voters: Collection[int]) -> tuple[MemberLog, list[Part]]:
    """Its log, and the parts besides its stores: the WAL, and then the identity file if the store has no ids."""
    paths = MemberPaths(source.path)
    own = [each for each in source.stores if each.store.path.name == DATA_NAME]
    applied = max([0, *(each.index or 0 for each in own)])
    with suppress(CorruptionError):
        if (checkpoint := read_checkpoint(paths.store / CHECKPOINT_NAME)) is not None:
            applied = max(applied, checkpoint.consistent_index)
    is_only_voter = len(_voters(own) or voters) == 1
    wal = read_remains(wal_dir, is_only_voter=is_only_voter, applied=applied) or WalRemains(is_end_lost=True)
    if applied > wal.last_index:
        wal.is_end_lost, wal.end = True, (0, 0)
    named = [(wal_dir, Ids.decode(salvage_metadata(wal_dir) or b"") or Ids(0, 0, 0))]
    if not any(each.data_ids for each in own) and (saved := read_identity(source.path)) is not None:
        named.append((paths.identity, saved.ids))
    parts = [
        Part(source.path, path, ids.cluster_id, {ids.member_id: ids.data_id} if ids.data_id else {})
        for path, ids in named
    ]
    member_ids = [*(ids.member_id for _, ids in named), *(each.number(Meta.MEMBER_ID) for each in own)]
    committed = committed_index(wal, applied, is_only_voter=is_only_voter)
    return MemberLog(next(filter(None, member_ids), 0), wal, committed), parts


def _rejection(mismatch: Mismatch, sources: Sequence[Opened]) -> StartError:
    first, second, reason = mismatch
    if first.source == second.source:
        file = MemberPaths(first.source).store / DATA_NAME
        return StartError(
            f"{first.path} and {second.path} do not belong together: {reason}",
            f"Correct --source-wal-dir. To salvage the store without a WAL, pass {file} instead of the directory",
        )
    both = " and ".join(_describe(next(s for s in sources if s.path == each.source)) for each in (first, second))
    return StartError(
        f"{both} are from different histories: {reason}"
        if reason
        else f"nothing shows that {both} are from one history",
        "A restore or --force-new-cluster starts a new one, even with the same cluster id. Run the command again "
        "without the source that you do not want to continue from",
    )


def _describe(source: Opened) -> str:
    """With what helps to tell which source is the newer one."""
    times = [unpack_u64(second) for each in source.stores for _, second in each.store.records("times")]
    if not times or any(each.store.version != SCHEMA_VERSION for each in source.stores):
        return str(source.path)
    return f"{source.path} (last written {datetime.fromtimestamp(max(times), UTC):%Y-%m-%dT%H:%M:%SZ})"
