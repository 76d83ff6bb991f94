"""Promotes learners to voters when they have caught up: on request, or automatically (--learner-auto-promote).

A request for a learner that has not caught up waits on the leader for most of its timeout, so clients rarely have to
repeat it.
`reconfiguration` decides whether a learner may be promoted, and proposes it.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from raftkv.server.errors import NotLeader, TooManyRequests
from raftkv.state.membership.errors import LearnerNotReady

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.server.callbacks import Context, Finish
    from raftkv.server.cluster.reconfiguration import Reconfiguration
    from raftkv.state.apply.results import Result
    from raftkv.state.membership.members import Members

_log = logging.getLogger(__name__)

WAIT_SHARE: Final = 0.75
"""Of the time until a request's deadline. The rest is for the rejection, which is more informative than a timeout."""
MAX_WAITING: Final = 64
CHECK_INTERVAL_S: Final = 1.0
"""How often automatic promotion checks the learners."""
RETRY_S: Final = 30.0
"""After an automatic promotion was rejected."""


class Promotions:
    def __init__(
        self,
        members: Members,
        reconfiguration: Reconfiguration,
        is_leader: Callable[[], bool],
        clock: Callable[[], float],
        *,
        automatic: bool,
    ) -> None:
        self._members = members
        self._reconfiguration = reconfiguration
        self._is_leader = is_leader
        self._clock = clock
        self._automatic = automatic
        self._next_check_s = 0.0
        self._waiting: list[tuple[int, float, Finish[Any], Any]] = []
        """(learner, deadline, callback, its context)."""
        self._promoting: set[int] = set()
        """Learners whose automatic promotion is in progress."""
        self.promoted = 0
        self.failed: dict[type[Exception], tuple[Exception, int]] = {}
        """Type of error -> the last one, and how many."""

    def promote(self, member_id: int, until_s: float, finish: Finish[Context], context: Context) -> None:
        """On the leader only: it knows how much of the log the learner has. `until_s`: the deadline of the request
        (loop time)."""
        if len(self._waiting) >= MAX_WAITING:
            finish(context, TooManyRequests())
        else:
            now = self._clock()
            self._try(member_id, now + WAIT_SHARE * (until_s - now), finish, context)

    def _try(self, member_id: int, until_s: float, finish: Finish[Context], context: Context) -> None:
        def on_result(_context: None, result: Result) -> None:
            if isinstance(result, LearnerNotReady) and self._clock() < until_s:
                self._waiting.append((member_id, until_s, finish, context))
                return
            self._count(result)
            finish(context, result)

        self._reconfiguration.promote(member_id, on_result, None)

    def _count(self, result: Result) -> None:
        if not isinstance(result, Exception):
            self.promoted += 1
        elif not isinstance(result, NotLeader):  # the next leader counts it
            _, count = self.failed.get(type(result), (result, 0))
            self.failed[type(result)] = (result, count + 1)

    def on_tick(self, now: float) -> None:
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            self._try(*each)
        if self._automatic and now >= self._next_check_s and self._is_leader():
            self._next_check_s = now + CHECK_INTERVAL_S
            for member in self._members:
                if member.is_learner and member.started and member.id not in self._promoting:
                    self._promoting.add(member.id)
                    self._reconfiguration.promote(member.id, self._on_promoted, member.id)

    def _on_promoted(self, member_id: int, result: Result) -> None:
        """The result of an automatic promotion."""
        self._promoting.discard(member_id)
        if isinstance(result, LearnerNotReady | NotLeader):
            return
        self._count(result)
        fields = {"member": f"{member_id:x}"}
        if isinstance(result, Exception):
            self._next_check_s = self._clock() + RETRY_S
            fields["error"] = str(result) or type(result).__name__
            _log.warning("automatic promotion of learner failed", extra={"kv": fields})
        else:
            _log.info("promoted learner to voter", extra={"kv": fields})

    def fail_all(self, error: Exception) -> None:
        waiting, self._waiting = self._waiting, []
        for *_, finish, context in waiting:
            finish(context, error)
