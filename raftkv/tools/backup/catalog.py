"""The files in a target, and which of them restore a given point in time.

    20261221T160000Z-1f2e3d4c/                        a generation: one history, as a log without gaps
        base-<index>-<random>.db                      a base snapshot that includes the entries up to <index>
        base-<index>-<random>.json                    its manifest; written once the base has been read back
        log-<first index>-<last index>                Raft log entries
        term-<index>-<term>-<previous>-<request>      a mark: where a term or its first request is (terms.py)
        status-<number>.json                          up to when the backup is known to be complete; the highest counts

A new generation starts unless the cluster proves that its log continues the old one (position.py). So two generations
may hold different data at the same revisions; the command line calls each one a history. A point in time is restored
from an earlier base and the entries after it. Files may overlap: two services may write to one target, and small files
are merged into larger ones. No file is replaced, because a bucket may keep every version and limit their number.
Releases up to 0.4.0 did replace their only status file, `status.json`.

A later generation *continues* an earlier one if its cluster has applied all of that one's log, as after a mere gap. The
end of a generation that none is proven to continue is a *last state*: nothing else in the backup may have its data.

All files of a generation have the same encryption keys, unless release 0.3.0 changed them. A service with other keys
starts a *successor*, whose log begins where the earlier one ended. Up to the successor's first base, that log is a
*bridge*: it is applied to a base of the earlier generation.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.state.apply.lineage import TermStart
from raftkv.tools.backup import logfile
from raftkv.tools.backup.errors import BackupError, CorruptBackup, Deleted, TargetError
from raftkv.tools.backup.position import Position
from raftkv.tools.backup.targets.names import GENERATION, successor_suffix
from raftkv.tools.backup.terms import TRACED, is_prefix, merged

if TYPE_CHECKING:
    from raftkv.tools.backup.targets import Target

FORMAT: Final = 2
"""Format 1 stores no state hashes outside the contents, and one of its generations may mix two histories."""
_LOG: Final = re.compile(GENERATION + r"/log-(?P<first>\d{20})-(?P<last>\d{20})")
_BASE: Final = re.compile(GENERATION + r"/base-(?P<index>\d{20})-[0-9a-f]{8}\.(?P<kind>db|json)")
_MARK: Final = re.compile(GENERATION + r"/term-(\d{20})-(\d{1,19})-(\d{1,19})-(\d{1,10})")
_STATUS: Final = re.compile(GENERATION + r"/status(-(?P<number>\d{20}))?\.json")


class Base(NamedTuple):
    """The manifest of a base snapshot, with the fields of its JSON file."""

    format: int
    cluster_id: str
    last_index: int
    term: int
    revision: int
    time: int
    """When its newest revision was written, as Unix time; 0: unknown."""
    taken: int
    """When it was taken, by the clock of the service."""
    size_bytes: int
    sha256: str
    name: str
    """The name of the snapshot file."""
    state_hash: int = 0
    """After entry `last_index`. 0: unknown, in format 1."""
    origin: int = 0
    """The state hash at which its generation started. 0: unknown, in format 1."""
    encrypted_to: str = ""
    """Public keys, separated by spaces. Size and SHA-256 are then those of the encrypted file."""
    terms: tuple[TermStart, ...] | None = None
    """The last terms of its store. None: not recorded, up to release 0.7.0."""

    @property
    def manifest_name(self) -> str:
        return f"{self.name.removesuffix('.db')}.json"

    @property
    def recipients(self) -> tuple[str, ...]:
        return tuple(self.encrypted_to.split())

    @property
    def position(self) -> Position:
        return Position(self.last_index, self.term, self.state_hash)

    @property
    def made_s(self) -> int:
        """When it was taken. The clock of the service may have been behind."""
        return max(self.taken, self.time)


class LogName(NamedTuple):
    first: int
    last: int
    name: str


class Status(NamedTuple):
    confirmed: int = 0
    """The backup is complete up to this Unix time."""
    last_index: int = 0
    revision: int = 0
    verified: int = 0
    """When the service's last successful restore drill started."""


