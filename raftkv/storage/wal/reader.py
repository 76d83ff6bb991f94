"""Reads the WAL back, and distinguishes an interrupted write (a torn tail) from corruption.

A torn tail is removed, and corruption is rejected. This module only reads; `wal` removes the tail.

Torn tail or corruption?
    A crash can lose any sectors of writes that were not synced. Those writes were never acknowledged, so they may be
    removed. Everything that was synced must still be there. If some of it is corrupt, acknowledged data is lost, and a
    WAL that simply ended there would hide that loss from the cluster.

    Let p be the offset of the first frame that is invalid or does not continue the chain. It had been synced if one of
    these exists:
      - a later segment. The old segment is synced before the new one gets its name. The new header also has the crc of
        the last frame before it.
      - a valid frame after p in the same segment whose `synced` field is greater than p. This field is the offset up to
        which the writer had synced the segment. The SEAL frame of a clean close is an example.
      - a mark beyond p in the file `synced` (see `synced_mark`). It covers the last write, which no later frame does.
    Otherwise, p belongs to writes that were not synced, and everything from p on is removed. That includes valid frames
    after p: their entries would follow a gap.

    One case cannot be recognised: a power failure has lost the newest mark, and also corrupted a write that only this
    mark covered. The server can still notice it if the WAL then ends before the store's consistent index.

Where does a valid WAL end?
    Each write ends with zeros of the size of a frame header, even in a recycled file that has old data after them.
    Anything else at the end is a torn tail. So is a valid frame further on, whose predecessor was lost: it must be
    removed, or a later write could end exactly before it. Old data of a recycled file never validates (see `records`).

What is read may exist only in the page cache. After a failed write, the kernel considers the page written: no later
sync writes it, but reads return it until the machine reboots. So the bytes that no `synced` field covers are passed to
`wal`, which writes them again before it appends anything.

This relies on two properties of disks: a sector is written completely or not at all, and appending to a sector keeps
the bytes that are in it. A WAL cannot protect against disks without them, or against disks that ignore fdatasync.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.raft.types import Entry, HardState
from raftkv.storage.wal import records
from raftkv.storage.wal.errors import WalCorruptError, WalFormatError, WalMetadataError, WalMissingError, from_os_error
from raftkv.storage.wal.files import SegmentName, list_segments
from raftkv.storage.wal.records import Frame, Kind, LogPosition, MalformedRecord, SegmentHeader
from raftkv.storage.wal.synced_mark import read_mark
from raftkv.system.paths import files_with_suffix, is_directory

_BLOCK_BYTES: Final = 4096
"""Block size of file systems. A whole block can be written again without reading it first."""
_ZEROS: Final = bytes(64 << 10)


class TornTail(NamedTuple):
    """Bytes of an interrupted write. They are not replayed."""

    file: Path
    offset: int
    size_bytes: int


@dataclass(slots=True)
class WalContents:
    """Contents of the WAL after replaying all records in order."""

    metadata: bytes
    hard_state: HardState
    base: LogPosition
    """The position before the first entry. It is (0, 0), or a snapshot, or the end of the removed segments."""
    entries: list[Entry] = field(default_factory=list)
    """From base.index + 1 on, without gaps."""
    torn: TornTail | None = None

    @property
    def first_index(self) -> int:
        """Index of the first entry, or of the next one if there is none."""
        return self.base.index + 1

    @property
    def last(self) -> LogPosition:
        return LogPosition(self.entries[-1].index, self.entries[-1].term) if self.entries else self.base


class Tail(NamedTuple):
    """Where the next write continues: the last segment and the crc of its last frame."""

    name: SegmentName
    header: SegmentHeader
    offset: int
    chain: int
    sealed: bool
    unproven: bytes
    """The bytes before `offset` that may not have been synced, starting at the start of their block."""


class SegmentReport(NamedTuple):
    """What `verify` found in a valid segment."""

    file: Path
    sequence: int
    first_index: int
    last_index: int
    """Index of the last log entry at the end of this segment."""
    frames: int
    end_offset: int
    torn: TornTail | None


class LogReader:
    """Replays the segments of a directory. `contents` and `tail` are complete once `run` is exhausted."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._replay: _Replay | None = None
        self._ended_at: tuple[Path, int] | None = None
        """End of the frames in the previous segment. An error reports this position if the next segment does not
        continue from it."""
        self._chain = 0
        self._tail: Tail | None = None
        self.unfinished: Path | None = None
        """A last segment without data: a crash interrupted its creation. The caller must delete it."""

    @property
    def contents(self) -> WalContents:
        assert self._replay is not None
        return self._replay.contents

    @property
    def tail(self) -> Tail:
        assert self._tail is not None
        return self._tail

    def run(self) -> Iterator[SegmentReport]:
        """Read one segment per step. Raises WalMissingError, WalCorruptError, WalMetadataError and WalIoError."""
        if not is_directory(self._directory):
            raise WalMissingError(f"no write-ahead log: {self._directory} is not a directory")
        names = list_segments(self._directory)
        if not names:
            raise WalMissingError(f"no write-ahead log in {self._directory}")
        last = len(names) - 1
        for position, name in enumerate(names):
            path = name.path(self._directory)
            data = self._read(path)
            if position == last > 0 and not data_end(data):
                self.unfinished = path
                break
            # A later segment, even an empty one, was created after this one had been synced.
            yield self._read_segment(name, path, data, may_be_torn=position == last)
        assert self._replay is not None
        needed = max(self.contents.hard_state.commit, self.contents.base.index)
        if self._replay.last_index < needed:
            self._reject(f"the log ends at entry {self._replay.last_index}, but entry {needed} was committed")
        mark = read_mark(self._directory, self.tail.header.secret)
        if mark is not None and mark > (self.tail.name.sequence, self.tail.offset):
            self._reject(f"the log ends here, but it was synced up to offset {mark[1]} of segment {mark[0]:016x}")

    def _read(self, path: Path) -> bytes:
        try:
            size_bytes = path.stat().st_size
            if size_bytes > records.MAX_SEGMENT_BYTES:
                raise WalCorruptError(path, records.MAX_SEGMENT_BYTES, "the file is larger than the largest segment")
            return path.read_bytes()
        except OSError as error:
            raise from_os_error(error, f"reading {path}") from error

    def _read_segment(self, name: SegmentName, path: Path, data: bytes, *, may_be_torn: bool) -> SegmentReport:
        head, header = self._open_segment(name, path, data)
        salt = records.segment_salt(header.secret, name.sequence)
        frames, offset, sealed = 1, head.end, False
        proven = head.end  # a file gets its segment name only once its header is on disk
        while frame := records.decode_frame(data, offset, name.sequence, salt):
            if frame.previous != self._chain:
                break
            self._apply(path, frame)
            self._chain, offset, sealed = frame.crc, frame.end, frame.kind == Kind.SEAL
            proven = max(proven, frame.synced)
            frames += 1
        self._ended_at = path, offset
        torn = _torn_tail(path, data, offset, header.size_bytes)
        for stray in records.find_frames(data, offset, name.sequence, salt):
            if stray.synced > offset:
                raise WalCorruptError(
                    path, offset, f"invalid record before a valid one at offset {stray.offset} that was written later"
                )
            torn = torn or _everything_from(path, data, offset)
        if torn is not None and not may_be_torn:
            raise WalCorruptError(path, offset, "invalid record, although later segments follow")
        self.contents.torn = torn
        unproven = data[proven - proven % _BLOCK_BYTES : offset]
        self._tail = Tail(name, header, offset, self._chain, sealed, unproven)
        return SegmentReport(path, name.sequence, name.first_index, self.contents.last.index, frames, offset, torn)

    def _open_segment(self, name: SegmentName, path: Path, data: bytes) -> tuple[Frame, SegmentHeader]:
        """Compare the header with the file name, the expected metadata, and the segments before it."""
        frame = records.decode_frame(data, 0, name.sequence, salt=0)
        if frame is None or frame.kind != Kind.HEADER:
            raise WalCorruptError(path, 0, "no valid segment header")
        try:
            header = records.decode_segment_header(frame.payload)
        except MalformedRecord as error:
            raise from_malformed(path, 0, error) from error
        if (header.sequence, header.first_index) != name:
            raise WalCorruptError(path, 0, "the file was renamed: its header names another segment")
        if self._replay is None:
            self._begin(header)
        else:
            self._continue(path, frame, header)
        self._chain = frame.crc
        return frame, header

    def _begin(self, header: SegmentHeader) -> None:
        base = LogPosition(header.first_index - 1, header.last_term)
        self._replay = _Replay(WalContents(header.metadata, header.hard_state, base))

    def _continue(self, path: Path, frame: Frame, header: SegmentHeader) -> None:
        replay, contents = self._replay, self.contents
        assert replay is not None
        if frame.previous != self._chain:
            self._reject(f"the records before segment {path.name} are missing or corrupt")
        if header.metadata != contents.metadata:
            raise WalMetadataError(f"segment {path} belongs to another member or cluster than the segments before it")
        position = header.first_index - 1, header.last_term
        if position != (replay.last_index, replay.last_term) or header.hard_state != contents.hard_state:
            raise WalCorruptError(path, 0, "the segment header contradicts the records before it")

    def _apply(self, path: Path, frame: Frame) -> None:
        assert self._replay is not None
        try:
            self._replay.apply(frame.payload)
        except MalformedRecord as error:
            raise from_malformed(path, frame.offset, error) from error

    def _reject(self, reason: str) -> None:
        assert self._ended_at is not None
        raise WalCorruptError(*self._ended_at, reason)


