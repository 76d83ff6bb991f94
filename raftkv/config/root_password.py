"""The first password of root: its file, and the variables with which users ask for one."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from raftkv.config.passwords import MAX_PASSWORD_BYTES, NOT_UTF8, read_password
from raftkv.errors import ConfigError

FILE_FLAG: Final = "--initial-root-password-file"
FILE_VARIABLE: Final = "ETCD_INITIAL_ROOT_PASSWORD_FILE"
_PASSWORD_VARIABLE: Final = re.compile(r"(RAFTKV|ETCD)_(INITIAL_)?ROOT_PASSWORD(_FILE)?")


def password_variables(environ: Mapping[str, str]) -> list[str]:
    """The variables whose user expects a login to be required: ours, those of other images, and likely guesses.
    deploy/compose.yaml lists in one variable those that only Compose has seen."""
    of_compose = dict(word.partition("=")[::2] for word in environ.get("RAFTKV_COMPOSE_VARIABLES", "").split())
    given = (*environ.items(), *of_compose.items())
    return sorted({name for name, value in given if value and _PASSWORD_VARIABLE.fullmatch(name)})


def is_password_setting(name: str) -> bool:
    return name == FILE_FLAG or _PASSWORD_VARIABLE.fullmatch(name) is not None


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
                f"cannot use {FILE_FLAG} {self.path}: {failure}",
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
