"""Root's password in a member's settings: where it comes from, and whether it can be used."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from raftkv.config.passwords import MAX_PASSWORD_BYTES, read_password
from raftkv.errors import ConfigError

FILE_SETTING: Final = "initial-root-password-file"
FILE_VARIABLE: Final = "ETCD_INITIAL_ROOT_PASSWORD_FILE"
_VARIABLE: Final = re.compile(r"(RAFTKV|ETCD)_(INITIAL_)?ROOT_PASSWORD(_FILE)?")
"""Ours, those of Bitnami's image, and their mixtures: whoever guesses one must not get an open store."""
_MISSPELT: Final = re.compile(r"(RAFTKV|ETCD)_\w*ROOT_?P(ASS|WD)\w*")
_COMPOSE_VARIABLES: Final = "RAFTKV_COMPOSE_VARIABLES"
"""deploy/compose.yaml lists in it the variables that Compose has seen, without their values."""
_NO: Final = ("false", "no", "0")


def password_variables(environ: Mapping[str, str]) -> list[str]:
    """Those that are set, in order of precedence: files first."""
    found = [name for name, value in environ.items() if value and _VARIABLE.fullmatch(name)]
    return sorted(found, key=lambda name: (not names_file(name), name))


def names_file(variable: str) -> bool:
    """Otherwise it holds the password itself."""
    return variable.endswith("_FILE")


def forbids_open_store(environ: Mapping[str, str]) -> bool:
    """Whether the variable of Bitnami's image says so."""
    return environ.get("ALLOW_NONE_AUTHENTICATION", "").strip().lower() in _NO


def reject_request_without_password(environ: Mapping[str, str]) -> None:
    """For a member whose settings have no password. Raises ConfigError if its user expects one all the same."""
    if seen := environ.get(_COMPOSE_VARIABLES, "").split():
        raise ConfigError(
            f"{seen[0].partition('=')[0]} is set for Compose, but the members do not get root's password",
            "Put the password into a file, and RAFTKV_ROOT_PASSWORD_FILE=/THAT/FILE into deploy/.env. An override of "
            "env_file must keep root-password.env. To run without a login, remove the variable.",
        )
    for name in sorted(filter(_MISSPELT.fullmatch, environ)):
        if environ[name] and not _VARIABLE.fullmatch(name):
            raise ConfigError(
                f"environment variable {name} asks for a login, but a member does not read it",
                f"Set {FILE_VARIABLE} or ETCD_ROOT_PASSWORD instead. To run without a login, remove {name}.",
            )
    if forbids_open_store(environ):
        raise ConfigError(
            "ALLOW_NONE_AUTHENTICATION asks for a login, but no password is set for root",
            f"Set --{FILE_SETTING} or ETCD_ROOT_PASSWORD. To run without a login, remove the variable.",
        )


@dataclass(frozen=True)
class RootPassword:
    """A member needs it only while authentication is off, so it is read and checked on demand."""

    origin: str
    """For messages: a flag, a variable, or a key of the configuration file."""
    path: str = ""
    """Of the file whose first line it is."""
    text: str = field(default="", repr=False)
    """The password itself, if there is no file."""

    def read(self) -> str:
        """Returns the password. Raises ConfigError."""
        try:
            return self._password
        except ValueError as failure:
            place = "on the first line of a file that the member's user can read" if self.path else "into the variable"
            raise ConfigError(
                f"cannot use root's password from {self.origin}: {f'{self.path}: ' if self.path else ''}{failure}",
                f"Put the password {place}. To run without a login, remove the setting.",
            ) from None

    @cached_property  # a pipe can be read only once
    def _password(self) -> str:
        password = read_password(self.path) if self.path else self.text.rstrip("\r\n")
        if not password.strip():
            raise ValueError("its first line is empty" if self.path else "it is blank")
        if re.search("[\ud800-\udfff]", password):  # how Python keeps the invalid bytes of a variable
            raise ValueError("it is not UTF-8 text")
        if len(password.encode()) > MAX_PASSWORD_BYTES:
            raise ValueError(f"the password is longer than {MAX_PASSWORD_BYTES} bytes, which is bcrypt's limit")
        return password
