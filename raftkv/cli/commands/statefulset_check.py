"""`raftkv statefulset check`, which `helm test` runs."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.connection import connect, endpoints_of, login_with_file, with_environment
from raftkv.cli.framework.failures import CommandError

if TYPE_CHECKING:
    from raftkv.cli.framework.session import Session

_TTL_S: Final = 60


def check(session: Session) -> None:
    args = with_environment(session.args, os.environ)
    login = login_with_file(args)
    # The lease deletes the key even if this process dies, and its id makes the key unique.
    with connect(args, endpoints_of(args), login, waits=True) as client, client.lease(_TTL_S) as lease:
        key, value = f"raftkv-check/{lease.id:x}", os.urandom(8).hex()
        client.put(key, value, lease=lease)
        found = client.get(key)
    if found is None or found.text != value:
        raise CommandError(f"{key} was written, but its value was not read back", "Run `raftkv status`")
    session.out.text(f"Wrote {key}, read it back, and deleted it.")
