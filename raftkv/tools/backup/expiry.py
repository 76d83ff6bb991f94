"""Deletes files of a backup: those that have expired, and the histories that an operator removes.

A file expires only for the sake of a base that *replaces* it: one that was taken before the retention period, and whose
state comes after everything in that file. The base is read back whole first. The log after it needs no such check,
because an earlier base would need the same files.

A service deletes only from its own generation and from those that this one is proven to continue.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import groupby
from typing import TYPE_CHECKING

from raftkv.tools.backup.bases import read_back
from raftkv.tools.backup.catalog import read_catalog, restorable
from raftkv.tools.backup.errors import BackupError, CorruptBackup, TargetError
from raftkv.tools.backup.terms import mark_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from raftkv.tools.backup.catalog import Base, Generation
    from raftkv.tools.backup.targets import Target


def expired(generations: Sequence[Generation], own: str, before_s: int) -> dict[Base, list[str]]:
    """The files that no restore since `before_s` needs, by the base that replaces them. `own`: the generation of the
    service."""
    line = _line(generations, own)
    starts = {each.name: base for each in line if (base := _start(each, before_s)) is not None}
    staying = {each.name: starts[each.name] for each in line if each.name in starts and not _later(each, starts)}
    found: dict[Base, list[str]] = {}
    for each in line:
        if each.name != own and (later := _later(each, staying)):
            found.setdefault(max(later, key=lambda base: base.made_s), []).extend(_files(each))
        elif each.name in starts:
            found.setdefault(starts[each.name], []).extend(_files(each, starts[each.name]))
    if own in starts:
        found[starts[own]] += [name for each in _abandoned(generations) if each.name < own for name in _files(each)]
    found = {base: names for base, names in found.items() if names}
    assert not any(base.name in names for base in found for names in found.values()), "a replacement stays"
    return found


def _line(generations: Iterable[Generation], own: str) -> list[Generation]:
    return [each for each in generations if each.bases and (each.name == own or own in each.continued_by)]


def _start(generation: Generation, before_s: int) -> Base | None:
    """The base at which the retention period starts. In an idle cluster several have the same index."""
    stores = {name for _, name in generation.stores}
    old = (base for base in generation.bases if base.made_s <= before_s and base.name in stores)
    return max(old, key=lambda base: (base.last_index, base.made_s), default=None)


def _later(generation: Generation, starts: Mapping[str, Base]) -> list[Base]:
    """Those of these bases, by generation, that replace all of this one. It must have ended before they were taken: two
    services may have started one generation each."""
    tip, complete_s = generation.tip, generation.complete_s
    continuing = (base for name, base in starts.items() if name in generation.continued_by)
    return [base for base in continuing if base.last_index >= tip and base.made_s > complete_s]


def _abandoned(generations: Sequence[Generation]) -> list[Generation]:
    """Those that never got a manifest, unless their log is the end of another generation."""
    bridges = {later.name for each in generations for later in each.unfinished if later.last_index > each.end}
    return [each for each in generations if not each.bases and not each.corrupt and each.name not in bridges]


def _files(generation: Generation, before: Base | None = None) -> list[str]:
    """All of them, or those that come before this base; the oldest first. A manifest comes before the files that it
    needs, so every base that is left can be restored if the deletion stops early."""
    index, made_s = (before.last_index, before.made_s) if before else (float("inf"), 0)
    gone = [base for base in generation.bases if (base.last_index, base.made_s) < (index, made_s)]
    unused = {base.name for base in gone}
    # (index, order at that index, name)
    files = [(each.last, 0, each.name) for each in generation.logs if each.last <= index]
    files += [(base.last_index, 1, base.manifest_name) for base in gone]
    files += [(each.last_index, 1, each.name) for each in generation.corrupt if each.last_index < index]
    files += [(at, 2, name) for at, name in generation.stores if at < index or name in unused]
    names = [name for _, _, name in sorted(files)]
    if before is None or (names and before.terms is not None):  # marks alone are not worth reading a base
        names += [mark_name(generation.name, each) for each in generation.marks if each.first_index <= index]
    return names if before else names + [name for _, name in generation.status_files]


class Expiry:
    """Remembers which bases it has read, so that a deletion that stays due does not download one at every check."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._problems: dict[Base, BackupError | None] = {}
        """Of the bases that were read. An intact one stays only while the target refuses to delete what it replaces."""
        self.blocked: BackupError | None = None
        """Why the last call of `delete` has kept expired files: their replacement could not be read back."""

    def forget(self) -> None:
        """Read every base again when it is needed. It may have been damaged, or repaired."""
        self._problems = {}

    def delete(self, generations: Sequence[Generation], own: str, before_s: int) -> None:
        """Delete as many of the expired files and outdated statuses as the target allows: it may lock them for longer.
        Raises the first TargetError of a deletion at the end."""
        failures: list[TargetError] = []
        blocked: BackupError | None = None
        for base, names in expired(generations, own, before_s).items():
            if (problem := self._problem_of(base)) is not None:
                # Another service may have deleted it since the listing.
                blocked = blocked or (problem if self._is_listed(base) else None)
            elif refusals := _delete(self._target, names):
                failures += refusals
            else:
                self._problems.pop(base, None)
        self.blocked = blocked
        outdated = [name for each in _line(generations, own) for _, name in each.status_files[:-1]]
        if failures := failures + _delete(self._target, outdated):
            raise failures[0]

    def _problem_of(self, base: Base) -> BackupError | None:
        with suppress(KeyError):  # in one step, because another thread calls `forget`
            return self._problems[base]
        problem = None
        try:
            read_back(self._target, base)
        except CorruptBackup:
            problem = BackupError(
                f"old files are kept, because {base.name}, which replaces them, is corrupt",
                "They expire once a later snapshot is older than --keep. To clear this error now, delete that file and "
                f"{base.manifest_name} from {self._target}",
            )
        except TargetError as failure:
            return BackupError(
                f"old files are kept, because {base.name}, which replaces them, cannot be read: {failure.text}",
                failure.hint or "They expire once this service can read that file",
            )
        self._problems[base] = problem
        return problem

    def _is_listed(self, base: Base) -> bool:
        try:
            return base.manifest_name in self._target.names()
        except TargetError:
            return True


