"""Name lookups that outlast a name server that is down or slow.

Every lookup asks the system again, so a changed address is noticed. The last result is used only if no new one comes in
time, and only by a caller that verifies whom it reaches: the address may be someone else's by now. A query cannot be
cancelled, so it gets a daemon thread of its own: in a shared pool it would hold up other queries, disk work, and the
exit of the process.

A failed lookup is repeated in the background. A result is forgotten once DNS has said for MAX_DENIED_S, without an
outage, that the name does not exist.
"""

from __future__ import annotations

import asyncio
import ipaddress
import json
import logging
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

_log = logging.getLogger(__name__)

FRESH_RESULT_S: Final = 0.2
"""How long a lookup waits for a new result if it has an earlier one."""
MAX_QUERIES: Final = 256
"""Queries in flight. Beyond that only earlier results are available."""
MAX_RESULTS: Final = 1024
"""Beyond that the one that was confirmed longest ago is forgotten."""
MAX_DENIED_S: Final = 300.0
"""How long a result outlasts "no such name". Name servers also say that while they restart."""
RETRY_S: Final = 15.0
"""Interval between lookups of a name whose last result is in use."""
_DENIED: Final = "denied"
"""Key of the times in the saved results. No name can collide with it: their keys have a colon or a space."""

Query = Callable[[], list[str]]
"""May block. Raises OSError if it learns nothing, which includes "no such name". An empty result revokes the earlier
one."""
Denies = Callable[[], bool]
"""May block. Called after a query has failed: whether the reason is that the name does not exist."""


def dns_denies(host: str) -> bool:
    """Whether a name server says that a name has no address, or an address no name. The system's resolver cannot tell:
    with some sources in nsswitch.conf it reports "no such name" when no name server responds."""
    # Imported lazily, because few processes need it.
    from dns import exception, resolver

    try:
        is_address = bool(ipaddress.ip_address(host))
    except ValueError:
        is_address = False
    try:
        if is_address:
            resolver.resolve_address(host)
        else:
            resolver.resolve_name(host, search=True)
    except (resolver.NXDOMAIN, resolver.NoAnswer):
        return True
    except (exception.DNSException, OSError):
        pass
    return False


