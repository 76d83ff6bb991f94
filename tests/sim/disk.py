"""A disk with a page cache.

Members use real files. The simulation keeps beside them what the disk has of each: its content as of the last sync, and
the names as of the last sync of a directory. After a power cut each sector that was not synced is old or new, whatever
the others are; of the changes of names, a beginning has survived, as in a journal.

LMDB writes through its map, without system calls, so what was written is found by comparing contents.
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

# The real functions: `system` puts others in their place.
_open, _close, _pread, _pwrite, _fstat, _ftruncate = os.open, os.close, os.pread, os.pwrite, os.fstat, os.ftruncate


class File:
    """What the disk has of one file."""

    __slots__ = ("confirmed", "descriptor", "durable", "lost")

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        """Of our own, so that a deleted file can still be read."""
        self.durable = b""
        self.lost: dict[int, bytes] = {}
        """Sectors that could not be written -> their content. The kernel calls them clean afterwards, so no later sync
        writes them unless they change."""
        self.confirmed = False
        """The disk has confirmed a sync of it that it did not make."""

    def content(self) -> bytes:
        return _pread(self.descriptor, _fstat(self.descriptor).st_size, 0)

    def replace(self, content: bytes) -> None:
        """The file is read from the disk again, which has this."""
        if self.content() != content:
            _ftruncate(self.descriptor, len(content))
            _pwrite(self.descriptor, content, 0)
        self.durable = content
        self.lost.clear()
        self.confirmed = False


class Copy(NamedTuple):
    names: Names
    files: dict[str, bytes]


class Disk:
    def __init__(self, world: World, name: str, root: Path) -> None:
        self.root = root
        self.name = name
        self.sync_s = (0.0002, 0.002)
        """Shortest and longest time of a sync."""
        self.failing_syncs = 0
        """So many of the next syncs fail."""
        self.fails_sync_of = ""
        """Only those of a file with this name; empty: of any."""
        self.read_only = False
        self.hangs_until_s = 0.0
        self.space = Space()
        self.swallows_syncs = False
        """It says that data is safe, and does not write it."""
        self.on_broken_promise: Callable[[], None] = lambda: None
        """A power cut has taken something whose sync the disk had confirmed."""
        self.is_replaced = False
        """Its member has lost all data, and has not joined the cluster again."""
        self.errors = 0
        """How many the members have got."""
        self.calls_left = -1
        """After so many more calls that change something the power fails, in the middle of the last one."""
        self.cuts_in_sync_of = ""
        """In the middle of the next sync of a file with this name the power fails."""
        self.on_power_cut: Callable[[], None] = lambda: None
        self._world = world
        self._rng = world.rng(f"disk {name}")
        self._files: dict[int, File] = {}
        self._names: list[Names] = [{}]
        """The names on the disk, and after each change since then."""
        self._confirmed_names: Names | None = None
        """As of the last sync that the disk has swallowed."""
        root.mkdir()
        self._tree = Tree(root)

    # --- system calls of members --------------------------------------------------------------------------------------

    def before_write(self) -> None:
        """Raises OSError if the disk takes no writes."""
        self.calls_left -= 1
        if self.calls_left == -1:
            self.on_power_cut()  # does not return
        if self.hangs_until_s > self._world.now_s:
            self._world.sleep(self.hangs_until_s - self._world.now_s)
        if self.read_only:
            raise self._error(errno.EROFS)

    def reserve(self, descriptor: int, end: int) -> None:
        """Before a file grows up to there. Raises OSError if there are no more blocks."""
        if not self.space.take(_fstat(descriptor).st_ino, end):
            raise self._error(errno.ENOSPC)

    def _error(self, number: int) -> OSError:
        self.errors += 1
        return OSError(number, os.strerror(number))

    def on_names_changed(self, *paths: object) -> None:
        """These files were made, moved or removed; without any: somewhere below the root."""
        names = self._look(*paths)
        if names != self._names[-1]:
            self._names.append(names)

    def sync(self, descriptor: int) -> None:
        """fsync or fdatasync, of a file or a directory."""
        inode = _fstat(descriptor).st_ino
        file = self._files.get(inode)
        if file is None:
            self.on_names_changed()  # LMDB makes files without our calls
            file = self._files.get(inode)
        names, content = self._names[-1], b"" if file is None else file.content()
        shortest_s, longest_s = self.sync_s
        self._world.sleep(shortest_s + (longest_s - shortest_s) * self._rng.random() ** 3)
        if self.hangs_until_s > self._world.now_s:
            self._world.sleep(self.hangs_until_s - self._world.now_s)
        paths = [path for path, each in names.items() if each == inode]
        if self.cuts_in_sync_of and any(path.endswith(self.cuts_in_sync_of) for path in paths):
            self._world.sleep(self._rng.uniform(0, SLOWEST_SYNC_S))  # the member goes on writing meanwhile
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
            if self.swallows_syncs:
                self._confirmed_names = names
            else:
                self._on_names_synced(names)
        elif fails:
            self._lose(file, content)
            raise self._error(errno.EIO)
        elif self.swallows_syncs:
            file.confirmed = file.confirmed or content != file.durable
        elif file.lost:
            file.durable = self._mixed(file, content, lambda _at: True)
        else:
            file.durable = content
            file.confirmed = False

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
        """posix_fadvise: clean pages are read from the disk again."""
        file = self._files.get(_fstat(descriptor).st_ino)
        if file is not None:
            self._evict(file)

    def certain_files(self, folder: str) -> dict[str, bytes] | None:
        """What a power cut would certainly leave of the files there. None: the disk has lied about some of it."""
        certain = {name: self._files[inode] for name, inode in self._names[0].items() if inode}
        files = {name: file for name, file in certain.items() if name.startswith(f"{folder}/")}
        if self._confirmed_names is not None or any(file.confirmed for file in files.values()):
            return None
        return {name: file.durable for name, file in files.items()}

    # --- faults -------------------------------------------------------------------------------------------------------

    def _lose(self, file: File, content: bytes) -> None:
        """The kernel could not write some of the changed sectors, and forgets that they have changed."""
        changed = [
            at for at in range(0, len(content), SECTOR) if content[at : at + SECTOR] != _sector(file.durable, at)
        ]
        lost = {at for at in changed if self._rng.random() < 0.5} or set(changed)
        file.durable = self._mixed(file, content, lambda at: at not in lost)
        file.lost |= {at: content[at : at + SECTOR] for at in lost}

    def _evict(self, file: File) -> None:
        now = file.content()
        if file.lost and file.confirmed:
            self.on_broken_promise()
        for at, content in file.lost.items():
            if now[at : at + SECTOR] == content:
                _pwrite(file.descriptor, _sector(file.durable, at)[: len(content)], at)
        file.lost.clear()

    def restart_process(self) -> None:
        """The process has ended and the machine runs on: nothing is lost but what the kernel has given up already."""
        for file in self._files.values():
            if file.lost and self._rng.random() < 0.5:
                self._evict(file)

    def write_back(self) -> None:
        """The kernel writes some of what has changed, in no order."""
        for file in self._files.values():
            file.durable = self._survivor(file)

    def cut_power(self) -> None:
        """Replace all files by what the disk has."""
        now = self._look()
        self.check_blocks()
        names, survivors = self._what_is_left()
        if self._breaks_promise(names, survivors):
            self.on_broken_promise()
        self._confirmed_names = None
        if names == now:  # the usual case
            for name, content in survivors.items():
                self._files[names[name]].replace(content)
            self._names = [names]
            self._close_others(names.values())
            return
        self._replace_all(names, survivors)

    def _what_is_left(self) -> tuple[Names, dict[str, bytes]]:
        """After a power cut: the names, and the content of each file."""
        names = self._rng.choice(self._names)
        return names, {name: self._survivor(self._files[inode]) for name, inode in names.items() if inode}

    def copy(self) -> Copy:
        """A snapshot of the volume while the member runs."""
        self._look()
        return Copy(*self._what_is_left())

    def set_back(self, copy: Copy) -> None:
        """The volume is as it was when the copy was made."""
        now = self._look()
        self.check_blocks()
        kept = {name: self._files[inode].durable for name, inode in now.items() if inode}
        if kept != copy.files:
            self.on_broken_promise()
        self._confirmed_names = None
        self._replace_all(*copy)

    def erase(self) -> None:
        """Another disk takes its place, which is empty."""
        self.is_replaced = True
        self._look()
        self.check_blocks()
        self._confirmed_names = None
        self._replace_all({}, {})

    def _replace_all(self, names: Names, survivors: dict[str, bytes]) -> None:
        shutil.rmtree(self.root)
        self.root.mkdir()
        for name, inode in names.items():
            if not inode:
                (self.root / name).mkdir(mode=0o700)
        for name, content in survivors.items():
            (self.root / name).write_bytes(content)
        self.close()
        self._names = [self._look()]
        for name, inode in self._names[0].items():
            if inode:
                self._files[inode].durable = survivors[name]
        if self.space.is_full:
            self.space.fill(self._contents())

    def _breaks_promise(self, names: Names, survivors: dict[str, bytes]) -> bool:
        """Perhaps also if only later changes are lost."""
        if self._confirmed_names is not None and names != self._names[-1]:
            return True
        files = ((self._files[inode], survivors[name]) for name, inode in names.items() if inode)
        return any(file.confirmed and file.content() != survivor for file, survivor in files)

    def fill(self) -> None:
        """No more blocks, until `make_room`."""
        self._look()
        self.check_blocks()
        self.space.fill(self._contents())

    def make_room(self) -> None:
        self.check_blocks()
        self.space.free()

    def check_blocks(self) -> None:
        """Before files change in another way than by writes of the member."""
        if self.space.is_full and self.space.overrun(self._contents()):
            self._world.complaints.append(f"{self.name} wrote to a page without a block on its full disk: SIGBUS")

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
        """The file on the disk if only these of its changed sectors are written."""
        old = file.durable[: len(now)].ljust(len(now), b"\0")
        mixed = bytearray(old)
        for at in _changed(now, old):
            new = now[at : at + SECTOR]
            if file.lost.get(at) != new and is_written(at):
                mixed[at : at + SECTOR] = new
        return bytes(mixed)

    def _look(self, *changed: object) -> Names:
        """The names now. Files that are new get a descriptor."""
        names = self._tree.look(*changed)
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
