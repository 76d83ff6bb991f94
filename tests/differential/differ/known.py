"""The table of expected differences: intentional ones, and those of older etcd releases.

Each row is as narrow as possible: it checks the operation, the path and both values. A difference that matches no row
is a bug in one of the two servers.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from tests.differential.differ import known_matches as matches
from tests.differential.differ.client import ScriptState
from tests.differential.differ.compare import Difference, Finding
from tests.differential.differ.ops import Op

Version = tuple[int, ...]
Matches = Callable[[Finding, Difference], bool]


@dataclass(frozen=True, slots=True)
class Known:
    """One row. `before` limits it to older etcd releases. `diverges` says whether the stores differ afterwards."""

    name: str
    rule: str
    reason: str
    matches: Matches
    before: Version | None = None
    diverges: Callable[[Finding], bool] | None = None

    def applies(self, etcd: Version) -> bool:
        return self.before is None or etcd < self.before


@dataclass(frozen=True, slots=True)
class Avoided:
    """An operation that is skipped, because it would crash such an etcd or make the stores diverge."""

    name: str
    rule: str
    reason: str
    matches: Callable[[Op, ScriptState], bool]
    before: Version | None = None
    clusters_only: bool = False


def avoided(op: Op, etcd: Version, state: ScriptState, members: int = 1) -> str | None:
    """The name of the row that excludes this operation, or None if it can run."""
    for row in AVOIDED:
        applies = (row.before is None or etcd < row.before) and (members > 1 or not row.clusters_only)
        if applies and row.matches(op, state):
            return row.name
    return None


@dataclass(frozen=True, slots=True)
class Verdict:
    rows: list[str]
    """The names of the rows that matched."""
    unexplained: list[Difference]
    diverges: bool


def explain(finding: Finding, etcd: Version) -> Verdict:
    """Split a finding's differences into known and unexplained ones."""
    rows: list[Known] = []
    unexplained = []
    for difference in finding.differences:
        row = next((row for row in TABLE if row.applies(etcd) and row.matches(finding, difference)), None)
        if row is None:
            unexplained.append(difference)
        else:
            rows.append(row)
    return Verdict(
        list(dict.fromkeys(row.name for row in rows)),
        unexplained,
        any(row.diverges is not None and row.diverges(finding) for row in rows),
    )


TABLE: Final = (
    Known("status-fields", "16", "Status has fewer fields", matches.newer_status_field, before=(3, 6)),
    Known(
        "keys-only-lease",
        "RNG-09",
        "a Range with keys_only also returns the leases of the keys",
        matches.lease_of_a_bare_key,
        before=(3, 7),
    ),
    Known(
        "alarm-blank",
        "MT-02",
        "alarm lines in Status.errors end with a space",
        matches.alarm_blank,
        before=(3, 7),
    ),
    Known(
        "auth-status-for-root",
        "AU-12",
        "AuthStatus requires the root role",
        matches.status_for_root,
        before=(3, 7),
    ),
    Known("hash-revision", "MT-24", "HashKV does not return hash_revision", matches.newer_hash_field, before=(3, 6)),
    Known(
        "check-order-in-txn",
        "TXN-42",
        "a transaction with several errors is rejected for its puts first, not for its first error",
        matches.other_check_first,
        before=(3, 6),
    ),
    Known(
        "nested-puts-cost-nothing",
        "AL-21",
        "under NOSPACE, puts in nested transactions are accepted",
        matches.nested_puts_under_nospace,
        before=(3, 6),
        diverges=matches.etcd_wrote,
    ),
    Known(
        "permissions-in-txn",
        "TXN-64",
        "nested transactions, prev_kv and leases in a transaction need no permission",
        matches.permissions_in_txn,
        before=(3, 6),
        diverges=matches.etcd_wrote,
    ),
    Known(
        "lock-error-codes",
        "8",
        "Lock and Election errors have the status code that matches their message; etcd sends UNKNOWN",
        matches.natural_code,
    ),
    Known(
        "not-enough-started",
        "G-58",
        "`not enough started members` has the documented code FAILED_PRECONDITION; etcd sends UNKNOWN",
        matches.not_enough_started,
    ),
    Known(
        "promotion-by-a-follower",
        "CL-44",
        "a follower retries MemberPromote until the timeout when the learner cannot be promoted yet",
        matches.promotion_by_a_follower,
        before=(3, 6),
    ),
    Known(
        "lost-member-change",
        "CL-51",
        "a membership change right after another one succeeds; etcd loses one in twelve, and the call times out",
        matches.lost_member_change,
        diverges=matches.always,
    ),
    Known(
        "permissions-on-empty-range",
        "AU-70",
        "permission checks on an empty key range are consistent; in etcd they depend on how permissions are stored",
        matches.permissions_on_empty_range,
        diverges=matches.raftkv_wrote,
    ),
    Known(
        "watch-without-end",
        "AU-71",
        "an open-ended watch needs permission only for its first key",
        matches.watch_without_end,
        before=(3, 6),
        diverges=matches.always,
    ),
    Known(
        "granted-twice",
        "AU-32",
        "a role holds each permission once; etcd may keep it twice if another one has the same key and a different end",
        matches.granted_twice,
    ),
    Known(
        "stored-root-role",
        "AU-34",
        "a stored role named root is shown without permissions",
        matches.stored_root_role,
        before=(3, 6),
    ),
    Known(
        "rejected-watch",
        "W-23",
        "a watch without permission is rejected with the id that the client requested, and always with the same reason",
        matches.rejected_watch,
        before=(3, 6),
    ),
    Known(
        "downgrade-cancel",
        "MT-56",
        "cancelling a downgrade when there is none is an error",
        matches.nothing_to_cancel,
        before=(3, 6),
    ),
    Known(
        "hash-at-the-compacted",
        "MT-20",
        "HashKV rejects the compacted revision itself",
        matches.hash_at_the_compacted,
        before=(3, 6),
    ),
    Known(
        "sort-option",
        "RNG-01",
        "unknown sort orders and targets are accepted",
        matches.unknown_sort,
        before=(3, 6),
    ),
    Known(
        "negative-watch-id",
        "W-07",
        "a negative watch id is rejected like a duplicate one; etcd accepts it",
        matches.negative_watch_id,
    ),
    Known(
        "hash-of-a-compaction",
        "MT-20",
        "HashKV hashes the requested revision; at compacted revisions, and for 0, etcd may return an older hash",
        matches.hash_of_a_compaction,
    ),
    Known(
        "hash-without-living-keys",
        "MT-21",
        "the hash stays the same when a revision without live keys is compacted; etcd's changes",
        matches.hash_without_live_keys,
    ),
    Known(
        "late-storage-version",
        "MT-02",
        "Status reports the storage version immediately; etcd reports 3.5 for its first seconds",
        matches.late_storage_version,
    ),
    Known(
        "empty-range-end",
        "KV-21",
        "an explicitly encoded empty range_end means a single key; etcd treats it as an open-ended range",
        matches.empty_range_end,
    ),
    Known(
        "negative-range-in-txn",
        "TXN-45",
        "a negative revision in a transaction means the current one, as in a plain Range",
        matches.negative_revision_in_txn,
        diverges=matches.raftkv_wrote,
    ),
)


