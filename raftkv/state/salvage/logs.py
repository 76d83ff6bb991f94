"""Joins what remains of the WALs of several members into the one log that their cluster would have continued with."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from raftkv.raft.types import EntryType

if TYPE_CHECKING:
    from raftkv.raft.types import Entry
    from raftkv.storage.wal.remains import WalRemains


class Log(NamedTuple):
    entries: dict[int, Entry]
    """By index, with gaps."""
    doubtful: dict[int, Entry]
    """See `WalRemains.doubtful`."""
    last_index: int
    is_end_lost: bool


class MemberLog(NamedTuple):
    member_id: int
    """0 if it is unknown."""
    wal: WalRemains
    committed: int

    @property
    def final_index(self) -> int:
        """Its entries up to here are the committed ones. Corrupt frames at its end may have replaced some."""
        is_cut = self.wal.is_end_lost or self.wal.is_hard_state_lost
        return self.wal.hard_state.commit if is_cut else self.committed


def committed_index(wal: WalRemains, applied: int, *, is_only_voter: bool) -> int:
    """The last entry that is known to be committed. `applied`: by the member's store."""
    committed = max(wal.hard_state.commit, wal.base, applied)
    if is_only_voter:  # up to a membership change, all of its entries are
        changes = [at for at, each in wal.entries.items() if at > applied and each.type is EntryType.CONF_CHANGE]
        committed = max(committed, min(changes, default=wal.last_index))
    return committed


def valid_entries(logs: Sequence[MemberLog], applied: Iterable[tuple[int, int]]) -> list[dict[int, Entry]]:
    """The entries of each log that no leader has replaced. `applied`: (index, term) pairs that stores have applied.

    The most up-to-date log has every acknowledged write that any of them has (Raft paper, §5.4.1), unless a store is
    ahead of it. A log that has an entry of the same term agrees with it up to there (§5.3).
    """
    known = list(applied)
    for log in logs:
        known += [(at, each.term) for at, each in log.wal.entries.items() if at <= log.final_index]
    ends = [(at, each.wal.entries[at].term) for each in logs if (at := max(each.wal.entries, default=0))]
    known.append(max([*known, *ends], key=lambda each: each[::-1], default=(0, 0)))
    last_of_term = {term: index for index, term in sorted(known)}
    valid = []
    for log in logs:
        entries = log.wal.entries
        last = max((at for at, each in entries.items() if at <= last_of_term.get(each.term, 0)), default=0)
        valid.append({at: each for at, each in entries.items() if at <= last})
    return valid


def join_logs(logs: Sequence[MemberLog], applied: Sequence[tuple[int, int]], voters: Collection[int]) -> Log:
    """`logs` and `applied` (see `valid_entries`) are of one history."""
    entries: dict[int, Entry] = {}
    doubtful: dict[int, Entry] = {}
    last_index = committed = max([0, *(each.committed for each in logs), *(index for index, _ in applied)])
    for log, valid in zip(logs, valid_entries(logs, applied), strict=True):
        entries |= valid
        doubtful |= log.wal.entries | log.wal.doubtful
        if len(valid) == len(log.wal.entries):
            last_index = max(last_index, log.wal.last_index)
    doubtful = {at: each for at, each in doubtful.items() if at not in entries}
    return Log(entries, doubtful, last_index, _is_end_lost(logs, voters, committed))


def _is_end_lost(logs: Sequence[MemberLog], voters: Collection[int], committed: int) -> bool:
    """An acknowledged entry is on a majority, and so in at least one of any half of the voters' logs. That does not
    hold for copies that are known to be old."""
    cut = [each for each in logs if each.wal.is_end_lost]
    whole = [each for each in logs if not each.wal.is_end_lost and not any(_may_be_longer(c, each) for c in cut)]
    with_end = {each.member_id: each.wal.last_index for each in sorted(whole, key=lambda each: each.wal.last_index)}
    ends = [index for member_id, index in with_end.items() if member_id in voters]
    return bool(cut) and (2 * len(ends) < len(voters) or max(ends, default=-1) < committed)


def _may_be_longer(cut: MemberLog, other: MemberLog) -> bool:
    return cut.member_id in (0, other.member_id) and not (0, 0) < cut.wal.end <= other.wal.end
