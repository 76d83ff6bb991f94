"""Converts a store of format 1 or 2 to the current format.

The old file is only read. A copy is written next to it, synced and verified, and then takes its place by a rename. So a
crash or a full disk leaves the old store or the new one. Both are at the same Raft entry, so the WAL fits either.
"""

from __future__ import annotations

import logging
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final

from raftkv.display import units
from raftkv.observability.progress_log import ProgressLog
from raftkv.storage.backend.checksums import EVENT_TRAILER_BYTES, Mismatch
from raftkv.storage.backend.durability.datadir import TMP_NAME, install, remove_leftovers
from raftkv.storage.backend.errors import REBUILD, BackendError, CorruptionError, NoSpaceError
from raftkv.storage.backend.header import VERSION_KEY
from raftkv.storage.backend.integrity.check import check_file, check_store, next_store
from raftkv.storage.backend.integrity.pages import PageWalk
from raftkv.storage.backend.lmdb_file import MetaPages, count_free_pages, read_metas
from raftkv.storage.backend.schema import CURRENT_HEADER_BYTES, LIVE, SCHEMA_VERSION, Tables
from raftkv.storage.backend.snapshot.new_store import RESERVED_BYTES, NewStore
from raftkv.storage.backend.table import Record

_log = logging.getLogger(__name__)

_BATCH_BYTES: Final = 1 << 20
_MAX_TIMES: Final = 4
"""Upper bound on the size of the new store, as a multiple of the old one. It costs only address space."""
_OBSOLETE: Final = frozenset({VERSION_KEY, b"conversion_position"})
"""Records of `meta` that are left out. The second is of a release that was converting from format 1 to 2."""


def has_old_store(directory: Path) -> bool:
    """Whether `convert_directory` has work to do. False if the store cannot be read: opening it explains why."""
    with suppress(CorruptionError, OSError):
        return _old_store_in(directory) is not None
    return False


def convert_directory(directory: Path, target: Path) -> None:
    """If the next `Backend.open` would find an old format in `directory`, installs a converted store in `target`, which
    may be the same. Raises CorruptionError, NoSpaceError, BackendError, OSError."""
    if (old := _old_store_in(directory)) is not None:
        remove_leftovers(target)
        _convert(*old, target / TMP_NAME)
        install(target, target / TMP_NAME)


def convert_file(path: Path) -> bool:
    """Replaces a data file if it has an old format, and returns whether it did. Raises like `convert_directory`."""
    with path.open("rb") as file:
        metas = read_metas(file.fileno(), path)
    if is_old := _is_old(path, metas):
        _convert(path, metas, path.with_name(TMP_NAME))
        os.rename(path.with_name(TMP_NAME), path)
    return is_old


def _old_store_in(directory: Path) -> tuple[Path, MetaPages] | None:
    store = next_store(directory)
    return store if store is not None and _is_old(*store) else None


def _is_old(path: Path, metas: MetaPages) -> bool:
    return check_file(path, metas=metas, only=()).version != SCHEMA_VERSION


def _convert(source: Path, metas: MetaPages, copy: Path) -> None:
    """Creates the file `copy`, synced and verified. A failure leaves none."""
    started_s = time.monotonic()
    fields = {"path": str(source), "size_bytes": metas.size_bytes}
    _log.info("converting store to the current format", extra={"kv": fields})
    with source.open("rb") as file:
        fd = file.fileno()
        # First, because the copy would hide what a corrupt page has lost.
        records = check_store(fd, metas, source, ProgressLog(_log, "converting store: verifying the old one")).records
        try:
            _write_copy(PageWalk(fd, metas.newest), metas, copy)
        except Mismatch as mismatch:
            raise CorruptionError(source, str(mismatch), REBUILD) from None
        except NoSpaceError:
            in_use_bytes = metas.size_bytes - count_free_pages(fd, metas.newest, source) * metas.newest.page_size
            needed = units.size(in_use_bytes + records * EVENT_TRAILER_BYTES + RESERVED_BYTES)
            free = units.size(shutil.disk_usage(copy.parent).free)
            raise NoSpaceError(
                f"the store has the format of an earlier release, and converting it needs up to {needed} of disk space "
                f"on the volume of {copy.parent}, which has {free}. The old store is unchanged. Free up space there, "
                "and try again"
            ) from None
    try:
        size_bytes = check_file(copy, ProgressLog(_log, "converting store: verifying the new one")).size_bytes
    except BaseException as failure:
        copy.unlink()
        if isinstance(failure, CorruptionError):  # which would start a repair of the intact store
            raise BackendError(
                f"the converted copy of {source} is corrupt: {failure.found}. The old store is unchanged. Check the "
                "disk and the memory, and try again"
            ) from None
        raise
    fields = {"size_bytes": size_bytes, "took_s": round(time.monotonic() - started_s, 3)}
    _log.info("finished converting store", extra={"kv": fields})


def _write_copy(walk: PageWalk, metas: MetaPages, copy: Path) -> None:
    trees, progress = walk.tables(metas.main_tree), ProgressLog(_log, "converting store: copying")
    if unknown := trees.keys() - {name.encode() for name in Tables._fields}:
        raise BackendError(f"the store has the unknown table {min(unknown)!r}")
    # With another page size, the same values could take almost twice the space.
    store = NewStore(copy, _MAX_TIMES * metas.size_bytes, metas.newest.page_size)
    try:
        for name, tree in trees.items():
            table = getattr(store.tables, name.decode())
            for batch in _batches(_converted(table.name, chain.from_iterable(walk.records(tree)))):
                store.append(table, batch)
                progress(walk.seen_bytes, metas.size_bytes)
        store.finish()
    except BaseException:
        store.discard()
        raise


def _converted(table: str, records: Iterator[Record]) -> Iterator[Record]:
    for key, value in records:
        if table in {"current", "current_ext"} and len(value) > CURRENT_HEADER_BYTES:
            yield key, value[:CURRENT_HEADER_BYTES] + LIVE  # format 1 had the key's value here too
        elif table != "meta" or key not in _OBSOLETE:
            yield key, value


def _batches(records: Iterator[Record]) -> Iterator[list[Record]]:
    batch, size_bytes = [], 0
    for key, value in records:
        batch.append((key, value))
        size_bytes += len(key) + len(value)
        if size_bytes >= _BATCH_BYTES:
            yield batch
            batch, size_bytes = [], 0
    yield batch
