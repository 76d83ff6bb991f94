"""The durable record that the store or the WAL is corrupt. It stays until the repair is complete.

The facts are in file names, so they survive a full disk, and corruption of the content, which is the reason for the
logs. The file has two names: `corrupt-PART`, and `corrupt-PART.CAUSE` as a hard link of it. The previous release looks
for the first, and without it would serve the corrupt data after a rollback. If there is no such link, as in the data of
0.3.0, the cause is taken from the text.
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
    if not exists(path):
        _remove_causes(path)
        _write(named, found)
        try:
            os.link(named, path)
        except OSError:  # no hard links, or no space for a second name
            os.rename(named, path)
    elif _linked_cause(path) is not found.cause:
        _remove_causes(path)
        with suppress(OSError):
            os.link(path, named)
        if _read_text(path) != str(found):  # a full disk would lose the text that earlier releases need
            _write(path, found)
    sync_directory(path.parent)


def read_marker(data_dir: Path) -> Corrupt | None:
    """A repair of the WAL replaces the store too, so its marker comes first. Raises OSError."""
    return read_marker_of(data_dir, CorruptWal) or read_marker_of(data_dir, Corrupt)


def read_marker_of(data_dir: Path, kind: type[Corrupt]) -> Corrupt | None:
    """Reads the marker of the store or that of the WAL. Raises OSError."""
    path = MemberPaths(data_dir).corrupt(kind.part)
    if not exists(path):
        return None
    text = _read_text(path)
    return kind(text or f"{_NO_REASON} {path}", _linked_cause(path) or _cause_in(text))


def clear_marker(data_dir: Path) -> None:
    """Blocks until that is durable. Raises OSError."""
    for kind in (Corrupt, CorruptWal):
        path = MemberPaths(data_dir).corrupt(kind.part)
        if exists(path):
            os.unlink(path)
            sync_directory(path.parent)
        with suppress(OSError):  # they no longer count
            _remove_causes(path)


def _name_with(path: Path, cause: Cause) -> Path:
    return path.with_name(f"{path.name}.{cause.value}")


def _linked_cause(path: Path) -> Cause | None:
    for cause in Cause:
        if exists(named := _name_with(path, cause)) and os.path.samefile(named, path):
            return cause
    return None


def _remove_causes(path: Path) -> None:
    for cause in Cause:
        if exists(named := _name_with(path, cause)):
            os.unlink(named)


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
    """The cause of a marker that has only one name: one of an earlier release, or a copy."""
    if not text or text.startswith(_NO_REASON):
        return Cause.UNKNOWN
    if any(each in text for each in _DIVERGENCE):
        return Cause.DIVERGED
    return Cause.ABSORBED if text == WAL_ABSORBED else Cause.DAMAGED