def from_malformed(path: Path, offset: int, error: MalformedRecord) -> WalCorruptError:
    kind = WalFormatError if isinstance(error, records.UnknownFormat) else WalCorruptError
    return kind(path, offset, str(error))


def salvage_metadata(directory: Path) -> bytes | None:
    """The metadata in the first intact segment header. Empty if all are corrupt, None if there are no segments. Raises
    OSError."""
    paths = files_with_suffix(directory, ".wal") if is_directory(directory) else []
    for path in paths:
        with path.open("rb") as file:
            data = file.read(_BLOCK_BYTES)
        with suppress(ValueError, MalformedRecord):
            frame = records.decode_frame(data, 0, int(path.name.partition("-")[0], 16), salt=0)
            if frame is not None and frame.kind == Kind.HEADER:
                return records.decode_segment_header(frame.payload).metadata
    return b"" if paths else None


def data_end(content: bytes) -> int:
    """The offset after the last non-zero byte."""
    end = len(content)
    while content.endswith(_ZEROS, 0, end):  # `rstrip` alone compares byte by byte: 0.15 s for an empty segment
        end -= len(_ZEROS)
    start = max(end - len(_ZEROS), 0)
    return start + len(content[start:end].rstrip(b"\0"))


def _torn_tail(path: Path, data: bytes, offset: int, size_bytes: int) -> TornTail | None:
    """Returns None if the WAL ends properly at `offset`. A segment never changes its size, so a wrong size is a torn
    tail too."""
    if any(data[offset : offset + records.FRAME_HEADER.size]) or len(data) != size_bytes:
        return _everything_from(path, data, offset)
    return None


