"""--force-new-cluster: after the loss of a majority, turns one member into a cluster of its own.

Everything in its store and its log is kept, even entries that were not known to be committed, so no acknowledged write
that reached this member is lost. Membership changes that were not applied yet are replaced by empty entries, because
they were meant for the old cluster. This runs at start, before Raft.

The flag may stay in the settings by mistake. New members would then be removed at the next restart, and what they have
would be lost. So it counts once: a file says that it was used, until the member starts without it.
"""

from __future__ import annotations

import logging
import os
from typing import TYPE_CHECKING, Final

from raftkv.raft import ConfState, Entry, EntryType, HardState
from raftkv.raft.codec import encode_conf_state
from raftkv.storage.backend import Meta
from raftkv.system.paths import exists, sync_directory

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.config import Config
    from raftkv.state.apply import Applier
    from raftkv.state.membership import Members
    from raftkv.storage.backend import Backend
    from raftkv.storage.wal import Wal, WalContents

_log = logging.getLogger(__name__)

_USED: Final = "forced"
"""A file beside the store and not a record in it, because a copy of another member's store may replace that one."""


def is_due(config: Config) -> bool:
    """Whether this start has to remove the other members."""
    return config.force_new_cluster and not exists(_mark(config))


def _mark(config: Config) -> Path:
    return config.data_dir / "member" / _USED


def remember_use(config: Config) -> None:
    """When everything else is durable. If a crash comes before, the next start finds no other members to remove."""
    mark = _mark(config)
    os.close(os.open(mark, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
    sync_directory(mark.parent)


def settle_flag(config: Config) -> None:
    """When a member starts: without the flag, the next one counts again. Other commands that open the data directory do
    not know whether the flag is still in the settings."""
    if not config.force_new_cluster and exists(_mark(config)):
        os.unlink(_mark(config))


def force_new_cluster(
    member_id: int, wal: Wal, contents: WalContents, backend: Backend, applier: Applier, members: Members
) -> WalContents:
    """Blocks until log and store are durable. After a crash in between, the next start with the flag does it again.

    Raises NoSpaceError; nothing was changed then.
    """
    others = [each.id for each in members if each.id != member_id]
    backend.reserve_batch(0, 2 * len(others) + 1)
    kept = [each for each in contents.entries if each.index <= applier.index]
    rest = [_without_change(each) for each in contents.entries if each.index > applier.index]
    term, vote, commit = contents.hard_state
    hard_state = HardState(term, vote, max(commit, applier.index))
    # The log is written first. If a crash left only the store changed, an old membership change would be applied to the
    # new cluster. If it leaves only the log changed, nothing is lost that the store would keep.
    wal.stage(hard_state, rest, whole=True)
    wal.sync()
    txn = backend.begin_write()
    members.keep_only(txn, member_id)
    txn.put(Meta.CONF_STATE, encode_conf_state(ConfState(voters=(member_id,))), db=backend.tables.meta)
    backend.make_durable()
    applier.load()
    fields = {"member": f"{member_id:x}", "dropped": [f"{each:x}" for each in others]}
    _log.warning("this member is now a cluster of its own; the others were removed", extra={"kv": fields})
    contents.entries[:] = kept + rest
    contents.hard_state = hard_state
    return contents


def _without_change(entry: Entry) -> Entry:
    return Entry(entry.term, entry.index) if entry.type is EntryType.CONF_CHANGE else entry
