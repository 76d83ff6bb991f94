"""Bugs in finding, containing, repairing and reporting corruption.

Corrupt bytes can fail a run in many ways, so each of these bugs names the check that has to catch it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from raftkv.api.errors import DISK_STALLED
from raftkv.api.open_streams import OpenStreams
from raftkv.raft.types import NOBODY, HardState
from raftkv.server.errors import Cause
from raftkv.server.maintenance import scrubber
from raftkv.server.repair import rebuild, salvage
from raftkv.server.repair.startup import Startup
from raftkv.storage.backend import checked_table, checksums
from raftkv.storage.backend.checksums import Mismatch
from raftkv.storage.backend.scrub import Scrub
from raftkv.storage.backend.snapshot.received import ReceivedSnapshot
from tests.sim.bugs import Replacement, bug

_WRONG_RESPONSE: Final = "InvariantViolation: (register: |append: |watch: |after entry .* differs)"
_NOT_NOTICED: Final = "has not noticed that its store is corrupt"
_ENTRY_LOST: Final = "has lost entry .* that it acknowledged"


@bug(
    "the checksum of an event is not verified when it is read",
    workloads="register",
    corruption="running: value",
    symptom=_WRONG_RESPONSE,
)
def checksum_not_verified() -> Iterator[Replacement]:
    yield checked_table, "is_intact_event", lambda _crc, _raw: True


@bug(
    "records are not linked, so a corrupt key reads as deleted",
    workloads="register",
    corruption="running: key",
    symptom=_WRONG_RESPONSE,
)
def link_not_verified() -> Iterator[Replacement]:
    for module in (checked_table, checksums):
        yield module, "link", lambda _before, _key: 0


@bug("the scrubber verifies only the tables of keys", corruption="running: members", symptom=_NOT_NOTICED)
def scrubber_skips_tables() -> Iterator[Replacement]:
    yield scrubber, "Scrub", lambda backend: Scrub(backend, ("current", "current_ext", "events", "history"))


@bug(
    "the scrubber does not compare a table with its digest",
    workloads="register",
    corruption="running: history",
    symptom=f"{_NOT_NOTICED}: table history",
)
def digest_not_verified() -> Iterator[Replacement]:
    verify = Scrub._verify

    def without_digest(scrub: Scrub, *arguments: Any) -> int:
        try:
            return verify(scrub, *arguments)
        except Mismatch as mismatch:
            if "digest" not in str(mismatch):
                raise
        del scrub._names[0]
        return 0

    yield Scrub, "_verify", without_digest


@bug(
    "a snapshot from a peer is installed without verifying its records",
    workloads="register",
    corruption="sending: members",
    symptom="has corrupt data although its disk has corrupted nothing",
)
def snapshot_not_verified() -> Iterator[Replacement]:
    check = ReceivedSnapshot._verify
    yield ReceivedSnapshot, "_verify", lambda received, _is_verified: check(received, True)


@bug("a member whose WAL was repaired may vote again in its term", corruption="stopped: WAL", symptom="forgot its vote")
def repair_forgets_vote() -> Iterator[Replacement]:
    yield rebuild, "HardState", lambda term, _vote, commit: HardState(term, NOBODY, commit)


@bug(
    "a WAL is repaired from a peer that has not applied the leader's last entry",
    workloads="register",
    faults="stall_disk",
    corruption="stopped: WAL",
    symptom=_ENTRY_LOST,
)
def repair_ignores_last_index() -> Iterator[Replacement]:
    fetch = rebuild.Rebuild._fetch_when_applied
    yield rebuild.Rebuild, "_fetch_when_applied", lambda self, source, _index: fetch(self, source, 1)
    yield _slowest_source_first()


@bug(
    "the repair of a store drops the entries after the snapshot",
    workloads="register",
    faults="stall_disk",
    corruption="stopped: record",
    symptom=_ENTRY_LOST,
)
def repair_drops_log() -> Iterator[Replacement]:
    must_restart = rebuild.must_restart
    yield rebuild, "must_restart", lambda contents, snapshot: must_restart(contents, snapshot) or True
    yield _slowest_source_first()


def _slowest_source_first() -> Replacement:
    """Any order is correct. With this one, a snapshot is often behind the member's log."""
    find = Startup._find_sources

    async def find_reversed(*arguments: Any) -> dict[str, int]:
        return dict(reversed((await find(*arguments)).items()))

    return Startup, "_find_sources", find_reversed


@bug(
    "a member whose disk is stalled keeps its watches open",
    workloads="watch",
    faults="stall_disk",
    symptom="still serves a watch",
)
def stalled_member_keeps_watches() -> Iterator[Replacement]:
    end = OpenStreams.end

    def unless_stalled(streams: OpenStreams, status: Any, *methods: Any) -> None:
        if status is not DISK_STALLED:
            end(streams, status, *methods)

    yield OpenStreams, "end", unless_stalled


@bug("a repair is not recorded, so no metric shows it", corruption="stopped: record", symptom="does not report")
def repair_not_recorded() -> Iterator[Replacement]:
    yield rebuild, "add_to_history", lambda _data_dir, _repair: None


@bug("a member salvages its WAL although its last vote is corrupt", corruption="all: vote", symptom="forgot its vote")
def salvage_forgets_vote() -> Iterator[Replacement]:
    has_promises = salvage._has_promises
    yield salvage, "_has_promises", lambda wal, gaps: has_promises(replace(wal, is_hard_state_lost=False), gaps)


@bug(
    "a member that salvages its store applies uncommitted entries",
    workloads="register",
    corruption="all: uncommitted",
    symptom="after entry .* differs|applied entry .* of term",
)
def salvage_applies_uncommitted() -> Iterator[Replacement]:
    committed_log = salvage._committed_log
    yield salvage, "_committed_log", lambda wal, applied, **_: committed_log(wal, applied, is_only_voter=True)


@bug("a member that has diverged salvages its own store", corruption="all: diverged", symptom="store that had diverged")
def salvage_trusts_diverged_store() -> Iterator[Replacement]:
    yield salvage.SelfSalvage, "_cause", lambda _salvage, _kind: Cause.DAMAGED
