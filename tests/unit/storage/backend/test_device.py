"""Pages that the device has lost are written again from the page cache."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.storage.backend import device
from tests.unit.storage.backend.support import Stores, content, fill


def test_only_an_io_error_means_that_a_page_is_unreadable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (path := tmp_path / "data").write_bytes(bytes(device.PAGE_BYTES))
    monkeypatch.setattr(os, "O_DIRECT", 0)  # not every file system has it
    monkeypatch.setattr(os, "pread", Mock(side_effect=OSError(errno.EIO, "bad sector")))
    assert device.find_bad_pages(os.open(path, os.O_RDONLY), 0, device.PAGE_BYTES) == {}, "nothing to write again"
    monkeypatch.setattr(os, "pread", Mock(side_effect=OSError(errno.ENOMEM, "no memory")))
    with pytest.raises(OSError, match="no memory"):
        device.find_bad_pages(os.open(path, os.O_RDONLY), 0, device.PAGE_BYTES)


def test_a_page_that_has_changed_since_is_not_rewritten(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    fill(backend, {b"k": b"new value"})
    offset = os.pread(backend._fd, backend.size_bytes, 0).index(b"new value")
    offset -= offset % device.PAGE_BYTES
    backend.rewrite(offset, os.pread(backend._fd, device.PAGE_BYTES, offset).replace(b"new value", b"old value"))
    assert content(backend) == {b"k": b"new value"}