class Span(NamedTuple):
    """A part of a generation in which every point in time can be restored. A generation has several if files are
    missing."""

    bases: list[Base]
    revision: int
    """The newest revision."""
    complete_s: int
    """It is complete up to this time."""


class CorruptBase(NamedTuple):
    """A base snapshot that is unusable because its manifest cannot be read."""

    last_index: int
    name: str
    """The name of the manifest."""
    error: CorruptBackup


@dataclass
class Generation:
    name: str
    bases: list[Base] = field(default_factory=list)
    """Ascending by index."""
    logs: list[LogName] = field(default_factory=list)
    status: Status = field(default_factory=lambda: Status())
    stores: list[tuple[int, str]] = field(default_factory=list)
    """(index, name) of all snapshot files, including those without a manifest."""
    ends: list[Status] = field(default_factory=list)
    """From the last log file of each span, which may be newer than `status`. Set by `read_restorable`."""
    corrupt: list[CorruptBase] = field(default_factory=list)
    lost_later: CorruptBackup | None = None
    """Why a later generation cannot be restored. If set, the end of this generation is not the newest state."""
    bridge: list[LogName] = field(default_factory=list)
    """The log files of its successors, up to their first bases."""
    root: str = ""
    """The first generation of those that are linked as successors. They all record the same writes."""
    status_files: list[tuple[int, str]] = field(default_factory=list)
    """(number, name), ascending. The number of `status.json` is 0."""
    marks: list[TermStart] = field(default_factory=list)
    unfinished: list[Generation] = field(default_factory=list)
    """Its successors that have no base. Their log can be restored only from this generation."""
    continued_by: set[str] = field(default_factory=set)
    """The generations that are proven to continue it."""

    def __post_init__(self) -> None:
        self.root = self.root or self.name

    @property
    def cluster_id(self) -> str:
        """There must be a base."""
        return self.bases[-1].cluster_id

    @property
    def is_traced(self) -> bool:
        """Whether its terms were recorded. If not, it may have continuations that are not known."""
        return TRACED in self.marks or any(base.terms is not None for base in self.bases)

    def terms(self) -> list[TermStart]:
        tip, marks = self.tip, [mark for each in (self, *self.unfinished) for mark in each.marks]
        stored = [each for base in self.bases for each in base.terms or ()]
        return merged(each for each in stored + marks if each.first_index <= tip)

    def chain(self, index: int) -> list[LogName]:
        """The files that have the entries after `index`, in order, up to the first gap. The bridge needs another key,
        so it is used only where the generation's own files end."""
        own = _chain(self.logs, index)
        return own + _chain(self.bridge, own[-1].last if own else index)

    def reach(self, index: int) -> int:
        """The last entry that follows this one without a gap."""
        chain = self.chain(index)
        return chain[-1].last if chain else index

    def can_restore(self, index: int) -> bool:
        """Whether all files that lead to this entry are present."""
        stores = {name for _, name in self.stores}
        return any(base.name in stores and self.reach(base.last_index) >= index for base in self.bases)

    def spans(self) -> list[Span]:
        """Ascending by index."""
        stores = {name for _, name in self.stores}
        left = [base for base in self.bases if base.name in stores]
        found: list[Span] = []
        while left:
            first, last = left[0].last_index, self.reach(left[0].last_index)
            bases = [base for base in left if base.last_index <= last]
            known = [each for each in (self.status, *self.ends) if first <= each.last_index <= last]
            revision = max([bases[-1].revision, *(each.revision for each in known)])
            found.append(Span(bases, revision, max([bases[-1].made_s, *(each.confirmed for each in known)])))
            left = left[len(bases) :]
        return found

    @property
    def is_format_1(self) -> bool:
        """Then only a replay shows whether its files belong to one history."""
        return any(base.format == 1 for base in self.bases)

    @property
    def revision(self) -> int:
        """The newest revision that was written, even if an earlier file is missing now. There must be a base."""
        return max(self.bases[-1].revision, *(each.revision for each in (self.status, *self.ends)))

    @property
    def complete_s(self) -> int:
        """Like `revision`, but as a time."""
        return max(self.bases[-1].made_s, *(each.confirmed for each in (self.status, *self.ends)))

    def includes(self, revision: int | None, time_s: int | None) -> bool:
        """Whether this revision or this time lies within the generation."""
        if revision is not None:
            return self.bases[0].revision <= revision <= self.revision
        return time_s is not None and self.bases[0].made_s <= time_s <= self.complete_s

    @property
    def last_index(self) -> int:
        """The index of the last entry that was written, even if an earlier file is missing now."""
        read = [each.last for each in self.logs] + [each.last_index for each in self.corrupt]
        return max([self.status.last_index, *read])

    @property
    def end(self) -> int:
        """Like `last_index`, but a base counts too. There must be one."""
        return max(self.last_index, self.bases[-1].last_index)

    @property
    def tip(self) -> int:
        """Like `end`, but the log of an unfinished successor counts too."""
        return max([self.end, *(each.last_index for each in self.unfinished)])

    @property
    def has_gap(self) -> bool:
        """Whether log files are missing, so that some points in time cannot be restored. There must be a base."""
        return self.last_index > self.reach(self.bases[0].last_index)

    def has_time(self, time_s: int | None) -> bool:
        return time_s is not None and (self.bases[0].time or self.bases[0].taken) <= time_s <= self.complete_s

    def outlasts(self, later: Generation) -> bool:
        """Whether it continued in parallel with a generation that started later, and has more of the log or is of
        another cluster. If it had stopped before, the cluster was rolled back, and the later generation is the valid
        one."""
        is_parallel = self.complete_s > later.bases[0].taken and self.complete_s >= later.complete_s
        if self.cluster_id != later.cluster_id:
            return is_parallel
        return self.end > later.end and (is_parallel or self.root == later.root or self.name in later.continued_by)


