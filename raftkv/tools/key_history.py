"""All revisions of a key that still exist, of raftkv or of etcd."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from raftkv.cli.base.failures import VerbError
from raftkv.client import Code, Compacted, EtcdError
from raftkv.client._methods import RANGE, STATUS, TIME_OF
from raftkv.client._values import Event
from raftkv.pb import history_pb2, rpc_pb2

if TYPE_CHECKING:
    from raftkv.cli.base.session import Session

SILENCE_S: Final = 60.0
"""A server may search a long history for this long before it says something."""
ASK_AGAIN_S: Final = 0.5
"""etcd answers no question about progress while it still searches."""
QUIET_S: Final = 1.0
"""Where progress is not told reliably: after this long without a change, all changes have probably come."""


def tells_progress(version: str) -> bool:
    """Whether a watch that is asked for progress tells the truth. Before these releases etcd may say that all changes
    were sent while some are still waiting. The API server of Kubernetes draws the same line."""
    release = tuple(int(part) for part in re.findall(r"\d+", version)[:3])
    return (3, 4, 31) <= release < (3, 5, 0) or release >= (3, 5, 13)


def changes_of(session: Session, key: bytes) -> list[Event]:
    """Oldest first. The first one may be older than the oldest readable revision, at which it was still in force.
    Raises VerbError, EtcdError."""
    found = session.call(RANGE, rpc_pb2.RangeRequest(key=key))
    newest, last = found.header.revision, found.kvs[0].mod_revision if found.kvs else 0
    oldest = 1
    while True:
        changes: list[Event] = []
        if oldest > 1:
            before = session.client.get(key, revision=oldest - 1)
            changes = [Event("put", before, None)] if before is not None else []
        if oldest > newest or (last and changes and changes[-1].revision >= last):
            return changes
        try:
            return changes + _watched(session, key, oldest, newest, last)
        except Compacted as gone:
            if gone.revision < oldest:
                raise
            oldest = gone.revision + 1


def _watched(session: Session, key: bytes, oldest: int, newest: int, last: int) -> list[Event]:
    """`last`: revision of the last change. 0: unknown, so the server has to say when it has looked at all revisions."""
    changes: list[Event] = []
    is_told = not last and tells_progress(session.call(STATUS, rpc_pb2.StatusRequest()).version)
    silent_s = max(SILENCE_S, session.flag("command-timeout"))
    with session.client.watch(key, revision=oldest) as watch:
        heard = time.monotonic()
        while time.monotonic() - heard < silent_s:
            if is_told:
                watch.request_progress()
            response = watch.next_answer(ASK_AGAIN_S if is_told else QUIET_S)
            if response is None:
                if not last and not is_told:
                    return changes
                continue
            heard = time.monotonic()
            changes += [event for event in response.events if event.revision <= newest]
            has_all = not response.events and response.revision >= newest
            if has_all or (changes and changes[-1].revision >= (last or newest)):
                return changes
    raise VerbError(f"the server has said nothing for {silent_s:g} seconds", "See `raftkv status`")


def times_of(session: Session, revisions: Sequence[int]) -> dict[int, datetime] | None:
    """When these were written, as far as the store knows. None: the server is etcd, which does not know it."""
    found: dict[int, int] = {}

    def ask(revision: int) -> int:
        if revision not in found:
            try:
                found[revision] = session.call(TIME_OF, history_pb2.TimeOfRequest(revision=revision)).time
            except Compacted:
                found[revision] = 0
        return found[revision]

    spans = [(0, len(revisions) - 1)] if revisions else []
    try:
        while spans:
            first, last = spans.pop()
            # Times only grow, so between two equal ones all are equal.
            if ask(revisions[first]) == ask(revisions[last]) != 0:
                found.update(dict.fromkeys(revisions[first : last + 1], found[revisions[first]]))
            elif last - first > 1:
                middle = (first + last) // 2
                spans += [(first, middle), (middle, last)]
    except EtcdError as failure:
        if failure.code is Code.UNIMPLEMENTED:
            return None
        raise
    return {revision: datetime.fromtimestamp(time_s, UTC) for revision, time_s in found.items() if time_s}
