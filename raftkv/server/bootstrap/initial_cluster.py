"""Finds out with which ids and members a new data directory begins.

All members of a new cluster compute the same ids from the same settings. A member that joins later asks the running
ones for the members and their ids. In both cases a member that has lost its data is refused under its old id: it no
longer knows its votes and log entries, so acknowledged writes could be lost. Asks over the network, writes nothing.
"""

from __future__ import annotations

import asyncio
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
from raftkv.server.transport.protocol import MEMBERS
from raftkv.state.membership import Member, cluster_id, member_id

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from raftkv.config import Config
    from raftkv.rpc.tls.contexts import Tls

_log = logging.getLogger(__name__)

ASK_TIMEOUT_S: Final = 2.0
TRIES: Final = 5
"""How often a joining member asks before it gives up; the other members may still be starting."""
RETRY_S: Final = 1.0


class Founding(NamedTuple):
    """What a new data directory begins with."""

    member_id: int
    cluster_id: int
    members: tuple[Member, ...]
    """By ascending ids. A joining member gets them from another member; later the leader sends it the current ones."""
    removed: tuple[int, ...]
    joins: bool
    """The cluster exists already: this member begins with an empty Raft configuration."""


async def find_founding(config: Config, tls: Tls | None = None) -> Founding:
    """What a member without data begins with. `tls`: for asking members over https. Waits as long as discovery does.
    Raises StartError if it must not start."""
    config = await discovered(config)
    if config.initial_cluster_state == "existing":
        return await _join(config, tls)
    founding = found_cluster(config)
    if len(founding.members) > 1:
        others = [each for each in founding.members if each.id != founding.member_id]
        responses = await asyncio.gather(*(_ask(each.peer_urls, tls, []) for each in others))
        for other, response in zip(others, responses, strict=True):
            if response is not None:
                _reject_known(config, founding, other, response)
    return founding


def found_cluster(config: Config) -> Founding:
    """All first members compute the same ids from the same settings."""
    token = config.initial_cluster_token
    ids = {name: member_id(urls, token) for name, urls in _url_texts(config).items()}
    members = sorted(
        (Member(ids[name], tuple(sorted(urls))) for name, urls in _url_texts(config).items()), key=lambda each: each.id
    )
    return Founding(ids[config.name], cluster_id(ids.values()), tuple(members), (), joins=False)


def _url_texts(config: Config) -> dict[str, list[str]]:
    return {name: [str(url) for url in urls] for name, urls in config.initial_cluster.items()}


def _reject_known(config: Config, founding: Founding, other: Member, response: peer_pb2.MembersResponse) -> None:
    """Raise StartError if a running member belongs to another cluster, or knows that this member had data before."""
    if response.cluster_id != founding.cluster_id:
        raise StartError(
            f"the member at {', '.join(other.peer_urls)} belongs to cluster {response.cluster_id:x}, but these "
            f"settings make cluster {founding.cluster_id:x}",
            "Give all members the same --initial-cluster and --initial-cluster-token, or remove the data of those that "
            "were started with others",
        )
    if founding.member_id in response.removed:
        own_urls = {str(url) for url in config.initial_advertise_peer_urls}
        is_added = any(own_urls == set(each.peerURLs) for each in response.members)
        first = "A new member was added in its place" if is_added else "Add it again: etcdctl member add"
        raise StartError(
            f"member {founding.member_id:x} has been permanently removed from the cluster",
            f"{first}. Start it with --initial-cluster-state=existing, and with the --initial-cluster that was printed",
        )
    known = {each.ID: each for each in response.members}.get(founding.member_id)
    if known is not None and known.name:
        raise StartError(
            f"member {founding.member_id:x} has already been bootstrapped, but {config.data_dir} has no data of it",
            _how_to_come_back(config, founding.member_id),
        )


def _how_to_come_back(config: Config, own_id: int) -> str:
    urls = ",".join(str(url) for url in config.initial_advertise_peer_urls)
    return (
        "If the data directory is the wrong one, correct --data-dir. If its data is lost, replace the member: "
        f"etcdctl member remove {own_id:x}; etcdctl member add {config.name} --peer-urls={urls}; then start it with an "
        "empty data directory and --initial-cluster-state=existing"
    )


# --- joining a running cluster ----------------------------------------------------------------------------------------


