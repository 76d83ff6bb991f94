"""Builds a snapshot at any revision or time, by applying log entries to a base snapshot as a member would.

After each chunk of the log, the state hash must match the one that the member had. So a restore either reproduces the
members' state or fails.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.pb import peer_pb2
from raftkv.raft.codec.records import WireError, decode_entries
from raftkv.raft.types import Entry, EntryType
from raftkv.state.apply.batch import Kind, count_requests, decode_batch, encode_batch
from raftkv.state.apply.offline import apply_offline, commit_offline, leave_history, load_applier, reclaim
from raftkv.state.mvcc import times
from raftkv.state.mvcc.store import Store
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.snapshot.snapshot_file import open_snapshot
from raftkv.storage.encryption import NO_IDENTITIES, EncryptionError, Identities
from raftkv.system.paths import sync_directory
from raftkv.system.scratch import scratch_directory
from raftkv.tools.backup import bases, logfile
from raftkv.tools.backup.catalog import Plan, get_listed, plan, read_catalog
from raftkv.tools.backup.errors import BackupError, CorruptBackup, Deleted, SkippedRevision, TargetError
from raftkv.tools.snapshot.restore import copy_store
from raftkv.tools.snapshot.save import save_store, snapshot_hash

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.pb import backup_pb2
    from raftkv.state.apply.results import Result
    from raftkv.tools.backup.catalog import Base, Generation, LogName
    from raftkv.tools.backup.targets import Target

_MEMBER_ID: Final = 1
"""The store's member id during the replay. A restore assigns a new one."""
MAX_CLOCK_AHEAD_S: Final = 3600
"""A leader's clock may have been ahead by this much. A restore to a time searches this far for a correction."""


class RestorePoint(NamedTuple):
    """What to restore: the last state of this revision or this second. Both None: the newest state.

    So it includes all changes of users and leases before the next revision, whichever base the restore starts from.
    """

    revision: int | None = None
    time_s: int | None = None
    last_index: int | None = None
    """Instead of these: the state after this entry."""


class Replayed(NamedTuple):
    revision: int
    time_s: int
    """When that revision was written; 0: unknown."""
    entries: int
    """The number of entries applied after the base."""
    is_final: bool
    """The backup has later entries, so every restore of this point gives the same result. Otherwise the result may
    still change, because users, leases and times change without a new revision."""
    history: str = ""
    """The name of the generation."""


class State(NamedTuple):
    """The state that a store has reached during a replay."""

    last_index: int
    revision: int
    state_hash: int


class _Diverged(CorruptBackup):
    """The log leads to a different state than the members had."""

    def __init__(self, name: str, good: State) -> None:
        super().__init__(
            f"{name} does not continue the history before it: the state differs from the members' state",
            _up_to(good.revision),
        )
        self.good = good


def make_snapshot(
    target: Target,
    generations: Sequence[Generation],
    point: RestorePoint,
    path: Path,
    progress: Callable[[int, int], None] | None = None,
    identities: Identities = NO_IDENTITIES,
) -> Replayed:
    """Write a snapshot of that point to `path`. `progress`: (files done, total).

    Raises BackupError, EncryptionError."""
    candidates = _candidates(generations, point, identities)
    if len(candidates) > 1:
        return _from_overlapping(target, candidates, point, path, progress, identities)
    found = plan(candidates or generations, revision=point.revision, time_s=point.time_s)
    if found is None:
        raise _too_early(target, generations)
    if point == RestorePoint() and (error := found.generation.lost_later) is not None:
        raise CorruptBackup(error.text, f"To restore the earlier data: --to={found.generation.revision}")
    try:
        return _replayed(target, found, point, path, progress, identities)
    except _Diverged as diverged:
        if diverged.good.revision != point.revision:
            raise
        return _replayed(target, found, RestorePoint(last_index=diverged.good.last_index), path, progress, identities)
    except EncryptionError as error:
        others = [each for each in generations if each is not found.generation]
        other = next((each for each in reversed(others) if _has_key(each, identities)), None)
        if other is None or point != RestorePoint():
            raise
        raise EncryptionError(
            error.text, f"{error.hint}, or restore an earlier state: --history={other.name}"
        ) from None


def _candidates(generations: Sequence[Generation], point: RestorePoint, identities: Identities) -> list[Generation]:
    """The generations that include the point. Of those that differ only in their keys, one: the newest for which there
    is a key."""
    if point == RestorePoint() and generations and generations[-1].lost_later is None:
        newest = generations[-1]
        found = [each for each in generations if each.root == newest.root and each.end >= newest.end]
    else:
        found = [each for each in generations if each.includes(point.revision, point.time_s)]
    chosen = {each.root: each for each in found} | {each.root: each for each in found if _has_key(each, identities)}
    return list(chosen.values())


