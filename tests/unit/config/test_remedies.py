"""Advice for operating system errors, also if they are the cause of another error."""

from __future__ import annotations

import errno

import pytest

from raftkv.system.remedies import remedy_for


@pytest.mark.parametrize(
    ("code", "word"),
    [
        (errno.ENOMEM, "ulimit -v"),
        (errno.EACCES, "as the owner"),
        (errno.EPERM, "as the owner"),
        (errno.EMFILE, "ulimit -n"),
        (errno.ENFILE, "fs.file-max"),
        (errno.ENOSPC, "space"),
        (errno.EDQUOT, "space"),
        (errno.EROFS, "read-only"),
        (errno.EIO, "dmesg"),
    ],
)
def test_each_errno_has_a_remedy(code: int, word: str) -> None:
    outer = RuntimeError("the store cannot be opened")
    outer.__cause__ = OSError(code, "no")
    assert word in remedy_for(outer)


def test_remedies_for_other_exceptions() -> None:
    assert remedy_for(ValueError("corrupt")) == ""
    assert remedy_for(FileNotFoundError(errno.ENOENT, "no such file")) == ""
    assert "ulimit -v" in remedy_for(MemoryError())
