"""The durable record that the store or the WAL is corrupt. It stays until the repair is complete.

The facts are in its name, `corrupt-PART.CAUSE`, so they survive a full disk, and corruption of the content, which is
the reason for the logs. Releases up to 0.7.0 wrote `corrupt-PART`, from 0.4.0 on as a hard link of that name. Without
such a link its cause is taken from the text.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.server.errors import CHECKSUMS_INTACT, Cause, Corrupt, CorruptWal
from raftkv.system.member_paths import MemberPaths
from raftkv.system.paths import exists, sync_directory

if TYPE_CHECKING:
    from pathlib import Path

WAL_ABSORBED: Final = "the WAL is corrupt, and its entries were salvaged into the store"
"""The text of a marker with Cause.ABSORBED."""
_NO_REASON: Final = "an earlier run found corruption, and left"
"""Replaces a text that is lost. Earlier releases may write that back."""
_DIVERGENCE: Final = (CHECKSUMS_INTACT, "of this member (")
"""Each is in the text of every divergence. One of them survives a changed byte."""


def write_marker(data_dir: Path, found: Corrupt) -> None:
    """Blocks until it is durable. Raises OSError."""
    path = MemberPaths(data_dir).corrupt(found.part)
    named = _name_with(path, found.cause)
    if (marker := _find(path)) is None:
        _write(named, found)
    else:
        os.rename(marker, named)
    for other in _existing(path):
        if other != named:
            os.unlink(other)
    sync_directory(path.parent)


def read_marker(data_dir: Path) -> Corrupt | None:
    """A repair of the WAL replaces the store too, so its marker comes first. Raises OSError."""
    return read_marker_of(data_dir, CorruptWal) or read_marker_of(data_dir, Corrupt)


def read_marker_of(data_dir: Path, kind: type[Corrupt]) -> Corrupt | None:
    """Reads the marker of the store or that of the WAL. Raises OSError."""
    path = MemberPaths(data_dir).corrupt(kind.part)
    if (marker := _find(path)) is None:
        return None
    text = _read_text(marker)
    return kind(text or f"{_NO_REASON} {marker}", _cause_in(text) if marker == path else Cause(marker.suffix[1:]))


def clear_marker(data_dir: Path) -> None:
    """Blocks until that is durable. Raises OSError."""
    for kind in (Corrupt, CorruptWal):
        for marker in _existing(MemberPaths(data_dir).corrupt(kind.part)):
            os.unlink(marker)
            sync_directory(marker.parent)


def _name_with(path: Path, cause: Cause) -> Path:
    return path.with_name(f"{path.name}.{cause.value}")


def _existing(path: Path) -> list[Path]:
    """The names of that part's marker. `path` itself comes first."""
    return [each for each in (path, *(_name_with(path, cause) for cause in Cause)) if exists(each)]


def _find(path: Path) -> Path | None:
    """The name that counts. 0.3.0 may have written `path` beside an outdated name with a cause."""
    names = _existing(path)
    return next((each for each in reversed(names) if os.path.samefile(each, names[0])), None)


def _write(path: Path, found: Corrupt) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        with suppress(OSError):
            os.write(fd, str(found).encode(errors="replace"))
            os.fsync(fd)
    finally:
        os.close(fd)


def _read_text(path: Path) -> str:
    """Empty if the file cannot be read, or does not hold text."""
    try:
        text = path.read_bytes().decode().strip("\0\n")
    except (OSError, UnicodeDecodeError):
        return ""
    return "" if "\0" in text else text


def _cause_in(text: str) -> Cause:
    """The cause of a marker whose name has none."""
    if not text or text.startswith(_NO_REASON):
        return Cause.UNKNOWN
    if any(each in text for each in _DIVERGENCE):
        return Cause.DIVERGED
    return Cause.ABSORBED if text == WAL_ABSORBED else Cause.DAMAGED
