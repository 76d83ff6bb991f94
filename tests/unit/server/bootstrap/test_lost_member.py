"""What a member without data concludes from the responses of its peers, and what it asks of them."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.config.loader import load
from raftkv.errors import StartError
from raftkv.pb.peer_pb2 import MemberRecord, MembersResponse, ReplaceRequest
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.bootstrap import initial_cluster, lost_member
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.bootstrap.initial_cluster import InitialCluster, static_initial_cluster
from raftkv.server.bootstrap.lost_member import LostMember
from raftkv.server.checked_file import write_checked
from raftkv.server.transport.protocol import KEY_URLS, TEXT_NO_DATA
from raftkv.state.membership.ids import successor_id, token_id
from raftkv.system.member_paths import MemberPaths
from tests.support.fakes import FakeCall

A, B, OWN, UNLISTED = (f"http://10.0.0.{number}:2380" for number in range(1, 5))


class Waits(Exception):
    """The member has reported why it cannot start."""


class Peers:
    """The other members of the empty member c. Until a test says otherwise, a and b have no data either."""

    def __init__(self, directory: Path) -> None:
        flags = ["--name=c", f"--data-dir={directory}", f"--initial-advertise-peer-urls={OWN}"]
        self.config = load([*flags, f"--initial-cluster=a={A},b={B},c={OWN}"], {})
        self.paths = MemberPaths(directory)
        self.founding = static_initial_cluster(self.config)
        self.ids = {each.peer_urls[0]: each.id for each in self.founding.members}
        self.responses: dict[str, MembersResponse | str] = {A: TEXT_NO_DATA, B: TEXT_NO_DATA}
        self.requests: list[ReplaceRequest] = []
        self.refusal: RpcError | None = RpcError(Code.ABORTED, "not now")
        self.caller = ""
        """The URL of a member that calls during the first survey."""
        self.early_caller = ""
        """The same before it."""

    def view(self, own: MemberRecord | None = None, **fields) -> MembersResponse:
        """That of a founder. `own` replaces what it knows of c."""
        members = [MemberRecord(ID=self.ids[url], peerURLs=[url]) for url in (A, B)]
        own = MemberRecord(ID=self.ids[OWN], peerURLs=[OWN]) if own is None else own
        usual = {"cluster_id": self.founding.cluster_id, "began_empty": True, "committed": 1}
        return MembersResponse(members=[*members, own] if own.ID else members, **usual | fields)

    def lead(self, own: MemberRecord | None = None, **fields) -> None:
        self.responses[A] = self.view(own, leader=self.ids[A], **fields)

    def published(self, **fields) -> MemberRecord:
        return MemberRecord(**{"ID": self.ids[OWN], "peerURLs": [OWN], "name": "c"} | fields)

    def save_request(self, cluster_id: int) -> None:
        self.paths.member.mkdir()
        request = ReplaceRequest(lost=MemberRecord(ID=self.ids[OWN], peerURLs=[OWN]))
        write_checked(self.paths.replacing, [cluster_id, request.SerializeToString().hex()])

    async def fetch_members(self, url: str, *, allow_stale: bool, **_options) -> MembersResponse:
        assert not allow_stale, "an old address may be that of a stranger"
        if self.caller:
            self.call_from(self.caller)
        response = self.responses.get(url, "connection refused")
        if isinstance(response, str):
            raise RpcError(Code.UNAVAILABLE, response)
        return response

    def call_from(self, url: str) -> None:
        call = FakeCall()
        call.metadata = {KEY_URLS: url}.get
        self.member.service().methods[-1].handler(call)

    async def start(self) -> InitialCluster | None:
        async def on_wait(reason: str, _is_founding: bool) -> None:
            raise Waits(reason)

        async def call(_cluster_id: int, _member: MemberRecord, request: ReplaceRequest) -> RpcError | None:
            self.requests.append(request)
            return self.refusal

        self.member = LostMember(self.config, None, on_wait)
        self.member._call = call
        if self.early_caller:
            self.call_from(self.early_caller)
        return await self.member.find_cluster()

    async def waits(self, reason: str) -> None:
        with pytest.raises(Waits, match=reason):
            await self.start()


@pytest.fixture
def peers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Peers:
    peers = Peers(tmp_path)
    monkeypatch.setattr(initial_cluster, "fetch_members", peers.fetch_members)
    monkeypatch.setattr(lost_member, "CALLED_WITHIN_S", -1.0)
    return peers


# --- founding and joining


async def test_empty_members_found_a_cluster(peers: Peers) -> None:
    assert await peers.start() == peers.founding
    peers.responses[A] = peers.view()
    assert await peers.start() == peers.founding


async def test_a_member_that_is_to_join_founds_nothing(peers: Peers) -> None:
    peers.config = replace(peers.config, initial_cluster_state="existing")
    await peers.waits("no member with data responds")
    peers.responses[A] = peers.view()
    assert (await peers.start()).joins


async def test_a_silent_member_may_have_the_data(peers: Peers) -> None:
    del peers.responses[B]
    await peers.waits("b does not respond")
    peers.responses[A] = peers.view()
    await peers.waits("b does not respond")
    peers.lead()
    assert await peers.start() == peers.founding


async def test_a_leader_counts_only_if_it_says_so_itself(peers: Peers) -> None:
    peers.responses = {A: peers.view(peers.published(), leader=peers.ids[B])}
    await peers.waits("only while the others have a leader")
    peers.responses[B] = peers.view(peers.published())
    await peers.waits("only while the others have a leader")
    assert not peers.requests


async def test_a_restored_store_is_fetched_although_it_has_no_keys(peers: Peers) -> None:
    """It may have users. A release that does not say how its log began may have been restored too."""
    peers.responses = {A: peers.view(), B: peers.view(began_empty=False)}
    assert (await peers.start()).joins


@pytest.mark.parametrize("other", ["cluster", "member"])
async def test_a_member_takes_the_ids_that_the_cluster_has(peers: Peers, other: str) -> None:
    ours = {"token_id": token_id(peers.config.initial_cluster_token)}
    added = MemberRecord(ID=7, peerURLs=[OWN])
    peers.responses[A] = peers.view(cluster_id=7, **ours) if other == "cluster" else peers.view(added)
    joined = await peers.start()
    assert joined.joins
    assert 7 in (joined.cluster_id, joined.member_id)


async def test_members_of_another_cluster_are_neither_joined_nor_ignored(peers: Peers) -> None:
    peers.lead(peers.published(ID=7), cluster_id=7, token_id=7)
    await peers.waits("a belongs to a cluster with another --initial-cluster-token")
    peers.config = replace(peers.config, initial_cluster_state="existing")
    peers.responses[B] = peers.view()
    await peers.waits("belong to different clusters")
    assert not peers.requests


@pytest.mark.parametrize("may_replace", [True, False])
async def test_a_member_that_calls_during_a_survey_is_asked_before_founding(peers: Peers, may_replace: bool) -> None:
    peers.config = replace(peers.config, replace_lost_member=may_replace)
    peers.caller = UNLISTED
    await peers.waits(f"the member at {UNLISTED} does not respond")


async def test_unlisted_members_get_the_time_to_call(peers: Peers, monkeypatch: pytest.MonkeyPatch) -> None:
    async def sleep(_seconds: float) -> None:
        peers.call_from(UNLISTED)

    monkeypatch.setattr(lost_member, "CALLED_WITHIN_S", 1e6)
    monkeypatch.setattr(asyncio, "sleep", sleep)
    await peers.waits(f"the member at {UNLISTED} does not respond")


async def test_a_caller_does_not_lead_it_away_from_the_members_in_its_settings(peers: Peers) -> None:
    """Anybody can call, and claim to be the leader of a newer member list."""
    peers.config = replace(peers.config, initial_cluster_state="existing")
    peers.early_caller, peers.responses[A] = UNLISTED, peers.view()
    stranger = peers.responses[UNLISTED] = peers.view(leader=7, committed=99)
    stranger.members.add(ID=7, peerURLs=[UNLISTED])
    assert (await peers.start()).members == peers.founding.members
    stranger.cluster_id += 1
    assert (await peers.start()).members == peers.founding.members
    stranger.cluster_id -= 1
    peers.responses[A] = "connection refused"
    assert 7 in [each.id for each in (await peers.start()).members], "it may be a member that was added later"
    peers.config = replace(peers.config, initial_cluster_state="new")
    peers.responses[A] = TEXT_NO_DATA
    await peers.waits(f"the member at {UNLISTED} has data, but is not in --initial-cluster")


async def test_the_newest_member_list_counts(peers: Peers) -> None:
    peers.responses = {A: peers.view(), B: peers.view(peers.published(), committed=9)}
    await peers.waits("only while the others have a leader")


async def test_the_leader_knows_better_than_a_member_that_has_applied_more(peers: Peers) -> None:
    """Only the leader's own response says where a request must go."""
    peers.lead(peers.published())
    peers.responses[B] = peers.view(peers.published(name="other"), committed=9)
    await peers.waits("not now")


