"""How a cluster is: in a sentence, and in JSON with everything that is known."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from raftkv.observability.health.findings import Finding, Level
from raftkv.observability.health.readings import (
    certificate_end_s,
    entries_behind,
    has_full_disk,
    is_up,
    quota_bytes,
    round_trip_s,
    sync_p99_s,
    version_of,
)

if TYPE_CHECKING:
    from raftkv.observability.health.view import Seen, View

_VERDICTS: Final = {
    Level.DOWN: "The cluster takes no writes.",
    Level.ATTENTION: "The cluster works, but needs attention.",
    Level.HEALTHY: "The cluster is healthy.",
}
LEVEL_NAMES: Final = {Level.DOWN: "down", Level.ATTENTION: "attention", Level.HEALTHY: "healthy"}


def level_of(found: Sequence[Finding]) -> Level:
    return min((each.level for each in found), default=Level.HEALTHY)


def verdict(view: View, found: Sequence[Finding]) -> str:
    return f"{_VERDICTS[level_of(found)]} {_summary(view)}"


def _summary(view: View) -> str:
    voters = view.voters
    up = sum(map(is_up, voters))
    leader = next((each.name for each in view.members if view.leader_id == each.member.ID), "")
    led = f" {leader} leads." if leader else ""
    if len(voters) == 1:
        return f"It has a single member: if that stops, everything stops.{led}"
    spare = sum(map(_takes_part, voters)) - view.quorum if leader else -1
    may_fail = f" {spare} more may fail." if spare > 0 else " No other one may fail now." if spare == 0 else ""
    return f"{up} of {len(voters)} members are up.{led}{may_fail}"


def _takes_part(seen: Seen) -> bool:
    """A member that is cut off or has a full disk is up, but acknowledges no write."""
    return seen.is_connected if seen.answer is None else bool(seen.answer.status.leader) and not has_full_disk(seen)


def state_of(view: View, seen: Seen) -> str:
    if not seen.member.name:
        return "not started"
    if seen.answer is None:
        return "unreachable" if seen.is_connected else "down"
    if view.leader_id == seen.member.ID:
        return "leader"
    return "learner" if seen.member.isLearner else "follower" if seen.answer.status.leader else "no leader"


def as_json(view: View, found: Sequence[Finding]) -> dict[str, Any]:
    """Sizes in bytes, times in seconds. null: unknown."""
    return {
        "verdict": LEVEL_NAMES[level_of(found)],
        "text": verdict(view, found),
        "cluster_id": _hex(view.cluster_id),
        "leader": _hex(view.leader_id) if view.leader_id else None,
        "quorum": view.quorum,
        "alarms": [{"member": _hex(each.member_id), "alarm": each.kind} for each in view.alarms],
        "findings": [
            {
                "level": LEVEL_NAMES[each.level],
                "member": each.member or None,
                "text": each.text,
                "remedy": each.remedy,
                "command": each.command or None,
            }
            for each in found
        ],
        "members": [_json_member(view, each) for each in view.members],
    }


def _json_member(view: View, seen: Seen) -> dict[str, Any]:
    answer = seen.answer
    status = answer.status if answer is not None else None
    end_s = certificate_end_s(seen)
    return {
        "id": _hex(seen.member.ID),
        "name": seen.member.name,
        "state": state_of(view, seen),
        "is_learner": seen.member.isLearner,
        "endpoint": answer.endpoint if answer is not None else None,
        "error": seen.why if answer is None else None,
        "version": version_of(seen) if answer is not None else None,
        "revision": status.header.revision if status is not None else None,
        "term": status.raftTerm if status is not None else None,
        "entries_behind": entries_behind(view, seen),
        "store_bytes": status.dbSize if status is not None else None,
        "store_in_use_bytes": status.dbSizeInUse if status is not None else None,
        "quota_bytes": quota_bytes(answer) if answer is not None else None,
        "sync_p99_s": sync_p99_s(seen),
        "round_trip_s": round_trip_s(seen),
        "certificate_ends": None if end_s is None else datetime.fromtimestamp(end_s, UTC).isoformat(),
    }


def _hex(number: int) -> str:
    return f"{number:x}"
