"""The file with the first password of root."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

from raftkv.config.passwords import MAX_PASSWORD_BYTES, NOT_UTF8, read_password
from raftkv.errors import ConfigError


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
            raise ValueError(NOT_UTF8)
        if len(password.encode()) > MAX_PASSWORD_BYTES:
            raise ValueError(f"the password is longer than {MAX_PASSWORD_BYTES} bytes, which is bcrypt's limit")
        return password
