"""Passes the settings for root's password to the members of a local cluster, which enforce it.

The directory keeps the path of the password's file, so that a start from another shell has the setting too.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from raftkv.config.flags import read_flags
from raftkv.config.loader import gather_inputs
from raftkv.config.root_password import FILE_VARIABLE, RootPassword, password_variables
from raftkv.errors import StartError
from raftkv.system.launcher.command import clean_environment
from raftkv.system.paths import is_file
from raftkv.tools.devcluster.directory import LocalCluster
from raftkv.tools.devcluster.hints import typed
from raftkv.tools.devcluster.view import view_of

_RECORD_NAME: Final = "root-password.path"


def check_variables() -> RootPassword | None:
    """The password that the environment has for the members. Raises StartError if they could not use it."""
    password = gather_inputs(read_flags(()), clean_environment(("ETCD_",)) | _variables()).root_password
    if password is not None:
        if password.path and not is_file(Path(password.path)):  # each member reads it, so a pipe does not do
            raise StartError(
                f"cannot read root's password from {password.path}: it is missing, or not a regular file",
                f"Put the password into a file, and name that in {password.origin}",
            )
        password.read()
    return password


def member_variables(cluster: LocalCluster) -> dict[str, str]:
    """Also records the path of the file. The caller holds the lock of the directory. Raises StartError."""
    record, password = cluster.directory / _RECORD_NAME, check_variables()
    if password is not None and not password.path:
        return _variables()
    if password is not None:
        record.with_suffix(".new").write_bytes(os.fsencode(os.path.realpath(password.path)) + b"\n")
        record.with_suffix(".new").rename(record)
    try:
        return {FILE_VARIABLE: os.fsdecode(record.read_bytes().removesuffix(b"\n"))}
    except FileNotFoundError:
        return {}


def reject_if_not_passed(cluster: LocalCluster) -> None:
    """For a start that has found nothing to start. Raises StartError if that has left a password without effect."""
    if (password := check_variables()) is not None:
        for row in view_of(cluster).rows:
            if row.is_serving and row.page is not None and row.page.get("requires_login") is False:
                raise StartError(
                    f"the cluster requires no login: members read {password.origin} only when they start",
                    f"Restart one: {typed(cluster.directory, 'restart', row.name)}",
                )


def _variables() -> dict[str, str]:
    return {name: os.environ[name] for name in password_variables(os.environ)}
