"""The IDs and members with which a new data directory is created, and the queries of peers that a start needs.

All members of a new cluster compute the same IDs from the same settings. A member that joins later takes the membership
from the running ones. `lost_member.py` finds out which of the two a member is.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.config.bootstrap import resolve, same_endpoints
from raftkv.config.urls import Url
from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.transport.link import calling
from raftkv.server.transport.protocol import MEMBERS, PROBE, TEXT_NO_DATA
from raftkv.state.membership.ids import cluster_id, member_id
from raftkv.state.membership.members import Member
from raftkv.storage.wal.records import LogPosition

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from raftkv.config.model import Config
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.transport.protocol import Identity

GENESIS: Final = LogPosition(1, 1)
"""Where the Raft log of a new multi-member cluster starts. All members start as if from the same snapshot at entry 1,
which contains the initial membership. A member that joins later lacks it, so it is sent a snapshot and never entry
2."""

REQUEST_TIMEOUT_S: Final = 2.0


class InitialCluster(NamedTuple):
    """The identity and membership with which a new data directory is created."""

    member_id: int
    cluster_id: int
    members: tuple[Member, ...]
    """Sorted by ID. A joining member gets them from a peer; later the leader sends it the current ones."""
    removed: tuple[int, ...]
    joins: bool
    """The cluster exists already: this member starts with an empty Raft configuration."""


def static_initial_cluster(config: Config) -> InitialCluster:
    """All initial members compute the same ids from the same settings."""
    token = config.initial_cluster_token
    urls = {name: tuple(sorted(map(str, each))) for name, each in config.initial_cluster.items()}
    ids = {name: member_id(urls[name], token) for name in urls}
    members = sorted((Member(ids[name], urls[name]) for name in urls), key=lambda each: each.id)
    return InitialCluster(ids[config.name], cluster_id(ids.values()), tuple(members), (), joins=False)


def joining(own_id: int, response: peer_pb2.MembersResponse) -> InitialCluster:
    """For a member that the response lists."""
    members = sorted(map(Member.from_record, response.members), key=lambda each: each.id)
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
    request = peer_pb2.MembersRequest(repairing=repairing).SerializeToString()
    with calling(url, tls, timeout_s, allow_stale=allow_stale) as channel:
        await channel.look_up()  # a slow name server must not make a running member look absent
        return peer_pb2.MembersResponse.FromString(await channel.unary_future(MEMBERS, request, timeout_s))


async def members_at(urls: Iterable[str], tls: Tls | None) -> peer_pb2.MembersResponse | RpcError:
    """The response of whichever member has these URLs now, or the last error."""
    error = RpcError(Code.INVALID_ARGUMENT, "it has no peer URL")
    for url in urls:
        try:
            return await fetch_members(url, tls=tls, allow_stale=False)
        except RpcError as failure:
            error = failure
            if failure.text == TEXT_NO_DATA:
                break
    return error


class Reply(NamedTuple):
    probe: peer_pb2.ProbeResponse
    cluster: peer_pb2.MembersResponse


async def ask_member(
    identity: Identity, member: peer_pb2.MemberRecord, tls: Tls | None, own_urls: Sequence[str] = ()
) -> Reply | str:
    """The responses of that member, and of no other at its address; or why there are none. `own_urls`: where to call
    back an `identity` without a member id."""
    reason, metadata = "it has no peer URL", identity.metadata(member.ID, own_urls)
    request = peer_pb2.MembersRequest(with_data_ids=True).SerializeToString()
    for url in member.peerURLs:
        try:
            with calling(url, tls) as channel:
                await channel.look_up()
                probe = await channel.unary_future(PROBE, b"", REQUEST_TIMEOUT_S, metadata)
                cluster = await channel.unary_future(MEMBERS, request, REQUEST_TIMEOUT_S, metadata)
                return Reply(peer_pb2.ProbeResponse.FromString(probe), peer_pb2.MembersResponse.FromString(cluster))
        except RpcError as failure:
            reason = failure.text
    return reason
