"""`raftkv statefulset check`, which `helm test` runs."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from raftkv.cli.framework.connection import connect, endpoints_of, login_with_file, with_environment
from raftkv.cli.framework.failures import CommandError
from raftkv.client import EtcdError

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
        voters = [each.client_urls[0] for each in client.members.list() if each.client_urls and not each.is_learner]
        for url in dict.fromkeys((*voters, *endpoints_of(args))):
            try:
                with connect(args, [url], login, waits=url in voters) as one:
                    found = one.get(key)
            except EtcdError as failure:
                if url not in voters:  # its pod may be gone since `kubectl scale`
                    continue
                raise CommandError(f"the member at {url} does not serve: {failure}", "See its pod's log") from None
            if found is None or found.text != value:
                hint = "It may belong to another cluster. See its pod's log, and run `raftkv status`"
                raise CommandError(f"{key} was written, but its value was not read back from {url}", hint)
    session.out.text(f"Wrote {key}, read it back from each voting member, and deleted it.")