def _has_key(generation: Generation, identities: Identities) -> bool:
    return identities.can_decrypt(generation.bases[-1].recipients)


def _from_overlapping(
    target: Target,
    candidates: Sequence[Generation],
    point: RestorePoint,
    path: Path,
    progress: Callable[[int, int], None] | None,
    identities: Identities,
) -> Replayed:
    """Several generations include the point. They may be parts of one history, so compare their keys."""
    choices = " or ".join(f"--history={each.name}" for each in candidates)
    hint = f"See `raftkv backup list`, and choose one: {choices}"
    states: set[tuple[int, int]] = set()
    with scratch_directory("replay", path.parent) as directory:
        snapshot = directory / "snapshot"
        for each in candidates:
            try:
                made = make_snapshot(target, [each], point, snapshot, progress, identities)
            except SkippedRevision:
                if each is candidates[-1] and not states:
                    raise
                continue
            except CorruptBackup as error:
                raise CorruptBackup(f"several histories include that point in time, and {error.text}", hint) from error
            except EncryptionError as error:
                raise EncryptionError(f"several histories include that point in time, and {error.text}", hint) from None
            states.add((made.revision, snapshot_hash(snapshot).hash))
            if len(states) > 1:
                raise BackupError("several histories include that point in time, with different contents", hint)
        snapshot.replace(path)
    sync_directory(path.parent)
    return made


def _replayed(
    target: Target,
    found: Plan,
    point: RestorePoint,
    path: Path,
    progress: Callable[[int, int], None] | None,
    identities: Identities,
) -> Replayed:
    with scratch_directory("replay", path.parent) as scratch:
        found = found._replace(base=_fetch_base(target, found, scratch / "base", identities))
        with closing(_Replay(target, found, point, scratch, identities)) as replay:
            replay.run(progress)
            if point.last_index is None:
                _check_reached(replay, found)
            if found.generation.is_format_1 and replay.checked.last_index < replay.index:
                # The last entries may belong to another history, which only the next hash reveals.
                replay_from(target, found.generation, found.base, None, scratch, proves=replay.index)
            return replay.save(path)


def replay_from(
    target: Target,
    generation: Generation,
    base: Base,
    last_index: int | None,
    work_dir: Path | None,
    *,
    proves: int | None = None,
    identities: Identities = NO_IDENTITIES,
) -> tuple[State, State]:
    """Restore this base in scratch space, and apply the log up to `last_index` or its end; (first state, last state).
    `proves`: stop earlier, at the first hash that confirms this entry.

    Raises CorruptBackup, TargetError, EncryptionError, BackendError, OSError."""
    found = Plan(generation, base, None)
    with scratch_directory("replay", work_dir) as scratch:
        bases.fetch(target, base, scratch / "base", identities)
        with closing(_Replay(target, found, RestorePoint(last_index=last_index), scratch, identities)) as replay:
            first = replay.state
            replay.run(proves=proves)
            return first, replay.state


def last_keys(target: Target, generation: Generation, work_dir: Path | None, identities: Identities) -> int:
    """How many keys exist at the end of this generation. Raises BackupError, EncryptionError, BackendError, OSError."""
    found = Plan(generation, generation.bases[-1], None)
    with scratch_directory("replay", work_dir) as scratch:
        found = found._replace(base=_fetch_base(target, found, scratch / "base", identities))
        with closing(_Replay(target, found, RestorePoint(), scratch, identities)) as replay:
            replay.run()
            _check_reached(replay, found)
            return replay.keys


def _fetch_base(target: Target, found: Plan, path: Path, identities: Identities) -> Base:
    """The base of the plan. If it is corrupt or missing, an earlier one from which the log reaches it."""
    generation, wanted = found.generation, found.base
    problem = ""
    for base in reversed(generation.bases):
        if not base.last_index <= wanted.last_index <= generation.reach(base.last_index):
            continue
        try:
            bases.fetch(target, base, path, identities)
        except CorruptBackup as error:
            problem = problem or error.text
        except EncryptionError:
            if not problem:  # else the key is only wrong for this substitute
                raise
        except TargetError:
            if base.name in target.names():
                raise
            problem = problem or f"{base.name} is missing"
        else:
            return base
    assert problem, "the base of the plan was tried"
    raise CorruptBackup(problem, "Restore an earlier point in time")


def _too_early(target: Target, generations: Sequence[Generation]) -> BackupError:
    first = next((base for generation in generations for base in generation.bases), None)
    if first is None:
        return BackupError(f"{target} has no complete backup", "Start one: raftkv backup run")
    return BackupError(
        f"the backup starts at revision {first.revision}, which is later", "Restore that one, or a later one"
    )


