"""A simulated disk with a page cache.

Members use real files. The simulation tracks the durable state separately: each file's content as of its last fsync,
and the file names as of the last directory fsync. After a power cut, each unsynced sector is independently old or new,
and a prefix of the name changes survives, as in a journaling file system.

LMDB writes through its memory map, without system calls, so its writes are detected by comparing contents.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from tests.sim.space import Space
from tests.sim.tree import Names, Tree

if TYPE_CHECKING:
    from tests.sim.world import World

SECTOR: Final = 512
REGION: Final = 128 * SECTOR
SLOWEST_SYNC_S: Final = 0.2

# The real functions, which `system` replaces.
_open, _close, _pread, _pwrite, _fstat, _ftruncate = os.open, os.close, os.pread, os.pwrite, os.fstat, os.ftruncate


class File:
    """The durable state of one file."""

    __slots__ = ("confirmed", "descriptor", "durable", "lost")

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        """Our own descriptor, so that a deleted file can still be read."""
        self.durable = b""
        self.lost: dict[int, bytes] = {}
        """Offset -> content of the sectors whose write failed. The kernel marks them clean afterwards, so no later
        fsync writes them unless they change."""
        self.confirmed = False
        """The disk reported a successful fsync of this file without performing it."""

    def content(self) -> bytes:
        return _pread(self.descriptor, _fstat(self.descriptor).st_size, 0)

    def replace(self, content: bytes) -> None:
        """Reset the file and its durable state to `content`."""
        if self.content() != content:
            _ftruncate(self.descriptor, len(content))
            _pwrite(self.descriptor, content, 0)
        self.durable = content
        self.lost.clear()
        self.confirmed = False


class VolumeSnapshot(NamedTuple):
    names: Names
    files: dict[str, bytes]


class Disk:
    def __init__(self, world: World, name: str, root: Path) -> None:
        self.root = root
        self.name = name
        self.sync_s = (0.0002, 0.002)
        """Minimum and maximum duration of an fsync."""
        self.failing_syncs = 0
        """The number of upcoming fsyncs that fail."""
        self.fails_sync_of = ""
        """Restricts the failures to files with this name. Empty: any file."""
        self.read_only = False
        self.hangs_until_s = 0.0
        self.stalled_until_s = 0.0
        """Only fsyncs hang: the page cache still takes writes."""
        self.stalled_syncs: list[str] = []
        """The files whose fsync is waiting for the end of the stall."""
        self.space = Space()
        self.ignores_syncs = False
        """The disk reports fsyncs as successful without writing anything."""
        self.on_synced_data_lost: Callable[[], None] = lambda: None
        """Called when data is lost although its fsync was reported as successful."""
        self.is_replaced = False
        """The member has lost all its data and has not yet rejoined the cluster."""
        self.errors = 0
        """The number of I/O errors returned so far."""
        self.calls_left = -1
        """The power fails after this many more modifying system calls, in the middle of the next one."""
        self.cuts_in_sync_of = ""
        """The power fails during the next fsync of a file with this name."""
        self.on_power_cut: Callable[[], None] = lambda: None
        self._world = world
        self._rng = world.rng(f"disk {name}")
        self._files: dict[int, File] = {}
        self._names: list[Names] = [{}]
        """The durable names, followed by the names after each later change."""
        self._confirmed_names: Names | None = None
        """The names as of the last directory fsync that the disk ignored."""
        root.mkdir()
        self._tree = Tree(root)

    # --- system calls of members --------------------------------------------------------------------------------------

    def before_write(self) -> None:
        """Raises OSError if the disk is read-only."""
        self.calls_left -= 1
        if self.calls_left == -1:
            self.on_power_cut()  # does not return
        if self.hangs_until_s > self._world.now_s:
            self._world.sleep(self.hangs_until_s - self._world.now_s)
        if self.read_only:
            raise self._error(errno.EROFS)

    def reserve(self, descriptor: int, end: int) -> None:
        """Call before a file grows to `end`. Raises OSError if the disk is full."""
        if not self.space.take(_fstat(descriptor).st_ino, end):
            raise self._error(errno.ENOSPC)

    def _error(self, number: int) -> OSError:
        self.errors += 1
        return OSError(number, os.strerror(number))

    def on_names_changed(self, *paths: object) -> None:
        """These files were created, renamed or removed. Without arguments: any file below the root."""
        names = self._scan(*paths)
        if names != self._names[-1]:
            self._names.append(names)

    def sync(self, descriptor: int) -> None:
        """fsync or fdatasync, of a file or a directory."""
        inode = _fstat(descriptor).st_ino
        file = self._files.get(inode)
        if file is None:
            self.on_names_changed()  # LMDB creates files without going through `os`
            file = self._files.get(inode)
        names, content = self._names[-1], b"" if file is None else file.content()
        shortest_s, longest_s = self.sync_s
        self._world.sleep(shortest_s + (longest_s - shortest_s) * self._rng.random() ** 3)
        if self.hangs_until_s > self._world.now_s:
            self._world.sleep(self.hangs_until_s - self._world.now_s)
        paths = [path for path, each in names.items() if each == inode]
        if self.stalled_until_s > self._world.now_s:
            self._await_stall(paths)
        if self.cuts_in_sync_of and any(path.endswith(self.cuts_in_sync_of) for path in paths):
            self._world.sleep(self._rng.uniform(0, SLOWEST_SYNC_S))  # the member keeps writing meanwhile
            if self.cuts_in_sync_of:
                self.cuts_in_sync_of = ""
                self.on_power_cut()  # does not return
        fails = self.read_only
        if self.failing_syncs and (not self.fails_sync_of or any(path.endswith(self.fails_sync_of) for path in paths)):
            self.failing_syncs -= 1
            fails = True
        if file is None:
            if fails:
                raise self._error(errno.EIO)
            if self.ignores_syncs:
                self._confirmed_names = names
            else:
                self._on_names_synced(names)
        elif fails:
            self._lose(file, content)
            raise self._error(errno.EIO)
        elif self.ignores_syncs:
            file.confirmed = file.confirmed or content != file.durable
        elif file.lost:
            file.durable = self._mixed(file, content, lambda _at: True)
        else:
            file.durable = content
            file.confirmed = False

    def _await_stall(self, paths: list[str]) -> None:
        self.stalled_syncs += paths
        try:
            self._world.sleep(self.stalled_until_s - self._world.now_s)
        finally:
            for path in paths:
                self.stalled_syncs.remove(path)

    def _on_names_synced(self, names: Names) -> None:
        self._confirmed_names = None
        at = next((at for at, each in enumerate(self._names) if each is names), 0)  # 0: a later sync was faster
        del self._names[:at]
        self._close_others(inode for each in self._names for inode in each.values())

    def _close_others(self, wanted: Iterable[int]) -> None:
        unwanted = self._files.keys() - set(wanted)
        for inode in unwanted:
            _close(self._files.pop(inode).descriptor)

    def forget_cache(self, descriptor: int) -> None:
        """posix_fadvise: clean pages are dropped and read from the disk again."""
        file = self._files.get(_fstat(descriptor).st_ino)
        if file is not None:
            self._evict(file)

    def durable_files(self, folder: str) -> dict[str, bytes] | None:
        """The contents in `folder` that survive any power cut. None if the disk has ignored an fsync there."""
        certain = {name: self._files[inode] for name, inode in self._names[0].items() if inode}
        files = {name: file for name, file in certain.items() if os.path.dirname(name) == folder}
        if self._confirmed_names is not None or any(file.confirmed for file in files.values()):
            return None
        return {name: file.durable for name, file in files.items()}

    # --- faults -------------------------------------------------------------------------------------------------------

    def _lose(self, file: File, content: bytes) -> None:
        """A failed fsync: some dirty sectors are not written, and the kernel marks them clean."""
        changed = [
            at for at in range(0, len(content), SECTOR) if content[at : at + SECTOR] != _sector(file.durable, at)
        ]
        lost = {at for at in changed if self._rng.random() < 0.5} or set(changed)
        file.durable = self._mixed(file, content, lambda at: at not in lost)
        file.lost |= {at: content[at : at + SECTOR] for at in lost}

    def _evict(self, file: File) -> None:
        now = file.content()
        if file.lost and file.confirmed:
            self.on_synced_data_lost()
        for at, content in file.lost.items():
            if now[at : at + SECTOR] == content:
                _pwrite(file.descriptor, _sector(file.durable, at)[: len(content)], at)
        file.lost.clear()

    def restart_process(self) -> None:
        """The process exited but the machine keeps running: only sectors whose write failed can be lost."""
        for file in self._files.values():
            if file.lost and self._rng.random() < 0.5:
                self._evict(file)

    def write_back(self) -> None:
        """The kernel writes back a random subset of the dirty sectors."""
        for file in self._files.values():
            file.durable = self._survivor(file)

    def persist(self, name: str) -> None:
        """The kernel writes back one file, if it exists, and all names."""
        self.on_names_changed()
        self._on_names_synced(self._names[-1])
        if inode := self._names[-1].get(name):
            self._files[inode].replace(self._files[inode].content())

    def read_files(self) -> dict[str, bytes]:
        return {name: self._files[inode].content() for name, inode in self._scan().items() if inode}

    def overwrite(self, name: str, offset: int, data: bytes) -> None:
        """Change bytes on the disk. The page cache has read them again."""
        self.check_blocks()
        file = self._files[self._scan()[name]]
        _pwrite(file.descriptor, data, offset)
        file.durable = (file.durable[:offset] + data + file.durable[offset + len(data) :])[: len(file.durable)]
        if self.space.is_full:
            self.space.fill(self._contents())

    def cut_power(self) -> None:
        """Reset all files to their durable state."""
        now = self._scan()
        self.check_blocks()
        names, survivors = self._surviving_state()
        if self._loses_synced_data(names, survivors):
            self.on_synced_data_lost()
        self._confirmed_names = None
        if names == now:  # the usual case
            for name, content in survivors.items():
                self._files[names[name]].replace(content)
            self._names = [names]
            self._close_others(names.values())
            return
        self._replace_all(names, survivors)

    def _surviving_state(self) -> tuple[Names, dict[str, bytes]]:
        """The names and file contents that survive a power cut."""
        names = self._rng.choice(self._names)
        survivors = {inode: self._survivor(self._files[inode]) for inode in dict.fromkeys(names.values()) if inode}
        return names, {name: survivors[inode] for name, inode in names.items() if inode}

    def copy(self) -> VolumeSnapshot:
        """A snapshot of the volume while the member runs."""
        self._scan()
        return VolumeSnapshot(*self._surviving_state())

    def restore_snapshot(self, copy: VolumeSnapshot) -> None:
        """Restore the volume from a snapshot."""
        now = self._scan()
        self.check_blocks()
        kept = {name: self._files[inode].durable for name, inode in now.items() if inode}
        if kept != copy.files:
            self.on_synced_data_lost()
        self._confirmed_names = None
        self._replace_all(*copy)

    def erase(self) -> None:
        """Replace the disk with an empty one."""
        self.is_replaced = True
        self._scan()
        self.check_blocks()
        self._confirmed_names = None
        self._replace_all({}, {})

    def _replace_all(self, names: Names, survivors: dict[str, bytes]) -> None:
        shutil.rmtree(self.root)
        self.root.mkdir()
        for name, inode in names.items():
            if not inode:
                (self.root / name).mkdir(mode=0o700)
        first_names: dict[int, str] = {}
        for name, content in survivors.items():
            if (first := first_names.setdefault(names[name], name)) == name:
                (self.root / name).write_bytes(content)
            else:
                os.link(self.root / first, self.root / name)
        self.close()
        self._names = [self._scan()]
        for name, inode in self._names[0].items():
            if inode:
                self._files[inode].durable = survivors[name]
        if self.space.is_full:
            self.space.fill(self._contents())

    def _loses_synced_data(self, names: Names, survivors: dict[str, bytes]) -> bool:
        """Whether confirmed data is lost. May also be true if only later changes are lost."""
        if self._confirmed_names is not None and names != self._names[-1]:
            return True
        files = ((self._files[inode], survivors[name]) for name, inode in names.items() if inode)
        return any(file.confirmed and file.content() != survivor for file, survivor in files)

    def fill(self) -> None:
        """Report the disk as full until `free_space`."""
        self._scan()
        self.check_blocks()
        self.space.fill(self._contents())

    def free_space(self) -> None:
        self.check_blocks()
        self.space.free()

    def check_blocks(self) -> None:
        """Check for writes to unallocated blocks. Call before the simulation itself changes the files."""
        if self.space.is_full and self.space.overrun(self._contents()):
            self._world.violations.append(f"{self.name} wrote to an unallocated page on its full disk: SIGBUS")

    def _contents(self) -> dict[int, bytes]:
        return {inode: file.content() for inode, file in self._files.items()}

    def close(self) -> None:
        for file in self._files.values():
            _close(file.descriptor)
        self._files.clear()

    def _survivor(self, file: File) -> bytes:
        now = file.content()
        if now == file.durable:
            return now
        kept = self._rng.choice((0.0, 0.5, 1.0))
        if self._rng.random() < 0.5:
            now = now[: len(file.durable)].ljust(len(file.durable), b"\0")
        return self._mixed(file, now, lambda _at: self._rng.random() < kept)

    @staticmethod
    def _mixed(file: File, now: bytes, is_written: Callable[[int], bool]) -> bytes:
        """The durable content if only the dirty sectors selected by `is_written` are written."""
        old = file.durable[: len(now)].ljust(len(now), b"\0")
        mixed = bytearray(old)
        for at in _changed(now, old):
            new = now[at : at + SECTOR]
            if file.lost.get(at) != new and is_written(at):
                mixed[at : at + SECTOR] = new
        return bytes(mixed)

    def _scan(self, *changed: object) -> Names:
        """The current names. Opens a descriptor for each new file."""
        names = self._tree.scan(*changed)
        for name, inode in names.items():
            if inode and inode not in self._files:
                self._files[inode] = File(_open(self.root / name, os.O_RDWR | os.O_CLOEXEC))
        return names


def _changed(now: bytes, old: bytes) -> Iterator[int]:
    """Offsets of the sectors that differ. Both have the same length; most of it is usually equal."""
    for region in range(0, len(now), REGION):
        if now[region : region + REGION] == old[region : region + REGION]:
            continue
        for at in range(region, min(region + REGION, len(now)), SECTOR):
            if now[at : at + SECTOR] != old[at : at + SECTOR]:
                yield at


def _sector(content: bytes, at: int) -> bytes:
    return content[at : at + SECTOR].ljust(SECTOR, b"\0")
