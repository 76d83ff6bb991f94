"""What can go wrong with a backup."""

from __future__ import annotations

from raftkv.errors import StartError


class BackupError(StartError):
    """The backup cannot do what was asked. `text` says why, `hint` what to do."""


class TargetError(BackupError):
    """The target did not store or return something. Another try may help."""


class TargetFull(TargetError):
    """It has no room. Another try helps when something was deleted."""


class CorruptBackup(BackupError):
    """A file of the backup is not what was written."""
