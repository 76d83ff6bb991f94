"""Temporary files without a name."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.system.unnamed_file import unnamed_file


@pytest.mark.parametrize("code", [errno.ENOENT, errno.EINVAL], ids=["a Windows folder", "gVisor"])
def test_the_file_has_a_name_where_a_deleted_one_cannot_be_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    monkeypatch.setattr(Path, "open", Mock(side_effect=OSError(code, os.strerror(code))))
    with unnamed_file(tmp_path) as path:
        assert list(tmp_path.iterdir()) == [path]
        assert path.stat().st_mode & 0o777 == 0o600
    assert not list(tmp_path.iterdir())
