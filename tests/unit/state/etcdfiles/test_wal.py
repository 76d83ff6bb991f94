"""Single segments of etcd's WAL. tests/e2e/etcdfiles has whole logs."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.pb.etcdfiles_pb2 import Record
from raftkv.state.etcdfiles.wal import _SegmentReader, _Type
from raftkv.storage.backend.errors import CorruptionError


def test_a_segment_must_continue_the_checksum_of_the_previous_one(tmp_path: Path) -> None:
    path, record = tmp_path / "segment", Record(type=_Type.CRC, crc=7).SerializeToString()
    path.write_bytes(len(record).to_bytes(8, "little") + record)
    assert list(_SegmentReader(path, 7, is_last=True).records()) == []
    with pytest.raises(CorruptionError, match="its checksum is wrong"):
        list(_SegmentReader(path, 8, is_last=True).records())
