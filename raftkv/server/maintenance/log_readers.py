"""Decides how much of the Raft log stays in memory for backups that read it.

Without backups, a single-node cluster keeps no applied entries, and a member of a larger one a fixed number. A backup
that disconnects briefly may miss many more. So while there is a backup, the log is limited only in bytes (ReplicaLog).
"""

from __future__ import annotations

from typing import Final

GRACE_S: Final = 600.0
"""How long a backup may be disconnected."""
NO_LIMIT: Final = 1 << 62


class LogReaders:
    def __init__(self) -> None:
        self._count = 0
        self._until_s = 0.0
        """Loop time until which the last backup may reconnect."""

    def enter(self) -> None:
        self._count += 1

    def leave(self, now_s: float) -> None:
        self._count -= 1
        self._until_s = now_s + GRACE_S

    def entries_to_keep(self, otherwise: int, now_s: float) -> int:
        return NO_LIMIT if self._count or now_s < self._until_s else otherwise
