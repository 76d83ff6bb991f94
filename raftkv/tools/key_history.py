"""Reads the uncompacted revisions of a key from raftkv or etcd."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from raftkv.client import Code, Compacted, EtcdError
from raftkv.client._methods import TIME_OF
from raftkv.client._values import Event
from raftkv.errors import StartError
from raftkv.pb import history_pb2

if TYPE_CHECKING:
    from raftkv.client import Client

TIMEOUT_S: Final = 60.0
"""A server may search a long history for this long before it responds."""
PROGRESS_INTERVAL_S: Final = 0.5
"""Progress requests are repeated, because etcd ignores them while the watcher is unsynced."""
QUIET_S: Final = 1.0
"""Without reliable progress notifications, assume that all events have arrived after this long without one."""


def has_reliable_progress(version: str) -> bool:
    """Whether watch progress notifications can be trusted. Older releases of etcd may send one while events are still
    pending. The Kubernetes API server checks for the same versions."""
    release = tuple(int(part) for part in re.findall(r"\d+", version)[:3])
    return (3, 4, 31) <= release < (3, 5, 0) or release >= (3, 5, 13)


def changes_of(client: Client, key: bytes, timeout_s: float) -> list[Event]:
    """Oldest first. The first change may predate the compact revision, if it was still the key's value then.
    Raises StartError, EtcdError."""
    found = client.range(key)
    newest, last = found.revision, found[0].mod_revision if found else 0
    oldest = 1
    while True:
        changes: list[Event] = []
        if oldest > 1:
            before = client.get(key, revision=oldest - 1)
            changes = [Event("put", before, None)] if before is not None else []
        if oldest > newest or (last and changes and changes[-1].revision >= last):
            return changes
        try:
            return changes + _watched(client, key, oldest, newest, last, max(TIMEOUT_S, timeout_s))
        except Compacted as gone:
            if gone.revision < oldest:
                raise
            oldest = gone.revision + 1


def _watched(client: Client, key: bytes, oldest: int, newest: int, last: int, timeout_s: float) -> list[Event]:
    """`last` is the revision of the last change. If it is 0 (unknown), a progress notification marks the end."""
    changes: list[Event] = []
    uses_progress = not last and has_reliable_progress(client.maintenance.status().version)
    with client.watch(key, revision=oldest) as watch:
        last_response = time.monotonic()
        while time.monotonic() - last_response < timeout_s:
            if uses_progress:
                watch.request_progress()
            response = watch.next_answer(PROGRESS_INTERVAL_S if uses_progress else QUIET_S)
            if response is None:
                if not last and not uses_progress:
                    return changes
                continue
            last_response = time.monotonic()
            changes += [event for event in response.events if event.revision <= newest]
            has_all = not response.events and response.revision >= newest
            if has_all or (changes and changes[-1].revision >= (last or newest)):
                return changes
    raise StartError(f"the server has not responded for {timeout_s:g} seconds", "See `raftkv status`")


def times_of(client: Client, revisions: Sequence[int]) -> dict[int, datetime] | None:
    """When these revisions were written, where the store knows. None for etcd, which does not record times."""
    found: dict[int, int] = {}

    def time_of(revision: int) -> int:
        if revision not in found:
            try:
                request = history_pb2.TimeOfRequest(revision=revision)
                found[revision] = client.call(TIME_OF.name, request, TIME_OF.response, repeatable=True).time
            except Compacted:
                found[revision] = 0
        return found[revision]

    spans = [(0, len(revisions) - 1)] if revisions else []
    try:
        while spans:
            first, last = spans.pop()
            # Times never decrease, so if both ends of a span are equal, so is everything between.
            if time_of(revisions[first]) == time_of(revisions[last]) != 0:
                found.update(dict.fromkeys(revisions[first : last + 1], found[revisions[first]]))
            elif last - first > 1:
                middle = (first + last) // 2
                spans += [(first, middle), (middle, last)]
    except EtcdError as failure:
        if failure.code is Code.UNIMPLEMENTED:
            return None
        raise
    return {revision: datetime.fromtimestamp(time_s, UTC) for revision, time_s in found.items() if time_s}
