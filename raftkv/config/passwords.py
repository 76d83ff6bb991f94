"""Reads passwords from files. No error quotes any part of the content."""

from __future__ import annotations

from typing import Final

MAX_PASSWORD_BYTES: Final = 72
"""bcrypt ignores what a password has beyond this length."""
_MAX_LINE_BYTES: Final = 1 << 20


def read_password(path: str) -> str:
    """Returns the first line of the file. Raises ValueError with the reason."""
    try:
        with open(path, "rb") as opened:
            return decode_password(opened.readline(_MAX_LINE_BYTES).partition(b"\r")[0])
    except OSError as failure:
        raise ValueError(failure.strerror) from None


def decode_password(line: bytes) -> str:
    """A line of a file or a pipe, without a byte-order mark and its line end. Raises ValueError with the reason."""
    if b"\0" in line:
        raise ValueError("it is not UTF-8 text: it has zero bytes, as UTF-16 does. Save it as UTF-8")
    try:
        return line.decode("utf-8-sig").rstrip("\r\n")
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8 text. Save it as UTF-8") from None
