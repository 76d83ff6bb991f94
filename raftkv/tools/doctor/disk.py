"""Measures how fast a directory makes writes durable, and checks its volume.

It writes with a real `Wal` in a temporary directory. The blocks of its segments have been written before, as in a
member that has been running for a while: a sync of new blocks takes longer.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from time import perf_counter
from typing import Final, NamedTuple

from raftkv.raft.types import Entry
from raftkv.storage.backend.space.copy_on_write import copies_on_write
from raftkv.storage.backend.space.reservation import REWRITTEN_BYTES
from raftkv.storage.backend.space.volume import Volume, is_container_layer
from raftkv.storage.wal.wal import Wal
from raftkv.system.scratch import scratch_directory
from raftkv.tools.doctor.latency import FEW_SAMPLES, Finding, Latencies, Progress, milliseconds

SEGMENT_BYTES: Final = 16 << 20
"""A quarter of a member's segment, to save space and time."""
TAKEN_BYTES: Final = 2 * SEGMENT_BYTES
"""The segment in use, and one that is recycled or prepared."""
MAX_WRITE_BYTES: Final = 4 << 20

SLOW_P99_S: Final = 0.010
"""etcd's recommendation for WAL fsync latency."""
IMPLAUSIBLE_P50_S: Final = 0.000_010
"""No drive syncs that fast, not even one with a battery-backed cache: the bus alone takes longer."""
ELECTION_TIMEOUT_S: Final = 1.0
"""The default of --election-timeout."""
RECOMMENDED_FREE_BYTES: Final = 5 << 30
"""Twice the default quota of 2 GiB, because defragmenting and rebuilding copy the store; plus space for the WAL."""

_MEMORY: Final = frozenset({"tmpfs", "ramfs", "rootfs"})
_NETWORK: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "afs", "lustre", "glusterfs", "9p", "virtiofs", "ocfs2", "gfs2"}
)
_NETWORK_PREFIX: Final = "fuse."
"""File systems in user space: sshfs, GlusterFS, S3 and others."""
_UNSAFE_OPTIONS: Final = frozenset({"nobarrier", "barrier=0"})


class Timing(NamedTuple):
    fsync: Latencies
    elapsed_s: float
    """From the first write to the end of the last sync."""

    @property
    def syncs_per_s(self) -> float:
        return self.fsync.samples / self.elapsed_s


def measure(directory: Path, write_bytes: int, duration_s: float, progress: Progress | None = None) -> Timing:
    """Appends and syncs in a loop for `duration_s`. Always removes its files.

    Raises WalError if the disk fails, and OSError.
    """
    assert 0 < write_bytes <= MAX_WRITE_BYTES
    with (
        scratch_directory("doctor", directory) as scratch,
        closing(Wal.create(scratch, b"raftkv doctor", segment_bytes=SEGMENT_BYTES)) as wal,
    ):
        _append(wal, 1, bytes(SEGMENT_BYTES - 4096))  # fills the first segment
        while wal.maintain():
            pass  # writes zeros into the second
        # Random, so that no layer below can compress it.
        data = os.urandom(write_bytes)
        samples: list[float] = []
        started = now = perf_counter()
        reported = 0.0
        while now - started < duration_s or not samples:
            samples.append(_append(wal, 2 + len(samples), data))
            now = perf_counter()
            if progress is not None and now - reported > 0.1:
                reported = now
                progress(round(1000 * (now - started)), round(1000 * duration_s))
        return Timing(Latencies.of(samples), now - started)


def _append(wal: Wal, index: int, data: bytes) -> float:
    """Returns the seconds that the sync took."""
    wal.stage(None, [Entry(1, index, data=data)])
    sync_s = wal.sync().sync_s
    wal.release_before(index)  # so that segments are recycled
    return sync_s


# --- findings ---------------------------------------------------------------------------------------------------------


