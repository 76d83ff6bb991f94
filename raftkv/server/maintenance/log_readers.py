"""Decides how much of the Raft log stays in memory for backups that read it.

Without backups, a single-node cluster keeps no applied entries, and a member of a larger one a fixed number. A backup
that disconnects briefly may miss many more. So while there is a backup, the log is limited only in bytes (ReplicaLog).
"""

from __future__ import annotations

import time
from typing import Final

GRACE_S: Final = 600.0
"""How long a backup may be disconnected."""
NO_LIMIT: Final = 1 << 62


class LogReaders:
    __slots__ = ("_count", "_left_s", "_until_s")

    def __init__(self) -> None:
        self._count = 0
        self._left_s = 0.0
        self._until_s = 0.0
        """Loop time until which the last backup may reconnect."""

    @property
    def last_read_s(self) -> float:
        """The Unix time at which a backup was last connected; 0 if none was."""
        return time.time() if self._count else self._left_s

    def enter(self) -> None:
        self._count += 1

    def leave(self, now_s: float) -> None:
        self._count -= 1
        self._left_s = time.time()
        self._until_s = now_s + GRACE_S

    def entries_to_keep(self, otherwise: int, now_s: float) -> int:
        return NO_LIMIT if self._count or now_s < self._until_s else otherwise
