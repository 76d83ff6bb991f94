"""The vote on which of several different hashes is right.

Checksums come first: a member's hash is a vote only after it has verified its own store, and a member whose store is
corrupt does not count toward the size of the majority. Learners have no vote.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import RpcError
from raftkv.server.transport.protocol import BALLOT, DIVERGED, STATE_HASHES

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from raftkv.server.transport.link import Link

REQUEST_TIMEOUT_S: Final = 2.0

Ballot = peer_pb2.Ballot
BallotRequest = peer_pb2.BallotRequest


class Tally:
    """The latest ballot of each member."""

    def __init__(self) -> None:
        self.ballots: dict[int, Ballot] = {}
        self._corrupt: set[int] = set()
        """Members whose checksums failed. They are remembered, because they stop right after they have said so."""

    def update(self, ballots: Mapping[int, Ballot]) -> None:
        """Earlier ballots are dropped: a member that no longer responds may be replacing its store."""
        self.ballots = dict(ballots)
        for member_id, ballot in ballots.items():
            if ballot.checksums == Ballot.FAILED:
                self._corrupt.add(member_id)
            elif ballot.checksums == Ballot.INTACT:
                self._corrupt.discard(member_id)

    def hashes(self, members: Iterable[int]) -> dict[int, int]:
        """The hashes of those of `members` that have one, unless their checksums failed."""
        ballots = ((each, self.ballots.get(each)) for each in members if each not in self._corrupt)
        return {each: ballot.hash for each, ballot in ballots if ballot is not None and ballot.status == Ballot.KNOWN}

    def votes(self, voters: Collection[int]) -> dict[int, int]:
        """The hashes of the voters whose checksums are intact."""
        hashes = self.hashes(voters)
        return {each: hashes[each] for each in hashes if self.ballots[each].checksums == Ballot.INTACT}

    def winner(self, voters: Collection[int]) -> int | None:
        """The hash that has a majority of the votes."""
        return self._majority(self.votes(voters), voters)

    def favorite(self, voters: Collection[int]) -> int | None:
        """The hash that wins unless more checksums fail."""
        return self._majority(self.hashes(voters), voters)

    def is_waiting(self, voters: Collection[int]) -> bool:
        """Whether a voter is still hashing or verifying its store."""
        ballots = (self.ballots[each] for each in voters if each in self.ballots)
        return any(
            each.status == Ballot.HASHING or (each.status == Ballot.KNOWN and each.checksums == Ballot.UNVERIFIED)
            for each in ballots
        )

    def _majority(self, hashes: Mapping[int, int], voters: Collection[int]) -> int | None:
        half = sum(each not in self._corrupt for each in voters) // 2
        return next((each for each, count in Counter(hashes.values()).items() if count > half), None)


async def poll(links: Iterable[Link], request: BallotRequest) -> dict[int, Ballot]:
    """The ballots of the peers that respond."""
    peers = list(links)
    ballots = await asyncio.gather(*(_fetch_ballot(each, request) for each in peers))
    return {peer.peer_id: ballot for peer, ballot in zip(peers, ballots, strict=True) if ballot is not None}


async def _fetch_ballot(link: Link, request: BallotRequest) -> Ballot | None:
    try:
        return Ballot.FromString(await link.request(BALLOT, request.SerializeToString(), REQUEST_TIMEOUT_S))
    except (RpcError, DecodeError):
        return None


async def report_diverged(links: Iterable[Link], member_id: int, index: int) -> None:
    """Tell these peers that `member_id` has diverged. See `Divergence.on_report`."""
    request = peer_pb2.DivergedRequest(member_id=member_id, index=index).SerializeToString()
    await asyncio.gather(
        *(link.request(DIVERGED, request, REQUEST_TIMEOUT_S) for link in links), return_exceptions=True
    )


async def fetch_state_hashes(link: Link, first: int = 0, last: int = 0) -> peer_pb2.StateHashesResponse | None:
    """The peer's `RecentHashes.between`, and its lineage. None if it does not respond."""
    request = peer_pb2.StateHashesRequest(first=first, last=last).SerializeToString()
    try:
        return peer_pb2.StateHashesResponse.FromString(await link.request(STATE_HASHES, request, REQUEST_TIMEOUT_S))
    except (RpcError, DecodeError):
        return None