def _current_chain(target: Target, generation: str, index: int) -> list[LogName]:
    """The current files after entry `index`: a running service may have merged small ones into a larger one."""
    return next((each.chain(index) for each in read_catalog(target) if each.name == generation), [])


def _correction_of(target: Target, identities: Identities, generation: str, index: int, time_s: int) -> int:
    """The index of the entry that corrects the timestamp in entry `index`, because a leader's clock was ahead; 0 if
    there is none. Raises TargetError."""
    for each in _current_chain(target, generation, index):
        try:
            chunks = logfile.decode(get_listed(target, each.name), each.name, identities)
        except CorruptBackup:
            return 0
        except Deleted:
            return _correction_of(target, identities, generation, index, time_s)
        for entry in (entry for chunk in chunks for entry in decode_entries(chunk.entries)):
            if entry.index <= index or entry.type is not EntryType.NORMAL or not entry.data:
                continue
            for _, mark in _timestamps(entry):
                if mark.replaces_later_times and mark.time_s < time_s:
                    return entry.index
                if mark.time_s > time_s + MAX_CLOCK_AHEAD_S:
                    return 0
    return 0


def _up_to(revision: int) -> str:
    return f"The backup is intact up to revision {revision}: --to={revision}"


def _check_reached(replay: _Replay, found: Plan) -> None:
    """Raises BackupError if the log ends before the restore point, or jumps over it."""
    if replay.point.revision is not None and replay.revision > replay.point.revision:
        raise SkippedRevision(
            f"the cluster has skipped revision {replay.point.revision}: --force-new-cluster made its revision jump",
            "Restore a revision before or after the jump, or a time",
        )
    if replay.is_done or replay.has_revision:
        return
    wanted, revision = replay.point, replay.revision
    spans = [each.complete_s for each in found.generation.spans() if found.base in each.bases]
    complete_s = max(replay.complete_s, found.base.made_s, *spans)
    is_whole = replay.index >= found.generation.reach(found.base.last_index)
    if is_whole and wanted.time_s is not None and wanted.time_s <= complete_s:
        return
    if replay.index < found.generation.last_index:
        raise CorruptBackup(f"the file with entry {replay.index + 1} of the log is missing", _up_to(revision))
    if found.gap_before is not None:
        raise BackupError(
            f"the backup has no log between revision {revision} and revision {found.gap_before.revision}",
            "Restore one of these two, or another point in time",
        )
    if wanted.revision is not None:
        raise BackupError(f"the backup ends at revision {revision}", "Restore that one, or an earlier one")
    if wanted.time_s is not None:
        raise BackupError(
            f"the backup ends {wanted.time_s - complete_s:,} seconds before that time, at revision {revision}",
            f"To restore up to there: --to={revision}",
        )


