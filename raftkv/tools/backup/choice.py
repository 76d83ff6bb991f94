"""Chooses the histories from which a restore reads, or asks the operator to."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from raftkv.display.units import counted
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.encryption import EncryptionError
from raftkv.tools.backup.catalog import last_states, restorable
from raftkv.tools.backup.errors import BackupError
from raftkv.tools.backup.replay import RestorePoint, last_keys
from raftkv.tools.backup.tracing import trace

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from raftkv.storage.encryption import Identities
    from raftkv.tools.backup.catalog import Generation
    from raftkv.tools.backup.targets import Target


def choose(
    target: Target,
    generations: list[Generation],
    history: str | None,
    point: RestorePoint,
    work_dir: Path | None,
    identities: Identities,
    format_time: Callable[[int], str],
) -> list[Generation]:
    """Those of `read_restorable` that `make_snapshot` may use. Without a history or a revision, no last state may lie
    before the point: what follows may be a cluster that has lost its data. Raises BackupError."""
    if history is not None:
        for each in generations:
            if each.name == history:
                each.lost_later = None  # the user wants the end of this history, whatever came later
                return [each]
        raise BackupError(f"the backup has no history {history!r}", "`raftkv backup list -o json` prints their names")
    if point.revision is None:
        trace(target, generations, work_dir, identities)
        generations = restorable(generations)
    ends = last_states(generations)
    if len(ends) <= 1 or point.revision is not None or (point.time_s or math.inf) <= ends[0].complete_s:
        return generations
    choices = [
        f"\n  --history={each.name}  {_keys(target, each, work_dir, identities)} at revision {each.revision}, "
        f"from {format_time(each.bases[0].made_s)} to {format_time(each.complete_s)}, cluster {each.cluster_id}"
        for each in ends
    ]
    raise BackupError(
        f"the backup has {len(ends)} last states, because its newest history is not known to continue the others",
        f"The cluster may have been emptied or restored. Choose one:{''.join(choices)}",
    )


def _keys(target: Target, generation: Generation, work_dir: Path | None, identities: Identities) -> str:
    """Only a replay gives the number: the last base may be a day old, or from before the first write."""
    try:
        return counted(last_keys(target, generation, work_dir, identities), "key")
    except (BackupError, EncryptionError, BackendError, OSError) as failure:
        return f"unknown keys ({getattr(failure, 'text', failure)})"
