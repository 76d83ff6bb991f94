"""A backup target in a directory, such as a mounted network disk."""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import shutil
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from raftkv.system.paths import is_directory, sync_directory
from raftkv.system.remedies import FULL_ERRNOS
from raftkv.tools.backup.errors import BackupError, TargetError, TargetFull
from raftkv.tools.backup.targets.names import is_generation

_PART: Final = ".part"
_LOCK: Final = ".lock"
_CHUNK_BYTES: Final = 1 << 20


class DirectoryTarget:
    """The directory itself is never created: if a disk is not mounted, the backup would fill the parent file system."""

    def __init__(self, location: str) -> None:
        """Raises BackupError if there is no such directory."""
        self._root: Final = Path(location)
        self._written: Final[set[Path]] = set()
        """Directories that were written to. It is an error if one of them disappears."""
        self._directories: Final = threading.Lock()
        """Keeps one thread from removing an empty directory in which another is about to create a file."""
        if not location:  # Path would treat it as the current directory
            raise BackupError("the name of the target is empty", "Specify a directory, or s3://BUCKET/PREFIX")
        if "://" in location:
            raise BackupError(f"{location} is not a target", "Specify a directory, or s3://BUCKET/PREFIX")
        if not is_directory(self._root):
            raise BackupError(f"{location} is not a directory", f"Create it first: mkdir {location}")

    def __str__(self) -> str:
        return str(self._root)

    def claim(self) -> None:
        """Locks the directory until the process exits. Raises BackupError."""
        with self._explained("lock"):
            fd = os.open(self._root / _LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise BackupError(
                    f"another backup service is writing to {self._root}", "Stop it, or give this one another directory"
                ) from None
            # Nothing else writes here now, so these are left over from a process that was killed.
            for part in self._root.glob(f"*/*{_PART}"):
                if is_generation(part.parent.name):
                    part.unlink(missing_ok=True)

    def names(self) -> list[str]:
        found: list[str] = []
        with self._explained("read"):
            # Not with glob: it skips unreadable directories, so a restore would silently use older data.
            for generation in filter(is_generation, os.listdir(self._root)):
                with suppress(FileNotFoundError):  # a running service has just deleted it
                    files = os.listdir(self._root / generation)
                    found += [f"{generation}/{each}" for each in files if not each.endswith(_PART)]
        return sorted(found)

    def put(self, name: str, data: bytes | Path) -> None:
        path = self._root / name
        part = path.with_name(f"{path.name}.{secrets.token_hex(4)}{_PART}")
        with self._explained("write to"):
            with self._directories:
                if not is_directory(path.parent):
                    if path.parent in self._written:
                        gone = f"{path.parent.name} is gone. Restore it, or restart this service to start a new history"
                        raise FileNotFoundError(errno.ENOENT, gone)
                    path.parent.mkdir(mode=0o700)
                    sync_directory(self._root)
                fd = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            try:
                with open(fd, "wb") as file:
                    if isinstance(data, Path):
                        with data.open("rb") as source:
                            shutil.copyfileobj(source, file, _CHUNK_BYTES)
                    else:
                        file.write(data)
                    file.flush()
                    os.fsync(file.fileno())
                self._written.add(path.parent)  # before the file has a name under which it could be deleted
                part.rename(path)
            except BaseException:
                part.unlink(missing_ok=True)
                raise
            sync_directory(path.parent)

    def get(self, name: str) -> bytes:
        with self._explained("read"):
            return (self._root / name).read_bytes()

    def chunks(self, name: str) -> Iterator[bytes]:
        with self._explained("read"), (self._root / name).open("rb") as file:
            while chunk := file.read(_CHUNK_BYTES):
                yield chunk

    def delete(self, names: Iterable[str]) -> None:
        with self._explained("delete from"):
            parents = set()
            for name in names:
                path = self._root / name
                path.unlink(missing_ok=True)
                parents.add(path.parent)
            with self._directories:
                for parent in filter(is_directory, parents):
                    if not any(parent.iterdir()):
                        parent.rmdir()
                        self._written.discard(parent)

    @contextmanager
    def _explained(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as failure:
            reason = failure.strerror or str(failure)
            error = TargetFull if failure.errno in FULL_ERRNOS else TargetError
            raise error(f"cannot {action} {self._root}: {reason}") from failure
