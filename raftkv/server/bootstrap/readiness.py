"""Tells the service manager (systemd) when this member is ready.

A member is ready when it serves clients. If there is no leader, it is ready once it serves other members: machines may
be set up one after the other, and the first must not wait for the second. If there is a leader, readiness waits until
this member has joined it, so a rolling restart never stops two members at a time.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.raft import NOBODY
from raftkv.system.systemd import READY, notify

if TYPE_CHECKING:
    from collections.abc import Callable

_log = logging.getLogger(__name__)

ELECTIONS: Final = 3
"""After so many election timeouts without a leader, too few members are running to elect one."""


class Readiness:
    """Made when the member begins to serve other members."""

    def __init__(
        self,
        now: float,
        election_timeout_s: float,
        leader: Callable[[], int],
        tell: Callable[[str], object] = notify,
    ) -> None:
        """`leader`: the id of the leader, NOBODY if none is known."""
        self._patience_s = ELECTIONS * election_timeout_s
        self._leader = leader
        self._tell = tell
        self._alone_since_s = now
        self._told = False

    def on_tick(self, now: float) -> None:
        if self._told:
            return
        if self._leader() != NOBODY:
            self._alone_since_s = now
        elif now - self._alone_since_s >= self._patience_s:
            self._told = True
            self._tell(f"{READY}\nSTATUS=Waiting for other members, there is no leader yet")
            _log.info("no leader yet: serving other members and waiting for enough of them to start")

    def serves_clients(self) -> None:
        self._told = True
        self._tell(f"{READY}\nSTATUS=Serving clients")
