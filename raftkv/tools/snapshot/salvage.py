"""Writes a snapshot of all that verifies in corrupt data directories and snapshots, which it only reads.

`raftkv.state.salvage` does the work. The result starts a new cluster, so lost keys are simply deleted from it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.state.apply.growth import PAGES_PER_REQUEST
from raftkv.state.apply.offline import leave_history, load_applier
from raftkv.state.auth.store import ROOT
from raftkv.state.mvcc.prefix_quotas import UNCOUNTED_USAGE, load_quotas
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.writer import Writer
from raftkv.state.salvage.choice import salvage
from raftkv.state.salvage.merge import merge
from raftkv.state.salvage.records import Gaps
from raftkv.state.salvage.replay import Losses
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import SCHEMA_VERSION, Meta
from raftkv.tools.snapshot.salvage_sources import Source, check_order, combine, open_source
from raftkv.tools.snapshot.save import save_store

if TYPE_CHECKING:
    from raftkv.state.apply.state_machines import StateMachines
    from raftkv.state.salvage.logs import Log
    from raftkv.storage.backend.snapshot.snapshot_file import Progress

_PASSES: Final = 3
"""How often the leaves of a store are read."""
_RESERVE_BYTES: Final = 1 << 20
_ROOT_IS_LOST: Final = (
    "authentication is enabled, but the user root is lost. Unless another user has the role root, delete this result "
    "and repeat the command with --disable-auth. Then add root, and enable authentication again"
)


class Report(NamedTuple):
    revision: int
    live_keys: int
    losses: Losses
    """`history_before` is the compact revision, if the salvage has raised it."""


def salvage_snapshot(
    sources: Sequence[Source],
    path: Path,
    scratch: Path,
    progress: Progress | None = None,
    *,
    disable_auth: bool = False,
) -> Report:
    """Creates the snapshot `path`. Raises StartError, BackendError, WalError and OSError."""
    with ExitStack() as stack:
        # Directories first: a snapshot is usually older.
        opened = [open_source(each, stack) for each in sources]
        opened.sort(key=lambda each: (each.has_diverged, each.wal_dir is None))
        stores = [store for each in opened for store in each.stores]
        if progress is not None and stores:
            _show_progress(stores, progress)
        log = combine(opened)
        salvaged = salvage(stores, log, scratch)
        check_order(opened, log)
        losses = merge(salvaged, stores, log, scratch)
        for each in opened:
            if each.is_age_unknown:
                losses.problems.append(f"{each.path} is too corrupt to show its age, so its last writes may be lost")
            if each.has_diverged and salvaged.source in each.stores:
                losses.problems.append(f"{each.path} had diverged from its cluster, so values may be wrong")
    with closing(Backend.open(salvaged.store_dir)) as backend:
        if not disable_auth and _may_have_lost_auth(backend, salvaged.source, stores, log, losses):
            backend.reserve(_RESERVE_BYTES)
            backend.tables.meta.put(backend.begin_write(), Meta.AUTH_ENABLED, b"\x01")
            backend.commit()
            losses.problems.append("it is unknown whether authentication was enabled, so it is enabled now")
        applier = load_applier(backend, Store(backend.tables))
        state = applier.machines
        is_auth_removed = disable_auth and backend.tables.meta.get(backend.read(), Meta.AUTH_ENABLED)
        has_placeholders = bool(salvaged.source.lost_values)  # in its history, until a member has compacted that
        if salvaged.losses.has_live_data or losses.has_live_data or is_auth_removed or has_placeholders:
            leave_history(applier, backend)
            applier.state_hash ^= 1  # it does not cover what was lost
        losses = _remove_lost(backend, state, losses, disable_auth=disable_auth)
        if state.auth.enabled and not disable_auth and not state.auth.has_root_role(ROOT):
            losses.problems.append(_ROOT_IS_LOST)
        if salvaged.source.store.version != SCHEMA_VERSION:
            losses.problems.append("the source has a format without checksums, so only its structure was verified")
        save_store(backend, path)
        return Report(state.store.current_revision, state.store.live_keys, losses)


def _may_have_lost_auth(result: Backend, source: Gaps, stores: Sequence[Gaps], log: Log, losses: Losses) -> bool:
    """Whether authentication is off in the result, but may have been on in the cluster. `source`: the result's base."""
    txn, tables = result.read(), result.tables
    if tables.meta.get(txn, Meta.AUTH_ENABLED):
        return False
    is_setting_lost = "meta" in source.incomplete_tables and Meta.AUTH_ENABLED not in source.tables["meta"]
    if not (is_setting_lost or losses.entries or log.is_end_lost):
        return False
    # Authentication needs the user root, so a cluster that never had one stays open.
    may_have_root = "auth_users" in source.incomplete_tables or tables.auth_users.get(txn, ROOT.encode()) is not None
    return may_have_root or any(ROOT.encode() in each.tables["auth_users"] for each in stores)


def _show_progress(stores: Sequence[Gaps], progress: Progress) -> None:
    done_bytes, step_bytes = 0, _PASSES * stores[0].store.size_bytes

    def on_page(size_bytes: int) -> None:
        nonlocal done_bytes
        done_bytes += size_bytes
        progress(done_bytes, (done_bytes // step_bytes + 1) * step_bytes)  # how many stores are needed is not known

    for each in stores:
        each.store.on_page = on_page


def _remove_lost(backend: Backend, state: StateMachines, losses: Losses, *, disable_auth: bool) -> Losses:
    """If live data is lost, everything is compacted at a new revision, which makes clients list again."""
    store = state.store
    for key in losses.keys:
        backend.reserve_batch(2 * len(key), PAGES_PER_REQUEST)
        writer = Writer(store, backend.begin_write(), backend.reserve)
        writer.begin()
        writer.delete_keys([key])
        state.lessor.move(backend.begin_write(), writer.lease_moves)
        writer.end()
        writer.finish()
        if backend.commit_due:
            backend.commit()
    backend.reserve(_RESERVE_BYTES)
    txn, compacted = backend.begin_write(), max(losses.history_before, store.lost_before)
    if losses.has_live_data:
        store.current_revision += 1
        compacted = store.current_revision
    if store.quotas is not None:  # a Writer does not count the keys that were deleted here, or merged before
        backend.tables.meta.put(txn, Meta.QUOTA_USAGE, UNCOUNTED_USAGE)
        store.quotas = load_quotas(txn, backend.tables, store.current_revision)
    if compacted > max(store.compacted_revision, 0):
        store.schedule_compaction(txn, compacted)
        losses = losses._replace(history_before=compacted)
    if disable_auth:
        backend.tables.meta.delete(txn, Meta.AUTH_ENABLED)
    backend.commit()
    return losses
