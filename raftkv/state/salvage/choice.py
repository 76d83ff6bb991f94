"""Salvages each store in turn, with the others filling its gaps, and keeps the result that loses least."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.state.apply.offline import load_applier
from raftkv.state.mvcc.store import Store
from raftkv.state.salvage.build import build
from raftkv.state.salvage.records import copies_of
from raftkv.state.salvage.replay import Losses, Replay
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.schema import Meta, pack_u64

if TYPE_CHECKING:
    from raftkv.state.salvage.logs import Log
    from raftkv.state.salvage.records import Gaps

_RESERVE_BYTES: Final = 1 << 20


class Salvaged(NamedTuple):
    store_dir: Path
    """A closed store. If `losses` has live data, it must not be served as it is."""
    losses: Losses
    applied: int
    term: int
    source: Gaps
    revisions_at_gaps: dict[int, int]
    """See `Replay.revisions_at_gaps`."""
    exact_revision: int
    """Later writes may have had a higher revision in the cluster."""
    dropped_keys: dict[bytes, int]
    """See `Replay.dropped_keys`."""


def salvage(stores: Sequence[Gaps], log: Log, scratch: Path, *, compress: bool = True) -> Salvaged:
    """`stores`: of one history, the preferred one first. The result is in the directory `scratch`. Raises NoSpaceError
    and OSError."""
    results: list[Salvaged] = []
    for number, gaps in enumerate(sorted(stores, key=lambda each: each.index is None)):  # see `_place`
        # Another commit of the same file hardly has more history.
        if results and not results[0].losses.has_live_data and gaps.store.path == results[0].source.store.path:
            continue
        results.append(salvage_one(gaps, stores, log, scratch / str(number), compress=compress))
        results.sort(key=lambda each: each.losses.rank)
        if len(results) > 1:
            shutil.rmtree(results.pop().store_dir)
        if not any(results[0].losses.rank):
            break
    return results[0]


def salvage_one(gaps: Gaps, stores: Sequence[Gaps], log: Log, store_dir: Path, *, compress: bool = True) -> Salvaged:
    """Builds the result of `gaps`, which is one of `stores`, in `store_dir`."""
    for other in stores:
        if other is not gaps and any(wanted := gaps.wanted()):
            gaps.fill(copies_of(other.store, wanted))
    log = log._replace(last_index=max(log.last_index, *map(_last_applied, stores)))
    file = store_dir.with_suffix(".mdb")
    built = build(gaps, file, compress=compress)
    install(store_dir, file)
    index = _last_applied(gaps)
    if gaps.index is None and index < log.last_index:
        built.problems.append("it is unknown which entries the store has, so some may be missing or applied twice")
        if not any(each.index is not None and each.revision > gaps.revision for each in stores):
            index = max(index, min(log.entries, default=log.last_index + 1) - 1)  # it may well reach the log
    with closing(Backend.open(store_dir)) as backend:
        try:
            store = Store(backend.tables, compress=compress)
            applier = load_applier(backend, store)
            replay = Replay(backend, applier, built, gaps)
            losses = replay.run(log, index)
            for each in (each for each in stores if each.index is None and each is not gaps):
                _place(each, replay.revisions)
                is_log_applied = not losses.entries and log.last_index + 1 not in log.entries
                if is_log_applied and each.revision > store.current_revision:
                    losses = losses._replace(entries=1)
            backend.reserve(_RESERVE_BYTES)
            meta = backend.tables.meta
            if losses.history_before <= store.compacted_revision:
                losses = losses._replace(history_before=0)
            elif losses.history_before > gaps.number(Meta.LOST_BEFORE):
                meta.put(backend.begin_write(), Meta.LOST_BEFORE, pack_u64(losses.history_before))
            backend.commit()
        except BaseException:
            backend.abort()
            raise
    exact_revision = max([gaps.revision, *replay.revisions.values()])
    return Salvaged(
        store_dir,
        losses,
        applier.index,
        applier.term,
        gaps,
        replay.revisions_at_gaps,
        exact_revision,
        replay.dropped_keys,
    )


def _last_applied(gaps: Gaps) -> int:
    return gaps.lowest_index if gaps.index is None else gaps.index


def _place(gaps: Gaps, revisions: dict[int, int]) -> None:
    """A store that has lost its position still shows by its revision which entries it has applied."""
    revision = gaps.revision
    passed = (index + (reached < revision) for index, reached in revisions.items() if reached <= revision)
    gaps.lowest_index = max([gaps.lowest_index, *passed])
    gaps.is_placed |= any(reached >= revision for reached in revisions.values())
