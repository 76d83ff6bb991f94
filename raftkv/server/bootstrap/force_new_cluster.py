"""--force-new-cluster: after quorum is lost, turns one member into a single-node cluster.

Everything in its store and WAL is kept, even entries that were not known to be committed, so no acknowledged write that
reached this member is lost. Unapplied membership changes are replaced by empty entries, because they were meant for the
old cluster. Other writes may be lost, so a revision jump is due. This runs at startup, before Raft.

The flag may stay in the configuration by mistake. New members would then be removed at the next restart, and their data
lost. So it takes effect only once: a marker file records its use until the member starts without it.
"""

from __future__ import annotations

import logging
import os
from typing import TYPE_CHECKING

from raftkv.raft.codec.records import encode_conf_state
from raftkv.raft.types import ConfState, Entry, EntryType, HardState
from raftkv.server.bootstrap.initial_cluster import GENESIS
from raftkv.storage.backend.schema import Meta
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, write_durably

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.state.apply.applier import Applier
    from raftkv.state.membership.members import Members
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.wal.reader import WalContents
    from raftkv.storage.wal.wal import Wal

_log = logging.getLogger(__name__)


def should_force(config: Config) -> bool:
    """Whether this start has to remove the other members."""
    return config.force_new_cluster and not exists(_marker(config))


def _marker(config: Config) -> Path:
    return MemberPaths(config.data_dir).forced


def write_marker(config: Config) -> None:
    """Call this once everything else is durable. After a crash before it, the next start finds no members to remove."""
    write_durably(_marker(config), b"")


def clear_marker_if_unset(config: Config) -> None:
    """At member startup: starting without the flag re-arms it. Other commands that open the data directory must not
    call this, because they do not know whether the flag is still configured."""
    if not config.force_new_cluster and exists(_marker(config)):
        os.unlink(_marker(config))


def force_new_cluster(
    member_id: int, wal: Wal, contents: WalContents, backend: Backend, applier: Applier, members: Members
) -> WalContents:
    """Blocks until WAL and store are durable. After a crash in between, the next start with the flag repeats it.

    Raises NoSpaceError; nothing was changed then.
    """
    others = [each.id for each in members if each.id != member_id]
    backend.reserve_batch(0, 2 * len(others) + 1)
    kept = [each for each in contents.entries if each.index <= applier.index]
    rest = [_without_change(each) for each in contents.entries if each.index > applier.index]
    term, vote, commit = contents.hard_state
    hard_state = HardState(term, vote, max(commit, applier.index))
    # The WAL is written first. If a crash left only the store changed, an old membership change would be applied to the
    # new cluster. If it leaves only the WAL changed, nothing is lost that the store would keep.
    wal.stage(hard_state, rest, whole=True)
    wal.sync()
    txn = backend.begin_write()
    members.keep_only(txn, member_id)
    backend.tables.meta.put(txn, Meta.CONF_STATE, encode_conf_state(ConfState(voters=(member_id,))))
    # Even a sole member may be an old copy. Only one that was just created, restored or converted has lost nothing.
    if others or contents.last.index > GENESIS.index:
        applier.machines.store.jump_due_after = contents.last.index
    backend.make_durable()
    applier.load()
    fields = {"member": f"{member_id:x}", "dropped": [f"{each:x}" for each in others]}
    _log.warning("forced a new single-node cluster, removed all other members", extra={"kv": fields})
    contents.entries[:] = kept + rest
    contents.hard_state = hard_state
    return contents


def _without_change(entry: Entry) -> Entry:
    return Entry(entry.term, entry.index) if entry.type is EntryType.CONF_CHANGE else entry
