"""Determines how a member without data starts under --replace-lost-member: as a founder, as a member that was added,
or in the place of one that has lost its data.

Its own directory cannot tell which, so it asks the others. It decides only when the leader has responded, or all of
them have: a silent member may be the only one that knows. Until then it waits, and creates no data.
`server/cluster/replacements.py` makes the membership changes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.raft import NOBODY
from raftkv.rpc.causes import TEXT_STARTING
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import Service, UnaryWaiter
from raftkv.server.bootstrap.discovery import discovered
from raftkv.server.bootstrap.initial_cluster import fetch_members, joining, member_at, static_initial_cluster
from raftkv.server.checked_file import read_checked, write_checked
from raftkv.server.transport import protocol
from raftkv.server.transport.link import BACKOFF_MAX_S, REJECTED_RETRY_S, peer_channel
from raftkv.server.transport.transfers import MAX_MEMBERS
from raftkv.state.membership import replaces_voter, successor_id, token_id
from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists
from raftkv.system.systemd import READY, notify

if TYPE_CHECKING:
    from raftkv.config import Config
    from raftkv.rpc.service import Call
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.bootstrap.initial_cluster import InitialCluster

_log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
WARN_EVERY_S: Final = 15.0
REPLACE_TIMEOUT_S: Final = 20.0
CALLED_WITHIN_S: Final = REJECTED_RETRY_S + BACKOFF_MAX_S
"""Running members call the peer URL of a missing one more often than this."""


class _Wait(StartError):
    """This member cannot start yet. The text and the hint are public, so they have no paths."""


class _Survey(NamedTuple):
    responses: list[peer_pb2.MembersResponse]
    """From the members of this member's cluster."""
    leader: peer_pb2.MembersResponse | None
    """One of those."""
    unknown: list[str]
    """Why the others may have data of this cluster, one reason each."""