# --- events that older releases lose ----------------------------------------------------------------------------------

TOMBSTONES_KEPT: Final = (3, 5, 16)
"""Since this release, etcd keeps a tombstone at the compacted revision itself (CMP-07)."""
TOMBSTONE_ROW: Final = Known(
    "lost-tombstone",
    "CMP-07",
    "a watch from the compacted revision misses a delete made in that revision",
    lambda _finding, _difference: False,
    before=TOMBSTONES_KEPT,
)
"""Applied to events before they are compared, by `without_lost_tombstones`."""


def without_lost_tombstones(etcd: list[Any], raftkv: list[Any], compacted: int, version: Version) -> list[Any]:
    """raftkv's events without the deletes at the compacted revision that an old etcd has dropped (CMP-07)."""
    if version >= TOMBSTONES_KEPT or len(etcd) >= len(raftkv):
        return raftkv
    return [event for event in raftkv if not (event.type == 1 and event.kv.mod_revision == compacted)]


# --- operations that are skipped or modified --------------------------------------------------------------------------

TOKENS_IGNORED: Final = (3, 6)
"""Since this release, tokens are ignored while authentication is disabled (AU-13)."""
TOKEN_ROW: Final = Avoided(
    "token-while-off",
    "AU-13",
    "unknown tokens are rejected while authentication is disabled",
    lambda _op, _state: False,
    before=TOKENS_IGNORED,
)
"""Applied by the runner, which drops the token but still makes the call."""

NEWLY_GUARDED: Final = frozenset(
    {
        "KV.Compact", "Lease.LeaseGrant", "Lease.LeaseRevoke", "Lease.LeaseTimeToLive", "Lease.LeaseLeases",
        "Cluster.MemberList", "Maintenance.Alarm", "Maintenance.Status", "Maintenance.Hash", "Maintenance.HashKV",
        "Maintenance.Defragment", "Maintenance.MoveLeader", "Maintenance.Downgrade",
    }
)  # fmt: skip
"""Calls for which etcd before 3.6 checks fewer permissions, or checks them later."""
GUARDED: Final = (3, 6)
GUARD_ROW: Final = Avoided(
    "calls-open-to-all",
    "AU-73",
    "compaction, leases, member list and maintenance calls need fewer permissions, or none",
    lambda _op, _state: False,
    before=GUARDED,
)
"""Applied by the runner while authentication is on."""

AVOIDED: Final = (
    TOKEN_ROW,
    GUARD_ROW,
    Avoided(
        "grant-of-nothing",
        "AU-32",
        "permissions on empty key ranges can be granted",
        matches.grants_empty_interval,
        before=(3, 6),
    ),
    Avoided(
        "open-ended-delete",
        "TXN-22",
        "a transaction with an open-ended delete followed by a put with ignore_value is rejected; etcd crashes",
        matches.open_ended_delete_with_keeping_put,
    ),
    Avoided(
        "hashed-password",
        "AU-20",
        "UserAdd takes hashedPassword; etcd ignores it, and the user has an empty password",
        matches.adds_hashed_password,
    ),
    Avoided(
        "permissions-under-alarm",
        "AU-73",
        "while an alarm is raised, writes need no permission",
        matches.alarm_with_auth,
        before=(3, 6),
    ),
    Avoided(
        "txn-with-unreadable-range",
        "TXN-47",
        "a transaction that writes and reads a compacted revision is rejected by one member and applied by the others",
        matches.writes_and_reads_unavailable_revision,
        before=(3, 6),
        clusters_only=True,
    ),
    Avoided("alarm-action", "AL-01", "an unknown alarm action is rejected; etcd crashes", matches.unknown_alarm_action),
    Avoided(
        "sort-target",
        "RNG-01",
        "an unknown sort target crashes the member",
        matches.unknown_target,
        before=(3, 6),
    ),
    Avoided(
        "sort-in-txn",
        "RNG-01",
        "a transaction with an unknown sort option is committed, or crashes the member",
        matches.unknown_sort_in_txn,
        before=(3, 6),
    ),
    Avoided(
        "watch-below-zero",
        "W-22",
        "a watch from a negative revision is created and consumes an id",
        matches.starts_below_zero,
        before=(3, 6),
    ),
)
