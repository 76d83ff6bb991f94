"""The errors of the backup tools."""

from __future__ import annotations

from raftkv.errors import StartError


class BackupError(StartError):
    """A backup operation failed."""


class TargetError(BackupError):
    """A read from or write to the target failed. A retry may succeed."""


class TargetFull(TargetError):
    """The target has no space left. A retry may succeed after files are deleted."""


class TargetForbidden(TargetError):
    """The bucket's policy or the object's storage class forbids it."""


class Deleted(TargetError):
    """The file is no longer listed. A running service may have merged it into a larger one, or it has expired."""


class SkippedRevision(BackupError):
    """The revision lies within a jump."""


class CorruptBackup(BackupError):
    """A file of the backup is not what was written."""
