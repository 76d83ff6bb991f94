"""raftkv.raft.codec: encodes the types of `raftkv.raft`, for the write-ahead log and for messages between members.

Decoding raises WireError for all bytes that `encode_*` could not have written. Framing, checksums and authentication
are up to the code that stores or sends the bytes.
"""
