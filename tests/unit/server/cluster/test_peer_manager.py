"""One member of three whose peers are down: snapshot offers, rejections, and divergence reports."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from raftkv.api.errors import status_of
from raftkv.config.loader import load
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.errors import BadMessage
from raftkv.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.cluster import peer_manager
from raftkv.server.errors import DataDirectoryMismatch, Removed, TimedOutByLeaderFailure
from raftkv.server.integrity import divergence
from raftkv.server.node import Node
from raftkv.server.transport.protocol import TEXT_OTHER_DATA, TEXT_REMOVED
from raftkv.state.apply.alarms import CORRUPT
from raftkv.state.apply.batch import Kind, decode_batch, encode_batch
from raftkv.state.membership.ids import successor_id, token_id
from raftkv.state.membership.members import Member
from tests.support.async_waiting import until

TERM = 7


class Harness:
    """One of three members; the two others are `peer` and `other`. It is not started: nothing runs on its own."""

    def __init__(self, directory: Path) -> None:
        members = ",".join(f"{name}=http://127.0.0.1:{port}" for port, name in enumerate("abc", 1))
        flags = ("--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:1", f"--initial-cluster={members}")
        config = load([f"--data-dir={directory}", "--unsafe-no-fsync", *flags], {})
        self.node = Node(asyncio.get_running_loop(), config, boot(config), status_of)
        self.peer_manager, self.inbox = self.node.peer_manager, self.node.inbox
        self.peer_manager.update_links()
        self.peer, self.other = [each.id for each in self.node.members if each.id != self.node.member_id]
        self.offers: list[tuple[Message, str]] = []
        installer: Any = self.node.installer
        installer.on_offer = lambda message, url: self.offers.append((message, url))

    def offer(self, index: int = 40, *, sender: int = 0, term: int = TERM) -> Message:
        snapshot = Snapshot(index, 3 if index > 1 else 1, ConfState(voters=self.node.applier.conf_state.voters))
        message = Message(MessageType.SNAP, self.node.member_id, sender=sender or self.peer, term=term)
        message.snapshot = snapshot
        return message

    def receive(self, message: Message) -> None:
        self.inbox.on_peer_message(message)

    def publish(self, member_id: int, data_id: int) -> None:
        """That member has published itself."""
        txn = self.node.backend.begin_write()
        self.node.members.publish(txn, member_id, "m", (), data_id)

    def proposed(self) -> list[tuple[int, bytes]]:
        if not self.node.proposals.queued:
            return []
        return list(decode_batch(self.node.proposals.take_batch(1)[1]).requests)


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[Harness]:
    harness = Harness(tmp_path)
    await asyncio.sleep(0)  # the first check of the links
    yield harness
    await harness.node.stop()


# --- offers of snapshots ----------------------------------------------------------------------------------------------


async def test_offer_counts_as_heartbeat_and_is_fetched_from_sender(harness: Harness) -> None:
    """RF-45. The core learns who the leader is, but sees the snapshot only after it is fetched."""
    message = harness.offer()
    harness.receive(message)
    [url] = [each.peer_urls[0] for each in harness.node.members if each.id == harness.peer]
    assert harness.offers == [(message, url)]
    status = harness.node.raft_status()
    assert (status.term, status.lead, status.committed) == (TERM, harness.peer, 1)
    assert harness.node.rawnode.pending_snapshot is None


async def test_offer_of_committed_index_is_acknowledged_without_fetch(harness: Harness) -> None:
    harness.receive(harness.offer(index=1))
    assert harness.offers == []
    responses = [each for each in harness.node.rawnode.ready().messages_after_sync if each.to == harness.peer]
    assert [(each.type, each.index) for each in responses] == [(MessageType.APP_RESP, 1)]


async def test_offer_from_old_term_is_ignored(harness: Harness) -> None:
    harness.receive(Message(MessageType.HEARTBEAT, harness.node.member_id, sender=harness.other, term=TERM + 1))
    harness.receive(harness.offer())
    assert harness.offers == []
    assert harness.node.raft_status().lead == harness.other


async def test_invalid_message_is_rejected(harness: Harness) -> None:
    with pytest.raises(BadMessage):
        harness.receive(Message(MessageType.HEARTBEAT, 999, sender=harness.peer, term=TERM))
    assert harness.node.raft_status().term < TERM


async def test_stopped_member_ignores_messages(harness: Harness) -> None:
    harness.node.lifecycle.end(Removed("by the test"))
    harness.receive(Message(MessageType.HEARTBEAT, harness.node.member_id, sender=harness.peer, term=TERM))
    harness.receive(harness.offer())
    assert (harness.offers, harness.node.raft_status().lead) == ([], 0)


async def test_snapshot_of_deposed_leader_is_used_under_next_leader(harness: Harness) -> None:
    """RF-45. Committed entries stay committed. The response goes to the new leader."""
    message = harness.offer()
    harness.receive(message)
    harness.receive(Message(MessageType.HEARTBEAT, harness.node.member_id, sender=harness.other, term=TERM + 1))
    assert harness.peer_manager.on_snapshot_ready(message)
    status = harness.node.raft_status()
    assert harness.node.rawnode.pending_snapshot is message.snapshot
    assert (status.term, status.lead) == (TERM + 1, harness.other)
    assert (message.sender, message.term) == (harness.other, TERM + 1)


async def test_snapshot_of_deposed_leader_is_dropped_without_leader(harness: Harness) -> None:
    message = harness.offer()
    harness.receive(message)
    vote = Message(
        MessageType.VOTE, harness.node.member_id, sender=harness.other, term=TERM + 1, index=9, log_term=TERM
    )
    harness.node.rawnode._raft.lead = 0
    harness.receive(vote)
    assert (harness.node.raft_status().term, harness.node.raft_status().lead) == (TERM + 1, 0)
    assert not harness.peer_manager.on_snapshot_ready(message)
    assert harness.node.rawnode.pending_snapshot is None


async def test_snapshot_behind_the_log_is_dropped(harness: Harness) -> None:
    message = harness.offer(index=1)
    assert not harness.peer_manager.on_snapshot_ready(message)


# --- during a leadership transfer -------------------------------------------------------------------------------------


@pytest.mark.parametrize("held", [False, True])
async def test_forwarded_proposal_waits_for_next_leader(harness: Harness, held: bool) -> None:
    """A membership change that `Reconfiguration` holds is not held a second time."""
    node: Any = harness.node
    node.reconfiguration.hold = lambda _message, _retry: held
    sent: list[Message] = []
    node.peer_manager.links.send = sent.extend
    own_id = harness.node.member_id
    harness.receive(
        Message(MessageType.PROP, own_id, sender=harness.peer, term=TERM, entries=[Entry(0, 0, data=b"write")])
    )
    harness.receive(Message(MessageType.HEARTBEAT, own_id, sender=harness.other, term=TERM))
    await asyncio.sleep(0.05)
    passed_on = [(each.to, each.entries[0].data) for each in sent if each.type is MessageType.PROP]
    assert passed_on == ([] if held else [(harness.other, b"write")])


@pytest.mark.parametrize("next_leader", ["another member", "the same member"])
async def test_held_proposal_with_a_term_is_dropped_in_the_next_term(harness: Harness, next_leader: str) -> None:
    """Its proposer retries it, so it would be applied twice."""
    node: Any = harness.node
    sent: list[Message] = []
    node.peer_manager.links.send = sent.extend
    node.rawnode._raft.become_follower(TERM, 0)
    entries = [Entry(0, 0, data=b"write")]
    harness.receive(Message(MessageType.PROP, node.member_id, sender=harness.peer, term=TERM, entries=entries))
    held = node.inbox._proposals._held._held
    assert held
    if next_leader == "another member":
        harness.receive(Message(MessageType.HEARTBEAT, node.member_id, sender=harness.other, term=TERM + 1))
    else:
        node.rawnode._raft.become_candidate()
        node.rawnode._raft.become_leader()
    last_index = node.rawnode.last_index
    await until(lambda: not held)
    assert node.rawnode.last_index == last_index
    assert MessageType.PROP not in {each.type for each in sent}


@pytest.mark.parametrize("state", ["healthy", "its disk is full", "it has stopped"])
async def test_held_proposal_gets_same_checks_as_new_one(harness: Harness, state: str) -> None:
    node: Any = harness.node
    node.rawnode._raft.become_candidate()
    term, entries = node.rawnode.term, [Entry(0, 0, data=b"write")]
    harness.receive(Message(MessageType.PROP, node.member_id, sender=harness.peer, term=term, entries=entries))
    node.rawnode._raft.become_leader()
    if state == "its disk is full":
        node.log_writer.accepts = lambda _entries: False
    elif state == "it has stopped":
        node.lifecycle.end(Removed("by the test"))
    last_index = node.rawnode.last_index
    await asyncio.sleep(0.05)
    assert (node.rawnode.last_index > last_index) == (state == "healthy")


# --- unlisted members -------------------------------------------------------------------------------------------------

UNKNOWN = 999


async def test_unlisted_member_has_link_for_responses(harness: Harness) -> None:
    """Thesis §4.1: a leader that was added while this member was down."""
    harness.peer_manager.on_unknown_member(UNKNOWN, ["http://127.0.0.1:9"])
    message = harness.offer(sender=UNKNOWN)
    harness.receive(message)
    assert harness.offers == [(message, "http://127.0.0.1:9")]
    assert harness.node.raft_status().lead == UNKNOWN
    link = harness.peer_manager.links.get(UNKNOWN)
    assert link is not None
    assert dict(link._metadata)["raftkv-urls"] == "http://127.0.0.1:1", "so that it can respond"
    harness.peer_manager.update_links()
    harness.peer_manager.on_unknown_member_gone(UNKNOWN)
    assert harness.peer_manager.links.get(UNKNOWN) is None


async def test_offer_from_unlisted_member_without_urls_is_rejected(harness: Harness) -> None:
    with pytest.raises(BadMessage, match="3e7"):
        harness.receive(harness.offer(sender=UNKNOWN))
    assert harness.offers == []


# --- rejections -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("rejection", "reason", "text"),
    [
        (TEXT_REMOVED, Removed, "raftkv member add"),
        (TEXT_OTHER_DATA, DataDirectoryMismatch, "raftkv member remove"),
    ],
)
async def test_permanent_rejection_stops_the_member(
    harness: Harness, rejection: str, reason: type[Exception], text: str
) -> None:
    """CL-34, RF-72."""
    harness.peer_manager.on_rejected(harness.peer, RpcError(Code.FAILED_PRECONDITION, rejection))
    ended = await harness.node.stopped
    assert isinstance(ended, reason)
    assert f"{harness.node.member_id:x}" in str(ended)
    assert text in str(ended)


@pytest.mark.parametrize("is_learner", [False, True])
@pytest.mark.parametrize("is_successor_removed", [False, True])
async def test_replaced_member_stops_and_names_its_successor(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, is_learner: bool, is_successor_removed: bool
) -> None:
    new_id = successor_id(harness.node.member_id, is_learner=is_learner)
    response = peer_pb2.MembersResponse(removed=[harness.node.member_id])
    if is_successor_removed:
        response.removed.append(new_id)
    else:
        response.members.add(ID=new_id)
    monkeypatch.setattr(peer_manager, "fetch_members", AsyncMock(return_value=response))
    harness.peer_manager.on_rejected(harness.peer, RpcError(Code.FAILED_PRECONDITION, TEXT_REMOVED))
    ended = await harness.node.stopped
    assert isinstance(ended, DataDirectoryMismatch)
    assert f"was replaced by {new_id:x}" in str(ended)


async def test_removed_member_stops_if_its_link_to_the_peer_is_gone(harness: Harness) -> None:
    harness.peer_manager.on_rejected(UNKNOWN, RpcError(Code.FAILED_PRECONDITION, TEXT_REMOVED))
    assert isinstance(await harness.node.stopped, Removed)


@pytest.mark.parametrize("rejection", [TEXT_REMOVED, TEXT_OTHER_DATA])
async def test_an_unlisted_peer_does_not_call_a_member_with_a_leader_outdated(harness: Harness, rejection: str) -> None:
    """It may have acknowledged writes that the peer's cluster lacks, so its operator must not be told to delete it."""
    harness.receive(Message(MessageType.HEARTBEAT, harness.node.member_id, sender=harness.peer, term=TERM))
    await until(lambda: harness.node.raft.core.lead == harness.peer)
    harness.peer_manager.on_rejected(UNKNOWN, RpcError(Code.FAILED_PRECONDITION, rejection))
    await asyncio.sleep(0)
    assert not harness.node.stopped.done()