def _everything_from(path: Path, data: bytes, offset: int) -> TornTail:
    return TornTail(path, offset, max(data_end(data) - offset, 0))


class _Replay:
    """Rebuilds the Raft log from its records. An entry replaces an older one at its index and all that follow."""

    __slots__ = ("contents", "last_index", "last_term")

    def __init__(self, contents: WalContents) -> None:
        self.contents = contents
        self.last_index, self.last_term = contents.base.index, contents.base.term
        """Position of the last entry replayed. It can be before the base for a while: a new leader may have replaced
        entries from before the first segment that is left."""

    def apply(self, payload: bytes) -> None:
        """Raises MalformedRecord, for instance if entries leave a gap."""
        for record in records.decode_records(payload):
            if isinstance(record, list):
                self._on_entries(record)
            elif isinstance(record, HardState):
                self.contents.hard_state = record
            else:
                self.contents.base = record
                self.contents.entries.clear()
                self.last_index, self.last_term = record.index, record.term

    def _on_entries(self, entries: list[Entry]) -> None:
        contents = self.contents
        first, last = entries[0], entries[-1]
        if first.index > self.last_index + 1:
            raise MalformedRecord(f"entry {first.index} follows entry {self.last_index}")
        kept = first.index - contents.first_index
        if kept >= 0:
            del contents.entries[kept:]
            contents.entries += entries
        else:
            # The first segment that is left was created while a new leader was replacing earlier entries. Those are
            # committed by now, or else the earlier segments would still exist. Only the term of the base matters.
            if last.index >= contents.base.index:
                base = entries[-1 - kept]
                contents.base = LogPosition(base.index, base.term)
            contents.entries = entries[-kept:]
        self.last_index, self.last_term = last.index, last.term


def verify(directory: Path) -> Iterator[SegmentReport]:
    """Check a WAL without changing it. The member that owns it must not be running.

    Yields a report per segment; the last one says whether there is a torn tail. Raises like `LogReader.run`.
    """
    return LogReader(directory).run()