def _chain(logs: Iterable[LogName], index: int) -> list[LogName]:
    found: list[LogName] = []
    furthest: LogName | None = None
    for each in sorted(logs):
        if furthest is not None and each.first > index + 1:
            found.append(furthest)
            index, furthest = furthest.last, None
        if each.first > index + 1:
            return found
        if each.last > (index if furthest is None else furthest.last):
            furthest = each
    return found if furthest is None else [*found, furthest]


def read_catalog(target: Target) -> list[Generation]:
    """All generations, the oldest first. Other files are ignored. Raises TargetError, and BackupError if a newer raftkv
    has written a part of it."""
    generations: dict[str, Generation] = {}
    manifests: list[tuple[Generation, int, str]] = []
    # Read before the files are listed: a running service writes first the log and then the status that counts it.
    names, statuses = _read_statuses(target)
    # A listing is not atomic. If the service merges files meanwhile, it may have neither the small files nor the
    # merged one. Then the small files are in the first listing.
    for name in sorted({*names, *target.names()}):
        match = _LOG.fullmatch(name) or _BASE.fullmatch(name) or _STATUS.fullmatch(name) or _MARK.fullmatch(name)
        if match is None:
            continue
        generation = generations.setdefault(match["generation"], Generation(match["generation"]))
        if match.re is _LOG:
            generation.logs.append(LogName(int(match["first"]), int(match["last"]), name))
        elif match.re is _STATUS:
            generation.status = statuses.get(generation.name, generation.status)
            generation.status_files.append((int(match["number"] or 0), name))
        elif match.re is _MARK:
            generation.marks += _terms_of([[int(each) for each in match.groups()[1:]]]) or ()
        elif match["kind"] == "db":
            generation.stores.append((int(match["index"]), name))
        else:
            manifests.append((generation, int(match["index"]), name))
    for generation, index, name in manifests:
        try:
            generation.bases.append(_base_of(_json_of(target, name), name))
        except CorruptBackup as error:  # the log may lead there from an earlier base
            generation.corrupt.append(CorruptBase(index, name, error))
        except Deleted:
            continue
    for generation in generations.values():
        generation.bases.sort(key=lambda base: (base.last_index, base.taken))
        generation.status_files.sort()
    found = [generations[name] for name in sorted(generations)]
    _link_successors(found)
    link_continuations(found)
    return found


