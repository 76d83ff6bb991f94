"""Logs that are built frame by frame: which ones the reader rejects, and what a salvage still takes from them."""

import pytest

from raftkv.raft.types import Entry, EntryType, HardState
from raftkv.storage.wal import records
from raftkv.storage.wal.errors import WalCorruptError, WalFormatError, WalMetadataError
from raftkv.storage.wal.files import SegmentName
from raftkv.storage.wal.records import Kind, LogPosition, SegmentHeader, encode_unit
from raftkv.storage.wal.remains import read_remains
from raftkv.storage.wal.synced_mark import MARK_NAME
from tests.unit.storage.wal.support import METADATA, SEGMENT_BYTES, create, entries, flip, read, reopen, save, segments

HEADER = SegmentHeader(0, 1, 0, SEGMENT_BYTES, 77, HardState(), METADATA)


class Log:
    """Writes frames with valid checksums, whatever they contain."""

    def __init__(self, directory):
        self.directory, self.chain = directory, 0
        self.begin_segment()

    def begin_segment(self, **changes):
        self.header, self.end = HEADER._replace(**changes), 0
        self.path = SegmentName(self.header.sequence, self.header.first_index).path(self.directory)
        self.path.write_bytes(bytes(SEGMENT_BYTES))
        self.write(records.encode_segment_header(self.header))

    def write(self, payload, synced=None):
        """Returns the offset of the frame."""
        at, sequence = self.end, self.header.sequence
        kind, salt = (Kind.BATCH, records.segment_salt(HEADER.secret, sequence)) if at else (Kind.HEADER, 0)
        parts, self.chain = records.encode_frame(kind, self.chain, sequence, at, synced or at, payload, salt)
        with self.path.open("r+b") as file:
            file.seek(at)
            file.write(b"".join(parts))
        self.end += records.frame_size(len(payload))
        return at

    def write_corrupt(self, payload):
        flip(self.path, at := self.write(payload))
        return at


@pytest.fixture
def log(tmp_path):
    """Has entries 1 to 3, of which the first is committed."""
    log = Log(tmp_path)
    log.write(encode_unit(HardState(1, 1, 1), entries(1, 3)))
    return log


def unit(first, last, term=1):
    return encode_unit(None, entries(first, last, term))


def salvaged(log, is_only_voter=False):
    return list(read_remains(log.directory, is_only_voter=is_only_voter).entries.values())


@pytest.mark.parametrize(
    ("change", "error", "text"),
    [
        ({"metadata": b"other"}, WalMetadataError, "another member"),
        ({"first_index": 5}, WalCorruptError, "contradicts"),
        ({"last_term": 2}, WalCorruptError, "contradicts"),
        ({"hard_state": HardState(1, 2, 1)}, WalCorruptError, "contradicts"),
    ],
)
def test_a_segment_must_continue_the_one_before_it(log, change, error, text):
    log.begin_segment(**{"sequence": 1, "first_index": 4, "last_term": 1, "hard_state": HardState(1, 1, 1), **change})
    with pytest.raises(error, match=text):
        read(log.directory)


def test_a_gap_between_entries_is_rejected(log):
    log.write(unit(5, 5))
    with pytest.raises(WalCorruptError, match="entry 5 follows entry 3"):
        read(log.directory)


def test_a_frame_that_continues_another_write_is_not_replayed(log):
    log.chain ^= 1
    log.write(unit(4, 4))
    assert read(log.directory).entries == entries(1, 3)


def test_an_oversized_segment_is_rejected(log, monkeypatch):
    monkeypatch.setattr(records, "MAX_SEGMENT_BYTES", SEGMENT_BYTES - 1)
    with pytest.raises(WalCorruptError, match="larger than the largest"):
        read(log.directory)


def test_a_segment_of_a_newer_format_is_not_salvaged(log):
    log.end = 0
    log.write(b"\0\2" + records.encode_segment_header(HEADER)[2:])
    with pytest.raises(WalFormatError, match="format version 2"):
        salvaged(log)


@pytest.mark.parametrize("is_after_corruption", [False, True])
@pytest.mark.parametrize(("payload", "error"), [(b"\x09", WalFormatError), (b"\x03", WalCorruptError)])
def test_an_unreadable_record_with_a_valid_checksum_stops_a_salvage(log, payload, error, is_after_corruption):
    if is_after_corruption:
        log.write_corrupt(unit(4, 4))
    log.write(payload)
    with pytest.raises(error, match=log.path.name) as raised:
        salvaged(log)
    assert raised.type is error


@pytest.mark.parametrize(("term", "is_only_voter", "kept"), [(2, False, 1), (2, True, 3), (1, False, 3)])
def test_entries_that_a_new_leader_may_have_replaced_are_not_salvaged(log, term, is_only_voter, kept):
    log.write_corrupt(unit(4, 4, term))
    log.write(unit(5, 5, term))
    assert salvaged(log, is_only_voter) == entries(1, kept) + entries(5, 5, term)


@pytest.mark.parametrize(("removal", "kept"), [(5, [1, 5, 6]), (3, [1, 2, 3, 5, 6])])
def test_a_leader_may_have_replaced_entries_before_the_member_became_the_only_voter(log, removal, kept):
    change = encode_unit(None, [Entry(1 if removal == 3 else 2, removal, EntryType.CONF_CHANGE, b"removal")])
    log.write(change if removal == 3 else unit(3, 3))
    log.write_corrupt(unit(4, 4, 2))
    log.write(change if removal == 5 else unit(5, 5, 2))
    log.write(unit(6, 6, 2))
    assert [each.index for each in salvaged(log, is_only_voter=True)] == kept


def test_entries_before_a_snapshot_are_not_salvaged(log):
    log.write_corrupt(unit(4, 4))
    log.write(encode_unit(None, [], LogPosition(9, 1)))
    remains = read_remains(log.directory, is_only_voter=False)
    assert (remains.entries, remains.base) == ({}, 9)


def test_a_salvage_ignores_a_torn_tail_and_files_without_records(log):
    log.write_corrupt(unit(4, 4))
    log.write(unit(5, 5))
    log.write(unit(7, 7), synced=log.write_corrupt(unit(6, 6)))
    (log.directory / "notes.wal").touch()
    assert salvaged(log) == entries(1, 3) + entries(5, 5)


def test_a_broken_chain_may_hide_a_vote(log):
    log.chain ^= 1
    log.write(unit(4, 4))
    log.write(unit(5, 5))
    assert read_remains(log.directory, is_only_voter=False).is_hard_state_lost


def test_entries_are_salvaged_without_an_intact_header(log):
    flip(log.path, 0)
    assert salvaged(log) == entries(1, 3)


def test_the_mark_shows_that_a_zeroed_segment_had_entries_and_votes(directory):
    wal = create(directory)
    save(wal, *entries(1, 3))
    wal.close()
    segments(directory)[0].write_bytes(bytes(SEGMENT_BYTES))
    remains = read_remains(directory, is_only_voter=False)
    assert (remains.entries, remains.is_end_lost, remains.is_hard_state_lost) == ({}, True, True)


def test_the_log_works_if_its_mark_cannot_be_written(log):
    (log.directory / MARK_NAME).mkdir()
    wal, _ = reopen(log.directory)
    save(wal, *entries(4, 4))
    wal.close()
    assert read(log.directory).entries == entries(1, 4)