async def test_data_that_appears_is_used_and_no_longer_denied(peers: Peers) -> None:
    """A peer that is told otherwise would agree to replace this member."""
    boot(peers.config).close()
    assert await peers.start() is None
    call = FakeCall()
    peers.member.service().methods[0].handler(call, b"")
    assert call.failure != (Code.UNAVAILABLE, TEXT_NO_DATA)


async def test_force_new_cluster_founds_only_if_no_member_has_data(peers: Peers) -> None:
    """Otherwise it would join its cluster, and then remove all other members."""
    peers.config = replace(peers.config, force_new_cluster=True)
    assert await peers.start() == peers.founding
    peers.lead(peers.published())
    with pytest.raises(StartError, match="needs the data of an existing member"):
        await peers.start()
    assert not peers.requests


@pytest.mark.parametrize("has_leader", [False, True])
async def test_service_manager_may_start_the_next_member_unless_there_is_a_leader(
    peers: Peers, monkeypatch: pytest.MonkeyPatch, has_leader: bool
) -> None:
    """The leader may be missing because the others are started after this one."""
    notified: list[str] = []
    monkeypatch.setattr(lost_member, "notify", notified.append)
    peers.responses[A] = peers.view(peers.published(), leader=peers.ids[A] * has_leader)
    await peers.waits("not now" if has_leader else "have a leader")
    assert notified == ([] if has_leader else ["READY=1"])


