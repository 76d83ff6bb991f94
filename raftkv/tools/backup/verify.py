"""Checks the checksums of a backup, that its files form one history, and optionally that they restore."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.storage.encryption import NO_IDENTITIES, Identities
from raftkv.tools.backup import bases, logfile
from raftkv.tools.backup.catalog import Base, read_catalog, read_restorable
from raftkv.tools.backup.errors import CorruptBackup, TargetError
from raftkv.tools.backup.replay import replay_from

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from raftkv.tools.backup.catalog import Generation, LogName, Span
    from raftkv.tools.backup.position import Position
    from raftkv.tools.backup.replay import State
    from raftkv.tools.backup.targets import Target


_OTHERS_MAY_BE_GOOD: Final = "Another base snapshot may still be usable"


class Verified(NamedTuple):
    files: int
    size_bytes: int
    restored: int = 0
    """How many bases were restored, each with the log after it."""


class _File(NamedTuple):
    """The metadata of a file whose checksum matches."""

    size_bytes: int
    origin: int
    positions: tuple[Position, ...]


def verify(
    target: Target,
    generations: Sequence[Generation],
    progress: Callable[[int, int], None] | None = None,
    *,
    full: bool = False,
    work_dir: Path | None = None,
    identities: Identities = NO_IDENTITIES,
) -> Verified:
    """`progress`: (files done, total). `full`: also restore everything, below `work_dir`. Generations of format
    1 always are, since nothing else shows that their files are consistent. With `full` or `identities`, the keys
    must decrypt every file that a restore would read.

    Raises CorruptBackup, TargetError, EncryptionError; BackendError and OSError from the scratch space."""
    for each in read_catalog(target):
        if each.corrupt:
            removal = f"Its history never expires. To delete it: raftkv backup remove TARGET --history={each.name}"
            raise CorruptBackup(each.corrupt[0].error.text, _OTHERS_MAY_BE_GOOD if each.bases else removal)
    checks_keys = full or bool(identities.files)
    for file in _files(generations):
        if checks_keys and isinstance(file, Base):
            identities.require(file.recipients, file.name)  # before everything is downloaded
    needed = _needed_logs(generations) if checks_keys else set()
    good: dict[str, _File] = {}
    left = _files(generations)
    while left:
        file = left.pop(0)
        try:
            good[file.name] = _read(target, file, identities if file.name in needed else None)
        except TargetError:
            if file.name in target.names():
                raise
            # A running service has merged it into a larger file, or it has expired. Then it is no longer listed.
            generations = read_restorable(target)
            files, needed = _files(generations), _needed_logs(generations) if checks_keys else set()
            if file in files:
                raise CorruptBackup(f"{file.name} is missing", _OTHERS_MAY_BE_GOOD) from None
            left = [each for each in files if each.name not in good]
        if progress is not None:
            progress(len(good), len(good) + len(left))
    for generation in generations:
        _check_chain(generation, good)
    restored = sum(
        _restore(target, generation, span, work_dir, identities)
        for generation in generations
        if full or generation.is_format_1
        for span in generation.spans()
    )
    files = _files(generations)
    return Verified(len(files), sum(good[each.name].size_bytes for each in files), restored)


def _files(generations: Sequence[Generation]) -> list[Base | LogName]:
    files: list[Base | LogName] = []
    for each in generations:
        files += each.bases
        files += each.logs
        files += each.bridge
    return list(dict.fromkeys(files))


def _needed_logs(generations: Sequence[Generation]) -> set[str]:
    """The log files that some restore reads. Others only repeat their entries, or precede the first base."""
    return {log.name for each in generations for base in each.bases for log in each.chain(base.last_index)}


def _read(target: Target, file: Base | LogName, identities: Identities | None) -> _File:
    """`identities`: also decrypt a log file, since nothing else shows which key it needs."""
    if isinstance(file, Base):
        return _File(bases.read_back(target, file), file.origin, (file.position,))
    data = target.get(file.name)
    summary = logfile.summary_of(data, file.name)
    first, last = summary.before.last_index + 1, summary.after.last_index
    if (first, last) != (file.first, file.last):
        raise CorruptBackup(f"{file.name} has the entries {first} to {last}, not those in its name")
    if identities is not None:
        logfile.decode(data, file.name, identities)
    return _File(len(data), summary.origin, (summary.before, summary.after))


def _check_chain(generation: Generation, good: Mapping[str, _File]) -> None:
    """Each log file starts at the position where the previous one ends, so files of one history agree on it."""
    if generation.has_gap:
        raise CorruptBackup(f"{generation.name} has a gap in its log", _OTHERS_MAY_BE_GOOD)
    first = generation.bases[0]
    seen: dict[int, tuple[Position, str]] = {}
    for file in _files([generation]):
        if good[file.name].origin != first.origin:
            raise CorruptBackup(f"{file.name} belongs to a different history than {first.name}", _OTHERS_MAY_BE_GOOD)
        for position in good[file.name].positions:
            known, other = seen.setdefault(position.last_index, (position, file.name))
            if position.contradicts(known):
                raise CorruptBackup(
                    f"{file.name} does not match {other}: they differ at entry {position.last_index}",
                    _OTHERS_MAY_BE_GOOD,
                )


def _restore(target: Target, generation: Generation, span: Span, work_dir: Path | None, identities: Identities) -> int:
    """Restore each base, and apply the log up to the next one, where it must arrive at that one's state. Returns how
    many were restored."""
    reached: State | None = None
    restored = 0
    for base, until in zip(span.bases, [*(each.last_index for each in span.bases[1:]), None], strict=True):
        try:
            first, last = replay_from(target, generation, base, until, work_dir, identities=identities)
            if reached not in (None, first):
                raise CorruptBackup(f"{base.name} does not match the state from replaying the log", _OTHERS_MAY_BE_GOOD)
            if last.last_index < until if until is not None else last.revision < span.revision:
                raise CorruptBackup(f"the log after {base.name} ends early, at revision {last.revision}")
        except (CorruptBackup, TargetError):
            if any(base in each.bases for each in read_catalog(target)):
                raise
            reached = None  # a running service has deleted it meanwhile, because it was too old
        else:
            reached, restored = last, restored + 1
    return restored
