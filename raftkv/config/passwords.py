"""Reads passwords from files. No error quotes any part of the content."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Final

from raftkv.errors import ConfigError

MAX_PASSWORD_BYTES: Final = 72
"""bcrypt ignores the rest."""
_NOT_UTF8: Final = "it is not UTF-8 text"


def read_password(path: str) -> str:
    """Returns the first line of the file. Raises ValueError with the reason."""
    try:
        with open(path, encoding="utf-8-sig") as opened:
            return opened.readline().removesuffix("\n")
    except OSError as failure:
        raise ValueError(failure.strerror) from None
    except UnicodeDecodeError:
        raise ValueError(_NOT_UTF8) from None


@dataclass(frozen=True)
class RootPasswordFile:
    """The value of --initial-root-password-file. Only a new cluster needs the file, so it is read on demand."""

    path: str

    def read(self) -> str:
        """Returns the password. Raises ConfigError."""
        try:
            return self._password
        except ValueError as failure:
            raise ConfigError(
                f"cannot use --initial-root-password-file {self.path}: {failure}",
                "A new cluster needs it. Put the password on the first line of a file that the member's user can read.",
            ) from None

    @cached_property  # a pipe can be read only once
    def _password(self) -> str:
        password = read_password(self.path)
        if not password.strip():
            raise ValueError("its first line is empty")
        if "\0" in password:  # UTF-16 without a byte order mark
            raise ValueError(_NOT_UTF8)
        if len(password.encode()) > MAX_PASSWORD_BYTES:
            raise ValueError(f"the password is longer than {MAX_PASSWORD_BYTES} bytes, which is bcrypt's limit")
        return password
