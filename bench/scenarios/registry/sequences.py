"""Calls that belong together, such as those for a pod that is replaced, and the objects that they are about.

A sequence is a generator: it yields a call, and receives the revision or lease id from the response.
"""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Generator
from enum import IntEnum
from functools import lru_cache
from time import monotonic
from typing import Final, NamedTuple

from bench import pods
from bench.load.requests import RANGE_PATH, TXN_PATH
from bench.scenarios.registry import messages

EVENT_TTL_S: Final = 3600
EVENT_LIFE_S: Final = 2
"""Events are removed after this time instead of an hour, so that a measurement removes as many as it writes. Their
lease is revoked, just as the server does when a lease expires."""
LEASE_REUSE_S: Final = 1
"""New events share a lease for this long (a minute in Kubernetes) ..."""
LEASE_EVENTS: Final = 1000
"""... but no more events than this."""

_DISTINCT: Final = 401
"""Number of different values of a size. Creating more would take long. A prime, so that neighbours in a list differ."""
_NAMESPACES: Final = 200
_CREATED_BYTES: Final = 4_000
"""Without a status."""
_RUNNING_BYTES: Final = 10_000
_NODE_BYTES: Final = 15_000
_LEASE_BYTES: Final = 500
_EVENT_BYTES: Final = 900


class Resource(IntEnum):
    """An API server has a connection for each resource."""

    PODS = 0
    NODES = 1
    LEASES = 2
    EVENTS = 3


PREFIXES: Final = {
    Resource.PODS: b"/registry/pods/",
    Resource.NODES: b"/registry/minions/",
    Resource.LEASES: b"/registry/leases/",
    Resource.EVENTS: b"/registry/events/",
}
WATCHED: Final = (Resource.PODS, Resource.NODES, Resource.LEASES)
"""API servers keep these in memory, but no events."""


class Call(NamedTuple):
    resource: Resource
    path: bytes
    message: bytes
    is_page: bool = False


Sequence = Generator[Call, int, None]


@lru_cache(maxsize=16)
def _values(size_bytes: int, version: int) -> tuple[bytes, ...]:
    return tuple(pods.pod(number, size_bytes, version) for number in range(_DISTINCT))


class _Lease:
    """A lease of some events."""

    __slots__ = ("events", "granted_s", "id", "writing")

    def __init__(self, lease_id: int) -> None:
        self.id = lease_id
        self.events = 0
        self.granted_s = monotonic()
        self.writing = 0
        """Number of events that are being written."""

    @property
    def is_used_up(self) -> bool:
        return self.events >= LEASE_EVENTS or monotonic() > self.granted_s + LEASE_REUSE_S

    @property
    def is_expired(self) -> bool:
        return self.writing == 0 and monotonic() > self.granted_s + EVENT_LIFE_S


class EventLeases:
    """The leases that an API server gives to events. New events share one."""

    def __init__(self) -> None:
        self._newest = _Lease(0)
        self._older: Final[deque[_Lease]] = deque()

    def write(self, key: bytes, value: bytes) -> Sequence:
        """Creates an event. If the newest lease has been used enough, replaces it, and revokes leases older than
        EVENT_LIFE_S. Concurrent events still get the old one."""
        if self._newest.id == 0 or self._newest.is_used_up:
            self._newest.events, self._newest.granted_s = 0, monotonic()  # so that no other event does the same
            granted = yield Call(Resource.EVENTS, messages.GRANT_PATH, messages.grant(EVENT_TTL_S))
            self._older.append(self._newest)
            self._newest = _Lease(granted)
            while self._older and self._older[0].is_expired:
                old = self._older.popleft()
                if old.id:
                    yield Call(Resource.EVENTS, messages.REVOKE_PATH, messages.revoke(old.id))
        lease = self._newest
        lease.events += 1
        lease.writing += 1
        yield Call(Resource.EVENTS, TXN_PATH, messages.put(key, value, 0, lease.id))
        lease.writing -= 1


