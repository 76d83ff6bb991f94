"""Determines how a member without data starts: as a founder, as a member that was added, or in the place of one that
has lost its data.

Its own directory cannot tell which, so it asks the others until `lost_member_decision.py` lets it start. Meanwhile it
creates no data. `server/cluster/replacements.py` makes the membership changes.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import StartError
from raftkv.pb import peer_pb2
from raftkv.raft.types import NOBODY
from raftkv.rpc.causes import TEXT_STARTING
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import Service, UnaryWaiter
from raftkv.server.bootstrap.discovery import discovered
from raftkv.server.bootstrap.initial_cluster import joining, member_at, members_at, static_initial_cluster
from raftkv.server.bootstrap.lost_member_decision import Decision, Facts, Place, decide
from raftkv.server.bootstrap.peer_check import nothing_to_force, reject_older_peers
from raftkv.server.checked_file import read_checked, write_checked
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import new_secret, vouch
from raftkv.server.transport.link import calling
from raftkv.server.transport.transfers import MAX_MEMBERS
from raftkv.state.membership.ids import replaces_voter, successor_id, token_id
from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists
from raftkv.system.systemd import READY, notify

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.rpc.service import Call
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.bootstrap.initial_cluster import InitialCluster

_log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
WARN_EVERY_S: Final = 15.0
REPLACE_TIMEOUT_S: Final = 20.0
CALLED_WITHIN_S: Final = 0.8
"""Within this time and a heartbeat interval, running members call the peer URL of a missing one twice
(`link.BACKOFF_MAX_S`). Those of 0.7.0 call it once."""


_SEVERAL_CLUSTERS: Final = "the members in --initial-cluster belong to different clusters"
_ONLY_CALLS: Final = "has data, but is not in --initial-cluster. To join it, add it there"
_NO_VIEW: Final = peer_pb2.MembersResponse()
_NO_MEMBER: Final = peer_pb2.MemberRecord()


class _Wait(NamedTuple):
    """Why this member cannot start yet, and what to do. Both are public, so they have no paths."""

    text: str
    hint: str = ""

    def __str__(self) -> str:
        return ". ".join(filter(None, self))


class _Survey(NamedTuple):
    responses: list[peer_pb2.MembersResponse]
    """The responses of the members of this member's cluster."""
    leader: peer_pb2.MembersResponse | None
    """The response of their leader, if it has given one."""
    view: peer_pb2.MembersResponse
    """The leader's response, or else the newest one. Empty if there is none."""
    unknown: list[str]
    """Why the others may have data of this cluster, one reason each."""
    silent: list[str]
    """Why members have not responded, also those that need not."""
    other_ids: dict[str, str]
    """By name, the cluster ids that differ from the one that this member would found."""


class _Findings(NamedTuple):
    facts: Facts
    survey: _Survey
    own: peer_pb2.MemberRecord
    """The member at this one's peer URLs; a lost one as `ReplaceRequest` names it. Empty if there is none."""