def status_name(generation: str, number: int) -> str:
    return f"{generation}/status-{number:020}.json"


def _read_statuses(target: Target) -> tuple[list[str], dict[str, Status]]:
    """The names of all files, and the status of each generation. Raises TargetError."""
    while True:
        names = target.names()
        # `status.json` too: a release up to 0.4.0 may have been the last to write to the generation.
        newest = {(each["generation"], bool(each["number"])): each[0] for each in map(_STATUS.fullmatch, names) if each}
        statuses: dict[str, list[Status]] = {}
        try:
            for (generation, _), name in newest.items():
                with suppress(CorruptBackup):  # nothing is lost with it, and the service writes another
                    status = Status(**_numbers(_json_of(target, name), Status._fields))
                    statuses.setdefault(generation, []).append(status)
        except Deleted:
            continue  # there may be a newer one
        return names, {
            generation: max(found, key=lambda each: (each.last_index, each.confirmed))
            for generation, found in statuses.items()
        }


def _link_successors(generations: Iterable[Generation]) -> None:
    earlier: dict[str, Generation] = {}
    for each in generations:
        if (previous := earlier.get(each.name.partition("-")[2])) is not None:
            each.root = previous.root
            previous.bridge += [log for log in each.logs if not each.bases or log.first <= each.bases[0].last_index]
            if previous.bases and not each.bases:
                previous.unfinished.append(each)
        earlier[successor_suffix(each.name)] = each


def link_continuations(generations: Iterable[Generation]) -> None:
    """Set `continued_by`. Neither the order of the names nor a higher revision proves anything."""
    found = sorted(((each.tip, each.terms(), each) for each in generations if each.bases), key=lambda each: each[0])
    for tip, terms, each in reversed(found):
        for other_tip, other_terms, other in found:
            if other_tip < tip or other is each or other.name in each.continued_by:
                continue
            has_terms = terms and other_terms and each.is_traced and other.is_traced
            is_proven = is_prefix(terms, tip, other_terms, other_tip) if has_terms else each.root == other.root
            if is_proven and each.cluster_id == other.cluster_id:
                # A store has only its last terms, so a proof may lead through the generations in between.
                each.continued_by |= {other.name, *other.continued_by} - {each.name}


def last_states(generations: Sequence[Generation]) -> list[Generation]:
    """Those that no other continues. Of several with the same end, the last. `generations`: as from `restorable`."""
    return [
        each
        for at, each in enumerate(generations)
        if not any(
            other.name in each.continued_by and (other_at > at or each.name not in other.continued_by)
            for other_at, other in enumerate(generations)
        )
    ]


def read_restorable(target: Target) -> list[Generation]:
    """See `restorable`. Raises TargetError, BackupError, and CorruptBackup if corruption leaves nothing to restore."""
    generations = read_catalog(target)
    for generation in generations:
        generation.ends = [_end_of(target, generation, span.bases[0]) for span in generation.spans()]
    found = restorable(generations)
    corrupt = [each for generation in generations if not generation.bases for each in generation.corrupt]
    if corrupt and not found:
        raise corrupt[-1].error
    if corrupt and corrupt[-1].name > found[-1].name:
        found[-1].lost_later = corrupt[-1].error
    return found