class Pods:
    """All pods, each with the revision at which it was last written."""

    def __init__(self, count: int) -> None:
        self.count: Final = count
        self._revisions: Final = array("q", bytes(8 * count))
        self._generations: Final = array("L", bytes(8 * count))
        self._events = 0
        # Parsing a page to find the start of the next would be too slow.
        in_key_order = [number for first in range(_NAMESPACES) for number in range(first, count, _NAMESPACES)]
        later_pages = in_key_order[messages.PAGE_KEYS :: messages.PAGE_KEYS]
        self._page_starts: Final = [PREFIXES[Resource.PODS], *map(self._name, later_pages)]

    def create(self, number: int) -> Sequence:
        """A running pod, for the store before the load."""
        value = _values(_RUNNING_BYTES, 1)[number % _DISTINCT]
        self._revisions[number] = yield _put(Resource.PODS, self._key(number), value, 0)

    def replace(self, number: int, leases: EventLeases) -> Sequence:
        """Deletes a pod, and creates, binds and starts another one, as a rollout does."""
        at = number % _DISTINCT
        key, revision = self._key(number), self._revisions[number]
        revision = yield _put(Resource.PODS, key, _values(_RUNNING_BYTES, 2)[at], revision)  # is to be deleted
        yield from self._event(leases)  # Killing
        yield _get(key)
        revision = yield _put(Resource.PODS, key, _values(_RUNNING_BYTES, 3)[at], revision)  # has terminated
        yield Call(Resource.PODS, TXN_PATH, messages.delete(key, revision))
        self._generations[number] += 1
        key = self._key(number)
        revision = yield _put(Resource.PODS, key, _values(_CREATED_BYTES, 0)[at], 0)
        yield from self._event(leases)  # SuccessfulCreate
        revision = yield _put(Resource.PODS, key, _values(_CREATED_BYTES, 1)[at], revision)  # is bound to a node
        yield from self._event(leases)  # Scheduled
        yield _get(key)
        revision = yield _put(Resource.PODS, key, _values(_RUNNING_BYTES, 0)[at], revision)  # is starting
        for _reason in ("Pulled", "Created", "Started"):
            yield from self._event(leases)
        yield _get(key)
        self._revisions[number] = yield _put(Resource.PODS, key, _values(_RUNNING_BYTES, 1)[at], revision)  # is running

    def list_in_pages(self) -> Sequence:
        """Reads all pods at one revision."""
        revision = 0
        for start in self._page_starts:
            message = messages.page(PREFIXES[Resource.PODS], start, revision)
            read_at = yield Call(Resource.PODS, RANGE_PATH, message, is_page=True)
            revision = revision or read_at

    def _key(self, number: int) -> bytes:
        """Like a new pod of a deployment, a replaced one has a new name."""
        return b"%b%05d" % (self._name(number), self._generations[number])

    def _name(self, number: int) -> bytes:
        return b"%bns-%03d/app-%08d-" % (PREFIXES[Resource.PODS], number % _NAMESPACES, number)

    def _event(self, leases: EventLeases) -> Sequence:
        self._events += 1
        number = self._events
        key = b"%bns-%03d/app.%016x" % (PREFIXES[Resource.EVENTS], number % _NAMESPACES, number)
        yield from leases.write(key, _values(_EVENT_BYTES, 0)[number % _DISTINCT])


class Nodes:
    """All nodes and their leases, each with the revision at which it was last written."""

    def __init__(self, count: int) -> None:
        self.count: Final = count
        self._status: Final = array("q", bytes(8 * count))
        self._leases: Final = array("q", bytes(8 * count))
        self._writes = 0

    def create(self, number: int) -> Sequence:
        yield from self.renew(number)
        yield from self.report(number)

    def renew(self, number: int) -> Sequence:
        """The heartbeat."""
        key = b"%bkube-node-lease/node-%05d" % (PREFIXES[Resource.LEASES], number)
        self._leases[number] = yield _put(Resource.LEASES, key, self._next(_LEASE_BYTES, number), self._leases[number])

    def report(self, number: int) -> Sequence:
        """The status of the node."""
        key = b"%bnode-%05d" % (PREFIXES[Resource.NODES], number)
        self._status[number] = yield _put(Resource.NODES, key, self._next(_NODE_BYTES, number), self._status[number])

    def _next(self, size_bytes: int, number: int) -> bytes:
        self._writes += 1
        return _values(size_bytes, self._writes % 2)[number % _DISTINCT]


def _put(resource: Resource, key: bytes, value: bytes, revision: int) -> Call:
    return Call(resource, TXN_PATH, messages.put(key, value, revision))


def _get(key: bytes) -> Call:
    return Call(Resource.PODS, RANGE_PATH, messages.get(key))
