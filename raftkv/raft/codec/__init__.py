"""raftkv.raft.codec: encodes the types of `raftkv.raft`, for the write-ahead log and for messages between members.

Decoding raises WireError for all bytes that `encode_*` could not have written. Framing, checksums and authentication
are up to the code that stores or sends the bytes.
"""

from .message import decode_message, encode_message, message_parts
from .records import (
    FORMAT_VERSION,
    MAX_ENTRY_SIZE_BYTES,
    WireError,
    decode_conf_state,
    decode_entries,
    decode_hard_state,
    decode_snapshot,
    encode_conf_state,
    encode_entries,
    encode_hard_state,
    encode_snapshot,
    entries_parts,
)

__all__ = [
    "FORMAT_VERSION",
    "MAX_ENTRY_SIZE_BYTES",
    "WireError",
    "decode_conf_state",
    "decode_entries",
    "decode_hard_state",
    "decode_message",
    "decode_snapshot",
    "encode_conf_state",
    "encode_entries",
    "encode_hard_state",
    "encode_message",
    "encode_snapshot",
    "entries_parts",
    "message_parts",
]