def findings(volume: Volume, timing: Timing) -> list[Finding]:
    """Problems first. Without a problem the directory is suitable for a member."""
    found = [*_of_filesystem(volume), *_of_speed(volume, timing), *_of_space(volume)]
    return sorted(found, key=lambda finding: not finding.problem)


def _of_filesystem(volume: Volume) -> Iterator[Finding]:
    if volume.mount is None:
        yield Finding(False, "the type of the file system is unknown", "")
        return
    kind = volume.mount.filesystem
    if kind in _MEMORY:
        yield Finding(
            True, f"{kind} keeps files in memory: a restart of the machine loses them", "Use a disk-backed volume"
        )
    elif is_container_layer(volume.mount):
        yield Finding(
            True, f"{kind} is a container's own layer: the data is deleted with the container", "Mount a volume here"
        )
    elif kind in _NETWORK or kind.startswith(_NETWORK_PREFIX):
        yield Finding(
            True,
            f"{kind} is not a local file system: it may corrupt or not support the memory-mapped store, and every "
            "write waits for a remote server",
            "Use a local drive, or a network block device",
        )
    elif copies_on_write(volume.mount):
        yield Finding(
            False,
            f"{kind} is copy-on-write: preallocating WAL segments does not make syncs faster, and the member already "
            f"rejects writes when {REWRITTEN_BYTES >> 20} MiB or less are free, which the store may need for rewriting",
            "Leave that much more space free, or use ext4 or XFS, which are usually faster for this too",
        )
    unsafe = sorted(_UNSAFE_OPTIONS.intersection(volume.mount.options))
    if unsafe:
        yield Finding(
            True,
            f"mounted with {unsafe[0]}: a power cut may lose or corrupt synced data",
            "Mount it without this option",
        )


def _of_speed(volume: Volume, timing: Timing) -> Iterator[Finding]:
    fsync = timing.fsync
    if fsync.p50_s < IMPLAUSIBLE_P50_S and not (volume.mount and volume.mount.filesystem in _MEMORY):
        yield Finding(
            True,
            f"half the fsyncs took less than {milliseconds(IMPLAUSIBLE_P50_S)}: no drive is that fast, so a layer "
            "in between ignores them, and a power cut would lose acknowledged writes",
            "Look for a write cache in unsafe mode (hypervisor, RAID controller) or a library such as eatmydata",
        )
    if fsync.p99_s >= SLOW_P99_S:
        drive = "If this is really a hard disk, use an SSD" if volume.rotational else "Use a faster or less busy drive"
        yield Finding(
            True,
            f"fsync p99 is {milliseconds(fsync.p99_s)}, but should be less than {milliseconds(SLOW_P99_S)}: every "
            "write waits that long, and a busy leader may lose its leadership",
            f"{drive}, give the WAL its own drive (--wal-dir), or raise --heartbeat-interval and --election-timeout",
        )
    elif volume.rotational:
        yield Finding(
            False,
            "the drive is reported as a hard disk, which is often wrong on virtual machines; if it is right, a cache "
            "makes it fast now, but perhaps not under load",
            "If this is really a hard disk, use an SSD",
        )
    if fsync.max_s >= ELECTION_TIMEOUT_S:
        yield Finding(
            True,
            f"one fsync took {fsync.max_s:.1f} s, longer than the election timeout: a leader would have "
            "lost its leadership",
            "Find out which other programs use the drive, and measure for longer: --duration=5m",
        )
    if fsync.samples < FEW_SAMPLES:
        yield Finding(False, f"{fsync.samples} writes are too few for a p99", "Measure for longer: --duration=30s")


def _of_space(volume: Volume) -> Iterator[Finding]:
    if volume.free_bytes < RECOMMENDED_FREE_BYTES:
        yield Finding(
            False,
            f"{volume.free_bytes / 1e9:.1f} GB are free; a member with the default quota of 2 GiB can need "
            f"{RECOMMENDED_FREE_BYTES / 1e9:.1f} GB",
            "Use a larger volume, or a smaller --quota-backend-bytes",
        )
