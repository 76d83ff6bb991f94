"""The volume that holds a directory: its mount, file system, mount options, kind of drive and free space.

Reads /proc and /sys. Values that the kernel does not report are None. `raftkv doctor` evaluates the result, not this
module.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.system.paths import is_directory

_MOUNTS: Final = Path("/proc/self/mountinfo")
_BLOCK_DEVICES: Final = Path("/sys/dev/block")
_LAYERS: Final = frozenset({"overlay", "aufs", "fuse.fuse-overlayfs"})
_ESCAPE: Final = re.compile(r"\\([0-7]{3})")


class Mount(NamedTuple):
    point: Path
    filesystem: str
    """Such as ext4, tmpfs, nfs4, fuse.sshfs."""
    source: str
    """A device, an NFS export, or a word such as tmpfs."""
    options: tuple[str, ...]
    """Options of the mount, then those of the file system."""
    device: str
    """MAJOR:MINOR."""


class Volume(NamedTuple):
    free_bytes: int
    """Free for this process's user."""
    size_bytes: int
    mount: Mount | None
    rotational: bool | None
    """Whether the kernel reports a hard disk. Often wrong on virtual machines."""


def volume_of(directory: Path) -> Volume:
    """Raises OSError if the directory cannot be read."""
    counts = os.statvfs(directory)
    mount = mount_of(directory.resolve(strict=True))
    return Volume(
        counts.f_bavail * counts.f_frsize,
        counts.f_blocks * counts.f_frsize,
        mount,
        None if mount is None else _rotational(mount),
    )


def mount_of(path: Path) -> Mount | None:
    try:
        text = os.fsdecode(_MOUNTS.read_bytes())  # names of mounts may be in any encoding
    except OSError:
        return None  # not Linux, or no /proc
    return find_mount(text.rstrip("\n").split("\n"), path)


def is_container_layer(mount: Mount | None) -> bool:
    """Whether this is a file system that container engines delete with the container."""
    return mount is not None and mount.filesystem in _LAYERS


def find_mount(lines: list[str], path: Path) -> Mount | None:
    """The innermost mount above an absolute path, from the lines of mountinfo (proc_pid_mountinfo(5))."""
    found: Mount | None = None
    for line in lines:
        mount = _parse(line)
        # Of two mounts at the same place, the later one hides the earlier.
        if path.is_relative_to(mount.point) and (found is None or mount.point.is_relative_to(found.point)):
            found = mount
    return found


def _parse(line: str) -> Mount:
    before, _, after = line.partition(" - ")
    words, (filesystem, source, super_options) = before.split(" "), after.split(" ")[:3]
    options = dict.fromkeys([*words[5].split(","), *super_options.split(",")])
    return Mount(Path(_unescaped(words[4])), filesystem, _unescaped(source), tuple(options), words[2])


def _unescaped(text: str) -> str:
    """mountinfo writes spaces, tabs, newlines and backslashes as octal numbers."""
    return _ESCAPE.sub(lambda match: chr(int(match[1], 8)), text)


def _rotational(mount: Mount) -> bool | None:
    device = mount.device
    try:
        if device.startswith("0:"):
            # The file system (btrfs) has no block device number of its own, so take the device that was mounted.
            number = os.stat(mount.source).st_rdev
            device = f"{os.major(number)}:{os.minor(number)}"
        at = (_BLOCK_DEVICES / device).resolve(strict=True)
        queue = at / "queue" if is_directory(at / "queue") else at.parent / "queue"  # of a partition: its drive's
        return (queue / "rotational").read_text().strip() == "1"
    except OSError:
        return None
