"""Determines the IDs and members with which a new data directory is created.

All members of a new cluster compute the same IDs from the same settings. A member that joins later fetches the
membership from the running ones. In both cases a member that has lost its data is rejected under its old ID: it no
longer knows its votes and log entries, so acknowledged writes could be lost. Queries peers, and writes nothing.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.config import Url, resolve, same_endpoints
from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.bootstrap.discovery import discovered
from raftkv.server.transport.link import peer_channel
from raftkv.server.transport.protocol import MEMBERS, PROBE
from raftkv.state.membership import Member, cluster_id, member_id
from raftkv.storage.wal import LogPosition

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from raftkv.config import Config
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport import Identity

_log = logging.getLogger(__name__)

GENESIS: Final = LogPosition(1, 1)
"""Where the Raft log of a new multi-member cluster starts. All members start as if from the same snapshot at entry 1,
which contains the initial membership. A member that joins later lacks it, so it is sent a snapshot and never entry
2."""

REQUEST_TIMEOUT_S: Final = 2.0
MAX_ATTEMPTS: Final = 5
"""Attempts of a joining member before it gives up; its peers may still be starting."""
RETRY_S: Final = 1.0
REPORT_EVERY_ATTEMPTS: Final = 10
_FOREIGN_HINT: Final = (
    "give all members the same --initial-cluster and --initial-cluster-token, and remove the data of those that were "
    "started with other values"
)


class InitialCluster(NamedTuple):
    """The identity and membership with which a new data directory is created."""

    member_id: int
    cluster_id: int
    members: tuple[Member, ...]
    """Sorted by ID. A joining member gets them from a peer; later the leader sends it the current ones."""
    removed: tuple[int, ...]
    joins: bool
    """The cluster exists already: this member starts with an empty Raft configuration."""


async def find_initial_cluster(config: Config, tls: Tls | None = None) -> InitialCluster:
    """For a member without data. `tls`: for querying peers over https. Blocks as long as discovery does. Raises
    StartError if the member must not start."""
    config = await discovered(config)
    if config.initial_cluster_state == "existing":
        return await _join(config, tls)
    initial = static_initial_cluster(config)
    if len(initial.members) > 1:
        await _check_peers(config, initial, tls)
    return initial


def static_initial_cluster(config: Config) -> InitialCluster:
    """All initial members compute the same ids from the same settings."""
    token = config.initial_cluster_token
    ids = {name: member_id(urls, token) for name, urls in _url_texts(config).items()}
    members = sorted(
        (Member(ids[name], tuple(sorted(urls))) for name, urls in _url_texts(config).items()), key=lambda each: each.id
    )
    return InitialCluster(ids[config.name], cluster_id(ids.values()), tuple(members), (), joins=False)


def _url_texts(config: Config) -> dict[str, list[str]]:
    return {name: [str(url) for url in urls] for name, urls in config.initial_cluster.items()}


async def _check_peers(config: Config, initial: InitialCluster, tls: Tls | None) -> None:
    """Raises StartError if this member has run before. Waits while so many peers belong to another cluster that the
    rest is no quorum: they may be about to be replaced, and if this member's settings are wrong instead, it is better
    that no data directory has recorded them."""
    others = [each for each in initial.members if each.id != initial.member_id]
    for attempt in itertools.count():
        responses = await asyncio.gather(*(_query_peer(each.peer_urls, tls, []) for each in others))
        foreign = {}
        for other, response in zip(others, responses, strict=True):
            if response is not None:
                _reject_known(config, initial, response)
                if response.cluster_id != initial.cluster_id:
                    foreign[",".join(other.peer_urls)] = f"{response.cluster_id:x}"
        fields = {"cluster_id": f"{initial.cluster_id:x}", "peers": foreign, "hint": _FOREIGN_HINT}
        if 2 * len(foreign) < len(initial.members):
            if foreign:
                _log.warning("peers belong to another cluster, starting without them", extra={"kv": fields})
            return
        if attempt % REPORT_EVERY_ATTEMPTS == 0:
            _log.error("peers belong to another cluster, waiting until a quorum is possible", extra={"kv": fields})
        await asyncio.sleep(RETRY_S)


def _reject_known(config: Config, initial: InitialCluster, response: peer_pb2.MembersResponse) -> None:
    """Raise StartError if a running member knows that this member had data before. Its cluster ID may differ: that
    changes with every edit of --initial-cluster, while a member's ID does not."""
    if initial.member_id in response.removed and response.cluster_id == initial.cluster_id:
        own_urls = {str(url) for url in config.initial_advertise_peer_urls}
        is_added = any(own_urls == set(each.peerURLs) for each in response.members)
        first = "A new member was added in its place" if is_added else "Add it again: raftkv member add"
        raise StartError(
            f"member {initial.member_id:x} has been permanently removed from the cluster",
            f"{first}. Start it with --initial-cluster-state=existing, and with the --initial-cluster that was printed",
        )
    known = {each.ID: each for each in response.members}.get(initial.member_id)
    if known is not None and known.name:
        raise StartError(
            f"member {initial.member_id:x} has already been bootstrapped, but {config.data_dir} has no data for it",
            _replacement_hint(config, initial.member_id),
        )


