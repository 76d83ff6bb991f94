"""The content hash: a checksum of what a member stores as of one log entry, which is equal on all members.

It covers all revisions (HashKV), the index of live keys, leases, users, roles, members and quotas. Unlike
Maintenance.Hash it does not depend on the progress of compaction. It also leaves out what members may store differently
because of the releases that they ran earlier: the checkpoints of leases, and what a member publishes at each start.

Only the small tables are read from a pinned snapshot. Keys have revisions, so each step reads them from the newest
state, and a slow pass neither makes the database grow nor delays a defragmentation.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from raftkv.state.membership.members import Member
from raftkv.state.mvcc.codec import parse_event
from raftkv.state.mvcc.records import BYTES_PER_KEY, is_live, newer_than, older_kv
from raftkv.state.mvcc.userkeys import FIRST_KEY, key_work, walk
from raftkv.storage.backend.schema import CURRENT_HEADER, U64, Meta, unpack_lease

if TYPE_CHECKING:
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import ReadTxn
    from raftkv.storage.backend.schema import Tables

RECORDS_PER_STEP: Final = 1000
"""They take about 3 ms."""


def hash_content(backend: Backend, store: Store) -> Generator[bool, None, int]:
    """Hash the state as of the first step, which must run between two entries. Yields whether a snapshot is pinned.

    Close it before a later compaction deletes anything, or if the store is replaced. Raises TooManyPinsError.
    """
    revision, compacted = store.current_revision, store.compacted_revision
    digest = blake2b(b"%d %d %d" % (revision, compacted, store.live_keys), digest_size=8)
    with closing(backend.pin()) as pin:
        work = 0
        for record in _records(pin.txn, backend.tables, has_quotas=store.quotas is not None):
            digest.update(U64.pack(len(record)) + record)
            work += 1 + len(record) // BYTES_PER_KEY
            if work >= RECORDS_PER_STEP:
                work = 0
                yield True
    start: bytes | None = FIRST_KEY
    while start is not None:
        yield False
        start = _add_keys(digest, backend.read(), backend.tables, start, revision)
    hashing = store.hash_kv(backend.read, revision, compacted=compacted)
    while True:
        yield False
        try:
            next(hashing)
        except StopIteration as end:
            digest.update(U64.pack(end.value.hash))
            return int.from_bytes(digest.digest(), "big")


def _records(txn: ReadTxn, tables: Tables, *, has_quotas: bool) -> Iterator[bytes]:
    yield b"leases"
    for key, value in tables.leases.items(txn):
        yield key + U64.pack(unpack_lease(value)[0])
    for name, table in ((b"users", tables.auth_users), (b"roles", tables.auth_roles)):
        yield name
        for _, value in table.items(txn):
            yield value
    yield b"members"
    for key, value in tables.members.items(txn):
        member = Member.from_bytes(value)
        yield key + bytes([member.is_learner]) + ",".join(member.peer_urls).encode()
    yield b"removed"
    for key, _ in tables.members_removed.items(txn):
        yield key
    yield tables.meta.get(txn, Meta.AUTH_ENABLED) or b""
    yield tables.meta.get(txn, Meta.AUTH_REVISION) or U64.pack(1)
    if has_quotas:  # otherwise a member that ran an older release may still have the record
        yield tables.meta.get(txn, Meta.QUOTA_LIMITS) or b""


def _add_keys(digest: blake2b, txn: ReadTxn, tables: Tables, start: bytes, revision: int) -> bytes | None:
    """Add one step of the keys that were live at `revision`. Returns where the next step starts, or None at the end."""
    work, newer = 0, newer_than(revision)
    for key, record in walk(txn, tables, start, None):
        if work >= RECORDS_PER_STEP:
            return key
        work += key_work(key)
        if record < newer:
            if not is_live(record):
                continue
            mod, _, create, version, lease = CURRENT_HEADER.unpack_from(record)
        else:
            event = older_kv(txn, tables, key, record, revision)
            if event is None:
                continue
            work += 1 + len(event) // BYTES_PER_KEY
            state = parse_event(event)
            mod, create, version, lease = state.mod, state.create, state.version, state.lease
        digest.update(U64.pack(len(key)) + key + CURRENT_HEADER.pack(mod, 0, create, version, lease))
    return None
