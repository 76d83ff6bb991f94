"""Gives every member its own /etc/hosts, so that the same peer URL leads each member to a different proxy.

All members get the same peer URLs: http://m1.chaos.test:PORT and so on. Member i runs in a mount namespace whose
/etc/hosts has the address 127.77.i.j for m_j. The proxy from i to j listens there, and member i itself on 127.77.i.i.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from chaos.errors import CannotRunError

LOOPBACK: Final = "127.0.0.1"
MAX_MEMBERS: Final = 9
_ETC_HOSTS: Final = "/etc/hosts"
_PROBE_TIMEOUT_S: Final = 10.0

KILL_WITH_PARENT: Final = ("setpriv", "--pdeathsig", "KILL")
"""Prefix of a command that must die with this process, even after kill -9."""

# exec, so that signals to this pid reach the member and not a shell.
_ENTER: Final = f'mount --bind "$0" {_ETC_HOSTS} && exec {" ".join(KILL_WITH_PARENT)} "$@"'

AS_ROOT: Final = ("unshare", "--mount", "--propagation", "private")
AS_USER: Final = ("unshare", "--user", "--map-root-user", "--mount", "--propagation", "private")

_HELP: Final = """\
Every member needs its own mount namespace, so that each link has its own proxy. Either
  - run this as root (in a container also with the capability SYS_ADMIN: docker run --cap-add SYS_ADMIN ...), or
  - allow users to create namespaces: sysctl kernel.unprivileged_userns_clone=1 on Debian, on Ubuntu
    sysctl kernel.apparmor_restrict_unprivileged_userns=0; in Docker --security-opt seccomp=unconfined."""


def host_of(number: int) -> str:
    """The host name of member `number` (from 1) in peer URLs."""
    return f"m{number}.chaos.test"


def link_address(dialer: int, listener: int) -> str:
    """Address of the proxy from member `dialer` to member `listener`. All of 127/8 is local."""
    return f"127.77.{dialer}.{listener}"


def own_address(number: int) -> str:
    """Address of the member itself. Not 127.0.0.1: another server could take the port there while the member is down,
    and its clients would reach the wrong server."""
    return link_address(number, number)


def hosts_text(viewer: int, members: int) -> str:
    """The /etc/hosts of member `viewer`. It reaches itself without a proxy."""
    links = (f"{link_address(viewer, number)} {host_of(number)}" for number in range(1, members + 1))
    return "\n".join((f"{LOOPBACK} localhost", *links)) + "\n"


def with_hosts_file(namespace: Sequence[str], hosts: Path, command: Sequence[str]) -> list[str]:
    """A command line that runs `command` with `hosts` as /etc/hosts. `namespace` comes from `namespace_prefix`."""
    return [*namespace, "sh", "-c", _ENTER, str(hosts), *command]


def check_linux() -> None:
    """Raises CannotRunError on any other system."""
    if sys.platform != "linux":
        raise CannotRunError(
            "this run starts its own members, which need Linux."
            " Use Docker Compose instead: deploy/cluster.sh up && make chaos CHAOS=--compose"
        )


def namespace_prefix(directory: Path) -> tuple[str, ...]:
    """The command prefix that creates a mount namespace here, tested with a file in `directory`. Raises
    CannotRunError."""
    check_linux()
    hosts = directory / "hosts.probe"
    wanted = hosts_text(1, 2)
    hosts.write_text(wanted)
    failures = []
    for namespace in (AS_ROOT, AS_USER) if os.geteuid() == 0 else (AS_USER,):
        try:
            done = subprocess.run(
                with_hosts_file(namespace, hosts, ("cat", _ETC_HOSTS)),
                capture_output=True,
                text=True,
                timeout=_PROBE_TIMEOUT_S,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            failures.append(str(error))
            continue
        if done.returncode == 0 and done.stdout == wanted:
            return namespace
        failures.append(f"`{' '.join(namespace)}`: {done.stderr.strip() or f'exit code {done.returncode}'}")
    raise CannotRunError(f"mount namespaces are not allowed here: {'; '.join(failures)}\n{_HELP}")