class Resolver:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._results: dict[str, list[str]] = {}
        self._queries: dict[str, Future[list[str]]] = {}
        self._abandoned: dict[str, Future[list[str]]] = {}
        self._failing: set[str] = set()
        self._retrying: set[str] = set()
        self._denied: dict[str, float] = {}
        """Unix time at which DNS first said that the name of a result does not exist."""
        self._saving = threading.Lock()
        self._save: Callable[[bytes], object] | None = None

    def restore(self, saved: bytes) -> None:
        """Start with the results of an earlier process. They are only a cache, so invalid ones are ignored."""
        with suppress(ValueError, AttributeError, RecursionError), self._lock:
            content = json.loads(saved)
            for key, result in content.items():
                if result and isinstance(result, list) and all(isinstance(each, str) for each in result):
                    self._results.setdefault(key, result)
            for key, since_s in content.get(_DENIED, {}).items():
                if key in self._results and isinstance(since_s, float) and since_s > 0:
                    self._denied.setdefault(key, since_s)

    def save_with(self, save: Callable[[bytes], object]) -> None:
        """`save` gets the input for `restore`: now, and from a thread after each change. It may raise OSError."""
        self._save = save
        if self._results:
            self._save_results()

    def knows(self, key: str) -> bool:
        return key in self._results

    def is_failing(self, key: str) -> bool:
        """Whether an earlier result is in use."""
        return key in self._failing

    async def addresses(self, host: str, port: int, *, allow_stale: bool) -> list[tuple[str, int]]:
        """Looks up a host. `allow_stale`: the last result may stand in for a new one. Raises OSError."""

        def query() -> list[str]:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            # As text, with the zone that a link-local address needs.
            numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
            return [" ".join(socket.getnameinfo(each[4], numeric)) for each in found]

        key = f"{host}:{port}"
        found = await (self.look_up(key, query, partial(dns_denies, host)) if allow_stale else self._fresh(key, query))
        pairs = [each.partition(" ") for each in found]
        return [(address, int(number)) for address, _, number in pairs]

    async def _fresh(self, key: str, query: Query) -> list[str]:
        """The result of `query`. It may take longer than a connection attempt, so the next attempt takes it over."""
        started = self._abandoned.pop(key, None) or self._start(key, query, bool)
        try:
            return await asyncio.wrap_future(started)
        except asyncio.CancelledError:
            self._abandoned[key] = started
            asyncio.get_running_loop().call_later(RETRY_S, self._abandoned.pop, key, None)
            raise

    async def look_up(self, key: str, query: Query, denies: Denies = bool) -> list[str]:
        """The result of `query`, or the last one for this key. Raises OSError if there is neither."""
        try:
            async with asyncio.timeout(FRESH_RESULT_S if self.knows(key) else None):
                result = await asyncio.wrap_future(self._start(key, query, denies))
        except OSError as failure:
            if (last := self._results.get(key)) is None:
                raise
            if self._save is not None and key not in self._failing:  # a client's output is not ours to write to
                fields = {"name": key, "result": last, "reason": str(failure) or "the name server is slow"}
                _log.warning("name lookup failed, using the last result", extra={"kv": fields})
            self._failing.add(key)
            if key not in self._retrying:
                self._retrying.add(key)
                asyncio.get_running_loop().call_later(RETRY_S, self._retry, key, query, denies)
            return last
        self._failing.discard(key)
        return result

    def _retry(self, key: str, query: Query, denies: Denies) -> None:
        """Connections last for months, so the next lookup may come too late to tell a deleted name from a restart."""
        if key not in self._failing or not self.knows(key):
            self._retrying.discard(key)
            return
        with suppress(OSError):
            self._start(key, query, denies)
        asyncio.get_running_loop().call_later(RETRY_S, self._retry, key, query, denies)

    def _start(self, key: str, query: Query, denies: Denies) -> Future[list[str]]:
        with self._lock:
            if key not in self._queries:
                if len(self._queries) >= MAX_QUERIES:
                    raise OSError("too many name lookups are in flight")
                future: Future[list[str]] = Future()
                future.set_running_or_notify_cancel()  # so that a caller that gives up does not cancel it for others
                threading.Thread(
                    target=self._run, args=(key, query, denies, future), name="resolver", daemon=True
                ).start()
                self._queries[key] = future
            return self._queries[key]

    def _run(self, key: str, query: Query, denies: Denies, future: Future[list[str]]) -> None:
        try:
            result = query()
        except Exception as failure:
            is_changed = False
            try:
                is_outage = isinstance(failure, socket.gaierror) and failure.errno == socket.EAI_AGAIN
                is_denied = self.knows(key) and not is_outage and denies()
                is_changed = self._on_denied(key) if is_denied else self._on_outage(key)
            finally:
                with self._lock:
                    del self._queries[key]
                future.set_exception(failure)
        else:
            with self._lock:
                del self._queries[key]
                is_changed = key in self._denied or set(self._results.get(key, ())) != set(result)
                self._forget(key)
                if result:
                    self._results[key] = result
                if len(self._results) > MAX_RESULTS:
                    self._forget(next(iter(self._results)))
            future.set_result(result)
        if is_changed:
            self._save_results()

    def _on_denied(self, key: str) -> bool:
        """Note that the name does not exist. Returns whether there is something new to save."""
        now_s = time.time()
        with self._lock:
            since_s = self._denied.get(key)
            if since_s is None or since_s > now_s:  # the clock may have been set back
                self._denied[key] = now_s
                return True
            if now_s - since_s < MAX_DENIED_S:
                return False
            self._forget(key)
        if self._save is not None:
            _log.warning("name no longer exists, forgetting its last result", extra={"kv": {"name": key}})
        return True

    def _on_outage(self, key: str) -> bool:
        """Restart the count: a name server may deny names while it stops, and again while it starts. Returns whether
        there is something new to save."""
        with self._lock:
            return self._denied.pop(key, None) is not None

    def _forget(self, key: str) -> None:
        self._results.pop(key, None)
        self._denied.pop(key, None)
        self._failing.discard(key)

    def _save_results(self) -> None:
        if self._save is not None:
            with self._saving, suppress(OSError):
                with self._lock:
                    saved = json.dumps(self._results | ({_DENIED: self._denied} if self._denied else {})).encode()
                self._save(saved)


_resolvers: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, Resolver]] = WeakKeyDictionary()


def running_resolver() -> Resolver:
    """The resolver of the running event loop. All its connections share it, because each of them may be short-lived."""
    loop = asyncio.get_running_loop()
    if loop not in _resolvers:
        _resolvers[loop] = Resolver()
    return _resolvers[loop]
