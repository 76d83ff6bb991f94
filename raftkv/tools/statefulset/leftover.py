"""Sets aside the data of a member that has left the cluster, so that its pod can join again with the same volume.

Only a leader's word counts. Without a leader the pod could not join anyway, and its data may be the best that is left.
Any other pod may lag, or may run on a volume of an earlier cluster, which had the same ids if it had the same URLs and
token. In doubt the member starts with its data: if it was removed, it exits, and the next start asks again.
"""

from __future__ import annotations

import logging
import shutil
from typing import TYPE_CHECKING

from raftkv.server.bootstrap.data_dir import DirectoryLock, Ids
from raftkv.server.repair.identity import read_identity, wal_location
from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.storage.wal.reader import salvage_metadata
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import contents, exists, sync_directory
from raftkv.tools.statefulset.peers import leaders, views

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.config.model import Config
    from raftkv.tools.statefulset.peers import Responses

_log = logging.getLogger(__name__)


def former_dir(config: Config) -> Path:
    """It has a directory for each member that was set aside. While it exists, the pod never founds a cluster."""
    return config.data_dir.with_name("former")


def tidy_volume(config: Config, ids: Ids, responses: Responses) -> None:
    """Set the data with these ids aside if it is left over, or delete what was set aside if it is no longer needed.
    Raises OSError, and StartError if the data is in use."""
    is_removed = was_removed(ids, responses)
    if exists(former_dir(config)) and (is_removed or _is_started_voter(ids, responses)):
        _delete_former(former_dir(config), responses)
    if is_removed:
        _set_aside(config, ids)


def was_removed(ids: Ids, responses: Responses) -> bool:
    """False unless that is certain."""
    ours = [each for each in views(responses).values() if each.cluster_id == ids.cluster_id]
    is_listed = any(view.leader and ids.member_id == each.ID for view in ours for each in view.members)
    return not is_listed and (ids.cluster_id, ids.member_id) in _removed(responses)


def _removed(responses: Responses) -> set[tuple[int, int]]:
    """Cluster ids and member ids."""
    return {(view.cluster_id, each) for view in leaders(responses).values() for each in view.removed}


def _is_started_voter(ids: Ids, responses: Responses) -> bool:
    ours = [view for view in leaders(responses).values() if view.cluster_id == ids.cluster_id]
    return any(ids.member_id == each.ID and each.name and not each.isLearner for view in ours for each in view.members)


def ids_in(data_dir: Path, wal_dir: Path) -> Ids | None:
    """None without data, or if its ids cannot be read. The WAL comes first, because every release wrote them there."""
    if ids := Ids.decode(salvage_metadata(wal_dir) or b""):
        return ids
    saved = read_identity(data_dir)
    return None if saved is None else saved.ids


def _set_aside(config: Config, ids: Ids) -> None:
    former = former_dir(config) / f"{ids.member_id:x}-{ids.data_id:x}"
    fields = {"member_id": f"{ids.member_id:x}"}
    if wal_location(config.data_dir, config.wal_dir):  # two directories cannot be moved in one step
        hint = f"To let this pod join again, empty {config.data_dir} and {config.wal_dir}"
        _log.error("the data is left over, but its WAL is elsewhere", extra={"kv": fields | {"hint": hint}})
        return
    lock = DirectoryLock(MemberPaths(config.data_dir).member)
    try:
        make_directory(former.parent)
        config.data_dir.rename(former)
        sync_directory(former.parent)
        sync_directory(config.data_dir.parent)
    finally:
        lock.release()
    _log.warning("set aside the data of a former member, starting empty", extra={"kv": fields | {"path": str(former)}})


def _delete_former(directory: Path, responses: Responses) -> None:
    """Only the data of members that the cluster has removed. Any other may be the last copy of an earlier cluster."""
    for former in contents(directory):
        ids, fields = ids_in(former, MemberPaths(former).default_wal), {"path": str(former)}
        if ids is not None and (ids.cluster_id, ids.member_id) in _removed(responses):
            shutil.rmtree(former)
            _log.info("deleted the data of a former member", extra={"kv": fields})
        else:
            hint = "Delete it if you no longer need it"
            _log.warning("keeping the data of another cluster", extra={"kv": fields | {"hint": hint}})
    if not contents(directory):
        directory.rmdir()
