"""Adds to the best result what only the other stores still have, so that another source never costs a key.

The result is then no state that the cluster ever had, so only a new cluster may start from it.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import closing
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.state.apply.growth import PAGES_PER_REQUEST
from raftkv.state.apply.offline import load_applier
from raftkv.state.mvcc.codec import KeyState
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.writer import Writer
from raftkv.state.salvage.choice import salvage_one
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import pack_lease_id

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.state.apply.state_machines import StateMachines
    from raftkv.state.salvage.choice import Salvaged
    from raftkv.state.salvage.logs import Log
    from raftkv.state.salvage.records import Gaps
    from raftkv.state.salvage.replay import Losses

_ACCOUNTS: Final = {"auth_users": "user", "auth_roles": "role"}


def merge(best: Salvaged, stores: Sequence[Gaps], log: Log, scratch: Path) -> Losses:
    """Changes the store of `best`, and returns what it still lacks. Raises NoSpaceError and OSError."""
    with closing(Backend.open(best.store_dir)) as backend:
        merger = _Merger(best, backend)
        # The newest first, because the first value that is taken stays.
        for gaps in sorted(stores, key=lambda each: -each.revision) if len(stores) > 1 else ():
            if gaps is not best.source and merger.may_gain_from(gaps, log):
                other = salvage_one(gaps, stores, log, scratch / "other")
                with closing(Backend.open(other.store_dir)) as donor:
                    merger.take_from(other, donor)
                shutil.rmtree(other.store_dir)
        backend.commit()
        return merger.losses()


class Decision(Enum):
    SKIP = auto()
    TAKE = auto()
    TAKE_UNCONFIRMED = auto()
    """The user is told that the key may have been changed or deleted since."""


class Facts(NamedTuple):
    """What is known about one key in the best result (ours), and in the result of another store, the donor (theirs)."""

    ours: KeyState | None
    theirs: KeyState
    is_lost: bool
    """Our value is a placeholder, or may be outdated."""
    is_lease_revoked: bool
    lost_revision: int
    """Of the value that our store has lost; 0 if there is none."""
    exact_revision: int
    """Their later writes may have had a higher revision in the cluster."""
    gap_revision: int
    """Their writes up to this revision may have been overwritten by entries that only our store has applied."""
    is_donor_complete: bool
    """It has applied every entry and knows every key, so none of its values is outdated."""


def decide(facts: Facts) -> Decision:
    """Decides whether to take their value. It is never taken if there is a trace of a later write.

    For example, our store knows that a key was written at revision 9, but has lost the value. A value of revision 9 is
    that very write, so it is taken. One of revision 5 was overwritten, so the key stays lost. But if the donor's replay
    was exact only up to revision 4, its 5 may be the cluster's 9, so that value is taken as unconfirmed.
    """
    ours, theirs = facts.ours, facts.theirs
    is_exact = theirs.mod <= facts.exact_revision
    if facts.is_lease_revoked:
        return Decision.SKIP
    if ours is not None and ours.version and not facts.is_lost:
        # Ours looks intact, but may come from an outdated page. Only a later write of another value replaces it.
        if theirs.mod <= ours.mod or theirs.value == ours.value:
            return Decision.SKIP
    elif ours is not None:
        # Ours is lost or deleted. Its higher revision counts only if the donor may have missed a write.
        may_be_overwritten = theirs.mod <= facts.gap_revision or theirs.mod < facts.lost_revision
        if is_exact and may_be_overwritten and theirs.mod < ours.mod:
            return Decision.SKIP
    is_the_lost_write = is_exact and theirs.mod == facts.lost_revision
    return Decision.TAKE if is_the_lost_write or facts.is_donor_complete else Decision.TAKE_UNCONFIRMED


class _Merger:
    def __init__(self, best: Salvaged, backend: Backend) -> None:
        self._best, self._backend = best, backend
        self._state = load_applier(backend, Store(backend.tables)).machines
        self._lost = set(best.losses.keys)
        self._unconfirmed: set[bytes] = set()
        self._problems = list(best.losses.problems)
        self._history_before = best.losses.history_before
        self._incomplete = best.source.incomplete_tables

    def losses(self) -> Losses:
        return self._best.losses._replace(
            keys=sorted(self._lost),
            problems=self._problems,
            history_before=self._history_before,
            unconfirmed_keys=tuple(sorted(self._unconfirmed)),
        )

    def may_gain_from(self, gaps: Gaps, log: Log) -> bool:
        """What a store has without a replay has already filled the gaps."""
        if not self._best.source.knows_all_keys or any(each in self._incomplete for each in _ACCOUNTS):
            return True
        return bool(self._lost) and (gaps.index != self._best.source.index or bool(log.entries))

    def take_from(self, other: Salvaged, donor: Backend) -> None:
        theirs = load_applier(donor, Store(donor.tables)).machines
        source, lost_there = self._best.source, set(other.losses.keys)
        index, lost_values = source.index, source.lost_values
        gap_revisions = [revision for at, revision in other.revisions_at_gaps.items() if index is None or at <= index]
        has_all_entries = not gap_revisions and other.source.index is not None and not other.losses.entries
        for each in theirs.store.states(donor.read(), b"\0", b"\0"):
            is_ours_certain = each.key not in self._lost and source.knows_all_keys
            if is_ours_certain or not each.version or each.key in lost_there:
                continue
            facts = Facts(
                ours=self._ours(each.key),
                theirs=each,
                is_lost=each.key in self._lost,
                is_lease_revoked=self._is_revoked(each.lease, other.source),
                lost_revision=lost_values.get(each.key, 0),
                exact_revision=other.exact_revision,
                gap_revision=max(gap_revisions, default=0),
                is_donor_complete=has_all_entries and other.source.knows_all_keys,
            )
            if (decision := decide(facts)) is not Decision.SKIP:
                self._put(each, theirs, is_confirmed=decision is Decision.TAKE)
        self._take_accounts(donor)

    def _is_revoked(self, lease: int, donor: Gaps) -> bool:
        """A lease that we lack was revoked, unless its grant may be among entries that only their store has applied.
        One that they have only from their replay was granted in the log, which we have too."""
        if not lease or lease in self._state.lessor or "leases" in self._incomplete:
            return False
        if all(revision > donor.revision for revision in self._best.revisions_at_gaps.values()):
            return True
        return "leases" not in donor.incomplete_tables and pack_lease_id(lease) not in donor.tables["leases"]

    def _ours(self, key: bytes) -> KeyState | None:
        deleted_at = self._best.dropped_keys.get(key)
        tombstone = None if deleted_at is None else KeyState(key, 0, deleted_at, 0, b"", 0)
        return next(self._state.store.states(self._backend.read(), key, b""), tombstone)

    def _put(self, taken: KeyState, theirs: StateMachines, *, is_confirmed: bool) -> None:
        backend, state = self._backend, self._state
        backend.reserve_batch(3 * len(taken.key) + len(taken.value), 2 * PAGES_PER_REQUEST)
        txn = backend.begin_write()
        if taken.lease and taken.lease not in state.lessor:
            state.lessor.grant(txn, taken.lease, theirs.lessor.ttl_s(taken.lease))
        writer = Writer(state.store, txn, backend.reserve)
        writer.begin()
        writer.put(taken.key, taken.value, taken.lease)
        state.lessor.move(txn, writer.lease_moves)
        if taken.lease:  # it is no move if our value already named the lease, even one that we lacked
            state.lessor.attach(txn, taken.key, taken.lease)
        self._history_before = writer.end()
        writer.finish()
        if backend.commit_due:
            backend.commit()
        self._lost.discard(taken.key)
        if not is_confirmed:
            self._unconfirmed.add(taken.key)

    def _take_accounts(self, donor: Backend) -> None:
        backend = self._backend
        for name in filter(self._incomplete.__contains__, _ACCOUNTS):
            table = getattr(backend.tables, name)
            for key, value in getattr(donor.tables, name).items(donor.read()):
                if table.get(backend.read(), key) is None:
                    backend.reserve_batch(len(key) + len(value), PAGES_PER_REQUEST)
                    table.put(backend.begin_write(), key, value)
                    text = "is from another source, and may have been changed or deleted since"
                    self._problems.append(f"the {_ACCOUNTS[name]} {key.decode(errors='replace')!r} {text}")
