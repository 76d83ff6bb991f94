"""Helpers for the WAL tests: short ways to write entries, and a list that behaves like the log."""

import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

from raftkv.raft.types import Entry, EntryType, HardState
from raftkv.storage.wal.reader import WalContents
from raftkv.storage.wal.records import LogPosition
from raftkv.storage.wal.synced_mark import MARK_NAME
from raftkv.storage.wal.wal import Wal

SEGMENT_BYTES = 4096
METADATA = b"node 1 of cluster 2"


class Deletions:
    """Replaces the threads that delete files. Each runs at its start or, if `is_slow`, when it is joined."""

    def __init__(self) -> None:
        self.is_slow: Callable[[], bool] = lambda: False

    def new_thread(self, target: Callable[..., None], args: tuple[object, ...], **_options: object) -> SimpleNamespace:
        left = [target]

        def run() -> None:
            if left:
                left.pop()(*args)

        return SimpleNamespace(start=lambda: self.is_slow() or run(), join=run)


def entry(index: int, term: int = 1, data: bytes = b"") -> Entry:
    return Entry(term=term, index=index, type=EntryType.NORMAL, data=data or b"entry %d of term %d" % (index, term))


def entries(first: int, last: int, term: int = 1, size: int = 0) -> list[Entry]:
    return [entry(index, term, (b"%d/%d " % (index, term)).ljust(size, b"x")) for index in range(first, last + 1)]


def create(directory: Path, **options: object) -> Wal:
    return Wal.create(directory, METADATA, **{"segment_bytes": SEGMENT_BYTES, **options})


def reopen(directory: Path) -> tuple[Wal, WalContents]:
    return Wal.open(directory, segment_bytes=SEGMENT_BYTES)


def read(directory: Path) -> WalContents:
    """Open and close the WAL. The directory is then as after a restart."""
    wal, contents = reopen(directory)
    wal.close()
    return contents


def save(wal: Wal, *staged: Entry, state: HardState | None = None) -> None:
    wal.stage(state, staged)
    wal.sync()


def abandon(wal: Wal) -> None:
    """Close the files like a killed process: no SEAL, no final sync."""
    wal.abandon()


def lose_mark(directory: Path) -> None:
    """As a power failure may. Then nothing proves that the last write was synced, so a test can tear it."""
    (directory / MARK_NAME).unlink()


def segments(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.wal"))


def copy(source: Path, target: Path) -> Path:
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)
    return target


def flip(path: Path, offset: int, mask: int = 0x01) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ mask]))


class LogModel:
    """The log as a list, and the hard state."""

    def __init__(self) -> None:
        self.base = LogPosition(0, 0)
        self.entries: list[Entry] = []
        self.hard_state = HardState(0, 0, 0)

    @property
    def last(self) -> LogPosition:
        return LogPosition(self.entries[-1].index, self.entries[-1].term) if self.entries else self.base

    def append(self, new: list[Entry]) -> None:
        del self.entries[new[0].index - self.base.index - 1 :]
        self.entries.extend(new)

    def restart_after(self, position: LogPosition) -> None:
        self.base = position
        self.entries.clear()

    def check(self, contents: WalContents) -> None:
        """`contents` may begin later if segments were removed. The rest must be equal."""
        skipped = contents.base.index - self.base.index
        assert 0 <= skipped <= len(self.entries)
        base = self.entries[skipped - 1] if skipped else self.base
        assert (base.index, base.term) == (contents.base.index, contents.base.term)
        assert self.entries[skipped:] == contents.entries
        assert self.hard_state == contents.hard_state
