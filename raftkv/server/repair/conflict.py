"""The record that this member has committed other entries than the majority (`server/integrity/histories.py`).

While it exists the member does not start. So a supervisor's restart can neither replace the only copy of acknowledged
writes, nor raise the alarm again after an operator has cleared it.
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
_CAUSE: Final = (
    "This is no disk fault: a member was probably started from an old copy of its data, such as a VM snapshot. This "
    "member may have the only copy of acknowledged writes, so it keeps its data and does not serve"
)


def record_conflict(config: Config, index: int) -> str:
    """Returns what happened and what to do. It blocks, which is harmless because the member is about to stop."""
    text, path = f"{CONFLICT}, at entry {index}. {_CAUSE}", MemberPaths(config.data_dir).conflict
    try:
        write_checked(path, [index])
    except OSError as failure:
        text += f". Do not restart it, because this cannot be recorded in {path}: {failure.strerror}"
    return f"{text}. {_hint(config)}"


def has_conflict(data_dir: Path) -> bool:
    return exists(MemberPaths(data_dir).conflict)


def reject_conflict(config: Config) -> None:
    """Raises StartError if a conflict is recorded, unless the member has no peers any more: a release that ignored the
    record has forced a new cluster. The caller then clears the record."""
    if not has_conflict(config.data_dir):
        return
    known = known_peer_urls(config.data_dir)
    if not known or any(known):
        raise StartError(f"{CONFLICT}. {_CAUSE}", _hint(config))
    _log.warning(
        "ignoring a recorded conflict, because this member has no peers. If the CORRUPT alarm is active, clear it: "
        "raftkv alarm disarm"
    )


def clear_conflict(data_dir: Path) -> None:
    if has_conflict(data_dir):
        path = MemberPaths(data_dir).conflict
        path.unlink()
        sync_directory(path.parent)


def _hint(config: Config) -> str:
    flags = directory_flags(config)
    return (
        f"Save its data: raftkv snapshot save conflict.db {flags}; let the others serve again: raftkv alarm disarm; "
        f"then take over their data, and start this member: raftkv rebuild {flags} --from <peer URL of another member>"
    )
