"""Reserved space has its blocks, whatever the probe for sparse files has said. Otherwise a full disk would fail a
write to the WAL, or kill a process that writes to the map."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.space.extents import blocks_end
from raftkv.storage.backend.space.reservation import SPARE_BYTES, Reservation
from raftkv.storage.wal import files
from raftkv.system import sparse
from raftkv.system.sparse import allocated_bytes, can_be_sparse
from tests.support.small_disk import small_file_system

MIB = 1 << 20
MAP_BYTES = 1 << 30


@pytest.fixture
def fd(tmp_path: Path) -> Iterator[int]:
    with (tmp_path / "file").open("w+b") as file:
        if not can_be_sparse(file.fileno()):
            pytest.skip("not applicable without sparse files")
        yield file.fileno()


def failing(number: int) -> Mock:
    return Mock(side_effect=OSError(number, os.strerror(number)))


def test_file_that_cannot_grow_is_not_taken_for_sparse(fd: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a full volume without sparse files."""
    monkeypatch.setattr(os, "ftruncate", failing(errno.ENOSPC))
    assert not can_be_sparse(fd)


def test_io_error_is_not_taken_for_a_limited_length(fd: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "ftruncate", failing(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        can_be_sparse(fd)
    with pytest.raises(OSError, match="Input/output"):
        Reservation(fd, MIB, MAP_BYTES, 0, 0)


@pytest.mark.usefixtures("fd")
def test_segment_has_its_blocks_if_the_probe_is_wrong(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    truncate = os.ftruncate

    def limited(fd: int, size_bytes: int) -> None:
        if size_bytes > 2 * MIB:  # less than the probe needs
            raise OSError(errno.EFBIG, "File too large")
        truncate(fd, size_bytes)

    monkeypatch.setattr(os, "ftruncate", limited)
    with open(files._create_reserved(tmp_path / "segment", MIB), "rb") as segment:
        assert allocated_bytes(segment.fileno()) >= MIB


def test_store_has_its_blocks_if_the_probe_is_wrong(fd: int) -> None:
    os.ftruncate(fd, 8 * MIB)
    reservation = Reservation(fd, MIB, MAP_BYTES, 0, 0, is_sparse=False)
    assert reservation.reserved_bytes == 0, "a hole is no reservation"
    reservation.extend(MIB)
    assert allocated_bytes(fd) >= reservation.reserved_bytes >= MIB


def test_mapped_file_is_longer_than_its_reservation(fd: int) -> None:
    """A transaction that touches a page past the end would kill the process."""
    os.posix_fallocate(fd, 0, MIB)
    reservation = Reservation(fd, MIB, MAP_BYTES, MIB, MIB)
    assert os.fstat(fd).st_size >= reservation.reserved_bytes + SPARE_BYTES
    os.posix_fallocate(fd, 0, 4 * MIB)  # blocks that a failed attempt has left
    reservation.extend(2 * MIB)
    assert os.fstat(fd).st_size >= reservation.reserved_bytes + SPARE_BYTES


@pytest.mark.parametrize("is_supported", [True, False])
def test_store_reserves_ahead_only_with_fallocate(fd: int, monkeypatch: pytest.MonkeyPatch, is_supported: bool) -> None:
    """libc's substitute writes to each block, on the event loop."""

    def fallocate(*_arguments: object) -> int:
        ctypes.set_errno(errno.ENOSPC if is_supported else errno.EOPNOTSUPP)
        return -1

    monkeypatch.setattr(sparse, "_fallocate", fallocate)
    reservation = Reservation(fd, 8 * MIB, MAP_BYTES, 0, 0)
    reservation.extend(8 * MIB)
    assert allocated_bytes(fd) >= reservation.reserved_bytes == (16 if is_supported else 8) * MIB


def test_no_blocks_count_as_reserved_without_fiemap(fd: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Their number says nothing about holes: it includes metadata, and blocks beyond the end."""
    monkeypatch.setattr(fcntl, "ioctl", failing(errno.EOPNOTSUPP))
    os.posix_fallocate(fd, 0, MIB)
    assert blocks_end(fd) == 0


@pytest.mark.disk
def test_a_reservation_that_fails_leaves_the_free_space_to_the_wal(tmp_path: Path) -> None:
    with small_file_system(tmp_path, 64, "ext4") as disk, (disk / "file").open("w+b") as file:
        reservation = Reservation(file.fileno(), MIB, MAP_BYTES, 0, 0)
        with pytest.raises(NoSpaceError):
            reservation.extend(100 * MIB)
        assert shutil.disk_usage(disk).free > 32 * MIB