# --- replacing


@pytest.mark.parametrize("evidence", ["published", "met"])
async def test_an_id_that_was_in_use_is_replaced(peers: Peers, evidence: str) -> None:
    peers.lead(peers.published() if evidence == "published" else None)
    peers.responses[B] = peers.view(met=[peers.ids[OWN]] if evidence == "met" else [])
    await peers.waits("has not replaced it: not now")
    assert [each.lost for each in peers.requests] == [MemberRecord(ID=peers.ids[OWN], peerURLs=[OWN])]


async def test_a_member_with_another_name_is_not_replaced(peers: Peers) -> None:
    peers.lead(peers.published(name="other"))
    await peers.waits("belongs to the member other")
    assert not peers.requests


@pytest.mark.parametrize("replaces_voter", [False, True])
async def test_a_learner_stays_one_unless_it_had_replaced_a_voter(peers: Peers, replaces_voter: bool) -> None:
    peers.lead(peers.published(ID=successor_id(7), isLearner=True), removed=[7] if replaces_voter else [])
    await peers.waits("not now")
    assert peers.requests[0].lost.isLearner != replaces_voter


async def test_a_store_without_its_wal_is_not_replaced(peers: Peers) -> None:
    peers.lead(peers.published())
    peers.paths.store.mkdir(parents=True)
    with pytest.raises(StartError, match="but no WAL"):
        await peers.start()
    assert not peers.requests


async def test_a_member_that_has_begun_to_replace_itself_founds_nothing(peers: Peers) -> None:
    peers.save_request(peers.founding.cluster_id)
    await peers.waits("no member with data responds")


async def test_a_replacement_continues_after_a_crash(peers: Peers) -> None:
    peers.lead(peers.published())
    await peers.waits("not now")
    peers.lead(MemberRecord(), removed=[peers.ids[OWN]])
    await peers.waits("not now")
    first, second = peers.requests
    assert first == second


@pytest.mark.parametrize("saved", ["nothing", "for another cluster", "but never removed", "but its successor removed"])
async def test_a_member_that_an_operator_has_removed_stays_out(peers: Peers, saved: str) -> None:
    own_id = peers.ids[OWN]
    removed = {"but never removed": [], "but its successor removed": [own_id, successor_id(own_id)]}
    peers.lead(MemberRecord(), removed=removed.get(saved, [own_id]))
    if saved != "nothing":
        peers.save_request(7 if saved == "for another cluster" else peers.founding.cluster_id)
    await peers.waits("it was removed, or never added")
    assert not peers.requests


async def test_a_request_is_forgotten_only_if_it_cannot_have_changed_anything(peers: Peers) -> None:
    peers.lead(peers.published())
    refused = RpcError(Code.FAILED_PRECONDITION, "refused")
    for refusal, is_kept in ((refused, False), (RpcError(Code.DEADLINE_EXCEEDED, "late"), True), (refused, True)):
        peers.refusal = refusal
        await peers.waits("has not replaced it")
        assert peers.paths.replacing.exists() == is_kept
