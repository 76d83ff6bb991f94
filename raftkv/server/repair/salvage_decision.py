"""Decides whether a member may replace its store with the records that it can salvage. It does no I/O."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from raftkv.server.errors import Cause


class Decision(Enum):
    """The next step of an attempt, or the reason why it ends. The values are for the logs."""

    READ_WAL = "its WAL has not been read yet"
    FETCH = "its peers have not been asked for records yet"
    SALVAGE = "no peer can do better"

    DIVERGED = "its data differs from that of the cluster"
    MAY_HAVE_DIVERGED = "the cause of the corruption was not recorded, so its data may differ from that of the cluster"
    NO_RECORDS = "no record of the store can be verified"
    PROMISES_LOST = "its last vote or its last entries are corrupt"

    AWAIT_SNAPSHOT = "a member that does not respond may have an intact store"
    DONOR_SILENT = "a peer has stopped sending records, and may be about to serve a snapshot"
    AWAIT_ABSENT = "a member that is starting or catching up may have the missing records"
    AWAIT_DONORS = "a peer may still repair itself, and then has the missing records"
    NO_NEW_RECORDS = "no peer has sent new records since the last attempt"

    @property
    def is_final(self) -> bool:
        """Whether no records of peers can change it."""
        return self in (Decision.DIVERGED, Decision.MAY_HAVE_DIVERGED, Decision.NO_RECORDS, Decision.PROMISES_LOST)


class Facts(NamedTuple):
    """What a member knows during one attempt."""

    own_id: int
    cause: Cause
    """Of the corruption of the store."""
    has_peers: bool
    has_records: bool
    """Its store has checksums, and can be read."""
    stored_voters: frozenset[int]
    """Empty if that record is lost."""
    donors: frozenset[int]
    """The peers that are offline for a repair too, and respond."""
    stranded: frozenset[int]
    """The peers that are running, but need a leader before they can provide a snapshot."""
    are_donors_stuck: bool
    """None of them can repair itself without giving up history."""
    has_promises: bool | None = None
    """Its WAL has its last vote and all entries that it acknowledged. None until the WAL is read."""
    is_whole: bool | None = None
    """No record is missing. None until the donors were asked for them."""
    is_donor_silent: bool = False
    is_in_grace: bool = False
    """Members that are down have not had time to start yet."""
    has_failed: bool = False
    """A salvage of the same records has lost live data."""

    @property
    def voters(self) -> frozenset[int]:
        return self.stored_voters or self.donors | {self.own_id}

    @property
    def absent(self) -> frozenset[int]:
        return self.voters - self.donors - {self.own_id}

    @property
    def may_get_snapshot(self) -> bool:
        """Half of the voters elect no leader, but one of them that is down may return with an intact store."""
        excess = 2 * len(self.absent) - len(self.voters)
        return excess > 0 or (excess == 0 and not self.absent <= self.stranded)


def distrust(cause: Cause, *, has_peers: bool) -> Decision | None:
    """Returns why the checksums of a store do not prove its records right. Only peers can outvote a member."""
    if cause is Cause.DIVERGED:
        return Decision.DIVERGED
    return Decision.MAY_HAVE_DIVERGED if cause is Cause.UNKNOWN and has_peers else None


def decide(facts: Facts) -> Decision:
    """After READ_WAL and FETCH, call it again with the new facts."""
    if (distrusted := distrust(facts.cause, has_peers=facts.has_peers)) is not None:
        return distrusted
    if not facts.has_records:
        return Decision.NO_RECORDS
    if facts.has_peers and not facts.donors and (facts.may_get_snapshot or not facts.stored_voters):
        return Decision.AWAIT_SNAPSHOT
    if facts.has_promises is None:
        return Decision.READ_WAL
    if facts.has_peers and not facts.has_promises:
        return Decision.PROMISES_LOST
    if facts.is_donor_silent:
        return Decision.DONOR_SILENT
    if facts.is_whole is None:
        return Decision.FETCH
    if not facts.is_whole and (waiting := _why_keep_history(facts)) is not None:
        return waiting
    return Decision.NO_NEW_RECORDS if facts.has_failed else Decision.SALVAGE


def _why_keep_history(facts: Facts) -> Decision | None:
    """Returns why the missing records must not be given up yet."""
    if facts.has_peers and facts.may_get_snapshot:
        return Decision.AWAIT_SNAPSHOT
    if facts.has_peers and facts.is_in_grace and (facts.absent or facts.stranded):
        return Decision.AWAIT_ABSENT
    return None if facts.are_donors_stuck else Decision.AWAIT_DONORS
