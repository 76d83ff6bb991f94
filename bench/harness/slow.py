"""The network and the disks of a cloud on one machine, made by bench/etcd_module/slow."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness.errors import ServerError
from raftkv.system.launcher.ports import HOST
from raftkv.system.launcher.process import Process

_DEVICES: Final = ("/dev/fuse", "/dev/loop-control")
_PROGRAMS: Final = ("losetup", "mkfs.ext4", "mount", "umount")
_MKFS_OPTIONS: Final = ("-q", "-b4096", "-N8192", "-Elazy_itable_init=0,lazy_journal_init=1,nodiscard")
"""Nothing is left to initialize in the background. The journal needs no zeroing, because the disk is new."""


class Slowness(NamedTuple):
    program: Path
    round_trip_ms: float
    """Between any two members; 0 for no delay. Clients are never delayed."""
    disk_bytes: int
    """The size of each member's own slow disk."""


class Disk(NamedTuple):
    """A mounted ext4 file system on a slow loop device."""

    device: str
    directory: Path
    pid: int

    def written_bytes(self) -> int:
        """As the device counts them. Dirty pages are written first, so that deferring them hides nothing."""
        _run("sync", "--file-system", self.directory)
        return 512 * int(Path("/sys/block", Path(self.device).name, "stat").read_text().split()[6])

    def drop_cache(self) -> None:
        """Empties the page cache of this disk alone. No file may be open. Raises ServerError."""
        _run("umount", self.directory)
        _run("mount", self.device, self.directory)


def missing_for_disks() -> str:
    """What this process lacks to make a slow disk, or nothing."""
    if os.geteuid() != 0:
        return "root"
    missing = [device for device in _DEVICES if not os.access(device, os.W_OK)]
    return ", ".join(missing + [program for program in _PROGRAMS if shutil.which(program) is None])


@contextmanager
def links(slowness: Slowness, directory: Path, ports: Mapping[int, int]) -> Iterator[int]:
    """Forwards each port to its value. Yields the pid of the proxy. Raises ServerError, OSError."""
    pairs = (f"{HOST}:{port}={HOST}:{target}" for port, target in ports.items())
    with _started(slowness, directory / "links.log", "link", f"{slowness.round_trip_ms / 2:f}ms", *pairs) as pid:
        yield pid


@contextmanager
def disk(slowness: Slowness, directory: Path) -> Iterator[Disk]:
    """Creates `directory` and mounts a new disk there, until the block ends. Raises ServerError, OSError."""
    backing = directory.with_suffix(".fuse")
    directory.mkdir()
    backing.mkdir()
    with ExitStack() as cleanup:
        # Each undo is registered before its step, so that Ctrl-C in the middle of a step leaves nothing behind.
        cleanup.callback(_unmount, backing)
        log_path = directory.with_suffix(".log")
        pid = cleanup.enter_context(_started(slowness, log_path, "disk", str(backing), str(slowness.disk_bytes)))
        cleanup.callback(_detach, backing / "disk")
        device = _run("losetup", "--find", "--show", "--direct-io=on", backing / "disk")
        _run("mkfs.ext4", *_MKFS_OPTIONS, device)
        cleanup.callback(_unmount, directory)
        _run("mount", device, directory)
        yield Disk(device, directory, pid)


@contextmanager
def _started(slowness: Slowness, log_path: Path, *arguments: str) -> Iterator[int]:
    process = Process(f"slow {arguments[0]}", log_path, error=ServerError)
    try:
        process.spawn([str(slowness.program), *arguments], {})
        process.wait_ready(lambda: "ready" in process.log_text().splitlines())
        yield process.pid
    finally:
        process.kill()


def _unmount(directory: Path) -> None:
    """Lazily, so that it also works while a shell or a profiler still has a file open."""
    # Path.is_mount() cannot examine a FUSE mount whose process has exited.
    mounted = (line.split()[1].replace(r"\040", " ") for line in Path("/proc/self/mounts").read_text().splitlines())
    if str(path := directory.parent.resolve() / directory.name) in mounted:
        _run("umount", "--lazy", path)


def _detach(file: Path) -> None:
    for device in _run("losetup", "--noheadings", "--output=NAME", "--associated", file).split():
        _run("losetup", "--detach", device)


def _run(*command: str | Path) -> str:
    # In its own session, Ctrl-C does not reach it.
    done = subprocess.run(command, capture_output=True, text=True, check=False, start_new_session=True)
    if done.returncode != 0:
        raise ServerError(f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}")
    return done.stdout.strip()
