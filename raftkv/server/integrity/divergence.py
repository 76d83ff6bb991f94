"""Decides which member is wrong when two have different hashes although they applied the same entries.

Every append and heartbeat carries the sender's state hash, which is compared here. `content_checks` compares hashes of
the stored data. After a mismatch of either kind, all members verify their checksums and vote (`hash_vote`). Each member
counts the votes itself, and acts only on itself:

    its checksums fail                   it is corrupt, whatever the others say
    the majority has another hash        it has diverged
    votes differ, without a majority     it raises CORRUPT for member 0, as etcd does, and keeps its store

A corrupt or diverged member stops and is repaired. If repair is off, or has not helped, its peers raise CORRUPT for it.
A member that has applied other entries than the majority is never repaired: see `histories`.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.errors import CHECKSUMS_INTACT, Cause, Corrupt, Diverged, NodeError
from raftkv.server.hooks import Hook
from raftkv.server.integrity.hash_vote import Ballot, BallotRequest, Tally, fetch_state_hashes, poll, report_diverged
from raftkv.state.apply.alarms import CORRUPT
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.state_hash import first_difference
from raftkv.storage.backend.errors import CorruptionError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.integrity.content_hashes import ContentHashes
    from raftkv.server.integrity.histories import Histories
    from raftkv.server.transport.link import Link
    from raftkv.server.transport.links import Links
    from raftkv.state.apply.alarms import Alarms
    from raftkv.state.apply.applier import Applier
    from raftkv.state.apply.results import Result

_log = logging.getLogger(__name__)

DECIDE_TIMEOUT_S: Final = 5.0
"""How long to keep polling members that have not applied the entry yet, or do not respond."""
VERIFY_TIMEOUT_S: Final = 900.0
"""How long to wait for members that are still hashing or verifying their store. One may have a stalled disk."""
RETRY_S: Final = 0.05
MIN_INTERVAL_S: Final = 1.0
"""Minimum time between two investigations. Otherwise every message from a diverged peer would start one."""
ALARMED_INTERVAL_S: Final = 30.0
"""The same while the alarm for a vote without a majority is active, unless a missing voter returns. Each
investigation reads the whole store."""
MAX_LOOKBACK: Final = 4096
"""How many entries to look back for the first that differs."""
MAX_KEPT: Final = 16
ALARM_RETRY_S: Final = 0.5
UNKNOWN_MEMBER: Final = 0


class Subject(NamedTuple):
    """The hash that a vote is about."""

    kind: BallotRequest.Kind.ValueType
    entry: int


class Divergence:
    """Call `check` for every message with a state hash, and `on_applied` after every batch."""

    def __init__(
        self,
        raft: RaftNode,
        applier: Applier,
        alarms: Alarms,
        links: Links,
        content: ContentHashes,
        histories: Histories,
        verify_store: Callable[[], Awaitable[object]],
        forbids_repair: Callable[[], str],
    ) -> None:
        """`verify_store` raises CorruptionError if a checksum fails. `forbids_repair` is called when this member has
        lost a vote, and returns why it must not be repaired, or an empty string."""
        self._raft = raft
        self._applier = applier
        self._alarms = alarms
        self._links = links
        self._content = content
        self._histories = histories
        self._verify_store = verify_store
        self._forbids_repair = forbids_repair
        self._later: dict[int, tuple[int, int]] = {}
        """Member -> its newest (index, hash) that this member has not applied yet."""
        self._kept: dict[int, int] = {}
        """Index -> state hash, for votes in progress. Under load the applier forgets a hash within seconds."""
        self._investigating = False
        self._verifying = False
        self._verified_index = 0
        """The applied index at the start of the last verification that passed."""
        self._is_outvoted = False
        self._tied: Subject | None = None
        """The last vote that had no majority."""
        self.won: Subject | None = None
        """The last vote that confirmed this member's hash."""
        self.deciding: Subject | None = None
        """The vote in progress."""
        self.outvoted: Final[Hook[[bool]]] = Hook()
        """True when most members have another hash, so that this one must not serve. False if it is cleared."""
        self.undecided: Final[Hook[[]]] = Hook()
        """A vote on content hashes lacked ballots, so the comparison should be repeated."""
        self._was_repeated = False
        self.checked = 0
        """Number of comparisons of state hashes."""
        self.differed = 0
        """Comparisons that found a difference."""
        self.last_mismatch_s = 0.0
        """The Unix time of the latest vote; 0 if there was none. Only one side may have made the comparison, and that
        member restarts if it is wrong."""

    def check(self, sender: int, index: int, state_hash: int) -> None:
        own = self._applier.hashes.at(index)
        if own is not None:
            self.checked += 1
            if state_hash != own:
                self.differed += 1
                self.investigate(sender, Subject(BallotRequest.STATE, index))
        elif index > self._applier.index:
            self._later[sender] = (index, state_hash)

    def on_applied(self, index: int) -> None:
        if self._later:
            for sender in [each for each, (reported, _) in self._later.items() if reported <= index]:
                self.check(sender, *self._later.pop(sender))

    def on_store_replaced(self) -> None:
        self._kept.clear()
        self._verified_index = 0

    # --- this member's ballot -----------------------------------------------------------------------------------------

    def _ballot(self, subject: Subject) -> Ballot:
        ballot, index = Ballot(), subject.entry
        if subject.kind == BallotRequest.CONTENT:
            own = self._content.at(index)
            if self._content.is_pending(index):
                ballot.status = Ballot.HASHING
        else:
            own = self._kept.get(index, self._applier.hashes.at(index))
        if own is not None:
            ballot.status, ballot.hash = Ballot.KNOWN, own
        if self._raft.lifecycle.corruption is not None:
            ballot.checksums = Ballot.FAILED
        elif own is not None and self._verified_index >= index:
            ballot.checksums = Ballot.INTACT
        return ballot

    def _vote(self, subject: Subject) -> Ballot:
        """The ballot for a vote. Starts to verify the store unless that was done since the hash was computed."""
        ballot = self._ballot(subject)
        if ballot.status == Ballot.KNOWN:
            if subject.kind == BallotRequest.STATE:
                self._kept[subject.entry] = ballot.hash
                if len(self._kept) > MAX_KEPT:
                    del self._kept[next(iter(self._kept))]
            if ballot.checksums == Ballot.UNVERIFIED and not self._verifying:
                self._verifying = True
                self._raft.lifecycle.spawn(self._verify())
        return ballot

    async def _verify(self) -> None:
        index = self._applier.index
        try:
            await self._verify_store()
        except CorruptionError as error:
            self._raft.lifecycle.fail(error)
        except NodeError:
            pass  # the member is stopping
        else:
            self._verified_index = index
        finally:
            self._verifying = False

    # --- deciding which member is wrong -------------------------------------------------------------------------------

    def investigate(self, other: int, subject: Subject) -> None:
        """This member and `other` have different hashes. Find out whether this one is wrong."""
        if subject in (self.deciding, self._tied) or self._raft.lifecycle.stopped.done():
            return
        if self._investigating:
            if subject.kind == BallotRequest.CONTENT and subject != self.won:
                self.undecided.emit()  # unlike a state hash, it does not come again with the next message
        else:
            self._investigating, self.deciding, self.last_mismatch_s = True, subject, time.time()
            fields = {"other": f"{other:x}", "index": subject.entry}
            if subject.kind == BallotRequest.STATE:
                _log.error("state hash mismatch with peer, checking with all members", extra={"kv": fields})
            else:
                _log.error("content hash mismatch with peer, checking with all members", extra={"kv": fields})
            self._raft.lifecycle.spawn(self._investigate(subject))

    async def _investigate(self, subject: Subject) -> None:
        tally = await self._hold_vote(subject)
        if tally is not None:
            await self._conclude(subject, tally)
        self.deciding = None
        if self._raft.lifecycle.stopped.done():
            return
        self._set_outvoted(False)
        absent = [each for each in self._raft.voters() if tally is not None and each not in tally.ballots]
        await self._pause(MIN_INTERVAL_S)
        until_s = self._raft.loop.time() + ALARMED_INTERVAL_S
        while (UNKNOWN_MEMBER, CORRUPT) in self._alarms.active() and self._raft.loop.time() < until_s:
            if any(self._links.reaches(each) for each in absent) or not await self._pause(MIN_INTERVAL_S):
                break
        self._investigating = False

    async def _hold_vote(self, subject: Subject) -> Tally | None:
        """Poll the members until one hash has a majority, or no more ballots are expected. None if this member has no
        such hash any more, or is stopping."""
        raft, tally = self._raft, Tally()
        started_s = waited_s = raft.loop.time()
        while (own := self._vote(subject)).status == Ballot.KNOWN:
            request = BallotRequest(kind=subject.kind, position=subject.entry, is_vote=True, hash=own.hash)
            ballots = await poll(self._links, request)
            own, voters, now_s = self._ballot(subject), raft.voters(), raft.loop.time()
            if own.status != Ballot.KNOWN or raft.lifecycle.stopped.done():
                break
            tally.update({**ballots, raft.member_id: own})
            is_verified = own.checksums == Ballot.INTACT
            self._set_outvoted(tally.favorite(voters) not in (None, own.hash))
            if is_verified and tally.winner(voters) is not None:
                return tally
            if not is_verified or (tally.is_waiting(voters) and now_s < started_s + VERIFY_TIMEOUT_S):
                waited_s = now_s
            elif len(tally.votes(voters)) == len(voters) or now_s >= waited_s + DECIDE_TIMEOUT_S:
                return tally
            await self._pause(RETRY_S)
        return None

    def _set_outvoted(self, is_outvoted: bool) -> None:
        if is_outvoted != self._is_outvoted:
            self._is_outvoted = is_outvoted
            if is_outvoted:
                _log.warning("most members have another hash, rejecting requests until all have verified their stores")
            self.outvoted.emit(is_outvoted)

    async def _conclude(self, subject: Subject, tally: Tally) -> None:
        voters, own = self._raft.voters(), tally.ballots[self._raft.member_id].hash
        winner, votes = tally.winner(voters), tally.votes(voters)
        was_repeated, self._was_repeated = self._was_repeated, False
        if winner == own:
            self.won = subject
        elif winner is not None:
            await self._stop(subject, [link for link in self._links if votes.get(link.peer_id) == winner])
        elif subject.kind == BallotRequest.CONTENT and len(votes) < len(voters) and not was_repeated:
            self._was_repeated = True
            self.undecided.emit()
        elif len(set(votes.values())) > 1:
            self._tied = subject
            _log.critical(
                "members have different data and no majority agrees, raising CORRUPT alarm. Start any member that is "
                "down. If that does not decide it, choose the member whose data is right, run raftkv rebuild --from "
                "<its peer URL> on the others or restore a backup, and clear the alarm: raftkv alarm disarm",
                extra={"kv": {"index": subject.entry, "hashes": [f"{each:x}={votes[each]:x}" for each in votes]}},
            )
            self._raise_alarm(UNKNOWN_MEMBER)

    async def _stop(self, subject: Subject, majority: list[Link]) -> None:
        """This member has lost the vote."""
        if conflicts := await self._histories.conflicts(majority):
            await self._histories.stop(min(conflicts.values()))
            return
        member_id, index = self._raft.member_id, subject.entry
        if subject.kind == BallotRequest.STATE:
            if majority:
                index = await self._first_difference(majority[0], index)
            text = f"the state of this member ({member_id:x}) diverged from the cluster at entry {index}"
        else:
            text = f"the stored data of this member ({member_id:x}) differs from that of the cluster at entry {index}"
        text += f", {CHECKSUMS_INTACT}"
        obstacle = self._forbids_repair()
        if not obstacle:
            self._raft.lifecycle.end(Corrupt(text, Cause.DIVERGED))
            return
        await report_diverged(self._links, member_id, index)
        self._raft.lifecycle.end(
            Diverged(
                f"{text}. It is stopping, because {obstacle}. The cluster has lost no data. Rebuild the store from "
                "another member: raftkv rebuild --data-dir <directory> --from <peer URL of another member>; then start "
                "this member and clear the alarm: raftkv alarm disarm"
            )
        )

    async def _first_difference(self, link: Link, index: int) -> int:
        ours = self._applier.hashes.between(index - MAX_LOOKBACK, index)
        if not ours[1] or (theirs := await fetch_state_hashes(link, ours[0], index)) is None:
            return index
        return first_difference(ours, (theirs.first, theirs.hashes)) or index

    async def _pause(self, seconds: float) -> bool:
        """Returns False, perhaps early, if the member is stopping."""
        stopped = self._raft.lifecycle.stopped
        await asyncio.wait((stopped,), timeout=seconds)
        return not stopped.done()

    # --- requests from peers ------------------------------------------------------------------------------------------

    def state_hashes(self, first: int, last: int) -> peer_pb2.StateHashesResponse:
        applier = self._applier
        begin, hashes = applier.hashes.between(first, last)
        return peer_pb2.StateHashesResponse(
            first=begin,
            hashes=hashes,
            lineage=applier.lineage.encode_all(),
            applied_index=applier.index,
            applied_term=applier.term,
        )

    def on_poll(self, caller: int, request: BallotRequest) -> Ballot:
        """A caller with another hash makes this member hold the vote too. A diverged leader learns of it that way."""
        subject = Subject(request.kind, request.position)
        if not request.is_vote or self._raft.lifecycle.stopped.done():
            return self._ballot(subject)
        ballot = self._vote(subject)
        if ballot.status == Ballot.KNOWN and ballot.hash != request.hash and not self._investigating:
            self.investigate(caller, subject)
        return ballot

    def on_report(self, reporter: int, request: peer_pb2.DivergedRequest) -> None:
        """A peer reports a divergence. If it names this member, verify the claim. If it names itself, it will not be
        repaired, so raise the CORRUPT alarm for it. Every member does that, because the diverged one may be the leader;
        a second alarm changes nothing."""
        if request.member_id == self._raft.member_id:
            self._histories.suspect()
            self.investigate(reporter, Subject(BallotRequest.STATE, request.index))
        elif request.member_id == reporter:
            fields = {"member": f"{reporter:x}", "first_index": request.index}
            _log.critical("peer state diverged from the cluster, raising CORRUPT alarm", extra={"kv": fields})
            self._raise_alarm(reporter)

    def _raise_alarm(self, member_id: int) -> None:
        if (member_id, CORRUPT) not in self._alarms.active():
            request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member_id, alarm=CORRUPT)
            self._raft.propose(Kind.ALARM, request.SerializeToString(), self._on_alarm_result, member_id)

    def _on_alarm_result(self, member_id: int, result: Result) -> None:
        """The proposal may have been lost when the leader stopped, so retry until the alarm is raised."""
        if isinstance(result, NodeError) and not self._raft.lifecycle.stopped.done():
            self._raft.loop.call_later(ALARM_RETRY_S, self._raise_alarm, member_id)
