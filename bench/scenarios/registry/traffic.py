"""The load of a whole Kubernetes cluster. It keeps its schedule, however slowly the store responds."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import chain
from time import perf_counter
from typing import Final

from bench.harness.errors import LoadError
from bench.load.histogram import Histogram
from bench.load.meter import Meter
from bench.load.pacing import Pacer
from bench.load.requests import RANGE_PATH, TXN_PATH
from bench.scenarios.registry import messages, scale
from bench.scenarios.registry.apiserver import ApiServer, OnEnd
from bench.scenarios.registry.scale import Scale
from bench.scenarios.registry.sequences import WATCHED, Call, Nodes, Pods, Resource, Sequence
from raftkv.rpc.codes import Code

FILLING: Final = 128
"""Number of objects that are created at a time before the load."""
PROGRESS_S: Final = 0.1
"""The interval between an API server's progress requests."""
DRAIN_TIMEOUT_S: Final = 30.0
"""For the last responses and events."""
_POLL_S: Final = 0.01

_Visit = Callable[[int, ApiServer], Sequence]
"""Returns the calls of an API server for the pod or node with this number."""


class Traffic:
    def __init__(self, size: Scale) -> None:
        self.calls: Final = Meter()
        """Calls that read or write one object."""
        self.paged_lists_s: Final[list[float]] = []
        self.streamed_lists_s: Final[list[float]] = []
        self.skipped = 0
        """Sequences that did not start, because all pods or all nodes had calls in flight."""
        self.error = ""
        """The first one."""
        self._size: Final = size
        self._apis: Final[list[ApiServer]] = []
        self._pods: Final = Pods(size.pods)
        self._nodes: Final = Nodes(size.nodes)
        self._expected: Final = dict.fromkeys(WATCHED, 0)
        """Events that every watch must have received."""
        self._written_s: Final[dict[int, float]] = {}
        """Revision of a watched object -> when its write was due."""
        self._watched_s: Final[dict[int, float]] = {}
        """Revision -> when the last API server received its event."""
        self._pacers: list[Pacer] = []
        self._in_flight = 0
        """Sequences and lists."""
        self._api_index = 0
        self._list_count = 0

    async def connect(self, host: str, port: int) -> None:
        """Raises LoadError if the server does not respond."""
        for _ in range(scale.API_SERVERS):
            self._apis.append(await ApiServer.connect(host, port, self))

    def close(self) -> None:
        for api in self._apis:
            api.close()

    async def fill(self) -> None:
        """Creates and watches all objects. Raises LoadError."""
        nodes, pods = self._nodes, self._pods
        creating = chain(map(nodes.create, range(nodes.count)), map(pods.create, range(pods.count)))

        def create_next(_succeeded: bool = True) -> None:
            if not self.error and (sequence := next(creating, None)):
                self._next_api().run(sequence, perf_counter(), self._counted(create_next))

        for _ in range(FILLING):
            create_next()
        while self._in_flight:  # every call has a timeout
            await asyncio.sleep(_POLL_S)
        if self.error:
            raise LoadError(f"the store, which must be empty, could not be filled: {self.error}")
        self._expected.update(dict.fromkeys(WATCHED, 0))
        revision = await self.revision()
        for api in self._apis:
            await api.watch(revision + 1)

    def start(self) -> None:
        """Starts everything but lists and compaction."""
        size, nodes, pods = self._size, self._nodes, self._pods
        rates = [
            (size.heartbeats_per_s, self._in_turn(nodes.count, lambda number, _api: nodes.renew(number))),
            (size.node_status_per_s, self._in_turn(nodes.count, lambda number, _api: nodes.report(number))),
            (size.bindings_per_s, self._in_turn(pods.count, lambda number, api: pods.replace(number, api.leases))),
            (1 / PROGRESS_S, self._request_progress),
        ]
        loop = asyncio.get_running_loop()
        self._pacers = [Pacer(loop, per_s, send, max_burst_s=math.inf) for per_s, send in rates]
        for pacer in self._pacers:
            pacer.start()

    async def stop(self) -> None:
        """Waits for the last responses and events. It is an error if some are missing."""
        for pacer in self._pacers:
            pacer.stop()
        give_up_s = perf_counter() + DRAIN_TIMEOUT_S
        while (missing := self._missing()) and perf_counter() < give_up_s:
            await asyncio.sleep(_POLL_S)
        if missing:
            self._fail(f"{missing} {DRAIN_TIMEOUT_S:g} s after the load ended")

    def list_pods(self, due_s: float) -> None:
        """Starts a list of all pods. Paginated and streamed lists alternate."""

        def on_end(times_s: list[float], succeeded: bool) -> None:
            if succeeded:
                times_s.append(perf_counter() - due_s)

        self._list_count += 1
        api = self._next_api()
        if self._list_count % 2:
            api.run(self._pods.list_in_pages(), due_s, self._counted(partial(on_end, self.paged_lists_s)))
        else:
            api.stream_list(Resource.PODS, self._counted(partial(on_end, self.streamed_lists_s)))

    async def revision(self) -> int:
        """The current revision of the store. Raises LoadError."""
        return messages.read_revision(await self._apis[0].call(RANGE_PATH, messages.get(b"/registry/health")))

    async def compact(self, revision: int, timeout_s: float) -> float | None:
        """Returns the seconds until the old revisions were gone, or None after an error."""
        started_s = perf_counter()
        try:
            await self._apis[0].call(TXN_PATH, messages.claim_compaction(revision))
            await self._apis[0].call(messages.COMPACT_PATH, messages.compact(revision), timeout_s)
        except LoadError as error:
            self._fail(str(error))
            return None
        return perf_counter() - started_s

    def watch_delays(self, after_revision: int) -> Histogram:
        """The times from each later write until all API servers had its event."""
        delays = Histogram()
        for revision, written_s in self._written_s.items():
            if revision > after_revision and revision in self._watched_s:
                delays.record(int((self._watched_s[revision] - written_s) * 1e6))
        return delays

    # --- as the API servers see it

    def on_response(self, call: Call, due_s: float, number: int) -> None:
        if call.path == TXN_PATH and call.resource in WATCHED:
            self._expected[call.resource] += 1
            self._written_s[number] = due_s
        if not call.is_page:
            self.calls.histogram.record(int((perf_counter() - due_s) * 1e6))

    def on_event(self, revision: int) -> None:
        self._watched_s[revision] = perf_counter()

    def on_error(self, code: Code, text: str) -> None:
        self._fail(f"{code.name}: {text}")

    # --- sequences

    def _in_turn(self, count: int, visit: _Visit) -> Callable[[float], None]:
        """Returns a function that visits the next of `count` objects that has no calls in flight."""
        idle = deque(range(count))

        def visit_next(due_s: float) -> None:
            if not idle:
                self.skipped += 1
                return
            number, api = idle.popleft(), self._next_api()
            # After a failure the object's revision is unknown, so it is not visited again.
            on_end = self._counted(lambda succeeded: idle.append(number) if succeeded else None)
            api.run(visit(number, api), due_s, on_end)

        return visit_next

    def _request_progress(self, _due_s: float) -> None:
        for api in self._apis:
            api.request_progress()

    def _next_api(self) -> ApiServer:
        self._api_index = (self._api_index + 1) % len(self._apis)
        return self._apis[self._api_index]

    def _counted(self, on_end: OnEnd) -> OnEnd:
        self._in_flight += 1

        def ended(succeeded: bool) -> None:
            self._in_flight -= 1
            on_end(succeeded)

        return ended

    def _fail(self, reason: str) -> None:
        self.error = self.error or reason

    def _missing(self) -> str:
        """Describes the responses or events that are outstanding. Empty if there are none."""
        if self._in_flight:
            return f"{self._in_flight:,} calls have no response"
        if self.error:  # a failed write may have happened or not
            return ""
        events = sum(abs(self._expected[each] - api.watched(each)) for api in self._apis for each in WATCHED)
        return f"{events:,} events are missing" if events else ""
