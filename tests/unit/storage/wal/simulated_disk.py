"""Simulates a disk and its page cache for one directory, below the system calls of the WAL.

Reads always return what was written last. A power failure shows what is on the disk: each sector written since the last
sync may be lost, and so may each directory change since the last sync of the directory. A sync may fail. As on Linux,
the pages that it should have written then count as written, so later syncs skip them. And as on ext4, writing such a
page again only helps if the kernel has dropped it from its cache first.

Directories do not fail, because a file system that cannot write its own structures accepts no more writes at all.
"""

import errno
import os
import random
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

SECTOR = 512


class PowerCut(BaseException):
    """The machine is off. This is not an Exception, so that no WAL code can catch it."""


class SimulatedDisk:
    """Observes the system calls on a directory, and knows what would survive a power failure now."""

    def __init__(self, directory: Path, rng: random.Random) -> None:
        self._directory = directory
        self._rng = rng
        self._calls_left = -1
        self.failure_rate = 0.0
        """The fraction of file syncs that fail."""
        self._files: dict[int, int] = {}
        """inode -> a descriptor of our own, so that a deleted file can still be read."""
        self._durable: dict[int, bytes] = {}
        self._dirty: defaultdict[int, set[int]] = defaultdict(set)
        """inode -> sectors that the next sync is to write."""
        self._stuck: defaultdict[int, set[int]] = defaultdict(set)
        """inode -> sectors that could not be written, and will not be while their page is cached."""
        self._unreported: set[int] = set()
        """Inodes of files that the kernel failed to write in the background. The next sync reports it."""
        self._durable_names: dict[str, int] = {}
        self.synced_all()

    def install(self, patch: pytest.MonkeyPatch) -> None:
        for name, wrapper in {
            "pwritev": self._write,
            "posix_fallocate": self._before,
            "ftruncate": self._before,
            "posix_fadvise": self._forget_pages,
            "fsync": self._sync,
            "fdatasync": self._sync,
            "rename": self._change_names,
            "unlink": self._change_names,
        }.items():
            patch.setattr(os, name, wrapper(getattr(os, name)))

    def cut_after(self, calls: int) -> None:
        self._calls_left = calls

    def fail_in_background(self) -> None:
        """The kernel tries to write what is not synced yet, and fails."""
        for inode, dirty in self._dirty.items():
            self._stuck[inode] |= dirty
            self._unreported.add(inode)
        self._dirty.clear()

    def synced_all(self) -> None:
        """Consider everything durable as it is now."""
        self.close()
        self._adopt()
        self._durable = {inode: self._content(fd) for inode, fd in self._files.items()}
        self._durable_names = self._names()

    def restart(self) -> None:
        """Only the process was killed: nothing is lost, but nothing more has become durable."""
        self._calls_left = -1
        if self._rng.random() >= 0.3:
            self.cut_power()

    def cut_power(self) -> None:
        """Replace the directory by one that a disk may have after a power failure."""
        self._adopt()
        names = self._rng.choice([self._names(), self._durable_names])
        survivors = {name: self._survivor(inode) for name, inode in sorted(names.items())}
        for path in list(self._directory.iterdir()):
            path.unlink()
        for name, content in survivors.items():
            (self._directory / name).write_bytes(content)
        self.synced_all()

    def close(self) -> None:
        for descriptor in self._files.values():
            os.close(descriptor)
        self._files.clear()
        self._dirty.clear()
        self._stuck.clear()
        self._unreported.clear()

    def _before(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapped(*args: Any, **kwargs: Any) -> Any:
            self._spend()
            return call(*args, **kwargs)

        return wrapped

    def _write(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapped(descriptor: int, parts: list[bytes], offset: int) -> int:
            self._spend()
            written: int = call(descriptor, parts, offset)
            sectors = range(offset // SECTOR, -(-(offset + written) // SECTOR))
            self._dirty[os.fstat(descriptor).st_ino].update(sectors)
            return written

        return wrapped

    def _sync(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapped(descriptor: int) -> None:
            self._spend()
            call(descriptor)
            self._adopt()
            inode = os.fstat(descriptor).st_ino
            if inode == self._directory.stat().st_ino:
                self._durable_names = self._names()
            elif inode in self._files:
                self._sync_file(inode)

        return wrapped

    def _sync_file(self, inode: int) -> None:
        dirty = self._dirty.pop(inode, set())
        lost: set[int] = set()
        if self._rng.random() < self.failure_rate:
            lost = {at for at in sorted(dirty) if self._rng.random() < 0.5} or dirty
        self._stuck[inode] |= lost
        new = self._content(self._files[inode])
        self._durable[inode] = self._mixed(inode, new, dirty - self._stuck[inode])
        if lost or inode in self._unreported:
            self._unreported.discard(inode)
            raise OSError(errno.EIO, "Input/output error")

    def _forget_pages(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapped(descriptor: int, offset: int, length: int, advice: int) -> None:
            self._spend()
            call(descriptor, offset, length, advice)
            assert (offset, length, advice) == (0, 0, os.POSIX_FADV_DONTNEED)
            inode = os.fstat(descriptor).st_ino
            clean = self._stuck[inode] - self._dirty[inode]
            self._stuck[inode] -= clean
            for at in clean:  # they are read from the disk again
                os.pwrite(descriptor, self._durable[inode][at * SECTOR :][:SECTOR], at * SECTOR)

        return wrapped

    def _change_names(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapped(*args: Any, **kwargs: Any) -> None:
            self._spend()
            self._adopt()
            call(*args, **kwargs)

        return wrapped

    def _spend(self) -> None:
        if self._calls_left == 0:
            raise PowerCut
        self._calls_left -= 1

    def _names(self) -> dict[str, int]:
        return {path.name: path.stat().st_ino for path in self._directory.iterdir()}

    def _adopt(self) -> None:
        for name, inode in self._names().items():
            if inode not in self._files:
                self._files[inode] = os.open(self._directory / name, os.O_RDONLY)

    @staticmethod
    def _content(descriptor: int) -> bytes:
        return os.pread(descriptor, os.fstat(descriptor).st_size, 0)

    def _survivor(self, inode: int) -> bytes:
        new = self._content(self._files[inode])
        lost = self._rng.choice([0.0, 0.5, 1.0])
        written = {at for at in sorted(self._dirty[inode] - self._stuck[inode]) if self._rng.random() >= lost}
        content = self._mixed(inode, new, written)
        return content[: self._rng.choice([len(self._durable.get(inode, b"")), len(new)])]

    def _mixed(self, inode: int, new: bytes, written: set[int]) -> bytes:
        """The file on disk after only these sectors of its `new` content were written."""
        content = bytearray(self._durable.get(inode, b"").ljust(len(new), b"\0")[: len(new)])
        for at in written:
            content[at * SECTOR : (at + 1) * SECTOR] = new[at * SECTOR : (at + 1) * SECTOR]
        return bytes(content)
