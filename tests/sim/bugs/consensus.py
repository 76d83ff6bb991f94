"""Bugs in the Raft protocol."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from types import SimpleNamespace
from typing import Any

from raftkv.pb import peer_pb2
from raftkv.raft import progress, quorum
from raftkv.raft import raft as raft_module
from raftkv.raft.log import RaftLog
from raftkv.raft.quorum import VoteResult
from raftkv.raft.raft import Raft
from raftkv.raft.rawnode import RawNode
from raftkv.raft.types import NOBODY, Message, MessageType
from raftkv.server.bootstrap import data_dir, lost_member
from raftkv.server.bootstrap.lost_member_decision import Place, decide
from raftkv.server.cluster.inbox import Inbox
from raftkv.server.cluster.peer_manager import PeerManager
from raftkv.server.cluster.reconfiguration import Reconfiguration
from raftkv.server.transport.directories import KnownDirectories
from raftkv.storage.wal.wal import Wal
from tests.sim.bugs import Replacement, bug


@bug("a vote is lost in a restart", workloads="register", faults="crash_in_election partition")
def vote_not_saved() -> Iterator[Replacement]:
    stage = Wal.stage

    def stage_without_vote(wal: Wal, hard_state: Any, *rest: Any, **options: Any) -> None:
        stage(wal, hard_state and hard_state._replace(vote=NOBODY), *rest, **options)

    yield Wal, "stage", stage_without_vote


@bug("the term is saved only together with entries", workloads="register", faults="crash_in_election partition")
def term_not_saved() -> Iterator[Replacement]:
    stage = Wal.stage

    def stage_with_entries(wal: Wal, hard_state: Any, entries: Any, *rest: Any, **options: Any) -> None:
        stage(wal, hard_state if entries else None, entries, *rest, **options)

    yield Wal, "stage", stage_with_entries


@bug("a vote is sent before it is on disk", workloads="register", faults="crash_in_election partition")
def vote_before_sync() -> Iterator[Replacement]:
    yield from _send_early(MessageType.VOTE_RESP)


@bug(
    "a follower acknowledges entries before they are on its disk",
    workloads="register or append",
    faults="cut_all_power cut_power partition",
)
def acknowledged_before_sync() -> Iterator[Replacement]:
    yield from _send_early(MessageType.APP_RESP)


def _send_early(kind: MessageType) -> Iterator[Replacement]:
    send_after_sync = Raft._send_after_sync

    def send(raft: Raft, message: Message) -> None:
        (Raft._send if message.type is kind else send_after_sync)(raft, message)

    yield Raft, "_send_after_sync", send


@bug(
    "entries of older terms are committed by counting replicas (Raft paper, figure 8)",
    workloads="register",
    faults="kill partition cut_one_way",
)
def old_term_committed_by_counting() -> Iterator[Replacement]:
    def maybe_commit(raft: Raft) -> bool:
        index = raft.tracker.committed()
        if index <= raft.log.committed:
            return False
        raft.log.commit_to(index)
        return True

    yield Raft, "_maybe_commit", maybe_commit


@bug("a candidate gets votes although its log is shorter", workloads="register or append", faults="partition kill")
def vote_for_shorter_log() -> Iterator[Replacement]:
    yield RaftLog, "is_up_to_date", lambda _log, _last_index, _last_term: True


@bug("a leader commits entries that only a minority has stored", workloads="register or append", faults="partition")
def committed_by_minority() -> Iterator[Replacement]:
    def minority_value(values: Iterable[int]) -> int:
        return max(values)

    yield progress, "majority_value", minority_value


@bug("a minority of the votes wins an election", faults="partition")
def elected_by_minority() -> Iterator[Replacement]:
    def minority_vote(voters: tuple[int, ...], votes: Mapping[int, bool]) -> VoteResult:
        yes = sum(votes.get(each) is True for each in voters)
        return VoteResult.WON if 2 * yes >= len(voters) - 1 else quorum.majority_vote(voters, votes)

    yield progress, "majority_vote", minority_vote


@bug(
    "a follower commits up to the leader's commit index even if its own entries differ",
    workloads="register",
    faults="depose partition",
)
def committed_beyond_match() -> Iterator[Replacement]:
    def on_heartbeat(raft: Raft, message: Message) -> None:
        raft._follow_sender(message)
        raft.log.commit_to(min(max(message.commit, raft.log.committed + 1), raft.log.last_index))
        raft._send(Message(MessageType.HEARTBEAT_RESP, message.sender, round=message.round))

    handlers = {
        role: {kind: on_heartbeat if kind is MessageType.HEARTBEAT else each for kind, each in table.items()}
        for role, table in raft_module._HANDLERS.items()
    }
    yield raft_module, "_HANDLERS", handlers


@bug(
    "a follower accepts entries without checking the one before them",
    workloads="register",
    faults="depose partition",
)
def log_gap_not_checked() -> Iterator[Replacement]:
    maybe_append = RaftLog.maybe_append

    def append(log: RaftLog, index: int, term: int, entries: Any) -> Any:
        if log.committed <= index <= log.last_index:
            term = log.term(index)
        return maybe_append(log, index, term, entries)

    yield RaftLog, "maybe_append", append


@bug(
    "two configuration changes can be in flight at the same time",
    workloads="register",
    operations="replace_member replace_another add_learner",
    faults="slow_down",
)
def two_changes_at_once() -> Iterator[Replacement]:
    yield Raft, "_may_change_now", lambda _raft, _data: True
    yield RawNode, "can_change_conf", property(lambda _node: True)


_LOST_QUORUM = "have cost the quorum"


@bug("a membership change is checked only on arrival", operations="change_concurrently", symptom=_LOST_QUORUM)
def change_checked_on_arrival() -> Iterator[Replacement]:
    rejection = Reconfiguration._rejection
    yield Reconfiguration, "_rejection", lambda own, change: None if change in own._queue else rejection(own, change)
    yield from forwarded_change_trusted()


@bug("the leader does not check a forwarded membership change", operations="change_concurrently", symptom=_LOST_QUORUM)
def forwarded_change_trusted() -> Iterator[Replacement]:
    yield Reconfiguration, "_costs_quorum", lambda _reconfiguration, _change: False


@bug(
    "a learner counts toward the quorum",
    workloads="register or append",
    operations="add_learner",
    faults="partition kill",
)
def learner_counted() -> Iterator[Replacement]:
    def committed(tracker: progress.Tracker) -> int:
        copies = sorted((each.match for each in tracker.progress.values()), reverse=True)
        return copies[len(tracker.conf.voters) // 2]

    yield progress.Tracker, "committed", committed


@bug("a snapshot replaces a newer state", workloads="register", faults="lose_messages partition slow_down kill")
def snapshot_over_newer_state() -> Iterator[Replacement]:
    def restore(raft: Raft, _sender: int, snapshot: Any) -> None:
        raft.log.restore(snapshot)
        raft.tracker.switch(snapshot.conf_state, raft.log.last_index + 1)

    def on_offer(inbox: Inbox, message: Message) -> None:
        link = inbox._peer_manager.links.get(message.sender)
        if message.term >= inbox._raft.core.term and link is not None:
            inbox._installer.on_offer(message, link.url)

    yield Raft, "_restore", restore
    yield Inbox, "_on_snapshot_offer", on_offer


@bug("a member that lost its disk rejoins under its old id", operations="lose_disk", faults="kill partition")
def wiped_member_admitted() -> Iterator[Replacement]:
    yield data_dir, "secrets", SimpleNamespace(randbits=lambda _bits: 1)  # all data directories have the same id
    yield lost_member, "decide", lambda facts: decide(facts._replace(place=Place.NO_CLUSTER))


@bug(
    "a peer's lost disk is detected only if its old data directory id is in the Raft log",
    operations="lose_disk",
    faults="kill partition",
)
def known_directories_ignored() -> Iterator[Replacement]:
    recognises, known_members = KnownDirectories.recognises, PeerManager.known_members

    def published_only(directories: KnownDirectories, member_id: int, data_id: int) -> bool:
        member = directories._members.get(member_id)
        return recognises(directories, member_id, data_id) or (member is not None and not member.data_id)

    def without_met(manager: PeerManager, **options: bool) -> peer_pb2.MembersResponse:
        response = known_members(manager, **options)
        response.ClearField("met")
        return response

    yield KnownDirectories, "recognises", published_only
    yield PeerManager, "known_members", without_met
