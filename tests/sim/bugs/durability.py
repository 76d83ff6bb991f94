"""Bugs in durability and crash recovery."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raftkv.server.consensus.apply_queue import ApplyQueue
from raftkv.server.consensus.wal_syncer import WalSyncer
from raftkv.server.maintenance.defragment import Defragmenter
from raftkv.state.apply import applier
from raftkv.state.apply.applier import Applier
from raftkv.state.mvcc.compaction import Compaction
from raftkv.state.mvcc.userkeys import delete_record, get_record
from raftkv.storage.backend.durability import checkpoint_file, datadir
from raftkv.storage.backend.durability.store_checkpoint import Checkpoint, Durability
from raftkv.storage.backend.lmdb_file import EMPTY, Tree
from raftkv.storage.backend.schema import pack_consistent_index
from raftkv.storage.backend.snapshot.changes import Change, Pages
from raftkv.storage.backend.space import reservation
from raftkv.storage.wal import files, reader, wal
from raftkv.storage.wal.wal import Wal
from tests.sim.bugs import Replacement, bug


@bug("the WAL reports a sync as complete without calling fsync", faults="cut_all_power cut_power")
def log_not_synced() -> Iterator[Replacement]:
    def sync(log: Any) -> None:
        log._unsynced, log._synced = False, log._offset

    yield WalSyncer, "_sync", lambda syncer, _descriptor: syncer._loop.call_soon(syncer._end, None)
    yield Wal, "_fdatasync", sync


@bug(
    "a failed WAL fsync is treated as successful",
    workloads="register or append",
    faults="fail_sync cut_power cut_all_power",
)
def failed_sync_ignored() -> Iterator[Replacement]:
    end = WalSyncer._end
    yield WalSyncer, "_end", lambda syncer, _error: end(syncer, None)


@bug("the consistent index is ahead of the data", faults="kill cut_power")
def index_ahead_of_data() -> Iterator[Replacement]:
    yield from _shifted_index(1)


@bug("the consistent index is behind the data, so an entry is applied twice", faults="kill cut_power")
def index_behind_data() -> Iterator[Replacement]:
    yield from _shifted_index(-1)


def _shifted_index(by: int) -> Iterator[Replacement]:
    before_commit = Applier._before_commit

    def commit(self: Applier, txn: Any) -> None:
        before_commit(self, txn)
        if self.index > 10:
            raw = pack_consistent_index(self.index + by, self.term)
            self._backend.tables.meta.put(txn, applier.Meta.CONSISTENT_INDEX, raw)

    yield Applier, "_before_commit", commit


@bug("the WAL is released slightly beyond the last checkpoint", workloads="register", faults="kill cut_power")
def log_released_too_early() -> Iterator[Replacement]:
    release = Wal.release_before
    yield Wal, "release_before", lambda log, index: release(log, index + 60)


@bug("directories are not synced after a rename", faults="cut_power")
def names_not_synced() -> Iterator[Replacement]:
    def nothing(_directory: Path) -> None: ...

    for module in (files, wal, checkpoint_file, datadir):
        yield module, "sync_directory", nothing


@bug(
    "after a crash the store keeps its newest pages instead of those of the last checkpoint",
    workloads="register",
    faults="cut_power cut_all_power",
)
def store_not_rolled_back() -> Iterator[Replacement]:
    yield datadir, "roll_back", lambda _directory, _record: None
    yield datadir, "check_data_file", lambda _directory, _record: None


@bug(
    "LMDB may reuse the pages of the last checkpoint before the next one is on disk",
    workloads="register",
    faults="cut_power_in_checkpoint hang_disk write_back",
)
def checkpoint_unpinned_early() -> Iterator[Replacement]:
    begin = Durability.begin

    def begin_without_pin(durability: Durability, *snapshot: Any, clean: bool) -> Any:
        durability._pin.abort()
        return begin(durability, *snapshot, clean=clean)

    yield Durability, "begin", begin_without_pin


@bug("a checkpoint names its pages before they are on disk", workloads="register", faults="cut_power_in_checkpoint")
def checkpoint_before_pages() -> Iterator[Replacement]:
    def sync(checkpoint: Checkpoint) -> None:
        checkpoint_file.write_checkpoint(checkpoint._directory, checkpoint.record)
        checkpoint.durable = True
        os.fdatasync(checkpoint._fd)

    yield Checkpoint, "sync", sync


@bug("entries that a new leader replaced come back after a restart", workloads="register", faults="depose partition")
def replaced_entries_come_back() -> Iterator[Replacement]:
    on_entries = reader._Replay._on_entries

    def keep_old(replay: Any, entries: Any) -> None:
        old = list(replay.contents.entries)
        on_entries(replay, entries)
        tail = [each for each in old if each.index > entries[-1].index]
        replay.contents.entries += tail
        if tail:
            replay.last_index, replay.last_term = tail[-1].index, tail[-1].term

    yield reader._Replay, "_on_entries", keep_old


@bug("a compaction removes some keys that still exist", workloads="register", operations="compact")
def live_key_compacted() -> Iterator[Replacement]:
    supersede = Compaction._supersede

    def supersede_too_much(compaction: Any, txn: Any, revision: bytes, key: bytes, *, drop: bool) -> None:
        supersede(compaction, txn, revision, key, drop=drop)
        tables = compaction._state.tables
        record = get_record(txn, tables, key)
        if record is not None and record.startswith(revision) and revision[7] % 4 == 0:
            delete_record(txn, tables, key)

    yield Compaction, "_supersede", supersede_too_much


@bug(
    "writes continue during the last round of a defragmentation",
    workloads="register or append",
    operations="defragment",
)
def writes_during_defragmentation() -> Iterator[Replacement]:
    run_round = Defragmenter._run_round

    async def run_slowly(*arguments: Any, **named: Any) -> float:
        """A simulated store is so small that few writes would arrive during a round."""
        took_s = await run_round(*arguments, **named)
        await asyncio.sleep(0.2)
        return took_s

    yield ApplyQueue, "pause", lambda _queue: None
    yield Defragmenter, "_run_round", run_slowly


@bug(
    "a defragmented copy catches up with new entries, but not with changed ones",
    workloads="register or append",
    operations="defragment",
)
def defragmentation_misses_updates() -> Iterator[Replacement]:
    changes = Pages.changes

    def without_updates(pages: Pages, old: Tree, new: Tree) -> Iterator[Change | None]:
        """The entry counts stay right, so the check before the swap passes."""
        existing = set() if new.flags else {each[0] for each in changes(pages, EMPTY, old) if each}
        return (each for each in changes(pages, old, new) if not (each and each[2] and each[0] in existing))

    yield Pages, "changes", without_updates


@bug(
    "a checkpoint whose sync failed is synced again, and then trusted",
    workloads="register or append",
    faults="fail_sync cut_power cut_all_power",
)
def failed_checkpoint_trusted() -> Iterator[Replacement]:
    def sync(checkpoint: Checkpoint) -> None:
        try:
            os.fdatasync(checkpoint._fd)
        except OSError:
            os.fdatasync(checkpoint._fd)
        checkpoint_file.write_checkpoint(checkpoint._directory, checkpoint.record)
        checkpoint.durable = True

    yield Checkpoint, "sync", sync


@bug("after a failed write the WAL trusts data in the page cache", faults="fail_sync kill cut_power")
def cached_log_trusted() -> Iterator[Replacement]:
    write_at = files.write_at

    def write_without_the_unproven(descriptor: int, parts: list[bytes], offset: int) -> None:
        if len(parts) == 2 and parts[1] == wal.TERMINATOR:
            parts, offset = parts[1:], offset + len(parts[0])
        write_at(descriptor, parts, offset)

    yield wal, "drop_page_cache", lambda _descriptor: None
    yield wal, "write_at", write_without_the_unproven


@bug("the disk space reservation omits the pages that every commit changes", workloads="register")
def common_pages_not_reserved() -> Iterator[Replacement]:
    yield reservation, "COMMON_PAGES", 0
