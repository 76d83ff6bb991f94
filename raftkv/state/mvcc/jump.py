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
MAX_SKEW_S: Final = 5.0
"""Clocks that differ by less agree. Two restores are further apart."""


def agreed_clock(known_s: Sequence[float], members: int) -> float | None:
    """The median of the members' clocks, or None while those that are unknown could still change it much. One wrong
    clock must not decide: the next restore may not have it, and would then jump to a lower revision."""
    clocks_s, quorum = sorted(known_s), members // 2 + 1
    spreads_s = (last - first for first, last in zip(clocks_s, clocks_s[quorum - 1 :], strict=False))
    is_decided = len(clocks_s) == members or any(each <= MAX_SKEW_S for each in spreads_s)
    return clocks_s[len(clocks_s) // 2] if is_decided else None


def jump_target(revision: int, clock_s: float) -> int:
    """Where a store at this revision jumps to. `clock_s`: Unix time.

    If the clock is wrong, or was at an earlier jump, only its position within a lap counts, which grows with it.
    """
    target = int((clock_s - EPOCH_S) * REVISIONS_PER_S)
    if revision < target < MAX_REVISION:
        return target
    return revision + 1 + (target - revision - 1) % LAP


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
