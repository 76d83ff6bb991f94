"""Each fact that keeps a member from adopting its own store."""

from __future__ import annotations

from typing import Any, Final

import pytest

from raftkv.server.errors import Cause
from raftkv.server.repair.salvage_decision import Decision, Facts, decide

NONE: Final = frozenset[int]()
READY: Final = Facts(
    own_id=1,
    cause=Cause.DAMAGED,
    has_peers=True,
    has_records=True,
    stored_voters=frozenset({1, 2, 3}),
    donors=frozenset({2}),
    stranded=NONE,
    are_donors_stuck=True,
    has_promises=True,
    is_whole=True,
)
"""Member 2 is being repaired too, and member 3 is down."""
ALONE: Final = {"has_peers": False, "stored_voters": {1}, "donors": NONE}
TWO: Final = {"stored_voters": {1, 2}, "donors": NONE}
GAPS: Final = {"is_whole": False}

CASES: Final[list[tuple[dict[str, Any], Decision]]] = [
    ({}, Decision.SALVAGE),
    (ALONE, Decision.SALVAGE),
    ({"cause": Cause.DIVERGED}, Decision.DIVERGED),
    ({"cause": Cause.DIVERGED, **ALONE}, Decision.DIVERGED),
    ({"cause": Cause.UNKNOWN}, Decision.MAY_HAVE_DIVERGED),
    ({"cause": Cause.UNKNOWN, **ALONE}, Decision.SALVAGE),
    ({"has_records": False}, Decision.NO_RECORDS),
    ({"donors": NONE}, Decision.AWAIT_SNAPSHOT),
    ({"donors": NONE, "stranded": {2, 3}}, Decision.AWAIT_SNAPSHOT),
    ({"donors": NONE, "stored_voters": NONE}, Decision.AWAIT_SNAPSHOT),
    ({"stored_voters": NONE}, Decision.SALVAGE),
    (TWO, Decision.AWAIT_SNAPSHOT),
    ({**TWO, "stranded": {2}}, Decision.SALVAGE),
    ({"stored_voters": {1}, "donors": NONE}, Decision.SALVAGE),
    ({"has_promises": None}, Decision.READ_WAL),
    ({"has_promises": False}, Decision.PROMISES_LOST),
    ({"has_promises": False, **ALONE}, Decision.SALVAGE),
    ({"is_whole": None}, Decision.FETCH),
    ({"is_whole": None, "is_donor_silent": True}, Decision.DONOR_SILENT),
    ({"are_donors_stuck": False, "is_in_grace": True}, Decision.SALVAGE),
    ({"stored_voters": {1, 2, 3, 4, 5}}, Decision.SALVAGE),
    (GAPS, Decision.SALVAGE),
    ({**GAPS, "stored_voters": {1, 2, 3, 4, 5}}, Decision.AWAIT_SNAPSHOT),
    ({**GAPS, "stored_voters": {1, 2, 3, 4}}, Decision.AWAIT_SNAPSHOT),
    ({**GAPS, "is_in_grace": True}, Decision.AWAIT_ABSENT),
    ({**GAPS, "is_in_grace": True, "donors": {2, 3}}, Decision.SALVAGE),
    ({**GAPS, "is_in_grace": True, "donors": {2, 3}, "stranded": {9}}, Decision.AWAIT_ABSENT),
    ({**GAPS, "is_in_grace": True, **ALONE}, Decision.SALVAGE),
    ({**GAPS, "are_donors_stuck": False}, Decision.AWAIT_DONORS),
    ({"has_failed": True}, Decision.NO_NEW_RECORDS),
]


@pytest.mark.parametrize(("changes", "decision"), CASES)
def test_decision(changes: dict[str, Any], decision: Decision) -> None:
    assert decide(READY._replace(**changes)) is decision


def test_every_decision_has_a_case() -> None:
    assert {decision for _, decision in CASES} == set(Decision)
