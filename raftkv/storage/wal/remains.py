"""The entries of a corrupt WAL that still match their checksums, and what is known of the others.

`reader` stops at the first corrupt frame. This continues after it, and changes nothing.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.raft.types import Entry, EntryType, HardState
from raftkv.storage.wal import records
from raftkv.storage.wal.errors import WalCorruptError, WalFormatError, WalMissingError
from raftkv.storage.wal.reader import LogReader, data_end, from_malformed
from raftkv.storage.wal.records import FRAME_HEADER, Frame, Kind, MalformedRecord
from raftkv.storage.wal.synced_mark import MARK_NAME, read_mark
from raftkv.system.paths import files_with_suffix, is_directory


@dataclass(slots=True)
class WalRemains:
    entries: dict[int, Entry] = field(default_factory=dict)
    """By index, with gaps."""
    doubtful: dict[int, Entry] = field(default_factory=dict)
    """What corrupt frames seem to contain. Good only for naming the keys that they may have changed."""
    hard_state: HardState = field(default_factory=HardState)
    base: int = 0
    """The index of the last snapshot, or of the entry before the last segment."""
    is_corrupt: bool = False
    is_hard_state_lost: bool = False
    """A corrupt frame follows the last intact hard state, so there may have been a later vote."""
    is_end_lost: bool = False
    """There may have been entries after `last_index`."""
    end: tuple[int, int] = (0, 0)
    """(segment, offset) up to which it is known to have been written. It tells an older copy from a newer one."""

    @property
    def last_index(self) -> int:
        return max(self.base, self.hard_state.commit, max(self.entries, default=0), max(self.doubtful, default=0))


def read_remains(directory: Path, *, is_only_voter: bool, applied: int = 0) -> WalRemains | None:
    """None without segments. `is_only_voter`: no leader has replaced an entry since the last membership change. That
    may be as late as `applied`, the store's last entry, because --force-new-cluster logs none. Raises WalError and
    OSError."""
    try:
        reader = LogReader(directory)
        for _ in reader.run():
            pass
    except WalMissingError:
        return None
    except WalFormatError:
        raise
    except WalCorruptError:
        return _scan(directory, applied if is_only_voter else math.inf)
    contents = reader.contents
    entries, end = {each.index: each for each in contents.entries}, (reader.tail.name.sequence, reader.tail.offset)
    return WalRemains(entries, {}, contents.hard_state, contents.base.index, end=end)


def _scan(directory: Path, alone_from: float) -> WalRemains:
    remains = _Scan(directory, alone_from).run()
    changes = [index for index, each in remains.entries.items() if each.type is EntryType.CONF_CHANGE]
    return _Scan(directory, max(changes)).run() if max(changes, default=0) > alone_from else remains


class _Scan:
    def __init__(self, directory: Path, alone_from: float) -> None:
        """`alone_from`: the index from which on the member was the only voter."""
        self._directory = directory
        self._alone_from = alone_from
        self._remains = WalRemains(is_corrupt=True)
        self._last = 0
        """The highest index in `entries`."""
        self._chain: int | None = None
        self._next = 0
        """The index that the next entry should have; 0 if it is unknown."""
        self._commit_at_gap: int | None = None
        """Set from a corrupt frame until the next intact entry."""
        self._end = (0, 0)
        """(segment, offset) after the last intact frame."""

    def run(self) -> WalRemains:
        paths = files_with_suffix(self._directory, ".wal") if is_directory(self._directory) else []
        segments = [(sequence, path) for path in paths if (sequence := _sequence(path)) is not None]
        secret = self._find_secret(segments)
        mark = read_mark(self._directory, secret)
        for sequence, path in segments:
            self._read_segment(sequence, path, secret, mark if path == segments[-1][1] else (sequence + 1, 0))
        if not segments or (mark is not None and mark > self._end):
            self._on_gap(is_legible=False)
        self._remains.end = max(self._end, mark or self._end)
        return self._remains

    def _find_secret(self, segments: list[tuple[int, Path]]) -> int:
        """From an intact header. Otherwise from the mark, and else from what is left of a header."""
        secrets = []
        with suppress(OSError):
            secret = int.from_bytes((self._directory / MARK_NAME).read_bytes()[:4], "big")
            secrets += [secret] if read_mark(self._directory, secret) else []
        for sequence, path in segments:
            data = _read(path)
            with suppress(MalformedRecord):
                secrets.append(records.decode_segment_header(data[FRAME_HEADER.size :][:4096]).secret)
                if records.decode_frame(data, 0, sequence, salt=0) is not None:
                    return secrets[-1]
        return secrets[0] if secrets else 0

    def _read_segment(self, sequence: int, path: Path, secret: int, synced: tuple[int, int] | None) -> None:
        """`synced`: the WAL is known to have been on disk up to this (segment, offset)."""
        data = _read(path)
        head = records.decode_frame(data, 0, sequence, salt=0)
        frames = [
            *filter(None, [head]),
            *records.find_frames(data, 1, sequence, records.segment_salt(secret, sequence)),
        ]
        if head is None and not data_end(data):
            return  # a crash interrupted its creation; if not, the mark or the chain shows it
        is_last = synced is None or synced[0] <= sequence
        marked = synced[1] if synced is not None and synced[0] == sequence else 0
        proven = max([marked, head.end if head else 1, *(each.synced for each in frames)]) if is_last else len(data)
        offset = 0
        for frame in frames:
            if frame.offset != offset and offset >= proven:
                return  # a torn tail, which was never acknowledged
            if frame.offset != offset:
                self._read_gap(data, offset, frame.offset)
            elif self._chain not in (None, frame.previous):
                self._on_gap(is_legible=False)
            try:
                self._read_frame(frame)
            except MalformedRecord as error:
                raise from_malformed(path, frame.offset, error) from error
            offset, self._chain, self._end = frame.end, frame.crc, (sequence, frame.end)
        if offset < proven and (is_last or any(data[offset : offset + FRAME_HEADER.size])):
            end = proven if is_last else offset + records.frame_size(FRAME_HEADER.unpack_from(data, offset)[6])
            self._read_gap(data, offset, end)
            self._end = (sequence, end)

    def _on_gap(self, *, is_legible: bool) -> None:
        self._chain = None
        self._remains.is_end_lost |= not is_legible
        self._remains.is_hard_state_lost = True
        if self._commit_at_gap is None:
            self._commit_at_gap = self._remains.hard_state.commit

    def _read_gap(self, data: bytes, start: int, end: int) -> None:
        """A gap is legible if it still parses as one frame, which then shows how many entries it had."""
        length = FRAME_HEADER.unpack_from(data[start : start + FRAME_HEADER.size].ljust(FRAME_HEADER.size, b"\0"))[6]
        is_legible = start > 0 and start + records.frame_size(length) == end
        try:
            for record in records.decode_records(data[start + FRAME_HEADER.size : end][:length] if start else b""):
                for entry in record if isinstance(record, list) else ():
                    index = self._next or entry.index  # its own may be what is corrupt
                    self._remains.doubtful[index], self._next = entry, index + 1
        except MalformedRecord:
            is_legible = False
        self._on_gap(is_legible=is_legible)

    def _read_frame(self, frame: Frame) -> None:
        remains = self._remains
        if frame.kind == Kind.HEADER:
            header = records.decode_segment_header(frame.payload)
            self._on_position(header.first_index - 1, header.last_term)
            remains.hard_state, remains.base = header.hard_state, header.first_index - 1
            remains.is_hard_state_lost = False
            return
        for record in records.decode_records(frame.payload):
            if isinstance(record, HardState):
                remains.hard_state, remains.is_hard_state_lost = record, False
            elif isinstance(record, list):
                self._on_position(record[0].index - 1, record[0].term)
                remains.entries |= {each.index: each for each in record}
                self._last, self._next = record[-1].index, record[-1].index + 1
            else:
                self._cut_after(0)
                self._on_position(record.index, record.term)
                remains.base = record.index

    def _on_position(self, index: int, term: int) -> None:
        """The log continues after this index, in this term."""
        remains = self._remains
        self._cut_after(index)
        if self._commit_at_gap is not None:
            remains.doubtful = {each: entry for each, entry in remains.doubtful.items() if each <= index}
            before = remains.entries.get(self._last)
            # A new leader may have replaced entries within the gap.
            if before is not None and before.term != term and self._last < self._alone_from:
                self._cut_after(self._commit_at_gap)
        remains.is_end_lost, self._commit_at_gap, self._next = False, None, index + 1

    def _cut_after(self, index: int) -> None:
        if index < self._last:
            self._remains.entries = {each: entry for each, entry in self._remains.entries.items() if each <= index}
            self._last = max(self._remains.entries, default=0)


def _sequence(path: Path) -> int | None:
    with suppress(ValueError):
        return int(path.name.partition("-")[0], 16)
    return None


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(min(path.stat().st_size, records.MAX_SEGMENT_BYTES))  # read allocates what is asked for
