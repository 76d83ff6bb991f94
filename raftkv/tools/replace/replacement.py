"""Carries out a `Plan`."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.client import EtcdError, NotFound, OutcomeUnknown, Unavailable
from raftkv.errors import StartError

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.observability.health.commands import Commands
    from raftkv.tools.replace.plan import Plan

T = TypeVar("T")

POLL_S: Final = 1.0
UNHEALTHY_S: Final = 20.0
"""How long to retry "unhealthy cluster": members reject changes until they have been connected for a few seconds."""
_UNHEALTHY: Final = "unhealthy cluster"
_CANNOT_PROMOTE: Final = "can only promote a learner member"
"""The learner has not caught up, or --learner-auto-promote has just promoted it."""
_TRANSIENT: Final = (_UNHEALTHY, _CANNOT_PROMOTE, "not enough started members")


def swap_members(client: Client, plan: Plan, notify: Callable[[str], None]) -> int:
    """Remove the old member and add the new one as a learner. Returns the new member's id. Raises EtcdError.

    A member that is started without data may take either step first.
    """
    if (old := plan.old) is not None:
        with suppress(NotFound):
            _retry_while_unhealthy(lambda: client.members.remove(old.id))
        notify(f"{old.name} ({old.id:x}) was removed.")
    if plan.new is not None:
        return plan.new.id
    try:
        new = _retry_while_unhealthy(lambda: client.members.add(str(plan.url), learner=True))
    except EtcdError:
        added = [each for each in client.members.list() if str(plan.url) in each.peer_urls]
        if not added:
            raise
        (new,) = added
    notify(f"{plan.name} ({new.id:x}) was added as a learner.")
    return new.id


def promote_when_ready(
    client: Client, member_id: int, name: str, timeout_s: float, commands: Commands, notify: Callable[[str], None]
) -> None:
    """Wait until the learner has started and caught up, then promote it. Raises StartError, EtcdError."""
    deadline = time.monotonic() + timeout_s
    last_message = ""
    while True:
        try:
            new = next((each for each in client.members.list() if each.id == member_id), None)
            if new is None:
                raise StartError(
                    f"{name} ({member_id:x}) was removed in the meantime", "Run the same command to add it again"
                )
            if not new.is_learner:
                return
            message = f"Waiting for {name} to {'catch up' if new.name else 'start'} ..."
            if message != last_message:
                notify(message)
                last_message = message
            if new.name:
                client.members.promote(member_id)
                return
        except (Unavailable, OutcomeUnknown):
            pass  # the next member list shows the outcome
        except EtcdError as rejection:
            if not any(text in str(rejection) for text in _TRANSIENT):
                raise
        if time.monotonic() > deadline:
            remove = commands.client("member", "remove", f"{member_id:x}")
            hint = f"Run the same command to resume. If {name} has lost its data, first run `{remove}`"
            raise StartError(f"{name} is not a voting member yet", hint)
        time.sleep(POLL_S)


def _retry_while_unhealthy(change: Callable[[], T]) -> T:
    deadline = time.monotonic() + UNHEALTHY_S
    while True:
        try:
            return change()
        except EtcdError as rejection:
            if _UNHEALTHY not in str(rejection) or time.monotonic() > deadline:
                raise
        time.sleep(POLL_S)
