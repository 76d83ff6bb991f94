"""Encodes the messages between members. All integers are big endian.

    version u8 | type u8 | flags u8 | to u64 | from u64 | term u64 | index u64 | log_term u64
    | commit u64 | hint u64 | round u64 | state_index u64 | state_hash u64
    | context length u32 | snapshot length u32 | context | snapshot | entries: the rest, or nothing

flags: 1 reject, 2 transfer, 4 has a snapshot, 8 has entries. The other bits must be 0.

All types of messages have the same header. This wastes up to 90 bytes per message, but frequent messages carry batches
of entries, which are much larger.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from raftkv.raft.types import Entry, Message, MessageType

from .records import (
    FORMAT_VERSION,
    WireError,
    check_sequence,
    check_version,
    decode_entries_at,
    decode_snapshot,
    encode_snapshot,
    entries_parts,
)

_HEAD: Final = struct.Struct(">BBB10QII")
_TYPES: Final = {int(kind): kind for kind in MessageType}
_REJECT: Final = 1
_TRANSFER: Final = 2
_SNAPSHOT: Final = 4
_ENTRIES: Final = 8
_ALL_FLAGS: Final = _REJECT | _TRANSFER | _SNAPSHOT | _ENTRIES


def message_parts(message: Message) -> list[bytes]:
    """For writev or join. The data of the entries is not copied."""
    snapshot = b"" if message.snapshot is None else encode_snapshot(message.snapshot)
    flags = (
        (_REJECT if message.reject else 0)
        | (_TRANSFER if message.transfer else 0)
        | (_SNAPSHOT if message.snapshot is not None else 0)
        | (_ENTRIES if message.entries else 0)
    )
    head = _HEAD.pack(
        FORMAT_VERSION,
        message.type,
        flags,
        message.to,
        message.sender,
        message.term,
        message.index,
        message.log_term,
        message.commit,
        message.hint,
        message.round,
        message.state_index,
        message.state_hash,
        len(message.context),
        len(snapshot),
    )
    parts = [head]
    if message.context:
        parts.append(message.context)
    if snapshot:
        parts.append(snapshot)
    if message.entries:
        parts += entries_parts(message.entries)
    return parts


def encode_message(message: Message) -> bytes:
    return b"".join(message_parts(message))


def decode_message(data: bytes) -> Message:
    """Raises WireError for bytes that encode_message does not write. `RawNode.step` validates the content."""
    if len(data) < _HEAD.size:
        raise WireError(f"a message of {len(data)} bytes is too short; its header alone has {_HEAD.size}")
    (
        version,
        kind,
        flags,
        to,
        sender,
        term,
        index,
        log_term,
        commit,
        hint,
        round_,
        state_index,
        state_hash,
        context_size,
        snapshot_size,
    ) = _HEAD.unpack_from(data)
    check_version(version, "message")
    if kind not in _TYPES or flags & ~_ALL_FLAGS:
        raise WireError(f"a message has an unknown type or flags: type {kind}, flags {flags:#x}")
    context_end = _HEAD.size + context_size
    snapshot_end = context_end + snapshot_size
    if snapshot_end > len(data) or bool(snapshot_size) != bool(flags & _SNAPSHOT):
        raise WireError("the context or snapshot of a message is truncated, or its flag is missing")
    return Message(
        _TYPES[kind],
        to,
        sender,
        term,
        index,
        log_term,
        _entries(data, snapshot_end, bool(flags & _ENTRIES), _TYPES[kind]),
        commit,
        bool(flags & _REJECT),
        hint,
        round_,
        bool(flags & _TRANSFER),
        data[_HEAD.size : context_end],
        decode_snapshot(data[context_end:snapshot_end]) if snapshot_size else None,
        state_index,
        state_hash,
    )


def _entries(data: bytes, offset: int, present: bool, kind: MessageType) -> Sequence[Entry]:
    entries: Sequence[Entry] = ()
    if present:
        entries, offset = decode_entries_at(data, offset)
        if not entries:
            raise WireError("a message has the flag for entries, but no entries")
        if kind is not MessageType.PROP:  # proposed entries have no index yet
            check_sequence(entries)
    if offset != len(data):
        raise WireError(f"{len(data) - offset} extra bytes after the message")
    return entries
