"""Recovers a data directory at startup, so that LMDB can open the data file.

The order: delete unfinished files, finish a swap, create an empty store if there is none, roll back to the last
checkpoint after a crash, check.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import NamedTuple

from raftkv.storage.backend import environment
from raftkv.storage.backend.durability import datadir
from raftkv.storage.backend.durability.checkpoint_file import CheckpointRecord
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.system.paths import sync_directory

_log = logging.getLogger(__name__)


class Recovered(NamedTuple):
    """The outcome of recovery."""

    created: bool
    """There was no store, so a new, empty one was created."""
    rolled_back: bool
    """The last process did not close the store, so it was rolled back to the last checkpoint. The WAL must be
    replayed."""
    rebooted: bool
    """Rolled back, and the machine has rebooted since: perhaps a power loss, not a killed process."""
    swapped: bool
    """A staged store (from defragmentation, or a snapshot from a peer) was put in place."""
    consistent_index: int
    term: int

    def report(self, directory: Path) -> None:
        """Logs the outcome."""
        fields = {"directory": str(directory), **self._asdict()}
        _log.log(logging.WARNING if self.rolled_back else logging.INFO, "store opened", extra={"kv": fields})


def recover(directory: Path, boot_id: str) -> tuple[CheckpointRecord, Recovered]:
    """Prepares data.mdb, and returns its checkpoint. The caller holds the lock on the directory.

    A store that was not closed rolls back to its checkpoint even if the machine has not rebooted since (`boot_id`). The
    page cache may still have the later pages, but that is not certain: the volume may have been detached and attached
    again, or be a snapshot that was taken while the last process ran. Raises CorruptionError, OSError.
    """
    datadir.remove_leftovers(directory)
    # The last process may have died between its renames and their sync. On disk `checkpoint` may then still be the file
    # that is now `checkpoint.tmp`, and the next checkpoint writes over that.
    sync_directory(directory)
    swapped = datadir.finish_swap(directory, (0, 0))
    record = datadir.load_checkpoint(directory)
    created = record is None
    if record is None:
        _create_store(directory)
        datadir.finish_swap(directory, (0, 0))
        record = datadir.load_checkpoint(directory)
        assert record is not None
    if not record.clean:
        datadir.roll_back(directory, record)
    datadir.check_data_file(directory, record)
    rebooted = not record.clean and record.boot_id != boot_id
    recovered = Recovered(created, not record.clean, rebooted, swapped, record.consistent_index, record.term)
    return record._replace(boot_id=boot_id), recovered


def _create_store(directory: Path) -> None:
    """Creates an empty store and stages it, so that data.mdb never exists in an incomplete state."""
    new = directory / datadir.NEW_DIR_NAME
    new.mkdir(mode=0o700)
    environment.make_data_file(new)
    datadir.stage_next(directory, new / DATA_NAME)
    datadir.remove_leftovers(directory)
