"""The load of a whole Kubernetes cluster: at fixed rates, or as fast as the store responds."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from time import perf_counter
from typing import Final

from bench.harness.errors import LoadError
from bench.load.histogram import Histogram
from bench.load.meter import RETRY_S, Meter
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
DRAIN_TIMEOUT_S: Final = 60.0
"""For the last responses and events."""
_POLL_S: Final = 0.01
_LARGEST_GET: Final = 50_000
"""Bytes. Larger responses are pages."""


class Traffic:
    def __init__(self, size: Scale) -> None:
        self.calls: Final = Meter()
        """Calls that read or write one object, and all errors."""
        self.lists = Histogram()
        """Whole lists, not their pages."""
        self.writes = 0
        """Successful transactions."""
        self._size: Final = size
        self._apis: Final[list[ApiServer]] = []
        self._pods: Final = Pods(size.pods)
        self._nodes: Final = Nodes(size.nodes)
        self._free_pods: Final = deque(range(size.pods))
        self._free_nodes: Final = deque(range(size.nodes))
        """Pods and nodes without calls in flight."""
        self._expected: Final = dict.fromkeys(Resource, 0)
        """Events that every watch must have received."""
        self._pacers: list[Pacer] = []
        self._in_flight = 0
        """Sequences and lists."""
        self._api_index = 0
        self._list_count = 0
        self._compactions = 0
        self._compact_at = 0

    async def connect(self, host: str, port: int) -> None:
        """Raises LoadError if the server does not respond."""
        for _ in range(scale.API_SERVERS):
            self._apis.append(await ApiServer.connect(host, port, self))

    def close(self) -> None:
        for api in self._apis:
            api.close()

    async def fill(self, on_created: Callable[[int], None]) -> None:
        """Creates and watches all objects. Raises LoadError."""
        nodes, pods = range(self._size.nodes), range(self._size.pods)
        creating = iter([*map(self._nodes.create, nodes), *map(self._pods.create, pods)])
        created = 0

        def on_end(_succeeded: bool) -> None:
            nonlocal created
            created += 1
            on_created(created)
            self._run_next(creating, on_end)

        for _ in range(FILLING):
            self._run_next(creating, on_end)
        await self._drained()
        if self.calls.errors:
            raise LoadError(f"objects could not be created in the store, which must be empty: {self.calls.errors}")
        self._expected.update(dict.fromkeys(Resource, 0))
        self._compact_at = messages.read_revision(
            await self._apis[0].call(RANGE_PATH, messages.get(b"/registry/health"))
        )
        for api in self._apis:
            await api.watch(self._compact_at + 1)

    def start(self, replacing: int = 0, listing: int = 0) -> None:
        """`replacing`: number of pods that are replaced at a time. `listing`: number of clients that list all pods
        repeatedly. 0: the fixed rates of `scale`.
        """
        self.calls.running = True
        rates: list[tuple[float, Callable[[], None]]] = [
            (self._size.heartbeats_per_s, partial(self._visit_node, self._nodes.renew)),
            (self._size.node_status_per_s, partial(self._visit_node, self._nodes.report)),
            (1 / PROGRESS_S, self._request_progress),
        ]
        if replacing:
            for _ in range(min(replacing, self._size.pods)):
                self._replace_pod(again=True)
        else:
            rates.append((scale.BURST_PER_S, self._replace_pod))
        if listing:
            for _ in range(listing):
                self._list_pods(again=True)
        else:
            rates.append((self._size.lists_per_s, self._list_pods))
        loop = asyncio.get_running_loop()
        self._pacers = [Pacer(loop, per_s, send) for per_s, send in rates]
        for pacer in self._pacers:
            pacer.start()

    async def stop(self) -> None:
        """Waits for the last responses and events. Raises LoadError if some are missing."""
        self.calls.running = False
        for pacer in self._pacers:
            pacer.stop()
        await self._drained()
        await self._all_watched()
        for api in self._apis:
            await api.revoke_leases()

    async def compact(self) -> None:
        """Removes old versions, but keeps those since the last compaction, as the API servers do. Raises LoadError."""
        request = messages.claim_compaction(self._compactions, self._compact_at)
        revision = messages.written_revision(await self._apis[0].call(TXN_PATH, request))
        await self._apis[0].call(messages.COMPACT_PATH, messages.compact(self._compact_at))
        self._compactions += 1
        self._compact_at = revision

    # --- as the API servers see it

    def on_response(self, call: Call, took_s: float, size_bytes: int) -> None:
        calls = self.calls
        if call.path == TXN_PATH:
            self.writes += 1
            self._expected[call.resource] += 1
        elif size_bytes > _LARGEST_GET:
            return
        calls.histogram.record(int(took_s * 1e6))

    def on_error(self, code: Code, text: str) -> None:
        self.calls.count_error(code, text)

    # --- what happens in the cluster

    def _replace_pod(self, *, again: bool = False) -> None:
        """`again`: replaces the next one after it, and so on."""
        if not self._free_pods:
            return
        number = self._free_pods.popleft()
        api = self._next_api()

        def on_end(succeeded: bool) -> None:
            if succeeded:
                self._free_pods.append(number)
            if again:
                self._repeat(partial(self._replace_pod, again=True), succeeded)

        self._run(api, self._pods.replace(number, api.leases), on_end)

    def _visit_node(self, visit: Callable[[int], Sequence]) -> None:
        if self._free_nodes:
            number = self._free_nodes.popleft()
            self._run(
                self._next_api(),
                visit(number),
                lambda succeeded: self._free_nodes.append(number) if succeeded else None,
            )

    def _list_pods(self, *, again: bool = False) -> None:
        """Alternates between paginated and streamed lists."""
        started_s = perf_counter()

        def on_end(succeeded: bool) -> None:
            if succeeded:
                self.lists.record(int((perf_counter() - started_s) * 1e6))
            if again:
                self._repeat(partial(self._list_pods, again=True), succeeded)

        self._list_count += 1
        if self._list_count % 2:
            self._run(self._next_api(), self._pods.list_in_pages(), on_end)
        else:
            self._next_api().stream_list(Resource.PODS, self._counted(on_end))

    def _request_progress(self) -> None:
        for api in self._apis:
            api.request_progress()

    def _repeat(self, what: Callable[[], None], succeeded: bool) -> None:
        if self.calls.running:
            if succeeded:
                what()
            else:
                asyncio.get_running_loop().call_later(RETRY_S, lambda: what() if self.calls.running else None)

    # --- sequences

    def _next_api(self) -> ApiServer:
        self._api_index = (self._api_index + 1) % len(self._apis)
        return self._apis[self._api_index]

    def _run_next(self, sequences: Iterator[Sequence], on_end: OnEnd) -> None:
        following = next(sequences, None)
        if following is not None:
            self._run(self._next_api(), following, on_end)

    def _run(self, api: ApiServer, sequence: Sequence, on_end: OnEnd) -> None:
        api.run(sequence, self._counted(on_end))

    def _counted(self, on_end: OnEnd) -> OnEnd:
        self._in_flight += 1

        def ended(succeeded: bool) -> None:
            self._in_flight -= 1
            on_end(succeeded)

        return ended

    async def _drained(self) -> None:
        give_up_s = perf_counter() + DRAIN_TIMEOUT_S
        while self._in_flight:
            if perf_counter() > give_up_s:
                raise LoadError(f"{self._in_flight} sequences of calls have no response after {DRAIN_TIMEOUT_S:g} s")
            await asyncio.sleep(_POLL_S)

    async def _all_watched(self) -> None:
        give_up_s = perf_counter() + DRAIN_TIMEOUT_S
        while missing := self._missing():
            if perf_counter() > give_up_s:
                raise LoadError(f"{missing:,} events are missing {DRAIN_TIMEOUT_S:g} s after the last write")
            await asyncio.sleep(_POLL_S)

    def _missing(self) -> int:
        """Number of events that watches have not received. After an error a write may have happened or not."""
        if self.calls.errors:
            return 0
        return sum(abs(self._expected[resource] - api.watched(resource)) for api in self._apis for resource in WATCHED)
