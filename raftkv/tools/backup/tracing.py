"""Finds the terms (terms.py) of generations that releases up to 0.7.0 wrote, by reading a base and the log after it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from raftkv.raft.codec.records import WireError, decode_entries
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.encryption import NO_IDENTITIES, EncryptionError, Identities
from raftkv.system.unnamed_file import unnamed_file
from raftkv.tools.backup import bases, logfile
from raftkv.tools.backup.catalog import link_continuations, restorable
from raftkv.tools.backup.errors import BackupError
from raftkv.tools.backup.terms import TRACED, mark_name, marks_of, merged

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from raftkv.state.apply.lineage import TermStart
    from raftkv.tools.backup.catalog import Base, Generation
    from raftkv.tools.backup.targets import Target


def trace(
    target: Target, generations: Sequence[Generation], work_dir: Path | None, identities: Identities = NO_IDENTITIES
) -> list[str]:
    """Add the missing marks to those generations that may continue another, or be continued. Returns the names of
    their files, in the order in which they may be written. A generation that cannot be read stays without proof."""
    found, names = restorable(generations), []
    for each in found:
        others = (other for other in found if other.cluster_id == each.cluster_id and other.root != each.root)
        if each.is_traced or each.is_format_1 or not any(others):
            continue
        for base in reversed(each.bases):
            with suppress(BackupError, EncryptionError, BackendError, WireError, OSError):
                marks = [*_terms_from(target, each, base, work_dir, identities), TRACED]
                each.marks += marks
                names += [mark_name(each.name, mark) for mark in marks]
                break
    link_continuations(generations)
    return names


def _terms_from(
    target: Target, generation: Generation, base: Base, work_dir: Path | None, identities: Identities
) -> list[TermStart]:
    with unnamed_file(work_dir) as path:
        bases.fetch(target, base, path, identities)
        records = list(bases.terms_of(path))
    position = base.position
    for log in generation.chain(base.last_index):
        for chunk in logfile.decode(target.get(log.name), log.name, identities):
            if entries := [each for each in decode_entries(chunk.entries) if each.index > position.last_index]:
                records += marks_of(position, entries)
                position = position._replace(last_index=entries[-1].index, term=entries[-1].term)
    return merged(records)
