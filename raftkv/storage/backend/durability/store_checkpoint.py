"""Checkpoints of an open data file: the durable snapshot, and how the next one becomes durable.

The order matters: first the newer snapshot is durable, only then the older one is unpinned. Backend starts and ends a
checkpoint on the loop. A thread syncs it, and touches nothing that the loop changes.
"""

from __future__ import annotations

import os
from pathlib import Path

from raftkv.storage.backend.durability.checkpoint_file import CheckpointRecord, write_checkpoint
from raftkv.storage.backend.durability.write_back import write_back
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.lmdb_file import MetaPages
from raftkv.system.claims import Claim


class Checkpoint:
    """One snapshot that is being made durable: `begin_checkpoint`, `sync`, `end_checkpoint`."""

    __slots__ = ("_claim", "_directory", "_fd", "durable", "record", "trusted", "txn")

    def __init__(self, directory: Path, fd: int, claim: Claim, txn: ReadTxn, record: CheckpointRecord) -> None:
        self.txn = txn
        self.record = record
        self.durable = False
        """Set by `sync`. After a crash the store now rolls back to this snapshot, or to a later one."""
        self.trusted = True
        """False after the kernel failed to write pages. It may mark the lost pages clean afterwards, so a later sync of
        this data file proves nothing."""
        self._directory = directory
        self._fd = fd
        self._claim = claim

    @property
    def consistent_index(self) -> int:
        """Index of the last entry in this snapshot. When it is durable, recovery needs the WAL only after that
        entry."""
        return self.record.consistent_index

    def sync(self) -> None:
        """Runs in a worker thread. Blocks until the snapshot is durable. Raises OSError; call `end_checkpoint` in
        either case."""
        try:
            write_back(self._fd, self.record.metas.size_bytes)
            # On Linux this also writes the pages that were changed through the map. Unlike LMDB's own sync it reports
            # errors as OSError, and does not lock the environment.
            os.fdatasync(self._fd)
        except OSError:
            # The next start rolls back to the last durable checkpoint, and replaying the WAL rewrites the lost pages.
            self.trusted = False
            raise
        self._claim.check()  # these meta pages would ruin another data file
        write_checkpoint(self._directory, self.record)
        self.durable = True


class Durability:
    """The durable snapshot of one open data file, and the checkpoint in flight. There is one for each environment.

    `record`: the last durable checkpoint.
    `distrusted`: the kernel failed to write pages of this file, so no further checkpoint of it can be trusted.
    """

    __slots__ = ("_claim", "_directory", "_fd", "_pin", "distrusted", "in_flight", "record")

    def __init__(self, directory: Path, fd: int, claim: Claim, record: CheckpointRecord, pin: ReadTxn) -> None:
        """`pin`: the snapshot of `record`, opened before the first commit to this file."""
        self._directory = directory
        self._fd = fd
        self._claim = claim
        self._pin = pin
        """Keeps LMDB from reusing the pages of the durable snapshot. Invariant: open from the first commit to the
        last."""
        self.record = record
        self.in_flight: Checkpoint | None = None
        self.distrusted = False

    def begin(self, txn: ReadTxn, metas: MetaPages, consistent: tuple[int, int], *, clean: bool) -> Checkpoint:
        """`txn` is the snapshot; `metas` and `consistent` (index, term) are its own. One at a time; `end` it."""
        assert self.in_flight is None, "a checkpoint is in flight"
        assert txn.id() == metas.newest.txn_id
        record = CheckpointRecord(metas, *consistent, clean, self.record.boot_id)
        self.in_flight = Checkpoint(self._directory, self._fd, self._claim, txn, record)
        return self.in_flight

    def end(self, checkpoint: Checkpoint) -> None:
        """Call after `sync` has returned or raised. The older pin is released only if the newer snapshot is durable."""
        assert checkpoint is self.in_flight
        self.in_flight = None
        if checkpoint.durable:
            self._pin.abort()
            self._pin = checkpoint.txn
            self.record = checkpoint.record
        else:
            checkpoint.txn.abort()
            self.distrusted = self.distrusted or not checkpoint.trusted
