"""Reads passwords from files. No error quotes any part of the content."""

from __future__ import annotations

from typing import Final

MAX_PASSWORD_BYTES: Final = 72
"""bcrypt ignores what a password has beyond this length."""
NOT_UTF8: Final = "it is not UTF-8 text"


def read_password(path: str) -> str:
    """Returns the first line of the file. Raises ValueError with the reason."""
    try:
        with open(path, encoding="utf-8-sig") as opened:
            return opened.readline().removesuffix("\n")
    except OSError as failure:
        raise ValueError(failure.strerror) from None
    except UnicodeDecodeError:
        raise ValueError(NOT_UTF8) from None