async def test_other_rejections_are_logged_periodically(harness: Harness, caplog: pytest.LogCaptureFixture) -> None:
    now = 1000.0
    clock: Any = SimpleNamespace(time=lambda: now)
    harness.peer_manager._loop = clock
    for _ in range(3):
        harness.peer_manager.on_rejected(harness.peer, RpcError(Code.FAILED_PRECONDITION, "cluster ID mismatch"))
    harness.peer_manager.on_rejected(harness.other, RpcError(Code.FAILED_PRECONDITION, "incompatible peer protocol"))
    now += 31.0
    harness.peer_manager.on_rejected(harness.peer, RpcError(Code.FAILED_PRECONDITION, "cluster ID mismatch"))
    errors = [record for record in caplog.records if record.levelname == "ERROR"]
    mismatch = "request sent was ignored due to cluster ID mismatch"
    assert [each.getMessage() for each in errors] == [mismatch, "connection rejected by peer", mismatch]
    logged = [each.kv for each in errors]
    assert [each["peer"] for each in logged] == [f"{harness.peer:x}", f"{harness.other:x}", f"{harness.peer:x}"]
    assert "--initial-cluster" in logged[0]["hint"]
    assert not harness.node.stopped.done()


async def test_peer_is_rejected_only_for_known_different_data_id(harness: Harness) -> None:
    """RF-72."""
    accepts = harness.peer_manager.accepts
    assert accepts(harness.peer, 4), "it has not published its data ID yet"
    harness.publish(harness.peer, 5)
    assert [accepts(harness.peer, data_id) for data_id in (5, 6, 0)] == [True, False, True]
    assert accepts(999, 6)