async def _join(config: Config, tls: Tls | None) -> Founding:
    wanted = _url_texts(config)
    others = {name: urls for name, urls in wanted.items() if name != config.name}
    if not others:
        raise StartError(
            "--initial-cluster-state=existing, but --initial-cluster names no other member",
            "Name all members, as `etcdctl member add` printed them",
        )
    why: list[str] = []
    for number in range(TRIES):
        why.clear()
        responses = await asyncio.gather(*(_ask(urls, tls, why) for urls in others.values()))
        best = max(filter(None, responses), key=lambda each: each.committed, default=None)
        if best is not None:
            try:
                return await asyncio.get_running_loop().run_in_executor(None, _match, config, best)
            except StartError as rejection:
                # Without a leader, or cut off from the others, a member may not know yet that this one was added.
                if number + 1 == TRIES or (best.leader and not why):
                    raise
                why.append(str(rejection))
        if number + 1 < TRIES:
            fields = {"members": sorted(others), "reasons": sorted(why)}
            _log.warning("the cluster cannot be joined yet; trying again", extra={"kv": fields})
            await asyncio.sleep(RETRY_S)
    raise StartError(
        f"none of the members {', '.join(sorted(others))} answers, so the cluster cannot be joined",
        "Is it running, and are its peer URLs in --initial-cluster right and reachable from here? "
        + "; ".join(sorted(why)),
    )


def _match(config: Config, response: peer_pb2.MembersResponse) -> Founding:
    """The settings must name the same members as the cluster. The ids are those of the cluster. Resolves host names."""
    found = {name: _member_at(urls, response.members) for name, urls in config.initial_cluster.items()}
    own = found[config.name]
    ids = sorted(0 if each is None else each.ID for each in found.values())
    if own is None or ids != sorted(each.ID for each in response.members):
        theirs = "; ".join(f"{each.name or '(not started)'}={','.join(each.peerURLs)}" for each in response.members)
        raise StartError(
            f"--initial-cluster names {len(found)} members, and the cluster has {len(response.members)}: {theirs}. "
            "They are not the same",
            "Add this member first (etcdctl member add), then use the --initial-cluster that the command printed",
        )
    if own.data_id:
        raise StartError(
            f"member {own.ID:x} has joined before, with another data directory",
            _how_to_come_back(config, own.ID),
        )
    members = sorted(
        (Member.from_bytes(each.SerializeToString()) for each in response.members), key=lambda each: each.id
    )
    return Founding(own.ID, response.cluster_id, tuple(members), tuple(sorted(response.removed)), joins=True)


def _member_at(urls: Collection[Url], members: Collection[peer_pb2.MemberRecord]) -> peer_pb2.MemberRecord | None:
    """As in etcd, a host name and its address are the same place."""
    texts = {str(url) for url in urls}
    for each in members:
        if texts == set(each.peerURLs):
            return each  # saves look-ups, which may be slow or fail
    for each in members:
        with suppress(ValueError):  # a URL that this version cannot read
            if same_endpoints(urls, [Url.parse(text) for text in each.peerURLs], resolve):
                return each
    return None


# --- asking other members ---------------------------------------------------------------------------------------------


async def _ask(urls: Iterable[str], tls: Tls | None, why: list[str]) -> peer_pb2.MembersResponse | None:
    """Ask one member at its URLs in turn; the first answer, or None. Failures are appended to `why`."""
    for url in urls:
        try:
            return await ask_members(url, tls=tls)
        except RpcError as failure:
            why.append(f"{url}: {failure.text}")
    return None


async def ask_members(
    url: str, timeout_s: float = ASK_TIMEOUT_S, *, tls: Tls | None = None
) -> peer_pb2.MembersResponse:
    """The members of the cluster, as the member at that peer URL knows them. Raises RpcError."""
    try:
        channel = peer_channel(asyncio.get_running_loop(), url, timeout_s, tls=tls)
    except ValueError as failure:  # `member add` takes more than can be called, as in etcd
        raise RpcError(Code.INVALID_ARGUMENT, str(failure)) from None
    request = peer_pb2.MembersRequest().SerializeToString()
    try:
        response = await channel.unary_future(MEMBERS, request, timeout_s)
    finally:
        channel.close()
    try:
        return peer_pb2.MembersResponse.FromString(response)
    except DecodeError:
        raise RpcError(Code.INTERNAL, "the server there is no member of a raftkv cluster") from None
