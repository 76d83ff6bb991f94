"""Majorities: what more than half of the voters have, and who has won a vote.

An empty set of voters agrees to everything: its commit index is UNLIMITED and its vote is WON.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum

from .types import UNLIMITED, NodeId


class VoteResult(Enum):
    PENDING = "pending"
    LOST = "lost"
    WON = "won"


def majority_value(values: Iterable[int]) -> int:
    """The highest number that more than half of the voters have reached. values: one number per voter."""
    ordered = sorted(values)
    count = len(ordered)
    if not count:
        return UNLIMITED
    # The count // 2 + 1 largest numbers are a majority. All of them have reached the smallest one.
    return ordered[(count - 1) // 2]


def majority_vote(voters: tuple[NodeId, ...], votes: Mapping[NodeId, bool]) -> VoteResult:
    """The result so far. votes: the votes received, True for yes."""
    needed = len(voters) // 2 + 1
    if not voters:
        return VoteResult.WON
    yes = no = 0
    for voter in voters:
        vote = votes.get(voter)
        if vote is True:
            yes += 1
        elif vote is False:
            no += 1
    if yes >= needed:
        return VoteResult.WON
    if len(voters) - no < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
