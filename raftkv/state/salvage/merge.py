"""Adds to the best result what only the other stores still have, so that another source never costs a key.

The result is then no state that the cluster ever had, so only a new cluster may start from it.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Final

from raftkv.state.apply.growth import PAGES_PER_REQUEST
from raftkv.state.apply.offline import load_applier
from raftkv.state.mvcc import Store, Writer
from raftkv.state.salvage.choice import salvage_one
from raftkv.storage.backend import Backend, Meta

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.state.apply import StateMachines
    from raftkv.state.mvcc.codec import KeyState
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
        index, lost_there = self._best.source.index, set(other.losses.keys)
        # Their writes up to this revision may have been overwritten by entries that only our store has applied.
        gaps = [revision for at, revision in other.revisions_at_gaps.items() if index is None or at <= index]
        is_proved = not gaps and other.source.index is not None and not other.losses.entries
        is_proved &= other.source.knows_all_keys  # else an outdated page may have confirmed a value
        lost_values = self._best.source.lost_values
        for each in theirs.store.states(donor.read(), b"\0", b"\0"):
            is_exact = each.mod <= other.exact_revision
            is_overwritten = each.mod < lost_values.get(each.key, 0)
            may_be_newest = not is_exact or (each.mod > max(gaps, default=0) and not is_overwritten)
            if each.version and each.key not in lost_there and self._wants(each, may_be_newest=may_be_newest):
                self._put(each, theirs, is_proved=is_proved or (is_exact and lost_values.get(each.key) == each.mod))
        self._take_accounts(donor)

    def _wants(self, theirs: KeyState, *, may_be_newest: bool) -> bool:
        """A value is never taken if there is a trace of a later write. `may_be_newest`: whatever its revision is."""
        is_lost = theirs.key in self._lost
        if not is_lost and self._best.source.knows_all_keys:
            return False
        if theirs.lease and theirs.lease not in self._state.lessor and "leases" not in self._incomplete:
            return False
        ours = next(self._state.store.states(self._backend.read(), theirs.key, b""), None)
        if ours is None:
            return True
        if ours.version and not is_lost:
            return ours.mod < theirs.mod and ours.value != theirs.value  # an outdated page has confirmed ours
        return may_be_newest or ours.mod <= theirs.mod

    def _put(self, taken: KeyState, theirs: StateMachines, *, is_proved: bool) -> None:
        backend, state = self._backend, self._state
        backend.reserve_batch(3 * len(taken.key) + len(taken.value), 2 * PAGES_PER_REQUEST)
        txn = backend.begin_write()
        if taken.lease and taken.lease not in state.lessor:
            state.lessor.grant(txn, taken.lease, theirs.lessor.ttl_s(taken.lease))
        writer = Writer(state.store, txn, backend.reserve)
        writer.begin()
        writer.put(taken.key, taken.value, taken.lease)
        state.lessor.move(txn, writer.lease_moves)
        self._history_before = writer.end()
        writer.finish()
        if backend.commit_due:
            backend.commit()
        self._lost.discard(taken.key)
        if not is_proved:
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
        is_enabled = donor.tables.meta.get(donor.read(), Meta.AUTH_ENABLED)
        if "meta" in self._incomplete and is_enabled and not backend.tables.meta.get(backend.read(), Meta.AUTH_ENABLED):
            backend.reserve_batch(0, PAGES_PER_REQUEST)
            backend.tables.meta.put(backend.begin_write(), Meta.AUTH_ENABLED, is_enabled)
            self._problems.append("it is unknown whether authentication was enabled, so it is enabled now")
