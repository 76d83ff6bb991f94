"""How this command was invoked, so that suggested commands connect to the same cluster with the same flags."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.connection import DEFAULT_ENDPOINTS, GLOBAL, variable
from raftkv.config.env_files import client_value, without_comment
from raftkv.errors import StartError
from raftkv.observability.health.commands import COMPOSE, SUPERVISOR_VARIABLE, Caller, Commands, Supervisor
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember
from raftkv.tools.devcluster.hints import DEFAULT_DIR, program, typed
from raftkv.tools.devcluster.processes import State

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

_REPEATED: Final = ("cacert", "cert", "key", "insecure-skip-tls-verify", "insecure-transport", "user", "auth-jwt-token")


def caller_of(session: Session) -> Caller:
    in_container = _own_supervisor().kind == COMPOSE
    caller = Caller(program(), tuple(_flags(session)), os.environ.get("ETCD_NAME", "") if in_container else "")
    # If none of its members runs, the responses came from another cluster on the same ports.
    is_default = any(each.process.state is State.RUNNING for each in _default_members(session))
    return caller._replace(cluster_dir=str(DEFAULT_DIR)) if is_default else caller


def start_command(session: Session) -> str:
    """The command that starts the members, guessed locally because none responds. Empty if there is no clue."""
    if _default_members(session):
        return typed(DEFAULT_DIR, "start")
    supervisor = _own_supervisor()
    return Commands(supervisor, Caller()).control("start") if supervisor.kind == COMPOSE else ""


def resume_command(session: Session) -> str:
    """The command that resumes the paused members of ./raftkv.cluster that the endpoints name. Empty if none is."""
    paused = [each.name for each in _default_members(session) if each.process.state is State.PAUSED]
    return typed(DEFAULT_DIR, "resume", *paused) if paused else ""


def _own_supervisor() -> Supervisor:
    return Supervisor.parse(without_comment(os.environ.get(SUPERVISOR_VARIABLE, "")))


def _default_members(session: Session) -> list[LocalMember]:
    """The members of ./raftkv.cluster that the endpoints name."""
    try:
        cluster = LocalCluster.load(DEFAULT_DIR)
    except (StartError, OSError):
        return []
    addresses = {each.removeprefix("http://").replace("localhost:", "127.0.0.1:") for each in session.endpoints}
    return [each for each in cluster.members if each.endpoint in addresses] if cluster is not None else []


def _flags(session: Session) -> Iterator[str]:
    """The connection flags that the environment does not supply. Never includes a password or a token."""
    if session.endpoints != (_without_flag("endpoints") or DEFAULT_ENDPOINTS):
        yield f"--endpoints={','.join(session.endpoints)}"
    for name in _REPEATED:
        value = session.flag(name)
        if value == _without_flag(name):
            continue
        if name == "user":
            value = value.partition(":")[0]
        elif name == "auth-jwt-token":
            value = "TOKEN"
        yield f"--{name}={str(value).lower() if isinstance(value, bool) else value}"


def _without_flag(name: str) -> object:
    flag = GLOBAL[name]
    text = client_value(variable(flag), os.environ.get(variable(flag), ""))
    try:
        return flag.kind.parse(text) if text else flag.unset
    except ValueError:  # the flag overrides an invalid variable, and must do so again
        return None