async def test_connected_peers_are_rechecked_when_member_list_changes(harness: Harness) -> None:
    """RF-72."""
    checked: list[object] = []
    service = harness.node.peer_service
    stream = Mock(sender=harness.peer, data_id=4, reject=lambda _reason: checked.append(service))
    service._streams[stream] = None
    for link in harness.peer_manager.links:
        link.check = functools.partial(checked.append, link)
    harness.peer_manager.update_links()
    await asyncio.sleep(0)
    assert checked == []
    harness.publish(harness.peer, 5)
    harness.peer_manager.update_links()
    await asyncio.sleep(0)
    assert checked == [service, *harness.peer_manager.links]


# --- divergence reports -----------------------------------------------------------------------------------------------


def diverged(member_id: int) -> peer_pb2.DivergedRequest:
    return peer_pb2.DivergedRequest(member_id=member_id, index=3)


async def test_peer_reporting_its_own_divergence_raises_alarm(harness: Harness) -> None:
    """AL-11."""
    harness.node.divergence.on_report(harness.peer, diverged(harness.peer))
    [(kind, message)] = harness.proposed()
    alarm = rpc_pb2.AlarmRequest.FromString(message)
    assert (kind, alarm.action, alarm.memberID, alarm.alarm) == (
        Kind.ALARM,
        rpc_pb2.AlarmRequest.ACTIVATE,
        harness.peer,
        CORRUPT,
    )


