"""Log files: a plain one, which tools such as logrotate may rename, and one that rotates itself.

Rotated files are named `name-2026-05-01T12-00-00.000.log`, plus `.gz` if compressed, as in etcd. Only files with such
names are ever deleted.
"""

from __future__ import annotations

import gzip
import logging
import os
import re
import shutil
import stat
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from raftkv.config.model import LogRotation
from raftkv.system.paths import exists

_STAMP: Final = "%Y-%m-%dT%H-%M-%S"
_STAMP_FORM: Final = r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}"
_CLOSE_WAIT_S: Final = 4.0


def backups_of(path: Path) -> list[Path]:
    """The rotated files of a log, oldest first by the timestamp in their names."""
    form = re.compile(rf"{re.escape(path.stem)}-{_STAMP_FORM}{re.escape(path.suffix)}(\.gz)?")
    return sorted(each for each in path.parent.iterdir() if form.fullmatch(each.name))


class LogFile:
    """Appends lines. Starts a new file when the old one was renamed or deleted, for example by logrotate."""

    def __init__(self, filename: str) -> None:
        self._path = Path(os.path.abspath(filename))
        self._mode = 0o666
        self._partial_line = False
        """The last line was only partially written, because the disk was full."""
        self._fd = self._open()

    def _open(self) -> int:
        return os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, self._mode)

    def write(self, line: bytes) -> None:
        """Raises OSError."""
        if self._fd < 0 or self._was_moved():
            self._close_file()
            self._fd = self._open()
        self._append(line)

    def _was_moved(self) -> bool:
        try:
            there, ours = os.stat(self._path), os.fstat(self._fd)
        except FileNotFoundError:  # in a Windows folder also from fstat, once the file is renamed or deleted
            return True
        return (there.st_dev, there.st_ino) != (ours.st_dev, ours.st_ino)

    def _append(self, line: bytes) -> None:
        rest = b"\n" + line if self._partial_line else line
        while rest:
            written = os.write(self._fd, rest)
            rest = rest[written:]
            self._partial_line = bool(rest)

    def _close_file(self) -> None:
        fd, self._fd, self._partial_line = self._fd, -1, False
        if fd >= 0:
            with suppress(FileNotFoundError):
                self._mode = stat.S_IMODE(os.fstat(fd).st_mode)  # the next file must not be more widely readable
            os.close(fd)

    def close(self) -> None:
        self._close_file()

    def abandon(self) -> None:
        """Nothing to do: nothing else writes to this file."""


class RotatingFile(LogFile):
    """Starts a new file before the line that would exceed max_size_bytes."""

    def __init__(self, filename: str, rotation: LogRotation) -> None:
        super().__init__(filename)
        self._rotation = rotation
        self._size_bytes = os.fstat(self._fd).st_size
        self._cleaner: threading.Thread | None = None
        """Compresses and deletes rotated files. Only one runs at a time; the next rotation does what it missed."""

    def write(self, line: bytes) -> None:
        if self._size_bytes and self._size_bytes + len(line) > self._rotation.max_size_bytes:
            self._rotate()
        if self._fd < 0:
            self._fd = self._open()
        self._append(line)
        self._size_bytes += len(line)

    def close(self) -> None:
        if self._cleaner is not None:
            self._cleaner.join(_CLOSE_WAIT_S)
        super().close()

    def _rotate(self) -> None:
        self._close_file()
        # Reset even if the rename fails, for example in a read-only directory. Otherwise every line would try to
        # rename again; now the old file is used for another max_size_bytes.
        self._size_bytes = 0
        try:
            os.rename(self._path, self._backup_name(time.time()))
        except OSError:
            pass
        self._fd = self._open()
        if self._cleaner is None or not self._cleaner.is_alive():
            self._cleaner = threading.Thread(target=self._clean_up, name="log-rotation", daemon=True)
            self._cleaner.start()

    def _backup_name(self, now_s: float) -> Path:
        when = datetime.fromtimestamp(now_s, UTC)
        if self._rotation.local_time:
            when = when.astimezone()
        while True:
            stamp = f"{when.strftime(_STAMP)}.{when.microsecond // 1000:03}"
            path = self._path.with_name(f"{self._path.stem}-{stamp}{self._path.suffix}")
            if not exists(path) and not exists(_compressed(path)):
                return path
            when += timedelta(milliseconds=1)

    def _clean_up(self) -> None:
        try:
            keep = backups_of(self._path)
            if self._rotation.max_backups:
                first_kept = max(0, len(keep) - self._rotation.max_backups)
                for path in keep[:first_kept]:
                    path.unlink(missing_ok=True)
                keep = keep[first_kept:]
            if self._rotation.max_age_days:
                oldest_s = time.time() - self._rotation.max_age_days * 86_400
                for path in [path for path in keep if path.stat().st_mtime < oldest_s]:
                    path.unlink(missing_ok=True)
                    keep.remove(path)
            if self._rotation.compress:
                for path in keep:
                    if path.suffix != ".gz":
                        _compress(path)
        except OSError:
            # The disk is full, or the directory is read-only. The next rotation retries.
            logging.getLogger(__name__).warning("failed to compress or delete rotated log files", exc_info=True)


def _compressed(path: Path) -> Path:
    return path.with_name(path.name + ".gz")


def _compress(path: Path) -> None:
    """After a crash there is either the plain file, with a .part that is overwritten later, or the complete .gz."""
    part = path.with_name(path.name + ".gz.part")
    with path.open("rb") as source, gzip.open(part, "wb") as target:
        part.chmod(stat.S_IMODE(path.stat().st_mode))
        shutil.copyfileobj(source, target)
    part.replace(_compressed(path))
    path.unlink()
