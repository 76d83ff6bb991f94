"""When each revision was written, to the second.

The leader adds its wall-clock time to the Raft log, before the first request of each second. Applying it adds a record
to the table `times`: the first revision of that second, and the second. All members have the same records.

    first revision   second            12:00:05 → revision 41, the last one before 42
         40          12:00:05          12:00:30 → revision 44, because nothing was written until 12:01:10
         42          12:00:07          revision 43 → 12:00:07
         45          12:01:10

Invariant: revisions and seconds grow from record to record. So one table serves lookups in both directions, by binary
search.

After a week one record a minute remains, which keeps a year in less than 30 MB. Compacted revisions have none. Each
call of `mark` removes a few, because all members must remove the same ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.storage.backend.schema import Meta, pack_u64, unpack_u64

if TYPE_CHECKING:
    from raftkv.storage.backend.handles import Cursor, ReadTxn, WriteTxn
    from raftkv.storage.backend.schema import Tables

WEEK_S: Final = 7 * 24 * 3600
MINUTE_S: Final = 60

# Members of all releases must use the same numbers, or their tables differ.
MAX_THINNED: Final = 8
"""Records that one mark examines to keep only one a minute."""
MAX_FORGOTTEN: Final = 64
"""Records of compacted revisions that one mark removes."""
MAX_REPLACED: Final = 256
"""Records with a wrong time that one mark removes."""
MAX_PAGES: Final = 32
"""Upper bound on the pages that one mark changes: a page has 150 records, and those that are removed are adjacent, in
up to three places."""


def mark(
    txn: WriteTxn, tables: Tables, first_revision: int, time_s: int, compacted: int, *, replaces_later: bool = False
) -> None:
    """Records the leader's time mark `time_s`. `first_revision`: the revision of the next write.

    A time that is not later than the last one changes nothing: the clock of this leader is behind that of the last one,
    and the revisions until it has caught up count as written at the last time. `replaces_later`: the last times were
    wrong, so their records are removed. Their revisions count as written at the preceding time.
    """
    cursor = txn.cursor(tables.times)
    is_found = cursor.last()
    if replaces_later:
        for _ in range(MAX_REPLACED):
            if not is_found or unpack_u64(cursor.value()) <= time_s:
                break
            cursor.delete()
            is_found = cursor.last()
    if is_found and unpack_u64(cursor.value()) >= time_s:
        return
    # The last record is overwritten if nothing has been written since.
    txn.put(pack_u64(first_revision), pack_u64(time_s), db=tables.times)
    _forget(cursor, compacted)
    _thin(txn, tables, time_s - WEEK_S)


def _forget(cursor: Cursor, compacted: int) -> None:
    """Remove the first records, up to the one that has the time of the compact revision."""
    for _ in range(MAX_FORGOTTEN):
        if not (cursor.first() and cursor.next()) or unpack_u64(cursor.key()) > compacted:
            return
        cursor.first()
        cursor.delete()


def _thin(txn: WriteTxn, tables: Tables, before_s: int) -> None:
    """Continue removing all but the first record of each minute, up to `before_s`."""
    position = unpack_u64(txn.get(Meta.TIMES_THINNED, bytes(8), tables.meta))
    cursor = txn.cursor(tables.times)
    if not cursor.set_range(pack_u64(position)) or unpack_u64(cursor.value()) >= before_s:
        return
    kept, minute = unpack_u64(cursor.key()), unpack_u64(cursor.value()) // MINUTE_S
    for _ in range(MAX_THINNED):
        if not cursor.set_range(pack_u64(kept + 1)) or unpack_u64(cursor.value()) >= before_s:
            break
        if unpack_u64(cursor.value()) // MINUTE_S == minute:
            cursor.delete()
        else:
            kept, minute = unpack_u64(cursor.key()), unpack_u64(cursor.value()) // MINUTE_S
    if kept != position:
        txn.put(Meta.TIMES_THINNED, pack_u64(kept), db=tables.meta)


# --- queries ----------------------------------------------------------------------------------------------------------


def span_s(txn: ReadTxn, tables: Tables) -> tuple[int, int] | None:
    """The first and the last second with a record. None: there is no record."""
    cursor = txn.cursor(tables.times)
    if not cursor.first():
        return None
    first_s = unpack_u64(cursor.value())
    cursor.last()
    return first_s, unpack_u64(cursor.value())


def revision_at(txn: ReadTxn, tables: Tables, time_s: int, current_revision: int) -> int:
    """The newest revision at the end of that second. Only for a second within or after `span_s`."""
    cursor = txn.cursor(tables.times)
    if not cursor.last() or unpack_u64(cursor.value()) <= time_s:
        return current_revision
    # Every record from `high` on is later than `time_s`, and none before `low`.
    low, high = 0, unpack_u64(cursor.key())
    while low < high:
        middle = (low + high) // 2
        cursor.set_range(pack_u64(middle))
        if unpack_u64(cursor.value()) > time_s:
            high = middle
        else:
            low = unpack_u64(cursor.key()) + 1
    cursor.set_range(pack_u64(high))
    return unpack_u64(cursor.key()) - 1


def time_of(txn: ReadTxn, tables: Tables, revision: int) -> int:
    """The second in which that revision was written; 0 if it is not known."""
    cursor = txn.cursor(tables.times)
    is_found = cursor.set_range(pack_u64(revision + 1))
    return unpack_u64(cursor.value()) if (cursor.prev() if is_found else cursor.last()) else 0