async def test_alarm_is_retried_if_proposal_is_lost(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """AL-11. The diverged member may be the leader, and stop with the request in its log."""
    monkeypatch.setattr(divergence, "ALARM_RETRY_S", 0.0)
    harness.node.divergence.on_report(harness.peer, diverged(harness.peer))
    first = harness.proposed()
    assert len(first) == 1
    harness.node.proposals.fail_in_flight(TimedOutByLeaderFailure())
    await asyncio.sleep(0.001)
    assert harness.proposed() == first
    harness.node.applier.apply([Entry(2, 2, data=encode_batch(1, 1, first))])
    harness.node.proposals.fail_in_flight(TimedOutByLeaderFailure())
    await asyncio.sleep(0.001)
    assert harness.proposed() == [], "another has raised it meanwhile"


async def test_only_accused_member_investigates_a_report(harness: Harness) -> None:
    investigations: list[tuple[int, divergence.Subject]] = []
    node: Any = harness.node
    node.divergence.investigate = lambda *about: investigations.append(about)
    harness.node.divergence.on_report(harness.other, diverged(harness.peer))
    assert (harness.proposed(), investigations) == ([], [])
    harness.node.divergence.on_report(harness.other, diverged(harness.node.member_id))
    assert (harness.proposed(), investigations) == ([], [(harness.other, (peer_pb2.BallotRequest.STATE, 3))])


# --- the first election -----------------------------------------------------------------------------------------------


async def test_first_connection_fast_forwards_election_timer_once(harness: Harness) -> None:
    """RF-09."""
    raft = harness.node.rawnode._raft
    for _ in range(3):
        harness.peer_manager.on_link_up(harness.peer)
    assert raft.election_elapsed == harness.node.config.election_ticks - 2
    assert raft.role.value == "follower"


async def test_election_timer_is_not_advanced_with_known_leader(harness: Harness) -> None:
    harness.receive(Message(MessageType.HEARTBEAT, harness.node.member_id, sender=harness.other, term=TERM))
    harness.peer_manager.on_link_up(harness.peer)
    assert harness.node.rawnode._raft.election_elapsed == 0


# --- member information -----------------------------------------------------------------------------------------------


async def test_known_members_include_data_ids_only_if_asked(harness: Harness) -> None:
    """F-72."""
    harness.publish(harness.peer, 5)
    assert not any(each.data_id for each in harness.peer_manager.known_members().members)
    known = harness.peer_manager.known_members(with_data_ids=True)
    assert known.cluster_id == harness.node.cluster_id
    assert [Member.from_record(each) for each in known.members] == list(harness.node.members)
    assert {each.ID: each.data_id for each in known.members}[harness.peer] == 5
    assert (known.committed, known.leader, list(known.removed)) == (1, 0, [])
    probed = harness.inbox.probed()
    assert (probed.leader, probed.term) == (0, harness.node.raft_status().term)


async def test_known_members_tell_a_member_without_data_that_it_had_some(harness: Harness) -> None:
    """It may have voted and acknowledged entries before it published itself."""
    assert harness.peer_manager.accepts(harness.peer, 4)
    known = harness.peer_manager.known_members()
    assert harness.peer in known.met
    assert harness.other not in known.met
    assert known.token_id == token_id(harness.node.config.initial_cluster_token)


async def test_state_hashes_are_served(harness: Harness) -> None:
    harness.node.applier.hashes.note(2, 77)
    logged = harness.node.divergence.state_hashes(0, 9)
    assert (logged.first, list(logged.hashes)[-1]) == (1, 77)
    assert list(harness.node.divergence.state_hashes(50, 60).hashes) == []