def _replacement_hint(config: Config, own_id: int) -> str:
    urls = ",".join(str(url) for url in config.initial_advertise_peer_urls)
    return (
        "If this is the wrong data directory, correct --data-dir. If its data is lost, start it with "
        f"--replace-lost-member, or replace the member: raftkv member remove {own_id:x}; raftkv member add "
        f"{config.name} --peer-urls={urls}; then start it with an empty data directory and "
        "--initial-cluster-state=existing"
    )


# --- joining a running cluster ----------------------------------------------------------------------------------------


async def _join(config: Config, tls: Tls | None) -> InitialCluster:
    wanted = _url_texts(config)
    others = {name: urls for name, urls in wanted.items() if name != config.name}
    if not others:
        raise StartError(
            "--initial-cluster-state=existing, but --initial-cluster lists no other member",
            "List all members, as printed by `raftkv member add`",
        )
    reasons: list[str] = []
    for attempt in range(MAX_ATTEMPTS):
        reasons.clear()
        responses = await asyncio.gather(*(_query_peer(urls, tls, reasons) for urls in others.values()))
        best = max(filter(None, responses), key=lambda each: each.committed, default=None)
        if best is not None:
            try:
                return await asyncio.get_running_loop().run_in_executor(None, _match, config, best)
            except StartError as rejection:
                # Without a leader, or partitioned from the others, a member may not know yet that this one was added.
                if attempt + 1 == MAX_ATTEMPTS or (best.leader and not reasons):
                    raise
                reasons.append(str(rejection))
        if attempt + 1 < MAX_ATTEMPTS:
            fields = {"members": sorted(others), "reasons": sorted(reasons)}
            _log.warning("failed to join cluster, retrying", extra={"kv": fields})
            await asyncio.sleep(RETRY_S)
    raise StartError(
        f"cannot join the cluster: none of the members {', '.join(sorted(others))} responded",
        "Check that the cluster is running, and that the peer URLs in --initial-cluster are correct and reachable: "
        + "; ".join(sorted(reasons)),
    )


def _match(config: Config, response: peer_pb2.MembersResponse) -> InitialCluster:
    """The settings must name the same members as the cluster. The ids are those of the cluster. Resolves host names."""
    found = {name: member_at(urls, response.members) for name, urls in config.initial_cluster.items()}
    own = found[config.name]
    ids = sorted(0 if each is None else each.ID for each in found.values())
    if own is None or ids != sorted(each.ID for each in response.members):
        theirs = "; ".join(f"{each.name or '(not started)'}={','.join(each.peerURLs)}" for each in response.members)
        raise StartError(
            f"--initial-cluster does not match the cluster: it lists {len(found)} members, and the cluster has "
            f"{len(response.members)}: {theirs}",
            "Add this member first (raftkv member add), then use the --initial-cluster that the command printed",
        )
    if own.data_id:
        raise StartError(
            f"member {own.ID:x} has already joined with a different data directory",
            _replacement_hint(config, own.ID),
        )
    return joining(own.ID, response)


