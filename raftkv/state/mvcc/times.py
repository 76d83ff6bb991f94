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

from itertools import islice, takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.storage.backend.schema import Meta, pack_u64, unpack_u64

if TYPE_CHECKING:
    from collections.abc import Iterator

    from raftkv.storage.backend.handles import ReadTxn, WriteTxn
    from raftkv.storage.backend.schema import Tables
    from raftkv.storage.backend.table import Table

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
    table = tables.times
    last = _last_before(txn, table)
    if replaces_later:
        for _ in range(MAX_REPLACED):
            if last is None or last.time_s <= time_s:
                break
            table.delete(txn, pack_u64(last.revision))
            last = _last_before(txn, table)
    if last is not None and last.time_s >= time_s:
        return
    # The last record is overwritten if nothing has been written since.
    table.put(txn, pack_u64(first_revision), pack_u64(time_s))
    _forget(txn, table, compacted)
    _thin(txn, tables, time_s - WEEK_S)


def _forget(txn: WriteTxn, table: Table, compacted: int) -> None:
    """Remove the first records, up to the one that has the time of the compact revision."""
    old = takewhile(lambda each: each.revision <= compacted, _from(txn, table, 0))
    for each in list(islice(old, MAX_FORGOTTEN + 1))[:-1]:
        table.delete(txn, pack_u64(each.revision))


def _thin(txn: WriteTxn, tables: Tables, before_s: int) -> None:
    """Continue removing all but the first record of each minute, up to `before_s`."""
    position = unpack_u64(tables.meta.get(txn, Meta.TIMES_THINNED) or bytes(8))
    old = list(
        islice(takewhile(lambda each: each.time_s < before_s, _from(txn, tables.times, position)), MAX_THINNED + 1)
    )
    if not old:
        return
    kept = old[0]
    for each in old[1:]:
        if each.time_s // MINUTE_S == kept.time_s // MINUTE_S:
            tables.times.delete(txn, pack_u64(each.revision))
        else:
            kept = each
    if kept.revision != position:
        tables.meta.put(txn, Meta.TIMES_THINNED, pack_u64(kept.revision))


# --- queries ----------------------------------------------------------------------------------------------------------


def span_s(txn: ReadTxn, tables: Tables) -> tuple[int, int] | None:
    """The first and the last second with a record. None: there is no record."""
    last = _last_before(txn, tables.times)
    return None if last is None else (next(_from(txn, tables.times, 0)).time_s, last.time_s)


def revision_at(txn: ReadTxn, tables: Tables, time_s: int, current_revision: int) -> int:
    """The newest revision at the end of that second. Only for a second within or after `span_s`."""
    last = _last_before(txn, tables.times)
    if last is None or last.time_s <= time_s:
        return current_revision
    # Every record from `high` on is later than `time_s`, and none before `low`.
    low, high = 0, last.revision
    while low < high:
        middle = (low + high) // 2
        found = next(_from(txn, tables.times, middle))
        if found.time_s > time_s:
            high = middle
        else:
            low = found.revision + 1
    return next(_from(txn, tables.times, high)).revision - 1


def time_of(txn: ReadTxn, tables: Tables, revision: int) -> int:
    """The second in which that revision was written; 0 if it is not known."""
    found = _last_before(txn, tables.times, revision + 1)
    return 0 if found is None else found.time_s


class _Second(NamedTuple):
    revision: int
    time_s: int


def _from(txn: ReadTxn, table: Table, revision: int) -> Iterator[_Second]:
    return (_Second(*map(unpack_u64, record)) for record in table.items(txn, pack_u64(revision)))


def _last_before(txn: ReadTxn, table: Table, revision: int = 1 << 63) -> _Second | None:
    record = table.last_before(txn, pack_u64(revision))
    return None if record is None else _Second(*map(unpack_u64, record))