class _Replay:
    """An open store to which entries are applied, up to a restore point."""

    def __init__(self, target: Target, found: Plan, point: RestorePoint, scratch: Path, identities: Identities) -> None:
        """The base of the plan must be in `scratch` already."""
        self._target, self._found, self._identities = target, found, identities
        self.point = point
        self._correct_from = 0
        """The times of entries before this one are wrong."""
        self.complete_s = 0
        """The applied chunks are complete up to this time."""
        self._entries = 0
        self._is_partial = False
        Backend.open(scratch / "store").close()
        copy_store(open_snapshot(scratch / "base"), scratch / "store", _MEMBER_ID)
        (scratch / "base").unlink()
        self._backend = backend = Backend.open(scratch / "store", quota_bytes=None)
        self._store = Store(backend.tables)
        self._applier = load_applier(backend, self._store)
        self.checked = self.state
        """The last state whose hash was compared, or the base."""
        self.is_done = self.index == point.last_index
        """The next request is after the restore point."""

    @property
    def state(self) -> State:
        return State(self.index, self.revision, self._applier.state_hash)

    @property
    def index(self) -> int:
        return self._applier.index

    @property
    def revision(self) -> int:
        return self._store.current_revision

    @property
    def keys(self) -> int:
        return self._store.live_keys

    @property
    def has_revision(self) -> bool:
        """Whether the requested revision is reached. More of the log would only add users and leases."""
        return self.revision == self.point.revision

    def run(self, progress: Callable[[int, int], None] | None = None, proves: int | None = None) -> None:
        """Until the restore point, the first hash that confirms the entry `proves`, or the end of the log.
        Raises CorruptBackup, TargetError."""
        generation, base = self._found.generation, self._found.base
        logs, done = generation.chain(base.last_index), 0
        while logs and not self.is_done:
            if progress is not None:
                progress(done, done + len(logs))
            name = logs[0].name
            try:
                data = get_listed(self._target, name)
                if base.origin and logfile.summary_of(data, name).origin != base.origin:
                    raise CorruptBackup(f"{name} belongs to a different history than {base.name}")
                chunks = logfile.decode(data, name, self._identities)
            except CorruptBackup as error:
                if self.has_revision:
                    return
                raise CorruptBackup(error.text, _up_to(self.revision)) from error
            except Deleted:
                logs = _current_chain(self._target, generation.name, self.index)
                continue
            self._apply(chunks, name, proves)
            logs, done = logs[1:], done + 1

    def _apply(self, chunks: Sequence[backup_pb2.LogPiece], name: str, proves: int | None) -> None:
        for chunk in chunks:
            try:
                entries = decode_entries(chunk.entries)
            except WireError as error:
                raise CorruptBackup(f"{name} cannot be read: {error}") from error
            for entry in entries:
                if entry.index <= self._applier.index or self.is_done:
                    continue
                if entry.index != self._applier.index + 1:
                    raise CorruptBackup(f"{name} lacks the entries {self._applier.index + 1} to {entry.index - 1}")
                self._apply_entry(entry)
            if self.is_done:
                return
            if chunk.state_hash and entries[-1].index == self._applier.index:
                if chunk.state_hash != self._applier.state_hash:
                    raise _Diverged(name, self.checked)
                self.checked = self.state
                self.is_done = proves is not None and self.index >= proves
            if chunk.revision:  # else more entries follow
                self.complete_s = chunk.time

    def _apply_entry(self, entry: Entry) -> None:
        revision, time_s, last_index = self.point
        if entry.type is EntryType.NORMAL and entry.data:
            if time_s is not None:
                self._apply_until(entry, time_s)
                return
            if revision is not None and self.revision + count_requests(entry.data) > revision:
                self._apply_up_to_revision(entry, revision)
                return
        self._apply_whole(entry)
        self.is_done = entry.index == last_index

    def _apply_until(self, entry: Entry, time_s: int) -> None:
        """Apply the entry up to its first timestamp after `time_s`, if it has one."""
        later = None
        if entry.index >= self._correct_from:
            later = next(((at, mark.time_s) for at, mark in _timestamps(entry) if mark.time_s > time_s), None)
        if later is not None:
            at, later_s = later
            history = self._found.generation.name
            self._correct_from = _correction_of(self._target, self._identities, history, entry.index, later_s)
            if not self._correct_from:
                self._apply_first(entry, at)
                return
        self._apply_whole(entry)

    def _apply_up_to_revision(self, entry: Entry, revision: int) -> None:
        """The revision may be between two requests of the entry. Only applying it shows that. If so, undo it and
        apply just the first part."""
        commit_offline(self._applier, self._backend)
        results = self._apply_whole(entry)
        if self.revision > revision:
            self._backend.abort()
            self._applier.load()
            later = next(at for at, each in enumerate(results) if isinstance(each, tuple) and each[0] > revision)
            self._apply_first(entry, later)

    def _apply_first(self, entry: Entry, count: int) -> None:
        """The store then counts the entry as applied, which no member's store would with these contents."""
        self._apply_whole(_first_requests(entry, count))
        self._is_partial = self.is_done = True

    def _apply_whole(self, entry: Entry) -> Sequence[Result]:
        [applied] = apply_offline(self._applier, self._backend, (entry,))
        self._entries += 1
        return applied.results

    def save(self, path: Path) -> Replayed:
        if self._is_partial:
            leave_history(self._applier, self._backend)
        reclaim(self._applier, self._backend)
        save_store(self._backend, path)
        written_s = times.time_of(self._backend.read(), self._backend.tables, self.revision)
        return Replayed(self.revision, written_s, self._entries, self.is_done, self._found.generation.name)

    def close(self) -> None:
        self._backend.close()


def _first_requests(entry: Entry, count: int) -> Entry:
    batch = decode_batch(entry.data)
    data = encode_batch(batch.proposer, batch.number, batch.requests[:count], batch.format)
    return Entry(entry.term, entry.index, entry.type, data)


def _timestamps(entry: Entry) -> list[tuple[int, peer_pb2.LeaseCheckpoints]]:
    """The requests that may carry a timestamp, each with its position in the batch."""
    requests = enumerate(decode_batch(entry.data).requests)
    return [
        (at, peer_pb2.LeaseCheckpoints.FromString(message))
        for at, (kind, message) in requests
        if kind == Kind.LEASE_CHECKPOINT
    ]
