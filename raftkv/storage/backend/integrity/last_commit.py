"""Finds the last index applied before a crash, from commits that recovery rolls back.

After a crash the store rolls back to its last checkpoint, and the WAL replays the rest. If the WAL lost its tail, too
little is replayed, which the WAL alone cannot detect. But the later commits are still in the data file, and they record
the last entry that was applied.

Reads the file as plain bytes, never through a map, because any page may be torn. A lost page shows its previous
content. If the store came from a snapshot, that may be a later commit of the member that sent it, so only commits with
the checkpoint's cluster and member ids count. A restored store may keep its ids, so a restore finishes with
`forget_commits`.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv.storage.backend.checksums import Mismatch, salt_of, value_of
from raftkv.storage.backend.durability.checkpoint_file import CHECKPOINT_NAME, read_checkpoint
from raftkv.storage.backend.durability.datadir import NEXT_NAME
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.header import HEADER_TABLE, disk_name
from raftkv.storage.backend.integrity.leaves import Leaves
from raftkv.storage.backend.lmdb_file import DATA_NAME, TREE, MetaPages, Tree, free_pages, parse_meta, read_metas
from raftkv.storage.backend.schema import Meta, unpack_consistent_index
from raftkv.system.paths import exists

_NO_IDS: Final[tuple[bytes, ...]] = (b"", b"")
"""A store without ids."""


def last_applied(directory: Path) -> int:
    """Index of the last entry that the store in `directory` applied after its last checkpoint; 0 if there was none, or
    if it cannot be read.

    Older commits do not count: the store may have been restored, and then the entries before belong to another WAL. Nor
    does a store that the next open replaces.
    """
    if exists(directory / NEXT_NAME):
        return 0
    with suppress(OSError, BackendError), (directory / DATA_NAME).open("rb") as file:
        fd = file.fileno()
        metas = read_metas(fd, directory / DATA_NAME)
        record = read_checkpoint(directory / CHECKPOINT_NAME)
        saved, owner = 0, _NO_IDS
        if record is not None:
            saved, owner = record.metas.newest.txn_id, _owner(fd, record.metas)
        later = [each for each in _commits(metas) if each.newest.txn_id > saved and _owner(fd, each) == owner]
        return max((_index_of(fd, each) for each in later), default=0)
    return 0


def forget_commits(directory: Path) -> None:
    """For a store that is closed and starts a new WAL: clears the free pages that still refer to an entry of the old
    one. Durable when this returns. Raises CorruptionError, OSError."""
    path = directory / DATA_NAME
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        meta = read_metas(fd, path).newest
        for number in free_pages(fd, meta, path):
            at = number * meta.page_size
            if Meta.CONSISTENT_INDEX in os.pread(fd, meta.page_size, at):
                os.pwrite(fd, bytes(meta.page_size), at)
        os.fsync(fd)
    finally:
        os.close(fd)


def _commits(metas: MetaPages) -> list[MetaPages]:
    """Returns the commit of each meta page, as if it were the only one."""
    size = metas.newest.page_size
    pages = metas.raw[:size], metas.raw[size:]
    return [MetaPages(page + page, meta) for page in pages if (meta := parse_meta(page)) is not None]


def _owner(fd: int, commit: MetaPages) -> tuple[bytes, ...]:
    return tuple(_find(fd, commit, key) for key in (Meta.CLUSTER_ID, Meta.MEMBER_ID))


def _index_of(fd: int, commit: MetaPages) -> int:
    try:
        return unpack_consistent_index(_find(fd, commit, Meta.CONSISTENT_INDEX))[0]
    except BackendError:
        return 0


def _find(fd: int, commit: MetaPages, key: bytes) -> bytes:
    """Returns a value of the table `meta`; b"" if the commit has none, or it cannot be read."""
    leaves = Leaves(fd, commit)

    def tree_of(table: bytes) -> Tree:
        return Tree(*TREE.unpack(leaves.find(commit.main_tree, table)))

    try:
        try:
            raw = leaves.find(tree_of(disk_name("meta")), key)
        except KeyError:  # an earlier format
            return leaves.find(tree_of(HEADER_TABLE), key)
        return value_of(salt_of("meta"), key, raw)
    except (struct.error, OSError, KeyError, Mismatch):
        return b""
