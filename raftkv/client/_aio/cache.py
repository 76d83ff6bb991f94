"""A local copy of a prefix."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Self

from raftkv.client._aio.pages import pages
from raftkv.client._aio.watch import AsyncWatch
from raftkv.client._backoff import MAX_BACKOFF_S
from raftkv.client._errors import Compacted, EtcdError, Unavailable
from raftkv.client._interval import Data, encoded, interval
from raftkv.client._io.aio import AsyncBackground, AsyncSignal

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls
    from raftkv.client._values import KeyValue, WatchAnswer

PAGE_KEYS: Final = 1000


class AsyncCache:
    """A local copy of the keys under a prefix that updates itself, created by `client.cache`.

    It always shows the store as of one revision, which lags slightly, or for as long as no member is reachable. If it
    stops updating for good, because it was closed or the server rejects it, reading it raises an exception.
    """

    def __init__(self, calls: AsyncCalls, prefix: Data) -> None:
        self._calls: Final = calls
        self._interval: Final = interval(None, prefix, None, None)
        self._lock: Final = threading.Lock()
        """Makes the changes of one revision visible together. It is never held while waiting."""
        self._kvs: dict[bytes, KeyValue] = {}
        self._revision = 0
        self._changed = AsyncSignal()
        """Set and replaced after each change."""
        self._stopped: Final = AsyncSignal()
        self._failure: EtcdError | None = None
        self._watch: AsyncWatch | None = None
        self._background: AsyncBackground | None = None

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.close()

    async def open(self) -> None:
        """Load the keys and start following their changes, as entering `with` does. Raises EtcdError."""
        if self._background is not None:
            raise RuntimeError("this cache was already opened: call cache() for a new one")
        await self._load()
        self._background = AsyncBackground(self._run, "raftkv-cache", self._stop)
        self._calls.cluster.start(self._background)

    async def close(self) -> None:
        """Stop following changes."""
        if self._background is not None:
            await self._background.cancel()

    @property
    def revision(self) -> int:
        """The revision that the cache shows. Only changes under its prefix advance it."""
        self._check()
        return self._revision

    def get(self, key: Data) -> KeyValue | None:
        """One key, by its full name; None if it does not exist."""
        self._check()
        with self._lock:
            return self._kvs.get(encoded(key))

    def values(self) -> list[KeyValue]:
        """All keys and their values, in key order."""
        self._check()
        with self._lock:
            kvs = list(self._kvs.values())
        return sorted(kvs)

    async def wait_for(self, condition: Callable[[], object], timeout: float | None = None) -> bool:
        """Wait until `condition`, which is called after each change, is true; False after `timeout` seconds.

        >>> await cache.wait_for(lambda: cache.revision >= written.revision)
        """
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            changed = self._changed
            self._check()
            if condition():
                return True
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                return False
            await changed.wait(min(left_s, threading.TIMEOUT_MAX))

    # --- internal

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        if self._background is None or self._stopped.is_set():
            raise RuntimeError("the cache is not open: use it inside `with`, and before the client is closed")
        if not self._background.is_here:
            raise RuntimeError("the cache does not update here: open one in each process, and on each event loop")

    def _stop(self) -> None:
        self._stopped.set()
        if (watch := self._watch) is not None:
            watch.cancel()
        self._notify()

    def _notify(self) -> None:
        changed, self._changed = self._changed, AsyncSignal()
        changed.set()

    async def _load(self) -> None:
        kvs: dict[bytes, KeyValue] = {}
        async for page in pages(self._calls, *self._interval, PAGE_KEYS):
            kvs.update((kv.key, kv) for kv in page)
            if self._stopped.is_set():
                return
        with self._lock:
            self._kvs, self._revision = kvs, page.revision
        self._watch = AsyncWatch(self._calls, *self._interval, page.revision + 1, False, True, True)
        self._watch._reader.start_after(page.header)
        self._notify()

    def _apply(self, response: WatchAnswer) -> None:
        with self._lock:
            for event in response.events:
                if event.kind == "put":
                    self._kvs[event.key] = event.kv
                else:
                    self._kvs.pop(event.key, None)
            self._revision = response.events[-1].revision
        self._notify()

    async def _run(self) -> None:
        assert self._background is not None
        try:
            while not self._stopped.is_set() and self._background.is_here:
                try:
                    if self._watch is None:
                        await self._load()
                    elif (response := await self._watch.next_answer()) is None:
                        return
                    elif response.events:
                        self._apply(response)
                except Compacted:
                    self._watch = None
                except Unavailable:
                    await self._stopped.wait(MAX_BACKOFF_S)
        except EtcdError as failure:
            self._failure = failure
        finally:
            self._stop()
