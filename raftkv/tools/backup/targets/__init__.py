"""Where backups are stored: a directory, or a bucket of S3-compatible storage.

A target has files with names such as `20261221T160000Z-1f2e3d4c/base-…`. A file appears complete or not at all, and is
never changed. All methods block, and raise TargetError.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from raftkv.tools.backup.errors import BackupError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path


class Target(Protocol):
    def __str__(self) -> str:
        """For messages, without secrets."""

    def claim(self) -> None:
        """Lock out a second service, if the target supports that."""

    def names(self) -> list[str]:
        """All files, sorted."""

    def put(self, name: str, data: bytes | Path) -> None: ...

    def get(self, name: str) -> bytes: ...

    def chunks(self, name: str) -> Iterator[bytes]:
        """The content of a large file."""

    def delete(self, names: Iterable[str]) -> None:
        """Missing files are ignored."""


def open_target(location: str) -> Target:
    """`location`: a directory, or s3://BUCKET/PREFIX. Raises BackupError."""
    if location.startswith("s3://"):
        try:
            from raftkv.tools.backup.targets.s3 import S3Target
        except ImportError as why:
            raise BackupError("S3 needs the library boto3", "Install it with: pip install 'boto3>=1.45'") from why
        return S3Target(location)
    from raftkv.tools.backup.targets.directory import DirectoryTarget

    return DirectoryTarget(location)