def _end_of(target: Target, generation: Generation, base: Base) -> Status:
    """The newest revision in the log files after this base. Raises TargetError."""
    for log in reversed(generation.chain(base.last_index)):
        if log.last == generation.status.last_index:
            return generation.status
        try:
            summary = logfile.summary_of(get_listed(target, log.name), log.name)
        except (CorruptBackup, Deleted):
            continue  # `verify` reports a corrupt file. A service that has merged one has moved on anyway
        if summary.revision:
            return Status(summary.time, log.last, summary.revision)
    return Status()


def restorable(generations: Iterable[Generation]) -> list[Generation]:
    """The generations that have a complete base, ordered so that the last has the newest state. Two services may have
    started one each, so that is not always the one that started last."""
    found: list[Generation] = []
    for generation in generations:
        if generation.bases:
            at = len(found)
            while at and found[at - 1].outlasts(generation):
                at -= 1
            found.insert(at, generation)
    return found


def get_listed(target: Target, name: str) -> bytes:
    """A file from an earlier listing. Raises Deleted, and other TargetErrors."""
    try:
        return target.get(name)
    except TargetError as failure:
        if name in target.names():
            raise
        raise Deleted(failure.text, failure.hint) from failure


def _json_of(target: Target, name: str) -> dict[str, Any]:
    try:
        found = json.loads(get_listed(target, name))
    except ValueError as error:
        raise CorruptBackup(f"{name} is corrupt: it is not JSON") from error
    if not isinstance(found, dict):
        raise CorruptBackup(f"{name} is corrupt: it is not a JSON object")
    return found


def _numbers(found: dict[str, Any], names: Iterable[str]) -> dict[str, int]:
    return {name: found[name] for name in names if type(found.get(name)) is int}


def _base_of(found: dict[str, Any], name: str) -> Base:
    if type(found.get("format")) is int and not 1 <= found["format"] <= FORMAT:
        raise BackupError(f"{name} has format {found['format']}; this raftkv reads up to format {FORMAT}: upgrade it")
    expected = {"cluster_id": str, "sha256": str, "name": str, "encrypted_to": str}
    defaults = Base._field_defaults if found.get("format") == 1 else {}
    fields: dict[str, Any] = defaults | found | {"name": f"{name.removesuffix('.json')}.db"}
    for each in Base._fields:
        if each != "terms" and type(fields.get(each)) is not expected.get(each, int):
            raise CorruptBackup(f"{name} is corrupt: it has no {each}")
    fields["terms"] = _terms_of(found.get("terms"))
    return Base(**{each: fields[each] for each in Base._fields})


def _terms_of(found: Any) -> tuple[TermStart, ...] | None:
    """None unless they are well-formed. A restore does not depend on them."""
    try:
        terms = tuple(TermStart(*each) for each in found)
    except TypeError:
        return None
    numbers = (pair for each in terms for pair in zip(each, (64, 64, 64, 32), strict=True))
    return terms if all(type(number) is int and 0 <= number < 1 << bits for number, bits in numbers) else None


# --- what a restore needs ---------------------------------------------------------------------------------------------


class Plan(NamedTuple):
    generation: Generation
    base: Base
    gap_before: Base | None
    """The next base. If the log ends before the restore point, the entries up to this base are missing."""


def plan(generations: Sequence[Generation], *, revision: int | None = None, time_s: int | None = None) -> Plan | None:
    """For this revision or this time; without either, for the newest state. `generations`: as from `restorable`.
    None if the backup starts later."""
    later: Base | None = None
    for at, generation in reversed(list(enumerate(generations))):
        is_earlier = time_s is not None and time_s < generation.bases[0].taken
        went_back = at > 0 and generation.name not in generations[at - 1].continued_by
        if is_earlier and (went_back or any(each.has_time(time_s) for each in generations[:at])):
            # If the cluster was rolled back in between, this generation lacks the writes up to that time.
            later = generation.bases[0]
            continue
        for base in reversed(generation.bases):
            if revision is not None:
                is_before = base.revision <= revision
            else:
                is_before = time_s is None or (base.time or base.taken) <= time_s
            if is_before:
                return Plan(generation, base, later)
            later = base
    return None
