"""Each fact that decides whether a salvage takes a value from another store."""

import pytest

from raftkv.state.mvcc.codec import KeyState
from raftkv.state.salvage.merge import Decision, Facts, decide

SKIP, TAKE, UNCONFIRMED = Decision.SKIP, Decision.TAKE, Decision.TAKE_UNCONFIRMED


def written(revision, value=b"value"):
    return KeyState(b"key", 2, revision, 2, value, 0)


def deleted(revision):
    return KeyState(b"key", 0, revision, 0, b"", 0)


EXAMPLE = Facts(
    ours=written(9, b""),
    theirs=written(9),
    is_lost=True,
    is_lease_revoked=False,
    lost_revision=9,
    exact_revision=20,
    gap_revision=0,
    is_donor_complete=False,
)
"""The one in the docstring of `decide`."""
NOT_LOST = {"is_lost": False, "lost_revision": 0}
UNKNOWN = {**NOT_LOST, "ours": None}
DOUBTED = {"lost_revision": 0, "ours": written(12, b"other")}

CASES = {
    "the very write that is lost": ({}, TAKE),
    "an earlier write": ({"theirs": written(5)}, SKIP),
    "an earlier write of a complete donor": ({"theirs": written(5), "is_donor_complete": True}, SKIP),
    "an earlier write, the last exact one": ({"theirs": written(5), "exact_revision": 5}, SKIP),
    "a write that may only seem earlier": ({"theirs": written(5), "exact_revision": 4}, UNCONFIRMED),
    "a write that may only seem the same": ({"exact_revision": 8}, UNCONFIRMED),
    "the lost write, before a gap": ({"gap_revision": 15}, TAKE),
    "the lost write, under a doubted one": ({"ours": written(12)}, TAKE),
    "a later write": ({"theirs": written(12)}, UNCONFIRMED),
    "a later write of a complete donor": ({"theirs": written(12), "is_donor_complete": True}, TAKE),
    "a lost key of a revoked lease": ({"is_lease_revoked": True}, SKIP),
    "an unknown key": (UNKNOWN, UNCONFIRMED),
    "an unknown key, before a gap": ({**UNKNOWN, "gap_revision": 15}, UNCONFIRMED),
    "an unknown key of a complete donor": ({**UNKNOWN, "is_donor_complete": True}, TAKE),
    "an unknown key of a revoked lease": ({**UNKNOWN, "is_lease_revoked": True}, SKIP),
    "ours is intact and older": ({**NOT_LOST, "ours": written(5, b"other")}, UNCONFIRMED),
    "ours is intact, older and equal": ({**NOT_LOST, "ours": written(5)}, SKIP),
    "ours is intact and as old": ({**NOT_LOST, "ours": written(9, b"other")}, SKIP),
    "ours is intact and newer": ({**NOT_LOST, "ours": written(12, b"other"), "exact_revision": 4}, SKIP),
    "ours was deleted earlier": ({**NOT_LOST, "ours": deleted(5), "gap_revision": 15}, UNCONFIRMED),
    "ours was deleted in their gap": ({**NOT_LOST, "ours": deleted(12), "gap_revision": 9}, SKIP),
    "ours is deleted, and they missed nothing": ({**NOT_LOST, "ours": deleted(12)}, UNCONFIRMED),
    "ours is doubted, and theirs precedes a gap": ({**DOUBTED, "gap_revision": 9}, SKIP),
    "ours is doubted, and theirs follows the gaps": ({**DOUBTED, "gap_revision": 8}, UNCONFIRMED),
}


@pytest.mark.parametrize(("changes", "decision"), CASES.values(), ids=CASES)
def test_decision(changes, decision) -> None:
    assert decide(EXAMPLE._replace(**changes)) is decision
