"""The revision jump of a cluster that continues without some of its writes.

Clients may have seen revisions that the store lacks. So before it serves again, its revision jumps beyond them, and all
earlier ones count as compacted. No restored file knows the highest revision that was given out, so the new one comes
from the clock, which counts faster than any cluster writes.

A restore and --force-new-cluster only mark the jump as due. It is a log entry, so that all members make the same one.
The entry's effect does not depend on the mark, which a replayed backup lacks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.storage.backend.schema import CONSISTENT_INDEX, Meta, pack_u64, unpack_u64

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.storage.backend.handles import ReadTxn, WriteTxn
    from raftkv.storage.backend.schema import Tables

EPOCH_S: Final = 1_767_225_600
"""2026-01-01, as Unix time."""
REVISIONS_PER_S: Final = 100_000
MAX_REVISION: Final = 10**14
"""Lua prints larger numbers inexactly. The clock reaches it in 2057."""
LAP: Final = 10**12
"""The clock counts this many in 116 days."""


def jump_target(revision: int, clocks_s: Sequence[float]) -> int:
    """Where a store at this revision jumps to. `clocks_s`: those of the members, as Unix time.

    If all clocks are wrong, or one was at an earlier jump, only the position within a lap counts. That still grows from
    one restore to the next.
    """
    targets = sorted(int((each - EPOCH_S) * REVISIONS_PER_S) for each in clocks_s)
    if plausible := [each for each in targets if revision < each < MAX_REVISION]:
        return plausible[len(plausible) // 2]
    return revision + 1 + (targets[len(targets) // 2] - revision - 1) % LAP


def read_due(txn: ReadTxn, tables: Tables) -> int | None:
    """See `StoreState.jump_due_after`."""
    mark, size = tables.meta.get(txn, Meta.JUMP_DUE), CONSISTENT_INDEX.size
    if mark is None or mark[:size] != tables.meta.get(txn, Meta.CONSISTENT_INDEX):
        return None
    return unpack_u64(mark[size:])


def write_due(txn: WriteTxn, tables: Tables, after: int | None) -> None:
    """Call it whenever the consistent index was written while a jump is due."""
    if after is None:
        tables.meta.delete(txn, Meta.JUMP_DUE)
    else:
        tables.meta.put(txn, Meta.JUMP_DUE, (tables.meta.get(txn, Meta.CONSISTENT_INDEX) or b"") + pack_u64(after))
