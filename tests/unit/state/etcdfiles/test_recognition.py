"""A member tells etcd's WAL from its own."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.state.etcdfiles.recognition import LOG, is_etcd_directory
from raftkv.storage.wal.records import FRAME_HEADER, MAGIC, Kind

ETCD = bytes.fromhex("0400000000000084 08041000 00000000")
LATER_ETCD = bytes.fromhex("0800000000000000 080410bb81c7fc05")
UNLUCKY = FRAME_HEADER.pack(MAGIC, 1, 0x0804_1000, 1, 0, 0, 0, Kind.HEADER)
"""One in 65,536 segments follows a frame whose checksum starts like etcd's first record."""


@pytest.mark.parametrize(
    ("head", "is_of_etcd"),
    [(ETCD, True), (LATER_ETCD, True), (UNLUCKY, False), (b"", False)],
    ids=["etcd's first", "etcd's later", "raftkv's", "empty"],
)
def test_only_etcds_wal_is_taken_for_it(tmp_path: Path, head: bytes, is_of_etcd: bool) -> None:
    (tmp_path / LOG).mkdir(parents=True)
    (tmp_path / LOG / f"{1:016x}-{98:016x}.wal").write_bytes(head)
    assert is_etcd_directory(tmp_path) == is_of_etcd
