"""Name lookups that outlast a name server that is down or slow.

Every lookup asks the system again, so a changed address is noticed. The last result is used only if no new one comes in
time. A query cannot be cancelled, so it gets a daemon thread of its own: in a shared pool it would hold up other
queries, disk work, and the exit of the process.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

_log = logging.getLogger(__name__)

FRESH_RESULT_S: Final = 0.2
"""How long a lookup waits for a new result if it has an earlier one."""
MAX_QUERIES: Final = 256
"""Queries in flight. Beyond that only earlier results are available."""
MAX_RESULTS: Final = 1024
"""Beyond that the one that was confirmed longest ago is forgotten."""

Query = Callable[[], list[str]]
"""May block. Raises OSError if it learns nothing, which includes "no such name": name servers say that while they
restart. An empty result revokes the earlier one."""


class Resolver:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._results: dict[str, list[str]] = {}
        self._queries: dict[str, Future[list[str]]] = {}
        self._failing: set[str] = set()
        self._saving = threading.Lock()
        self._save: Callable[[bytes], object] | None = None

    def restore(self, saved: bytes) -> None:
        """Start with the results of an earlier process. They are only a cache, so invalid ones are ignored."""
        with suppress(ValueError, AttributeError, RecursionError), self._lock:
            for key, result in json.loads(saved).items():
                if result and isinstance(result, list) and all(isinstance(each, str) for each in result):
                    self._results.setdefault(key, result)

    def save_with(self, save: Callable[[bytes], object]) -> None:
        """`save` gets the input for `restore`: now, and from a thread after each change. It may raise OSError."""
        self._save = save
        if self._results:
            self._save_results()

    def knows(self, key: str) -> bool:
        return key in self._results

    async def addresses(self, host: str, port: int) -> list[tuple[str, int]]:
        """Raises OSError."""

        def query() -> list[str]:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            # As text, with the zone that a link-local address needs.
            numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
            return [" ".join(socket.getnameinfo(each[4], numeric)) for each in found]

        pairs = [each.partition(" ") for each in await self.look_up(f"{host}:{port}", query)]
        return [(address, int(number)) for address, _, number in pairs]

    async def look_up(self, key: str, query: Query) -> list[str]:
        """The result of `query`, or the last one for this key. Raises OSError if there is neither."""
        try:
            async with asyncio.timeout(FRESH_RESULT_S if self.knows(key) else None):
                result = await asyncio.wrap_future(self._start(key, query))
        except OSError as failure:
            if (last := self._results.get(key)) is None:
                raise
            if self._save is not None and key not in self._failing:  # a client's output is not ours to write to
                self._failing.add(key)
                fields = {"name": key, "result": last, "reason": str(failure) or "the name server is slow"}
                _log.warning("name lookup failed, using the last result", extra={"kv": fields})
            return last
        self._failing.discard(key)
        return result

    def _start(self, key: str, query: Query) -> Future[list[str]]:
        with self._lock:
            if key not in self._queries:
                if len(self._queries) >= MAX_QUERIES:
                    raise OSError("too many name lookups are in flight")
                future: Future[list[str]] = Future()
                future.set_running_or_notify_cancel()  # so that a caller that gives up does not cancel it for others
                threading.Thread(target=self._run, args=(key, query, future), name="resolver", daemon=True).start()
                self._queries[key] = future
            return self._queries[key]

    def _run(self, key: str, query: Query, future: Future[list[str]]) -> None:
        try:
            result = query()
        except Exception as failure:
            with self._lock:
                del self._queries[key]
            future.set_exception(failure)
            return
        with self._lock:
            del self._queries[key]
            before = self._results.pop(key, [])
            if result:
                self._results[key] = result
            if len(self._results) > MAX_RESULTS:
                del self._results[next(iter(self._results))]
        future.set_result(result)
        if set(before) != set(result):
            self._save_results()

    def _save_results(self) -> None:
        if self._save is not None:
            with self._saving, suppress(OSError):
                with self._lock:
                    saved = json.dumps(self._results).encode()
                self._save(saved)


_resolvers: Final[WeakKeyDictionary[asyncio.AbstractEventLoop, Resolver]] = WeakKeyDictionary()


def running_resolver() -> Resolver:
    """The resolver of the running event loop. All its connections share it, because each of them may be short-lived."""
    loop = asyncio.get_running_loop()
    if loop not in _resolvers:
        _resolvers[loop] = Resolver()
    return _resolvers[loop]
