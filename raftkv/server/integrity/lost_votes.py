"""Limits how often a member that has diverged is repaired.

Its checksums were intact, so the cause is a bug or faulty memory, and may survive the repair. A repair restarts the
member and replaces its store, so the times are kept in a file of their own.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from raftkv.server.checked_file import read_checked, write_checked
from raftkv.system.member_paths import MemberPaths

if TYPE_CHECKING:
    from pathlib import Path

MAX_REPAIRS: Final = 2
WINDOW_DAYS: Final = 30
"""It spans many content checks, since a wrong value may be noticed only once a day."""


def record_lost_vote(data_dir: Path) -> str:
    """Note that this member has diverged now. Returns why it must not be repaired, or an empty string.

    It blocks, which is harmless because the member is about to stop.
    """
    path, now_s = MemberPaths(data_dir).diverged, int(time.time())
    recent = [each for each in read_checked(path) or () if each > now_s - WINDOW_DAYS * 86400]
    if len(recent) >= MAX_REPAIRS:
        return f"it has diverged again after {len(recent)} repairs, which points to faulty memory or a bug"
    try:
        write_checked(path, [*recent, now_s])
    except OSError as failure:
        return f"the repair cannot be recorded in {path}: {failure.strerror}"
    return ""
