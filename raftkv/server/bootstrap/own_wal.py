"""Rejects a WAL that has the right member id and cluster id, but was not written for this store.

A restore or a salvage with the usual settings keeps both ids. With --wal-dir the old WAL outlives it, and its entries
would be applied a second time.
"""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING

from raftkv.errors import StartError
from raftkv.server.bootstrap.initial_cluster import GENESIS
from raftkv.state.salvage.records import data_ids_in
from raftkv.storage.backend.integrity.check import salvage_table
from raftkv.storage.backend.schema import Meta, pack_consistent_index
from raftkv.storage.wal.reader import salvage_metadata
from raftkv.system.member_paths import MemberPaths

if TYPE_CHECKING:
    from pathlib import Path


def check_own_wal(data_dir: Path, wal_dir: Path, member_id: int, data_id: int, saved_data_id: int = 0) -> None:
    """Raises StartError if the store names another data id than the WAL has. The store is not opened.

    `saved_data_id` counts if the store's list of members is corrupt.
    """
    members = salvage_table(MemberPaths(data_dir).store, "members")
    expected = data_ids_in(members.values()).get(member_id, 0) if members else saved_data_id
    if (data_id and expected and data_id != expected) or (not expected and _was_restored_with_other(data_dir, wal_dir)):
        raise other_wal(data_dir, wal_dir, "the member was restored, salvaged or created again between them")


def _was_restored_with_other(data_dir: Path, wal_dir: Path) -> bool:
    """A restore of an earlier release names no data id. But it starts in an empty directory, so a WAL in there is the
    store's own. Only a restored store has a state hash before it has applied anything."""
    paths = MemberPaths(data_dir)
    if not (own := salvage_metadata(paths.default_wal)) or own == salvage_metadata(wal_dir):
        return False
    meta = salvage_table(paths.store, "meta")
    is_at_genesis = meta.get(Meta.CONSISTENT_INDEX) == pack_consistent_index(GENESIS.index, GENESIS.term)
    return is_at_genesis and any(meta.get(Meta.STATE_HASH, b""))


def other_wal(data_dir: Path, wal_dir: Path, reason: str) -> StartError:
    paths = MemberPaths(data_dir)
    if wal_dir.resolve() != paths.default_wal.resolve() and salvage_metadata(paths.default_wal):
        hint = f"This data directory has a WAL of its own. Start it with --wal-dir={quote(str(paths.default_wal))}"
    else:
        hint = (
            "Use the --wal-dir that was created with this data directory. If that is lost, replace the member: raftkv "
            f"member replace. If it is the only one, salvage its store: raftkv salvage {quote(str(paths.store))}"
            f"/data.mdb --snapshot {quote(f'{data_dir.absolute()}-salvaged.db')}"
        )
    return StartError(f"the WAL in {wal_dir} does not belong to the store in {paths.store}: {reason}", hint)
