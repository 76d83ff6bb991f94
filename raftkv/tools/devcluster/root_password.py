"""The root password of a local cluster: passes the setting to the members, and checks that it is in force.

The directory keeps the path of the password file, so that a start from another shell has the setting too.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raftkv.client import Client, EtcdError
from raftkv.client._errors import TEXT_NO_USER
from raftkv.config.environment import file_named
from raftkv.config.root_password import FILE_FLAG, FILE_VARIABLE, RootPasswordFile, password_variables
from raftkv.errors import StartError
from raftkv.observability.health.commands import LOCAL, PASSWORD_PATH_NAME, Caller, Commands, Supervisor
from raftkv.observability.health.open_cluster import are_set, password_remedies
from raftkv.system.paths import exists, is_file
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember
from raftkv.tools.devcluster.hints import program, typed
from raftkv.tools.devcluster.view import View

_FILE_VARIABLES: Final = (FILE_VARIABLE, "RAFTKV_ROOT_PASSWORD_FILE")
"""A member's own and that of Compose, in order of precedence."""
_TIMEOUT_S: Final = 20.0


def check_before_first_start(cluster: LocalCluster) -> None:
    """Raises StartError if a password is asked for that the members could not set. Once they have data, correcting the
    variable would not help."""
    if any(exists(each.data_dir) for each in cluster.members):
        return
    if (file := _file(cluster)) is not None:
        if not is_file(file):  # each member reads it, so a pipe does not do
            raise StartError(
                f"cannot read root's password from {file}: it is missing, or not a regular file",
                f"Put the password into a file, and name that in {_file_variable() or FILE_VARIABLE}",
            )
        RootPasswordFile(str(file)).read()
    elif variables := password_variables(os.environ):
        raise StartError(
            f"{are_set(variables)}, but a member takes root's password only from a file",
            f"Put the password into a file, and name that in {FILE_VARIABLE}. "
            f"For a cluster without a password: unset {' '.join(variables)}",
        )


def member_variables(cluster: LocalCluster) -> dict[str, str]:
    """Also records the path of the file. The caller holds the lock of the directory."""
    # Also those that no member reads: it reports them if authentication is off.
    variables = {name: os.environ[name] for name in password_variables(os.environ)}
    if (file := _file(cluster)) is not None:
        record = cluster.directory / PASSWORD_PATH_NAME
        record.with_suffix(".new").write_bytes(os.fsencode(file) + b"\n")
        record.with_suffix(".new").rename(record)
        variables[FILE_VARIABLE] = str(file)
    return variables


def confirm_login_required(cluster: LocalCluster, view: View, output: Callable[[str], None]) -> bool:
    """If a password is set anywhere, makes an anonymous call. Raises StartError unless it is rejected.

    False if no password is set, or no member serves.
    """
    serving = [row for row in view.rows if row.is_serving]
    settings = {name for row in serving for name in (row.page or {}).get("unenforced_password_settings", ())}
    settings.update(password_variables(os.environ))
    if _file(cluster) is not None:
        settings.add(FILE_VARIABLE)
    if FILE_FLAG in os.environ.get("RAFTKV_DEFAULTS", ""):
        settings.add(FILE_FLAG)
    if not settings:
        return False
    if not serving:
        output(f"No member serves yet. To check later that a login is required: {typed(cluster.directory, 'start')}")
        return False
    # A follower may not have applied `auth enable` yet.
    member = cluster.member(max(serving, key=lambda row: row.applied or 0).name)
    assert member is not None, "a view of this cluster"
    if not _is_open(member):
        output("A login is required: a call without one was rejected.")
        return True
    caller = Caller(program(), (f"--endpoints={member.endpoint}",), cluster_dir=str(cluster.directory))
    names = [row.name for row in view.rows if row.pid is not None]
    remedies = password_remedies(Commands(Supervisor(LOCAL), caller), sorted(settings), names)
    raise StartError(
        f"the cluster is running without authentication, although {are_set(sorted(settings))}",
        " ".join([f"The setting, which {PASSWORD_PATH_NAME} keeps, applies only to a new cluster.", *remedies]),
    )


def _is_open(member: LocalMember) -> bool:
    try:
        with Client(member.endpoint, timeout=_TIMEOUT_S, require_leader=False) as anonymous:
            anonymous.get("any key", serializable=True)  # works without a quorum
    except EtcdError as failure:
        if TEXT_NO_USER in str(failure):
            return False
        raise StartError(
            f"cannot check that {member.name} requires a login: {failure}",
            f"Check again: {typed(member.directory, 'start', member.name)}",
        ) from failure
    return True


def _file_variable() -> str | None:
    return next((each for each in _FILE_VARIABLES if file_named(os.environ.get(each, ""))), None)


def _file(cluster: LocalCluster) -> Path | None:
    if variable := _file_variable():
        return Path(os.path.realpath(file_named(os.environ[variable])))
    try:
        return Path(os.fsdecode((cluster.directory / PASSWORD_PATH_NAME).read_bytes().removesuffix(b"\n")))
    except FileNotFoundError:
        return None
