"""A backup file with Raft log entries.

    "raftkv backup log 2\\n" | SHA-256 of the rest, 32 bytes | Summary | a raftkvpb.LogFile, compressed with zstd

Only a restore reads past the summary. Format 1 has none. In an encrypted backup, what follows the summary is an age
file.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from struct import Struct
from typing import Final, NamedTuple

import zstandard
from google.protobuf.message import DecodeError

from raftkv.pb import backup_pb2, peer_pb2
from raftkv.raft.codec.records import WireError, decode_entries, encode_entries
from raftkv.state.apply.batch import HASHED_RESPONSES, Kind, requests_in
from raftkv.state.apply.errors import MalformedEntry
from raftkv.storage.encryption import NO_IDENTITIES, CorruptCiphertext, Identities, Recipients, encrypt, is_encrypted
from raftkv.tools.backup.errors import CorruptBackup
from raftkv.tools.backup.position import Position, position_after

_MAGIC: Final = b"raftkv backup log 2\n"
_MAGIC_1: Final = b"raftkv backup log 1\n"
_SUMMARY: Final = Struct(">Q4Q4Qqq")
_DIGEST_BYTES: Final = 32
_HEAD_BYTES: Final = len(_MAGIC) + _DIGEST_BYTES
_NONCE: Final = re.compile(rb"\x1a\x10[A-Za-z]{16}")
"""That field of a raftkvpb.Authentication. Entries without a match need not be decoded."""
MAX_BYTES: Final = 1 << 30
"""The limit for an uncompressed file. The service writes far smaller ones."""


class Summary(NamedTuple):
    """The place of some entries in the history, without their contents."""

    origin: int
    """The state hash at which their generation started. 0: unknown, in format 1."""
    before: Position
    after: Position
    revision: int = 0
    """The newest one that these entries are known to reach. 0: none, because the service was catching up."""
    time: int = 0
    """When the member was at that revision, as Unix time."""

    def followed_by(self, later: Summary) -> Summary:
        newest = later if later.revision else self
        return Summary(self.origin, self.before, later.after, newest.revision, newest.time)


def encode(summary: Summary, chunks: Iterable[backup_pb2.LogPiece], recipients: Recipients = ()) -> bytes:
    body = zstandard.compress(backup_pb2.LogFile(pieces=map(_without_tokens, chunks)).SerializeToString(), 3)
    if recipients:
        parts: list[bytes] = []
        encrypt([body], parts.append, recipients)
        body = b"".join(parts)
        # With the state hashes before and after a single write, anyone could test guesses of its value.
        before, after = (each._replace(state_hash=0) for each in (summary.before, summary.after))
        summary = summary._replace(before=before, after=after)
    rest = _SUMMARY.pack(summary.origin, *summary.before, *summary.after, summary.revision, summary.time) + body
    return _MAGIC + sha256(rest).digest() + rest


def _without_tokens(chunk: backup_pb2.LogPiece) -> backup_pb2.LogPiece:
    """A login's entry holds its token, with which a reader of the backup could write to the cluster. No hash covers it.

    Raises WireError.
    """
    if not _NONCE.search(chunk.entries):
        return chunk
    entries, result = decode_entries(chunk.entries), backup_pb2.LogPiece()
    for entry in entries:
        with suppress(MalformedEntry):  # a newer member may write a newer format, which is still backed up
            for kind, message in requests_in((entry,)):
                if kind == Kind.AUTHENTICATE and entry.data[0] != HASHED_RESPONSES:
                    nonce = peer_pb2.Authentication.FromString(message).nonce.encode()
                    entry.data = entry.data.replace(nonce, b"-" * len(nonce))  # no client knew it before this entry
    result.CopyFrom(chunk)
    result.entries = encode_entries(entries)
    return result


def summary_of(data: bytes, name: str) -> Summary:
    """Verifies the checksum of the whole file. `name`: for messages. Raises CorruptBackup."""
    summary, _ = _split(data, name)
    if summary is not None:
        return summary
    chunks = decode(data, name)
    try:
        before, after = Position(chunks[0].index, chunks[0].term), position_after(chunks[-1])
    except (WireError, IndexError) as error:
        raise CorruptBackup(f"{name} cannot be read: {error}") from error
    revision, time_s = next(((each.revision, each.time) for each in reversed(chunks) if each.revision), (0, 0))
    return Summary(0, before, after, revision, time_s)


def _split(data: bytes, name: str) -> tuple[Summary | None, bytes]:
    """(summary, compressed entries)"""
    magic, rest = data[: len(_MAGIC)], data[_HEAD_BYTES:]
    if magic not in (_MAGIC, _MAGIC_1):
        raise CorruptBackup(f"{name} is not a backup log file, or was written by a newer raftkv")
    if sha256(rest).digest() != data[len(_MAGIC) : _HEAD_BYTES]:
        raise CorruptBackup(f"{name} is corrupt: its SHA-256 does not match")
    if magic == _MAGIC_1:
        return None, rest
    if len(rest) < _SUMMARY.size:
        raise CorruptBackup(f"{name} cannot be read: it is truncated")
    origin, *positions, revision, time_s = _SUMMARY.unpack_from(rest)
    return Summary(origin, Position(*positions[:4]), Position(*positions[4:]), revision, time_s), rest[_SUMMARY.size :]


def decode(data: bytes, name: str, identities: Identities = NO_IDENTITIES) -> Sequence[backup_pb2.LogPiece]:
    """`name`: for messages. Raises CorruptBackup, EncryptionError."""
    _, body = _split(data, name)
    try:
        if is_encrypted(body):
            parts: list[bytes] = []
            identities.decrypt([body], parts.append, name)
            body = b"".join(parts)
        size = zstandard.frame_content_size(body)
        if not 0 <= size <= MAX_BYTES:
            raise CorruptBackup(f"{name} claims to have {size:,} bytes, more than any backup file")
        return backup_pb2.LogFile.FromString(zstandard.decompress(body, MAX_BYTES)).pieces
    except CorruptCiphertext as error:
        raise CorruptBackup(str(error)) from error
    except (zstandard.ZstdError, DecodeError) as error:
        raise CorruptBackup(f"{name} cannot be read: {error}") from error
