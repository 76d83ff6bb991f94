"""The record that this member has committed other entries than the majority (`server/integrity/histories.py`).

While it exists the member does not start. So a supervisor's restart can neither replace the only copy of acknowledged
writes, nor raise the alarm again after an operator has cleared it.

The record may be wrong: 0.3.0 wrote it because of an outdated lineage, or an earlier release has ignored it and
replaced the store since. So a start removes it if the peers show that they have all of this member's entries.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.rpc.codes import RpcError
from raftkv.server.bootstrap.initial_cluster import REQUEST_TIMEOUT_S
from raftkv.server.checked_file import read_checked, write_checked
from raftkv.server.repair.identity import directory_flags, read_identity, salvage_identity
from raftkv.server.transport.link import peer_channel
from raftkv.server.transport.protocol import STATE_HASHES
from raftkv.state.apply.lineage import Lineage
from raftkv.state.membership import Member
from raftkv.storage.backend import Meta, SchemaError
from raftkv.storage.backend.integrity import salvage_table
from raftkv.storage.backend.schema import read_lineage, unpack_consistent_index, unpack_u64
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, sync_directory

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.config import Config
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport import Identity

_log = logging.getLogger(__name__)

CONFLICT: Final = "this member has committed other entries than most members of the cluster"
_CAUSE: Final = (
    "This is no disk fault: a member was probably started from an old copy of its data, such as a VM snapshot. This "
    "member may have the only copy of acknowledged writes, so it keeps its data and does not serve"
)


def record_conflict(config: Config, index: int) -> str:
    """Returns what happened and what to do. It blocks, which is harmless because the member is about to stop."""
    text, path = f"{CONFLICT}, at entry {index}. {_CAUSE}", MemberPaths(config.data_dir).conflict
    try:
        write_checked(path, [index])
    except OSError as failure:
        text += f". Do not restart it, because this cannot be recorded in {path}: {failure.strerror}"
    return f"{text}. {_hint(config)}"


def has_conflict(data_dir: Path) -> bool:
    return exists(MemberPaths(data_dir).conflict)


async def reject_conflict(config: Config, tls: Tls | None = None) -> None:
    """Raises StartError if a conflict is recorded, unless it is disproved. The caller then clears the record."""
    if not has_conflict(config.data_dir):
        return
    if not await _is_disproved(config.data_dir, tls):
        raise StartError(f"{CONFLICT}. {_CAUSE}. No running peer shows that it has all these entries", _hint(config))
    _log.warning(
        "ignoring a recorded conflict, because the cluster has all entries of this member. If the CORRUPT alarm is "
        "active, clear it: raftkv alarm disarm"
    )


async def _is_disproved(data_dir: Path, tls: Tls | None) -> bool:
    """Whether the store has no peers, or one of them has all its entries and none contradicts it."""
    paths = MemberPaths(data_dir)
    recorded, saved = read_checked(paths.conflict), read_identity(data_dir) or salvage_identity(data_dir)
    meta = salvage_table(paths.store, "meta")
    try:
        applied = unpack_consistent_index(meta.get(Meta.CONSISTENT_INDEX, b""))
        state_hash = unpack_u64(meta.get(Meta.STATE_HASH, b""))
        members = [Member.from_bytes(raw) for raw in salvage_table(paths.store, "members").values()]
    except SchemaError:
        return False
    own = Lineage.load(read_lineage(meta.get))
    if recorded is None or saved is None or not members or not own.covers(recorded[0], applied):
        return False
    identity = saved.for_calls
    peers = [each for each in members if each.id != identity.member_id]
    is_disproved = not peers  # after --force-new-cluster
    for response in await asyncio.gather(*(_ask(identity, each, applied[0], tls) for each in peers)):
        theirs, position = Lineage(inherited=response.lineage), (response.applied_index, response.applied_term)
        if own.has_other_request(theirs):  # even with an equal state hash, which does not cover users and leases
            return False
        if list(response.hashes) == [state_hash]:
            is_disproved = True
        elif response.hashes or own.conflict(applied, theirs, position):
            return False
        elif own.is_prefix(applied, theirs, position):
            is_disproved = True
    return is_disproved


async def _ask(identity: Identity, peer: Member, index: int, tls: Tls | None) -> peer_pb2.StateHashesResponse:
    """The peer's lineage, and its state hash at that index if it still has it. Empty if it does not respond."""
    request = peer_pb2.StateHashesRequest(first=index, last=index).SerializeToString()
    for url in peer.peer_urls:
        try:
            with closing(peer_channel(asyncio.get_running_loop(), url, tls=tls)) as channel:
                raw = await channel.unary_future(STATE_HASHES, request, REQUEST_TIMEOUT_S, identity.metadata(peer.id))
            return peer_pb2.StateHashesResponse.FromString(raw)
        except (ValueError, RpcError, DecodeError):
            continue
    return peer_pb2.StateHashesResponse()


def clear_conflict(data_dir: Path) -> None:
    if has_conflict(data_dir):
        path = MemberPaths(data_dir).conflict
        path.unlink()
        sync_directory(path.parent)


def _hint(config: Config) -> str:
    flags = directory_flags(config)
    return (
        f"Save its data: raftkv snapshot save conflict.db {flags}; let the others serve again: raftkv alarm disarm; "
        f"then take over their data, and start this member: raftkv rebuild {flags} --from <peer URL of another member>"
    )
