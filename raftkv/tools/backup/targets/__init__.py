"""Where backups are stored: a directory, or a bucket of S3-compatible storage.

A target has files with names such as `20261221T160000Z-1f2e3d4c/base-…`. A file appears complete or not at all, and is
never changed. All methods block, and raise TargetError.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path


class Target(Protocol):
    def __str__(self) -> str:
        """For messages, without secrets."""

    def claim(self) -> None:
        """Refuse a second service here, if the target can tell."""

    def names(self) -> list[str]:
        """All files, sorted."""

    def put(self, name: str, data: bytes | Path) -> None: ...

    def get(self, name: str) -> bytes: ...

    def pieces(self, name: str) -> Iterator[bytes]:
        """The content of a large file."""

    def delete(self, names: Iterable[str]) -> None:
        """Those that are gone already are skipped."""


def open_target(place: str) -> Target:
    """`place`: a directory, or s3://BUCKET/PREFIX. Raises BackupError."""
    if place.startswith("s3://"):
        from raftkv.tools.backup.targets.s3 import S3Target

        return S3Target(place)
    from raftkv.tools.backup.targets.directory import DirectoryTarget

    return DirectoryTarget(place)