def joining(own_id: int, response: peer_pb2.MembersResponse) -> InitialCluster:
    """For a member that the response lists."""
    members = sorted(
        (Member.from_bytes(each.SerializeToString()) for each in response.members), key=lambda each: each.id
    )
    return InitialCluster(own_id, response.cluster_id, tuple(members), tuple(sorted(response.removed)), joins=True)


def member_at(urls: Collection[Url], members: Collection[peer_pb2.MemberRecord]) -> peer_pb2.MemberRecord | None:
    """As in etcd, a host name and its address are equivalent."""
    texts = {str(url) for url in urls}
    for each in members:
        if texts == set(each.peerURLs):
            return each  # avoids DNS lookups, which may be slow or fail
    for each in members:
        with suppress(ValueError):  # a URL that this version cannot read
            if same_endpoints(urls, [Url.parse(text) for text in each.peerURLs], resolve):
                return each
    return None


# --- querying peers ---------------------------------------------------------------------------------------------------


async def _query_peer(urls: Iterable[str], tls: Tls | None, reasons: list[str]) -> peer_pb2.MembersResponse | None:
    """Try a member's URLs in order, and return the first response or None. Failures are appended to `reasons`."""
    for url in urls:
        try:
            return await fetch_members(url, tls=tls, allow_stale=False)
        except RpcError as failure:
            reasons.append(f"{url}: {failure.text}")
    return None


async def fetch_members(
    url: str,
    timeout_s: float = REQUEST_TIMEOUT_S,
    *,
    tls: Tls | None = None,
    repairing: int = 0,
    allow_stale: bool = True,
) -> peer_pb2.MembersResponse:
    """The members of the cluster, as the member at that peer URL knows them. `repairing`: the id of this member, to
    report that it is under repair. `allow_stale`: the caller checks the cluster id. Raises RpcError."""
    try:
        channel = peer_channel(asyncio.get_running_loop(), url, timeout_s, tls=tls, allow_stale=allow_stale)
    except ValueError as failure:  # as in etcd, `member add` accepts URLs that cannot be dialed
        raise RpcError(Code.INVALID_ARGUMENT, str(failure)) from None
    request = peer_pb2.MembersRequest(repairing=repairing).SerializeToString()
    try:
        await channel.look_up()  # a slow name server must not make a running member look absent
        response = await channel.unary_future(MEMBERS, request, timeout_s)
    finally:
        channel.close()
    try:
        return peer_pb2.MembersResponse.FromString(response)
    except DecodeError:
        raise RpcError(Code.INTERNAL, "the server at this URL is not a raftkv member") from None


class Reply(NamedTuple):
    probe: peer_pb2.ProbeResponse
    cluster: peer_pb2.MembersResponse


async def ask_member(identity: Identity, member: peer_pb2.MemberRecord, tls: Tls | None) -> Reply | str:
    """The responses of that member, and of no other at its address; or why there are none."""
    reason = "it has no peer URL"
    for url in member.peerURLs:
        try:
            channel = peer_channel(asyncio.get_running_loop(), url, tls=tls)
        except ValueError as failure:
            reason = str(failure)
            continue
        try:
            await channel.look_up()
            probe = await channel.unary_future(PROBE, b"", REQUEST_TIMEOUT_S, identity.metadata(member.ID))
            cluster = await channel.unary_future(MEMBERS, b"", REQUEST_TIMEOUT_S)
            return Reply(peer_pb2.ProbeResponse.FromString(probe), peer_pb2.MembersResponse.FromString(cluster))
        except RpcError as failure:
            reason = failure.text
        except DecodeError:
            reason = "its response is malformed"
        finally:
            channel.close()
    return reason
