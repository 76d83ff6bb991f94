"""Compares the stored data of the members: at intervals, at startup, and when their compaction hashes differ.

It finds what neither checksums nor the state hash can: data that was wrong before it got its checksum, and that no
request has touched since. Leases, users and members have no revisions, so members are comparable only at the same log
entry. Any member may request a check:

1. The leader names the next entry of its log to all members, and proposes an empty request so that it will exist.
2. Each member hashes its content as of that entry (`content_hashes`), and then fetches the hashes of the others.
3. `divergence` settles a mismatch.

A member that has no hash for that entry is skipped: it is down, lags, or installs a snapshot.
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code, RpcError
from raftkv.server.errors import Diverged
from raftkv.server.integrity.divergence import Subject
from raftkv.server.integrity.hash_vote import REQUEST_TIMEOUT_S, Ballot, BallotRequest, poll
from raftkv.server.lifecycle import wait_running
from raftkv.server.transport.protocol import HASH_CONTENT
from raftkv.state.apply.batch import Kind

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.integrity.content_hashes import ContentHashes
    from raftkv.server.integrity.divergence import Divergence
    from raftkv.server.maintenance.compaction_hashes import CompactionHashes
    from raftkv.server.transport.links import Links

_log = logging.getLogger(__name__)

DEFAULT_INTERVAL_S: Final = 24 * 3600.0
FIRST_CHECK_S: Final = 3600.0
"""After the start, so that members that are restarted daily are compared too."""
SOON_S: Final = 420.0
"""After a check that gave no result. It is no multiple of five minutes, the usual interval of compactions,
some of which interrupt a check."""
REPEAT_S: Final = 2.0
"""After a mismatch that is not settled."""
POLL_S: Final = 0.05
MAX_POLL_S: Final = 1.0
INITIAL_ATTEMPTS: Final = 3

_LIST_ALARMS: Final = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET, alarm=rpc_pb2.CORRUPT).SerializeToString()
"""A request that changes nothing."""


class ContentChecks:
    def __init__(
        self,
        raft: RaftNode,
        config: Config,
        links: Links,
        content: ContentHashes,
        compactions: CompactionHashes,
        divergence: Divergence,
    ) -> None:
        self._raft = raft
        self._links = links
        self._content = content
        self._compactions = compactions
        self._divergence = divergence
        self._timeout_s = config.request_timeout_s
        self._interval_s = config.corrupt_check_time_s or DEFAULT_INTERVAL_S
        now_s = raft.loop.time()
        self._due_s = now_s + (config.corrupt_check_time_s or FIRST_CHECK_S)
        self._compaction_interval_s = config.compact_hash_check_time_s
        self._compaction_due_s = now_s if config.feature_gates["CompactHashCheck"] else None
        self._compared_compaction = (0, 0)
        """The last revision whose compaction hash was compared, and with how many peers."""
        self._is_strict = config.feature_gates["InitialCorruptCheck"]
        self.is_due_at_start = self._is_strict
        self._mismatch: Subject | None = None
        """Set if the last check found a difference."""
        self._named_s = now_s
        """When the leader last named an entry."""
        self._comparing = 0
        """Checks that are fetching the hashes of the peers."""
        self._compared_index = 0
        """The entry of the last check that compared this member with a peer."""
        self._owed_since_s: float | None = None
        """When a check fell due, if none has had a result since."""
        self.checked = 0
        """Checks that compared this member with at least one peer."""
        self.differed = 0
        """Checks that found a difference."""
        self.last_s = 0
        """Unix time of the last check. 0: none yet."""
        content.hashed.subscribe(self._on_hashed)
        divergence.undecided.subscribe(lambda: self.check_within(REPEAT_S))

    # --- when to check ------------------------------------------------------------------------------------------------

    def check_within(self, seconds: float) -> None:
        self._due_s = min(self._due_s, self._raft.loop.time() + seconds)

    def on_converted(self) -> None:
        """The data has valid checksums now, even if it was wrong."""
        self.is_due_at_start = True
        self.check_within(SOON_S)

    @property
    def overdue_s(self) -> float:
        return 0.0 if self._owed_since_s is None else self._raft.loop.time() - self._owed_since_s

    def on_tick(self, now: float) -> None:
        if self._raft.is_only_member():
            self._owed_since_s = None
        elif now >= self._due_s and self._owed_since_s is None:
            self._owed_since_s = now
        if now >= self._due_s and not self._is_busy and self._raft.core.lead:
            self._due_s = now + min(self._interval_s, SOON_S)
            self._raft.lifecycle.spawn(self._request_quietly())
        if self._compaction_due_s is not None and now >= self._compaction_due_s:
            self._compaction_due_s = now + self._compaction_interval_s
            if self._raft.core.is_leader:
                self._raft.lifecycle.spawn(self._compare_compaction())

    @property
    def _is_busy(self) -> bool:
        """An awaited entry counts only for a while: it may never come, if the leader has failed."""
        if self._content.awaits_entry and self._raft.loop.time() < self._named_s + self._timeout_s:
            return True
        return self._content.is_hashing or self._comparing > 0 or self._divergence.deciding is not None

    async def check_before_serving(self) -> None:
        """Return when this member agrees with its peers or a majority, or cannot be compared. If it stops, raises the
        reason. As in etcd, InitialCorruptCheck makes it stop after a mismatch that no majority settles."""
        if self._raft.is_only_member():
            return
        checked = self.checked
        for _ in range(INITIAL_ATTEMPTS):
            with suppress(RpcError):
                await self._request(is_urgent=True)
            await self._wait_for_check()
            if self.checked > checked and self._mismatch in (None, self._divergence.won):
                _log.info("finished initial corruption check")
                return
        if self.checked == checked:
            _log.warning("skipped initial corruption check, no peer has a comparable hash")
        elif self._is_strict:
            reason = Diverged(
                "the stored data of this member differs from that of a peer, and no majority shows which is right, so "
                "InitialCorruptCheck stops it. Start all other members first. If this member's data is wrong, run "
                "raftkv rebuild --data-dir <directory> --from <peer URL of another member>; if it is right, start it "
                "without that feature gate, and rebuild the peer"
            )
            self._raft.lifecycle.end(reason)
            raise reason

    async def _wait_for_check(self) -> None:
        while True:
            await wait_running(self._raft.lifecycle.stopped, POLL_S)
            if not self._is_busy:
                return

    async def _compare_compaction(self) -> None:
        """The members may differ only in revisions that this compaction deleted. So a mismatch blames no one: it starts
        a check of what they store now."""
        own = self._compactions.newest
        links = list(self._links)
        if own is None or self._compared_compaction >= (own.hash_revision, len(links)):
            return
        ballots = await poll(links, BallotRequest(kind=BallotRequest.COMPACTION, position=own.hash_revision))
        hashes = {each: ballot.hash for each, ballot in ballots.items() if ballot.status == Ballot.KNOWN}
        others = [f"{each:x}" for each in hashes if hashes[each] != own.hash]
        if others:
            self._compared_compaction = (own.hash_revision, len(links))
            fields = {"others": others, "revision": own.hash_revision}
            _log.error("compaction hash mismatch with peer, comparing stored data", extra={"kv": fields})
            self.check_within(0.0)
        elif hashes and (own.hash_revision, len(hashes)) > self._compared_compaction:
            # A peer that was restarted during the compaction never has this hash.
            self._compared_compaction = (own.hash_revision, len(hashes))
            fields = {"revision": own.hash_revision, "compared_peers": len(hashes), "peers": len(links)}
            _log.info("finished compaction hash check", extra={"kv": fields})

    # --- one check ----------------------------------------------------------------------------------------------------

    async def _request_quietly(self) -> None:
        with suppress(RpcError):  # `on_tick` has scheduled the next attempt
            await self._request(is_urgent=False)

    async def _request(self, *, is_urgent: bool) -> None:
        """Ask the leader for a check. Raises RpcError."""
        request = peer_pb2.HashContentRequest(is_urgent=is_urgent)
        if self._raft.core.is_leader:
            self.on_request(request)
            return
        link = self._links.get(self._raft.core.lead)
        if link is None:
            raise RpcError(Code.UNAVAILABLE, "no leader")
        await link.request(HASH_CONTENT, request.SerializeToString(), REQUEST_TIMEOUT_S)

    def on_request(self, request: peer_pb2.HashContentRequest) -> None:
        raft = self._raft
        if raft.lifecycle.stopped.done():
            return
        if request.index:
            self._named_s = raft.loop.time()
            self._content.request(request.index, is_urgent=request.is_urgent)
        elif raft.core.is_leader and not raft.is_only_member() and (request.is_urgent or not self._is_busy):
            # These calls precede the entry on each connection, so no member has applied it when they arrive.
            named = peer_pb2.HashContentRequest(index=raft.core.last_index + 1, is_urgent=request.is_urgent)
            for link in self._links:
                link.call(HASH_CONTENT, named.SerializeToString(), _ignore, None, REQUEST_TIMEOUT_S)
            self.on_request(named)
            raft.propose(Kind.ALARM, _LIST_ALARMS, _ignore, None)

    def _on_hashed(self, index: int) -> None:
        self._comparing += 1
        self._raft.lifecycle.spawn(self._compare(index))

    async def _compare(self, index: int) -> None:
        try:
            hashes = await self._fetch_hashes(index)
        finally:
            self._comparing -= 1
        own = self._content.at(index)
        if own is None or not hashes:
            return
        self.checked += 1
        self._compared_index, self._owed_since_s = index, None
        self.last_s = int(time.time())
        self._due_s = self._raft.loop.time() + self._interval_s
        other = next((each for each in hashes if hashes[each] != own), None)
        self._mismatch = None
        if other is not None:
            self.differed += 1
            self._mismatch = Subject(BallotRequest.CONTENT, index)
            self._divergence.investigate(other, self._mismatch)

    async def _fetch_hashes(self, index: int) -> dict[int, int]:
        """Slower peers get some time. One that takes longer asks for this member's hash when it has its own."""
        stopped, loop = self._raft.lifecycle.stopped, self._raft.loop
        until_s, pause_s = loop.time() + self._timeout_s, POLL_S
        while True:
            ballots = await poll(self._links, BallotRequest(kind=BallotRequest.CONTENT, position=index))
            is_complete = all(each.status != Ballot.HASHING for each in ballots.values())
            if is_complete or stopped.done() or loop.time() >= until_s:
                return {each: ballot.hash for each, ballot in ballots.items() if ballot.status == Ballot.KNOWN}
            await asyncio.wait((stopped,), timeout=pause_s)
            pause_s = min(2 * pause_s, MAX_POLL_S)

    def _compare_with_late_peer(self, index: int) -> None:
        """Otherwise the fastest member would never get a result, and ask for one check after another."""
        if index > self._compared_index and not self._comparing and self._content.at(index) is not None:
            self._on_hashed(index)

    def on_poll(self, caller: int, request: BallotRequest) -> Ballot:
        if request.kind == BallotRequest.CONTENT and not request.is_vote:
            self._compare_with_late_peer(request.position)
        if request.kind in (BallotRequest.STATE, BallotRequest.CONTENT):
            return self._divergence.on_poll(caller, request)
        found = self._compactions.find(request.position) if request.kind == BallotRequest.COMPACTION else None
        return Ballot() if found is None else Ballot(status=Ballot.KNOWN, hash=found.hash)


def _ignore(*_result: object) -> None:
    """A member that misses a check is skipped."""
