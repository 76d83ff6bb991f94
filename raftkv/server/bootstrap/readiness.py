"""Notifies the service manager (systemd) when this member is ready.

A member is ready when it serves clients. If there is no leader, it is ready once it serves peers: machines may
be set up one after the other, and the first must not wait for the second. If there is a leader, readiness waits until
this member has joined it, so a rolling restart never stops two members at a time.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.raft.types import NOBODY
from raftkv.system.systemd import READY, notify

if TYPE_CHECKING:
    from collections.abc import Callable

_log = logging.getLogger(__name__)

ELECTIONS: Final = 3
"""After this many election timeouts without a leader, too few members are running to elect one."""


class Readiness:
    """Created when the member starts to serve its peers."""

    def __init__(
        self,
        now: float,
        election_timeout_s: float,
        leader: Callable[[], int],
        notify: Callable[[str], object] = notify,
    ) -> None:
        """`leader`: the id of the leader, NOBODY if none is known."""
        self._timeout_s = ELECTIONS * election_timeout_s
        self._leader = leader
        self._notify = notify
        self._leaderless_since_s = now
        self._notified = False

    def on_tick(self, now: float) -> None:
        if self._notified:
            return
        if self._leader() != NOBODY:
            self._leaderless_since_s = now
        elif now - self._leaderless_since_s >= self._timeout_s:
            self._notified = True
            self._notify(f"{READY}\nSTATUS=Waiting for other members, no leader yet")
            _log.info("no leader yet, serving peers and waiting for a quorum to start")

    def serves_clients(self) -> None:
        self._notified = True
        self._notify(f"{READY}\nSTATUS=Serving clients")
