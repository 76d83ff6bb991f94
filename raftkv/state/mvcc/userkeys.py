"""User keys of any length, in byte order, although LMDB limits keys to 511 bytes.

A key of up to KEY_CHUNK bytes is a key of `current`. A longer one is split into chunks: `chunk + LONGER` in `current`
leads to a node in `current_ext`, which has the next chunks (storage/backend/schema.py describes the layout). Such an
entry holds an 8-byte node id instead of a record. For short keys all this costs one comparison of lengths.

`walk` is the only code that reads user keys in order. Records are opaque here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.storage.backend.checked_table import Editor
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.schema import (
    KEY_CHUNK,
    LONGER,
    NODE_ID_BYTES,
    Meta,
    Tables,
    pack_u64,
    unpack_u64,
)
from raftkv.storage.backend.table import Table

FIRST_KEY = b"\x00"
"""The smallest possible user key; empty keys do not exist."""
_NOTHING: Final = (b"", b"")


def key_work(key: bytes) -> int:
    """What reading or writing `key` costs, in short keys: each chunk is an entry of its own."""
    return 1 + len(key) // KEY_CHUNK


def get_record(txn: ReadTxn, tables: Tables, key: bytes) -> bytes | None:
    """The record of `key` in `current`, live or tombstone."""
    if len(key) <= KEY_CHUNK:
        return tables.current.get(txn, key)
    path = _descend(txn, tables, key)
    if path is None:
        return None
    return tables.current_ext.get(txn, path[-1][1])


def put_record(txn: WriteTxn, tables: Tables, key: bytes, record: bytes) -> None:
    if len(key) <= KEY_CHUNK:
        tables.current.put(txn, key, record)
        return
    table, node, at = tables.current, b"", 0
    while len(key) - at > KEY_CHUNK:
        child = table.get(txn, node + _chunk_at(key, at))
        if child is None:
            break
        table, node, at = tables.current_ext, child, at + KEY_CHUNK
    for child in _new_node_ids(txn, tables, (len(key) - at - 1) // KEY_CHUNK):
        table.put(txn, node + _chunk_at(key, at), child)
        table, node, at = tables.current_ext, child, at + KEY_CHUNK
    table.put(txn, node + key[at:], record)


def delete_record(txn: WriteTxn, tables: Tables, key: bytes) -> None:
    """Removes the entry of `key`. For a long key, also removes the branches that are empty afterwards."""
    if len(key) <= KEY_CHUNK:
        tables.current.delete(txn, key)
        return
    path = _descend(txn, tables, key)
    if path is None:
        return
    for table, entry in reversed(path):
        table.delete(txn, entry)
        node = entry[:NODE_ID_BYTES]
        if table is tables.current or next(table.items(txn, node), _NOTHING)[0][:NODE_ID_BYTES] == node:
            return


def walk(
    txn: ReadTxn, tables: Tables, start: bytes, end: bytes | None, editor: Editor | None = None
) -> Iterator[tuple[bytes, bytes]]:
    """(user key, record) for the keys in [start, end) in byte order; `end` None means no upper bound.

    Keys in the interval may be overwritten during the walk, but not added or removed. An `editor` of `current` has
    just found each short key that is yielded.
    """
    if len(start) > KEY_CHUNK:
        branch = start[:KEY_CHUNK] + LONGER
        node = tables.current.get(txn, branch)
        if node is not None:
            yield from _walk_below(txn, tables, branch, node, start, end)
        start = branch + LONGER
    for key, record in tables.current.items(txn, start) if editor is None else editor.items(start):
        if end is not None and key >= end:
            return
        if len(record) == NODE_ID_BYTES:
            yield from _walk_below(txn, tables, key, record, b"", end)
        else:
            yield key, record


def _walk_below(
    txn: ReadTxn, tables: Tables, branch: bytes, node: bytes, start: bytes, end: bytes | None
) -> Iterator[tuple[bytes, bytes]]:
    """The keys below `branch` (a key of `current`), from `start` on if it has this prefix; b"" means all of them.

    Uses a stack instead of recursion, because a key of 1.5 MiB is 3,200 nodes deep.
    """
    table = tables.current_ext
    nodes, chunks = [node], [branch[:KEY_CHUNK]]
    entries = table.items(txn, node + _chunk_at(start, KEY_CHUNK))
    entry, record = next(entries, _NOTHING)
    # A seek costs several reads. The nodes of one key have consecutive ids, so it usually needs none: the entry after a
    # branch tells whether its node has more, and is often the first one below it.
    finished: set[bytes] = set()
    while True:
        if entry[:NODE_ID_BYTES] != nodes[-1]:
            nodes.pop()
            left = chunks.pop()
            if not nodes:
                return
            if nodes[-1] in finished:
                finished.remove(nodes[-1])
                entry = b""
                continue
            entries = table.items(txn, nodes[-1] + left + LONGER + LONGER)
        elif len(record) == NODE_ID_BYTES:
            parent, at = nodes[-1], len(chunks) * KEY_CHUNK
            nodes.append(record)
            chunks.append(entry[NODE_ID_BYTES : NODE_ID_BYTES + KEY_CHUNK])
            if start and not start.startswith(chunks[-1], at):
                start = b""  # this branch and all later ones are after it
            first = record + _chunk_at(start, at + KEY_CHUNK)
            entry, record = next(entries, _NOTHING)
            if entry[:NODE_ID_BYTES] != parent:
                finished.add(parent)
            if entry[:NODE_ID_BYTES] == nodes[-1] and entry >= first:
                continue
            entries = table.items(txn, first)
        else:
            key = b"".join(chunks) + entry[NODE_ID_BYTES:]
            if end is not None and key >= end:
                return
            yield key, record
        entry, record = next(entries, _NOTHING)


def _chunk_at(key: bytes, at: int) -> bytes:
    """The chunk of `key` that begins at `at`, as its entry has it."""
    return key[at : at + KEY_CHUNK] + LONGER * (len(key) - at > KEY_CHUNK)


def _descend(txn: ReadTxn, tables: Tables, key: bytes) -> list[tuple[Table, bytes]] | None:
    """The path to the record of a long key: (table, entry) from `current` down. None if a branch is missing."""
    path: list[tuple[Table, bytes]] = [(tables.current, key[:KEY_CHUNK] + LONGER)]
    at = KEY_CHUNK
    while True:
        node = path[-1][0].get(txn, path[-1][1])
        if node is None:
            return None
        if len(node) != NODE_ID_BYTES:
            raise SchemaError(f"current: a branch holds {len(node)} bytes, not a node id")
        if len(key) - at <= KEY_CHUNK:
            path.append((tables.current_ext, node + key[at:]))
            return path
        path.append((tables.current_ext, node + key[at : at + KEY_CHUNK] + LONGER))
        at += KEY_CHUNK


def _new_node_ids(txn: WriteTxn, tables: Tables, count: int) -> list[bytes]:
    if not count:
        return []
    raw = tables.meta.get(txn, Meta.NEXT_NODE_ID)
    first = 1 if raw is None else unpack_u64(raw)
    tables.meta.put(txn, Meta.NEXT_NODE_ID, pack_u64(first + count))
    return [pack_u64(node_id) for node_id in range(first, first + count)]
