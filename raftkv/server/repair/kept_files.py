"""Keeps the files that the last repair replaced, in a directory `corrupt` next to where they were.

Nothing reads them again, so a failure to keep them never fails a repair.
"""

from __future__ import annotations

import logging
import os
import shutil
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.storage.backend.durability.checkpoint_file import CHECKPOINT_NAME
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.storage.wal.files import wal_files
from raftkv.system.paths import contents, sync_directory, write_durably

if TYPE_CHECKING:
    from pathlib import Path

_log = logging.getLogger(__name__)

KEPT_NAME: Final = "corrupt"
MAX_KEPT_BYTES: Final = 8 << 30
"""For each of the two directories. The files are only evidence, so they must not take much of the disk."""
MIN_FREE_BYTES: Final = 256 << 20
"""Files are kept only if this much disk space stays free, plus their own size for a later snapshot or
defragmentation."""


def delete_kept(directory: Path) -> None:
    shutil.rmtree(directory / KEPT_NAME, ignore_errors=True)


def keep_store(store_dir: Path) -> None:
    """Call this before the store is replaced. It stays in place until then."""
    delete_kept(store_dir)
    kept = store_dir / KEPT_NAME
    with suppress(OSError):
        os.mkdir(kept, 0o700)
        os.link(store_dir / DATA_NAME, kept / DATA_NAME)
    with suppress(OSError):  # not a link, because later checkpoints reuse the file
        write_durably(kept / CHECKPOINT_NAME, (store_dir / CHECKPOINT_NAME).read_bytes())


def retire_wal(wal_dir: Path) -> None:
    """Take all files out of the WAL, durably. Raises OSError."""
    files = wal_files(wal_dir)
    if not files:
        return  # an interrupted repair may have moved them
    delete_kept(wal_dir)
    with suppress(OSError):
        os.mkdir(wal_dir / KEPT_NAME, 0o700)
    for path in files:
        try:
            os.rename(path, wal_dir / KEPT_NAME / path.name)
        except OSError:
            os.unlink(path)
    sync_directory(wal_dir)


def enforce_limits(directory: Path) -> None:
    """Delete the kept files if they are too large, or if the member may need their disk space."""
    with suppress(OSError):
        size_bytes = sum(each.stat().st_size for each in contents(directory / KEPT_NAME))
        fields = {"directory": str(directory / KEPT_NAME), "size_bytes": size_bytes}
        if not size_bytes:
            delete_kept(directory)
        elif size_bytes <= MAX_KEPT_BYTES and free_bytes(directory) >= size_bytes + MIN_FREE_BYTES:
            _log.info("kept the replaced files for inspection", extra={"kv": fields})
        else:
            delete_kept(directory)
            _log.warning("deleted the replaced files to save disk space", extra={"kv": fields})


def free_bytes(directory: Path) -> int:
    counts = os.statvfs(directory)
    return counts.f_bavail * counts.f_frsize