class LostMember:
    """The peer URLs must serve `service` while `find_cluster` runs."""

    def __init__(self, config: Config, tls: Tls | None, on_wait: Callable[[str], Awaitable[None]]) -> None:
        """`tls`: for calling members over https. `on_wait` gets the reason for waiting, whenever that changes."""
        self._config = config
        self._tls = tls
        self._on_wait = on_wait
        self._paths = MemberPaths(config.data_dir)
        self._callers: dict[str, list[str]] = {}
        """The URLs of members that have tried to connect. The cluster may have changed since --initial-cluster."""
        self._called_by_s = asyncio.get_running_loop().time() + CALLED_WITHIN_S
        self._status = protocol.TEXT_NO_DATA

    def service(self) -> Service:
        """Tells every caller that this member has no data."""

        def members(call: Call, _message: bytes) -> None:
            call.fail(Code.UNAVAILABLE, self._status)

        def messages(call: Call) -> UnaryWaiter:
            if (urls := protocol.caller_urls(call)) and len(self._callers) < MAX_MEMBERS:
                self._callers[f"the member at {urls[0]}"] = urls
            call.fail(Code.UNAVAILABLE, self._status)
            return UnaryWaiter(lambda: None)

        return Service(protocol.SERVICE).unary("Members", members).bidi("Messages", messages)

    async def find_cluster(self) -> InitialCluster | None:
        """Wait until this member may start. Returns None if its data has appeared, because a volume was mounted late.
        Raises StartError and OSError."""
        try:
            return await self._wait()
        finally:
            self._status = TEXT_STARTING  # `service` is still in use while the data is opened

    async def _wait(self) -> InitialCluster | None:
        config = self._config = await discovered(self._config)
        loop = asyncio.get_running_loop()
        reason, warned_s = "", loop.time()
        while not config.has_data():
            try:
                initial = await self._attempt()
            except _Wait as wait:
                fields = {"reason": wait.text, "hint": wait.hint}
                if reason != str(wait):
                    reason = str(wait)
                    _log.info("this member has no data, waiting", extra={"kv": fields})
                    await self._on_wait(reason)
                elif loop.time() - warned_s >= WARN_EVERY_S:
                    warned_s = loop.time()
                    _log.warning("this member has no data, still waiting", extra={"kv": fields})
                await asyncio.sleep(RETRY_S)
            else:
                if initial is not None:
                    return initial
        return None

    async def _attempt(self) -> InitialCluster | None:
        """Returns None if the others must be asked again at once. Raises _Wait."""
        config, founding = self._config, static_initial_cluster(self._config)
        is_new = config.initial_cluster_state != "existing"
        early_s = self._called_by_s - asyncio.get_running_loop().time()
        survey = await self._survey(founding.cluster_id if is_new else None)
        view = survey.leader or max(survey.responses, key=lambda each: each.committed, default=None)
        if view is None:
            if not is_new:
                raise _Wait(
                    f"no member with data responds: {'; '.join(survey.unknown) or 'the others have none either'}",
                    "Start the other members. If all data is lost, restore a backup: raftkv snapshot restore",
                )
            _require_all(survey)
            if early_s > 0:
                await asyncio.sleep(early_s)
                return None
            return founding
        own = await asyncio.get_running_loop().run_in_executor(
            None, member_at, config.initial_advertise_peer_urls, view.members
        )
        if own is None:
            await self._replace(self._interrupted(view), survey)
            return None
        if own.name not in ("", config.name):
            raise _Wait(
                f"its peer URL belongs to the member {own.name}",
                f"Correct --name or --initial-advertise-peer-urls. To replace {own.name}: raftkv member replace",
            )
        if own.name or any(own.ID in each.met for each in survey.responses):
            stays_learner = own.isLearner and not replaces_voter(own.ID, view.removed)
            lost = peer_pb2.MemberRecord(ID=own.ID, peerURLs=own.peerURLs, isLearner=stays_learner)
            await self._replace(peer_pb2.ReplaceRequest(lost=lost), survey)
            return None
        if survey.leader is None:
            _require_all(survey)
        # A founder takes its empty store for the cluster's first state, which is wrong if the others were restored.
        is_empty = all(each.revision <= 1 for each in survey.responses)
        if is_new and is_empty and (own.ID, view.cluster_id) == (founding.member_id, founding.cluster_id):
            return founding
        return joining(own.ID, view)

    # --- asking the others --------------------------------------------------------------------------------------------

    async def _survey(self, cluster_id: int | None) -> _Survey:
        """`cluster_id`: what the settings result in. None accepts any cluster, as for every member that joins."""
        config = self._config
        others = {name: list(map(str, urls)) for name, urls in config.initial_cluster.items() if name != config.name}
        listed = {url for urls in others.values() for url in urls}
        others |= {name: urls for name, urls in self._callers.items() if listed.isdisjoint(urls)}
        results = dict(zip(others, await asyncio.gather(*map(self._ask, others.values())), strict=True))
        found = [each for each in results.values() if isinstance(each, peer_pb2.MembersResponse)]
        # A restore may give a cluster another id, but its members keep their settings.
        token = token_id(config.initial_cluster_token)
        ours = {each.cluster_id for each in found if cluster_id in (None, each.cluster_id) or each.token_id == token}
        if len(ours) > 1:
            raise _Wait(
                "the members in --initial-cluster belong to different clusters",
                "Stop those that are left from an earlier cluster, or correct --initial-cluster",
            )
        unknown = []
        for name, result in results.items():
            if isinstance(result, str):
                if result != protocol.TEXT_NO_DATA:
                    unknown.append(f"{name} does not respond ({result})")
            elif result.cluster_id not in ours:
                unknown.append(f"{name} belongs to a cluster with another --initial-cluster-token")
        responses = [each for each in found if each.cluster_id in ours]
        leader = await self._ask_leader(responses)
        return _Survey([*responses, leader] if leader else responses, leader, unknown)

    async def _ask_leader(self, responses: Iterable[peer_pb2.MembersResponse]) -> peer_pb2.MembersResponse | None:
        """The leader may have joined after --initial-cluster was written."""
        named = {
            (view.cluster_id, each.ID): each for view in responses for each in view.members if view.leader == each.ID
        }
        for ids, leader in named.items():
            response = await self._ask(leader.peerURLs)
            if not isinstance(response, str) and (response.cluster_id, response.leader) == ids:
                return response
        return None

    async def _ask(self, urls: Iterable[str]) -> peer_pb2.MembersResponse | str:
        """The response of the member at these URLs, or the text of its error."""
        text = ""
        for url in urls:
            try:
                return await fetch_members(url, tls=self._tls, allow_stale=False)
            except RpcError as failure:
                text = failure.text
                if text == protocol.TEXT_NO_DATA:
                    break
        return text

    # --- replacing ----------------------------------------------------------------------------------------------------

    def _interrupted(self, view: peer_pb2.MembersResponse) -> peer_pb2.ReplaceRequest:
        """The request that has removed the lost member, but not added this one. Raises _Wait if there is none: a member
        that an operator has removed stays out."""
        cluster_id, encoded = read_checked(self._paths.replacing) or (0, "")
        request = peer_pb2.ReplaceRequest.FromString(bytes.fromhex(encoded))
        new_id = successor_id(request.lost.ID, is_learner=request.lost.isLearner)
        if cluster_id == view.cluster_id and request.lost.ID in view.removed and new_id not in view.removed:
            return request
        for each in view.members:
            if each.name == self._config.name:
                raise _Wait(
                    f"the member {each.name} has the peer URL {','.join(each.peerURLs)}",
                    "Use that in --initial-advertise-peer-urls and --initial-cluster, or move the member: "
                    "raftkv member update",
                )
        urls = ",".join(map(str, self._config.initial_advertise_peer_urls))
        raise _Wait(
            "the cluster has no member with its peer URL: it was removed, or never added",
            f"If --initial-cluster leads to the right cluster, add it: raftkv member add {self._config.name} --learner "
            f"--peer-urls={urls}, and then promote it",
        )

    async def _replace(self, request: peer_pb2.ReplaceRequest, survey: _Survey) -> None:
        """Have the lost member removed, and a learner added in its place. Raises _Wait."""
        if survey.leader is None:
            raise _Wait(
                "; ".join(("it is replaced only while the others have a leader, and none responds", *survey.unknown)),
                "Start the other members, or repair the network to them. If most members have lost their data, see "
                "docs/operations/recovery.md, 'When the majority is gone'",
            )
        cluster_id, leader_id = survey.leader.cluster_id, survey.leader.leader
        is_first = self._record(cluster_id, request)
        others = [each for each in survey.leader.members if each.ID != request.lost.ID and not each.isLearner]
        wait = _Wait(
            "the other members run a release that cannot replace it", "Replace it by hand: raftkv member replace"
        )
        for member in sorted(others, key=lambda each: leader_id != each.ID):
            failure = await self._call(cluster_id, member, request)
            if failure is None:
                fields = {"lost_member_id": f"{request.lost.ID:x}"}
                _log.warning("replaced the member that has lost its data, joining as a learner", extra={"kv": fields})
                return
            if failure.code is not Code.UNIMPLEMENTED:
                wait = _Wait(f"{member.name or 'the leader'} has not replaced it: {failure.text}")
                is_first = is_first and failure.code is Code.FAILED_PRECONDITION
                break
        if is_first:  # nothing was changed, so a later removal is an operator's
            self._paths.replacing.unlink(missing_ok=True)
        raise wait

    def _record(self, cluster_id: int, request: peer_pb2.ReplaceRequest) -> bool:
        """Save the request for `_interrupted`. That also shows that the directory is writable, before anything is
        removed. Returns False if it was saved already."""
        if exists(self._paths.store):
            raise StartError(
                f"there is a store in {self._paths.store} but no WAL in {self._config.wal_dir}",
                "If --wal-dir was changed, change it back. If the WAL is lost, empty the data directory",
            )
        saved = [cluster_id, request.SerializeToString().hex()]
        if read_checked(self._paths.replacing) == saved:
            return False
        make_directory(self._paths.member)
        write_checked(self._paths.replacing, saved)
        return True

    async def _call(
        self, cluster_id: int, member: peer_pb2.MemberRecord, request: peer_pb2.ReplaceRequest
    ) -> RpcError | None:
        """Returns the error of the last URL that was tried."""
        error, metadata = None, protocol.Identity(cluster_id, NOBODY, 0).metadata(member.ID)
        for url in member.peerURLs:
            try:
                with closing(peer_channel(asyncio.get_running_loop(), url, tls=self._tls)) as channel:
                    await channel.unary_future(
                        protocol.REPLACE, request.SerializeToString(), REPLACE_TIMEOUT_S, metadata
                    )
                return None
            except ValueError as failure:
                error = RpcError(Code.UNAVAILABLE, str(failure))
            except RpcError as failure:
                error = failure
                if failure.code is not Code.UNAVAILABLE:
                    break
        return error


def _require_all(survey: _Survey) -> None:
    """Raises _Wait unless all others have responded. Empty members that are a majority would otherwise start an empty
    cluster beside the one that has the data."""
    if survey.unknown:
        notify(READY)  # the service manager may start the other members after this one
        raise _Wait(
            f"another member may have the cluster's data: {'; '.join(survey.unknown)}",
            "Start all members, with the same --initial-cluster-token. If the cluster is new and must start without "
            "some, start this member once with --replace-lost-member=false",
        )