def _delete(target: Target, names: Iterable[str]) -> list[TargetError]:
    """A manifest that stays keeps the files after it, or its generation would have a gap."""
    failures: list[TargetError] = []
    for _, of_generation in groupby(names, lambda name: name.partition("/")[0]):
        for is_manifest, group in groupby(of_generation, lambda name: name.endswith(".json")):
            try:
                target.delete(list(group))
            except TargetError as failure:
                failures.append(failure)
                if is_manifest:
                    break
    return failures


def remove(target: Target, histories: Sequence[str]) -> int:
    """Delete these generations. Returns how many files they had. Raises BackupError."""
    generations = {each.name: each for each in read_catalog(target)}
    newest = restorable(generations.values())[-1:]
    for name in histories:
        if name not in generations:
            raise BackupError(f"the backup has no history {name!r}", "`raftkv backup list -o json` prints their names")
        if any(each.name == name for each in newest):
            raise BackupError(
                f"{name} is the newest history, to which a service may be writing, so nothing was removed",
                "It can be removed once the backup has a later one",
            )
    for each in newest:
        try:
            read_back(target, each.bases[-1])
        except (CorruptBackup, TargetError) as failure:
            raise BackupError(
                f"the newest snapshot cannot be read back, so nothing was removed: {failure.text}",
                "Take another one first: raftkv backup run TARGET --once --base-every=1s",
            ) from failure
    names = [name for each in sorted(set(histories)) for name in _files(generations[each])]
    if failures := _delete(target, names):
        raise failures[0]
    if left := [each.name for each in read_catalog(target) if each.name in histories]:
        raise BackupError(f"{left[0]} has new files", "Stop the service that writes to it, and run this again")
    return len(names)
