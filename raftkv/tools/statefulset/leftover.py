"""Sets aside the data of a member that has left the cluster, so that its pod can join again with the same volume.

Only a leader's word counts. Without a leader the pod could not join anyway, and its data may be the best that is left.
Any other pod may lag, or may run on a volume of an earlier cluster, which had the same ids if it had the same URLs and
token. In doubt the member starts with its data: if it was removed, it exits, and the next start asks again.
"""

from __future__ import annotations

import logging
import shutil
from typing import TYPE_CHECKING, NamedTuple

from raftkv.server.bootstrap.data_dir import DirectoryLock, Ids
from raftkv.server.repair.identity import read_identity, wal_location
from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.storage.backend.integrity import salvage_table
from raftkv.storage.backend.schema import pack_u64
from raftkv.storage.wal import salvage_metadata
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import contents, exists, sync_directory
from raftkv.tools.statefulset.peers import ask_peers

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Mapping
    from pathlib import Path

    from raftkv.config import Config
    from raftkv.pb import peer_pb2
    from raftkv.rpc.tls.contexts import Tls

_log = logging.getLogger(__name__)


class Own(NamedTuple):
    """What this pod knows without asking."""

    ids: Ids
    peer_url: str
    removed: Container[bytes]
    """The packed ids that its data knows as removed."""


def former_dir(config: Config) -> Path:
    """It has a directory for each member that was set aside. While it exists, the pod never founds a cluster."""
    return config.data_dir.with_name("former")


async def tidy_volume(config: Config, own_url: str, urls: Collection[str], tls: Tls | None) -> None:
    """Set the data aside if it is left over, or delete what was set aside if it is no longer needed. `urls`: the peers
    to ask. Raises OSError, and StartError if the data is in use."""
    ids = _ids_in(config.data_dir, config.wal_dir)
    if ids is None or config.force_new_cluster:
        return
    views = await _views(urls, tls)
    own = Own(ids, own_url, salvage_table(MemberPaths(config.data_dir).store, "members_removed"))
    reason = why_left_over(own, views)
    if exists(former_dir(config)) and (reason or is_started_voter(ids, views)):
        _delete_former(former_dir(config), views)
    if reason:
        _set_aside(config, ids, reason)


def why_left_over(own: Own, views: Mapping[str, peer_pb2.MembersResponse]) -> str:
    """Empty unless the data is certainly left over. `views`: the responses by peer URL."""
    ours = [each for each in views.values() if each.cluster_id == own.ids.cluster_id]
    if any(view.leader and own.ids.member_id == each.ID for view in ours for each in view.members):
        return ""
    met = {each for view in views.values() for each in view.met}
    for leader in _leaders(views):
        if leader.cluster_id == own.ids.cluster_id and own.ids.member_id in leader.removed:
            return "its member was removed"
        for each in leader.members:
            is_unused = not each.name and each.ID not in met and pack_u64(each.ID) not in own.removed
            if own.peer_url in each.peerURLs and is_unused and own.ids.member_id != each.ID:
                return f"the new member {each.ID:x} was added for this pod"
    return ""


def is_started_voter(ids: Ids, views: Mapping[str, peer_pb2.MembersResponse]) -> bool:
    members = [each for view in _leaders(views) if view.cluster_id == ids.cluster_id for each in view.members]
    return any(ids.member_id == each.ID and each.name and not each.isLearner for each in members)


def _leaders(views: Mapping[str, peer_pb2.MembersResponse]) -> list[peer_pb2.MembersResponse]:
    return [view for url, view in views.items() if url in _leader_urls(view)]


def _leader_urls(view: peer_pb2.MembersResponse) -> list[str]:
    return [url for each in view.members if view.leader == each.ID for url in each.peerURLs]


async def _views(urls: Collection[str], tls: Tls | None) -> dict[str, peer_pb2.MembersResponse]:
    """Also asks the leader that these peers name: MEMBERS may lack it."""
    responses = await ask_peers(urls, tls)
    named = {url for each in responses.values() if not isinstance(each, str) for url in _leader_urls(each)}
    responses |= await ask_peers(named - responses.keys(), tls)
    return {url: each for url, each in responses.items() if not isinstance(each, str)}


def _ids_in(data_dir: Path, wal_dir: Path) -> Ids | None:
    """None without data, or if its ids cannot be read. The WAL comes first, because every release wrote them there."""
    if ids := Ids.decode(salvage_metadata(wal_dir) or b""):
        return ids
    saved = read_identity(data_dir)
    return None if saved is None else saved.ids


def _set_aside(config: Config, ids: Ids, reason: str) -> None:
    former = former_dir(config) / f"{ids.member_id:x}-{ids.data_id:x}"
    fields = {"member_id": f"{ids.member_id:x}", "reason": reason}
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


def _delete_former(directory: Path, views: Mapping[str, peer_pb2.MembersResponse]) -> None:
    """Only the data of members that the cluster has removed. Any other may be the last copy of an earlier cluster."""
    removed = {(view.cluster_id, each) for view in _leaders(views) for each in view.removed}
    for former in contents(directory):
        ids, fields = _ids_in(former, MemberPaths(former).default_wal), {"path": str(former)}
        if ids is not None and (ids.cluster_id, ids.member_id) in removed:
            shutil.rmtree(former)
            _log.info("deleted the data of a former member", extra={"kv": fields})
        else:
            hint = "Delete it if you no longer need it"
            _log.warning("keeping the data of another cluster", extra={"kv": fields | {"hint": hint}})
    if not contents(directory):
        directory.rmdir()
