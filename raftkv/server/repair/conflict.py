"""The records that this member has acknowledged writes which the rest of its cluster lacks.

    conflict   it has committed other entries than the majority (`server/integrity/histories.py`)
    split      it has served beside another cluster with the same id (`server/cluster/split_cluster.py`)

While one exists the member does not start. So a supervisor's restart can neither replace the only copy of those writes,
nor serve again while the others are out of reach, nor raise the alarm again after an operator has cleared it.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.errors import StartError
from raftkv.server.checked_file import write_checked
from raftkv.server.repair.identity import directory_flags, known_peer_urls
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, sync_directory

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.config.model import Config

_log = logging.getLogger(__name__)

CONFLICT: Final = "this member has committed other entries than most members of the cluster"
_CONFLICT_CAUSE: Final = (
    "This is no disk fault: a member was probably started from an old copy of its data, such as a VM snapshot. This "
    "member may have the only copy of acknowledged writes, so it keeps its data and does not serve"
)
SPLIT: Final = "another cluster has the same id, and knows this member with a different data directory"
_SPLIT_CAUSE: Final = (
    "This member was probably started with an empty or restored directory while the others were down. Both sides would "
    "acknowledge writes, so it keeps its data and does not serve"
)


def record_conflict(config: Config, index: int) -> str:
    """See `_record`."""
    text = f"{CONFLICT}, at entry {index}. {_CONFLICT_CAUSE}"
    return _record(MemberPaths(config.data_dir).conflict, [index], text, _conflict_hint(config))


def record_split(config: Config) -> str:
    """See `_record`."""
    return _record(MemberPaths(config.data_dir).split, [], f"{SPLIT}. {_SPLIT_CAUSE}", _split_hint(config))


def _record(path: Path, details: list[int], text: str, hint: str) -> str:
    """Returns what happened and what to do. It blocks, which is harmless because the member is about to stop."""
    try:
        write_checked(path, details)
    except OSError as failure:
        text += f". Do not restart it, because this cannot be recorded in {path}: {failure.strerror}"
    return f"{text}. {hint}"


def reject_split(config: Config) -> None:
    """Raises StartError if a split is recorded."""
    if exists(MemberPaths(config.data_dir).split):
        raise StartError(f"{SPLIT}. {_SPLIT_CAUSE}", _split_hint(config))


def has_conflict(data_dir: Path) -> bool:
    return exists(MemberPaths(data_dir).conflict)


def reject_conflict(config: Config) -> None:
    """Raises StartError if a conflict is recorded, unless the member has no peers any more: a release that ignored the
    record has forced a new cluster. The caller then clears the record."""
    if not has_conflict(config.data_dir):
        return
    known = known_peer_urls(config.data_dir)
    if not known or any(known):
        raise StartError(f"{CONFLICT}. {_CONFLICT_CAUSE}", _conflict_hint(config))
    _log.warning(
        "ignoring a recorded conflict, because this member has no peers. If the CORRUPT alarm is active, clear it: "
        "raftkv alarm disarm"
    )


def clear_conflict(data_dir: Path) -> None:
    if has_conflict(data_dir):
        path = MemberPaths(data_dir).conflict
        path.unlink()
        sync_directory(path.parent)


def _conflict_hint(config: Config) -> str:
    flags = directory_flags(config)
    return (
        f"Save its data: raftkv snapshot save conflict.db {flags}; let the others serve again: raftkv alarm disarm; "
        f"then take over their data, and start this member: raftkv rebuild {flags} --from <peer URL of another member>"
    )


def _split_hint(config: Config) -> str:
    flags = directory_flags(config)
    return (
        f"Save what it has written: raftkv snapshot save split.db {flags}; then move its data away, and start it "
        "while the others run. To keep this side instead, stop the others for good, and delete "
        f"{MemberPaths(config.data_dir).split}. Do that too if there never were others: then a stranger has called the "
        "peer port, which --peer-client-cert-auth prevents"
    )
