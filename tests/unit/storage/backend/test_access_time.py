"""Reading the data file leaves its access time alone: updating it would block the event loop on a stalled disk."""

import errno
import fcntl
import os
from pathlib import Path

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.files import open_without_atime


def test_data_file_is_read_without_updating_its_access_time(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path, map_size_bytes=64 << 20, reserve_step_bytes=64 << 10)
    try:
        assert fcntl.fcntl(backend._fd, fcntl.F_GETFL) & os.O_NOATIME
    finally:
        backend.close()


def test_file_of_another_user_still_opens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, real_open = tmp_path / "data", os.open
    path.write_bytes(b"content")

    def open_as_another_user(name: Path, flags: int) -> int:
        if flags & os.O_NOATIME:
            raise OSError(errno.EPERM, "operation not permitted")
        return real_open(name, flags)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", open_as_another_user)
        fd = open_without_atime(path)
    with os.fdopen(fd, "rb") as file:
        assert file.read() == b"content"
