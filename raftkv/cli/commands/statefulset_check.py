"""`raftkv statefulset check`, which `helm test` runs."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.connection import connect, endpoints_of, login_with_file, with_environment
from raftkv.cli.framework.failures import CommandError
from raftkv.client import EtcdError

if TYPE_CHECKING:
    from raftkv.cli.framework.connection import Login
    from raftkv.cli.framework.flags import ParsedArgs
    from raftkv.cli.framework.session import Session

_TTL_S: Final = 60


def check(session: Session) -> None:
    args = with_environment(session.args, os.environ)
    login = login_with_file(args)
    _check_one_cluster(args, login)
    # The lease deletes the key even if this process dies, and its id makes the key unique.
    with connect(args, endpoints_of(args), login, waits=True) as client, client.lease(_TTL_S) as lease:
        key, value = f"raftkv-check/{lease.id:x}", os.urandom(8).hex()
        client.put(key, value, lease=lease)
        found = client.get(key)
    if found is None or found.text != value:
        raise CommandError(f"{key} was written, but its value was not read back", "Run `raftkv status`")
    session.out.text(f"Wrote {key}, read it back, and deleted it.")


def _check_one_cluster(args: ParsedArgs, login: Login) -> None:
    """A member that is down does not count."""
    clusters: dict[int, str] = {}
    for endpoint in endpoints_of(args):
        with connect(args, [endpoint], login, waits=False) as client, suppress(EtcdError):
            clusters[client.maintenance.status().header.cluster_id] = endpoint
    if len(clusters) > 1:
        raise CommandError(f"{' and '.join(clusters.values())} belong to different clusters", "See the pods' logs")