class LostMember:
    """The peer URLs must serve `service` while `find_cluster` runs."""

    def __init__(self, config: Config, tls: Tls | None, on_wait: Callable[[str, bool], Awaitable[None]]) -> None:
        """`tls`: for calling members over https. `on_wait` gets the reason for waiting whenever that changes, and
        whether the others have a leader."""
        self._config = config
        self._tls = tls
        self._on_wait = on_wait
        self._paths = MemberPaths(config.data_dir)
        self._secret = new_secret()
        self._callers: dict[str, list[str]] = {}
        """The URLs of members that have tried to connect. The cluster may have changed since --initial-cluster."""
        self._called_by_s = math.inf
        self._status = protocol.TEXT_NO_DATA
        self._wait: _Wait | None = None
        """The reason that was reported last."""
        self._warned_s = asyncio.get_running_loop().time()

    def service(self) -> Service:
        """Tells every caller that this member has no data. Peers also learn why it waits, for their operators."""

        def note(call: Call) -> None:
            if (urls := protocol.caller_urls(call)) and len(self._callers) < MAX_MEMBERS:
                self._callers[f"the member at {urls[0]}"] = urls

        def members(call: Call, _message: bytes) -> None:
            # From `RemovedFounder`. It does not concern a member that is to found some other cluster here.
            if self._config.initial_cluster and call.metadata(protocol.KEY_CLUSTER) == self._founding_id():
                note(call)
            call.fail(Code.UNAVAILABLE, self._status)

        def messages(call: Call) -> UnaryWaiter:
            note(call)
            reason = f": {self._wait}" if self._wait and self._status == protocol.TEXT_NO_DATA else ""
            call.fail(Code.UNAVAILABLE, self._status + reason)
            return UnaryWaiter(lambda: None)

        service = Service(protocol.SERVICE).unary("Vouch", vouch(self._secret))
        return service.unary("Members", members).bidi("Messages", messages)

    def _founding_id(self) -> str:
        return f"{static_initial_cluster(self._config).cluster_id:x}"

    async def find_cluster(self) -> InitialCluster | None:
        """Wait until this member may start. Returns None if its data has appeared, because a volume was mounted late.
        Raises StartError and OSError."""
        listen_s = CALLED_WITHIN_S + self._config.heartbeat_interval_ms / 1000
        self._called_by_s = asyncio.get_running_loop().time() + listen_s
        try:
            self._config = await discovered(self._config)
            while not self._config.has_data():
                findings = await self._look()
                decision = decide(findings.facts)
                if decision in (Decision.BOOTSTRAP, Decision.JOIN, Decision.REPLACE):
                    await self._reject_older_peers(findings)
                if decision is Decision.BOOTSTRAP:
                    return static_initial_cluster(self._config)
                if self._config.force_new_cluster and decision is not Decision.ASK_AGAIN:
                    raise nothing_to_force(self._config)  # it would join, and then remove all others
                if decision is Decision.EXIT:
                    raise self._rejection(findings)
                if decision is Decision.JOIN:
                    return joining(findings.own.ID, findings.survey.view)
                await self._proceed(decision, findings)
            return None
        finally:
            self._status = TEXT_STARTING  # `service` is still in use while the data is opened

    async def _reject_older_peers(self, findings: _Findings) -> None:
        view = findings.survey.view
        identity = protocol.Identity(view.cluster_id, NOBODY, 0, self._secret)
        peers = [each for each in view.members if each.ID != findings.own.ID]
        await reject_older_peers(identity, peers, self._tls, findings.own.peerURLs)

    async def _proceed(self, decision: Decision, findings: _Findings) -> None:
        """Carry out a decision after which the others are asked again."""
        if decision is Decision.ASK_AGAIN:
            await asyncio.sleep(self._called_by_s - asyncio.get_running_loop().time())
            return
        wait = await self._replace(findings) if decision is Decision.REPLACE else self._explain(decision, findings)
        if wait is None:
            return
        if not findings.facts.has_leader:
            notify(READY)  # as in `Readiness`: the service manager may start the other members after this one
        now_s, fields = asyncio.get_running_loop().time(), {"reason": wait.text, "hint": wait.hint}
        if wait != self._wait:
            self._wait = wait
            _log.info("this member has no data, waiting", extra={"kv": fields})
            if findings.survey.other_ids and findings.facts.place in (Place.NO_CLUSTER, Place.NOBODY):
                _log.error(protocol.LOG_OTHER_CLUSTER, extra={"kv": {"cluster_ids": findings.survey.other_ids}})
            await self._on_wait(str(wait), findings.facts.has_leader)
        elif now_s - self._warned_s >= WARN_EVERY_S:
            self._warned_s = now_s
            _log.warning("this member has no data, still waiting", extra={"kv": fields})
        await asyncio.sleep(RETRY_S)

    def _explain(self, decision: Decision, findings: _Findings) -> _Wait:
        unknown = findings.survey.unknown
        if _SEVERAL_CLUSTERS in unknown:
            return _Wait(
                _SEVERAL_CLUSTERS, "Stop those that are left from an earlier cluster, or correct --initial-cluster"
            )
        if decision is Decision.WAIT_FOR_ANY:
            return _Wait(
                f"no member with data responds: {'; '.join(findings.survey.silent) or 'none is known that has any'}",
                "Start the other members, and list them in --initial-cluster. If all data is lost, restore a backup: "
                "raftkv snapshot restore",
            )
        if decision is Decision.WAIT_FOR_ALL:
            hint = (
                "Start all members, with the same --initial-cluster-token. Stop any that are left from an earlier "
                "cluster, and then restart this one. If this member is new and must start without some, start it once "
                "with --replace-lost-member=false"
                if self._config.replace_lost_member
                else "They are running: repair the network to them, or stop those that are left from an earlier "
                "cluster and start this member again"
            )
            return _Wait(f"another member may have the cluster's data: {'; '.join(unknown)}", hint)
        if decision is Decision.WAIT_FOR_LEADER:
            return _Wait(
                "; ".join(("it is replaced only while the others have a leader, and none responds", *unknown)),
                "Start the other members, or repair the network to them. If most members have lost their data, see "
                "docs/operations/recovery.md, 'When the majority is gone'",
            )
        return self._why_not_listed(findings)

    def _why_not_listed(self, findings: _Findings) -> _Wait:
        if findings.facts.place is Place.OTHER_MEMBER:
            name = findings.own.name
            return _Wait(
                f"its peer URL belongs to the member {name}",
                f"Correct --name or --initial-advertise-peer-urls. To replace {name}: raftkv member replace",
            )
        for each in findings.survey.view.members:
            if each.name == self._config.name:
                return _Wait(
                    f"the member {each.name} has the peer URL {','.join(each.peerURLs)}",
                    "Use that in --initial-advertise-peer-urls and --initial-cluster, or move the member: "
                    "raftkv member update",
                )
        urls = ",".join(map(str, self._config.initial_advertise_peer_urls))
        return _Wait(
            "the cluster has no member with its peer URL: it was removed, or never added",
            f"If --initial-cluster leads to the right cluster, add it: raftkv member add {self._config.name} --learner "
            f"--peer-urls={urls}, and then promote it. If that cluster is a leftover, stop it and start this member "
            "again",
        )

    def _rejection(self, findings: _Findings) -> StartError:
        config, own_id = self._config, findings.own.ID
        if findings.facts.place not in (Place.USED, Place.VACATED):
            wait = self._why_not_listed(findings)
            return StartError(f"this member has no data, and {wait.text}", wait.hint)
        urls = ",".join(map(str, config.initial_advertise_peer_urls))
        return StartError(
            f"member {own_id:x} has already been bootstrapped, but {config.data_dir} has no data for it",
            "If this is the wrong data directory, correct --data-dir. If its data is lost, start it without "
            f"--replace-lost-member=false, or replace the member: raftkv member remove {own_id:x}; raftkv member add "
            f"{config.name} --peer-urls={urls}; then start it again",
        )

    # --- asking the others --------------------------------------------------------------------------------------------

    async def _look(self) -> _Findings:
        config, loop = self._config, asyncio.get_running_loop()
        founding = static_initial_cluster(config)
        is_new = config.initial_cluster_state != "existing"
        has_listened = loop.time() >= self._called_by_s
        callers = len(self._callers)
        survey = await self._survey(founding if is_new else None)
        view = survey.view
        listed = await loop.run_in_executor(None, member_at, config.initial_advertise_peer_urls, view.members)
        place, own = self._place(listed, view, survey)
        has_same_ids = (own.ID, view.cluster_id) == (founding.member_id, founding.cluster_id)
        facts = Facts(
            place=place,
            is_new=is_new and not exists(self._paths.replacing),  # that file shows that a cluster exists
            may_replace=config.replace_lost_member,
            has_heard_callers=has_listened and len(self._callers) == callers,
            have_all_responded=not survey.unknown,
            has_leader=survey.leader is not None,
            is_same_founding=has_same_ids and all(each.began_empty for each in survey.responses),
        )
        return _Findings(facts, survey, own)

    def _place(
        self, listed: peer_pb2.MemberRecord | None, view: peer_pb2.MembersResponse, survey: _Survey
    ) -> tuple[Place, peer_pb2.MemberRecord]:
        """What the cluster has at this member's peer URLs, and that member's record, which is empty if there is none.
        `listed`: the entry of the member list with those URLs."""
        if not survey.responses:
            return Place.NO_CLUSTER, _NO_MEMBER
        if listed is None:
            removed = self._removed_by_own_request(view)
            return (Place.NOBODY, _NO_MEMBER) if removed is None else (Place.VACATED, removed)
        if listed.name not in ("", self._config.name):
            return Place.OTHER_MEMBER, listed
        has_published = any(listed.ID == each.ID and each.name for peer in survey.responses for each in peer.members)
        if not has_published and not any(listed.ID in each.met for each in survey.responses):
            return Place.UNUSED, listed
        stays_learner = listed.isLearner and not replaces_voter(listed.ID, view.removed)
        return Place.USED, peer_pb2.MemberRecord(ID=listed.ID, peerURLs=listed.peerURLs, isLearner=stays_learner)

    async def _survey(self, founding: InitialCluster | None) -> _Survey:
        """Ask the members of --initial-cluster, and those that have called. `founding`: what the settings result in.
        None accepts any cluster, as for every member that joins."""
        config = self._config
        others = {name: list(map(str, urls)) for name, urls in config.initial_cluster.items() if name != config.name}
        listed = {url for urls in others.values() for url in urls}
        others |= {name: urls for name, urls in self._callers.items() if listed.isdisjoint(urls)}
        asked = await asyncio.gather(*(members_at(urls, self._tls) for urls in others.values()))
        results = dict(zip(others, asked, strict=True))
        found = {name: each for name, each in results.items() if not isinstance(each, RpcError)}
        # Anybody can call. So if a member in the settings has the cluster's data, only callers that it lists count.
        named = [
            each for name, each in found.items() if name in config.initial_cluster and self._is_ours(each, founding)
        ]
        if named:
            listed |= {url for view in named for each in view.members for url in each.peerURLs}
            results = {name: each for name, each in results.items() if listed.issuperset(others[name])}
            found = {name: each for name, each in found.items() if name in results}
        other_ids = {
            name: f"{each.cluster_id:x}"
            for name, each in found.items()
            if founding is not None and each.cluster_id != founding.cluster_id
        }
        ours = {each.cluster_id for each in found.values() if self._is_ours(each, founding)}
        if len(ours) > 1:
            return _Survey([], None, _NO_VIEW, [_SEVERAL_CLUSTERS], [], other_ids)
        failures = {
            name: each
            for name, each in results.items()
            if isinstance(each, RpcError) and each.text != protocol.TEXT_NO_DATA
        }
        silent = {
            name: f"{name} is repairing its data, or is no raftkv member"
            if each.code is Code.UNIMPLEMENTED
            else f"{name} does not respond ({each.text})"
            for name, each in failures.items()
        }
        unknown = [
            silent[name]
            for name, each in failures.items()
            if config.replace_lost_member or self._is_running(others[name], each)
        ]
        foreign = [name for name, each in found.items() if each.cluster_id not in ours]
        # If the rest is no quorum, this member's settings may be the wrong ones, and must not be recorded.
        if config.replace_lost_member or 2 * len(config.initial_cluster.keys() & foreign) >= len(
            config.initial_cluster
        ):
            unknown += [f"{name} belongs to a cluster with another --initial-cluster-token" for name in foreign]
        responses = [each for each in found.values() if each.cluster_id in ours]
        if not named and founding is not None and len(config.initial_cluster) > 1:  # callers can only delay these
            unknown += [f"{name} {_ONLY_CALLS}" for name, each in found.items() if each.cluster_id in ours]
            responses = []
        leader = await self._ask_leader(responses)
        view = leader or max(responses, key=lambda each: each.committed, default=_NO_VIEW)
        responses += filter(None, [leader])
        return _Survey(responses, leader, view, unknown, [*silent.values()], other_ids)

    def _is_ours(self, view: peer_pb2.MembersResponse, founding: InitialCluster | None) -> bool:
        """A cluster's id changes with each edit of --initial-cluster, and may at a restore. The token stays, and so
        does a member's id, which is derived from it."""
        return (
            founding is None
            or view.cluster_id == founding.cluster_id
            or view.token_id == token_id(self._config.initial_cluster_token)
            or any(founding.member_id == each.ID for each in view.members)
        )

    def _is_running(self, urls: Sequence[str], failure: RpcError) -> bool:
        """Whether the member at these URLs has data and runs, although it has not told its cluster."""
        is_opening_or_repairing = failure.text == TEXT_STARTING or failure.code is Code.UNIMPLEMENTED
        return is_opening_or_repairing or any(url in urls for each in self._callers.values() for url in each)

    async def _ask_leader(self, responses: Iterable[peer_pb2.MembersResponse]) -> peer_pb2.MembersResponse | None:
        """The response of the leader that these name. It may have joined after --initial-cluster was written."""
        named = {
            (view.cluster_id, each.ID): each for view in responses for each in view.members if view.leader == each.ID
        }
        for ids, leader in named.items():
            response = await members_at(leader.peerURLs, self._tls)
            if not isinstance(response, RpcError) and (response.cluster_id, response.leader) == ids:
                return response
        return None

    # --- replacing ----------------------------------------------------------------------------------------------------

    def _removed_by_own_request(self, view: peer_pb2.MembersResponse) -> peer_pb2.MemberRecord | None:
        """The lost member, if the saved request has removed it but not added this one. A member that an operator has
        removed stays out."""
        cluster_id, encoded = read_checked(self._paths.replacing) or (0, "")
        lost = peer_pb2.ReplaceRequest.FromString(bytes.fromhex(encoded)).lost
        new_id = successor_id(lost.ID, is_learner=lost.isLearner)
        is_interrupted = cluster_id == view.cluster_id and lost.ID in view.removed and new_id not in view.removed
        return lost if is_interrupted else None

    async def _replace(self, findings: _Findings) -> _Wait | None:
        """Have the lost member removed, and a learner added in its place. Returns why that has not happened."""
        view, request = findings.survey.view, peer_pb2.ReplaceRequest(lost=findings.own)
        is_first = self._record(view.cluster_id, request)
        others = [each for each in view.members if each.ID != request.lost.ID and not each.isLearner]
        wait = _Wait("the cluster has no other voter")
        for member in sorted(others, key=lambda each: view.leader != each.ID):
            failure = await self._call(view.cluster_id, member, request)
            if failure is None:
                fields = {"lost_member_id": f"{request.lost.ID:x}"}
                _log.warning("replaced the member that has lost its data, joining as a learner", extra={"kv": fields})
                return None
            if failure.text.startswith(protocol.TEXT_UNPROVEN) and request.lost.ID in view.removed:
                # One that has caught up by a snapshot does not know the removed member's URLs.
                hint = f"{protocol.CHECK_PEER_URL}. If that does not help, add it again: raftkv member add"
                wait = _Wait(f"its replacement was interrupted, and {failure.text}", hint)
            else:
                hint = protocol.CHECK_PEER_URL if failure.text.startswith(protocol.TEXT_UNPROVEN) else ""
                wait = _Wait(f"{member.name or 'the leader'} has not replaced it: {failure.text}", hint)
                is_first = is_first and failure.code is Code.FAILED_PRECONDITION
                break
        if is_first:  # nothing was changed, so a later removal is an operator's
            self._paths.replacing.unlink(missing_ok=True)
        return wait

    def _record(self, cluster_id: int, request: peer_pb2.ReplaceRequest) -> bool:
        """Save the request for `_removed_by_own_request`. That also shows that the directory is writable, before
        anything is removed. Returns False if it was saved already."""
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
        """Send the request to that member. Returns None, or the error of the last URL that was tried."""
        identity = protocol.Identity(cluster_id, NOBODY, 0, self._secret)
        error, metadata = None, identity.metadata(member.ID, request.lost.peerURLs)
        for url in member.peerURLs:
            try:
                with calling(url, self._tls) as channel:
                    await channel.unary_future(
                        protocol.REPLACE, request.SerializeToString(), REPLACE_TIMEOUT_S, metadata
                    )
                return None
            except RpcError as failure:
                error = failure
                if failure.code not in (Code.UNAVAILABLE, Code.INVALID_ARGUMENT):
                    break
        return error
