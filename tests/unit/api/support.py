"""A fake node for testing the services, without sockets, Raft or a clock. Proposals are applied immediately."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv.api.admission import Admission
from raftkv.api.context import ApiContext
from raftkv.api.grpc.kv import KV
from raftkv.api.grpc.lease import LeaseService
from raftkv.api.grpc.watch import WatchService
from raftkv.api.registry_counts import new_registry_counts
from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry
from raftkv.rpc.limits import DEFAULT_LIMITS
from raftkv.scheduler import Scheduler, Task
from raftkv.server.counters import Counters
from raftkv.server.durations import Durations
from raftkv.server.maintenance.compaction_hashes import CompactionHashes
from raftkv.server.maintenance.list_budget import ListBudget
from raftkv.server.slow_requests import SlowRequests
from raftkv.state.apply.alarms import Alarms
from raftkv.state.apply.applier import Applier
from raftkv.state.apply.batch import HASHED_RESPONSES, Kind, encode_batch
from raftkv.state.apply.state_machines import StateMachines
from raftkv.state.auth.store import AuthStore
from raftkv.state.lease.lessor import Lessor
from raftkv.state.membership.members import Members
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.watch.hub import WatchHub
from raftkv.storage.backend.backend import Backend

MEMBER_ID, CLUSTER_ID, TERM = 7, 8, 3


class ManualScheduler(Scheduler):
    """Queued steps run only when the test runs them. An exception in a job fails the test."""

    def __init__(self) -> None:
        loop: Any = SimpleNamespace(call_later=lambda *_: None)
        super().__init__(loop, lambda failure: pytest.fail(str(failure)))

    @property
    def tasks(self) -> list[Task]:
        return [task for flows in self._with_ready_jobs.values() for flow in flows for task in flow.ready]

    def step(self, task: Task) -> bool:
        """True if it is queued again."""
        self.forget(task)
        self._tasks[task] = None
        self._advance(task)
        return task in task.flow.ready

    def run(self, max_steps: int = 1 << 30) -> None:
        while any(self._with_ready_jobs.values()) and max_steps:
            self.step(self.tasks[0])
            max_steps -= 1


class FakeNode:
    """The parts of a member that the services use: real state machines, and fakes for Raft, disk space and time."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="raftkv-api-"))
        self.backend = Backend.open(self.directory, map_size_bytes=64 << 20, reserve_step_bytes=64 << 10)
        tables = self.backend.tables
        self.store, self.lessor = Store(tables), Lessor(tables)
        self.members = Members(tables)
        self.auth = AuthStore(tables)
        self.applier = Applier(
            self.backend, StateMachines(self.store, self.lessor, self.members, Alarms(tables), self.auth)
        )
        self.applier.load()
        self.hub = WatchHub(self.store, tables)
        self.cluster_id, self.member_id, self.leader_id = CLUSTER_ID, MEMBER_ID, MEMBER_ID
        self.is_learner = False
        self.config = SimpleNamespace(
            max_request_bytes=1000,
            max_txn_ops=4,
            max_waiting_requests=50_000,
            max_queue_bytes=1 << 30,
            client_tls=SimpleNamespace(client_cert_auth=True),
            audit=None,
        )
        self.authenticator: Any = None
        self.leader_calls: Any = None
        self.loop: Any = None
        self.min_lease_ttl_s = 2
        self.quota = SimpleNamespace(allows=lambda _cost: True, headroom_bytes=0, delays_writes=lambda: False)
        self.has_space_to_delete = True
        self.space = SimpleNamespace(raise_alarm=self._raise_alarm)
        self.disk = SimpleNamespace(fits_request=self._has_space_for)
        self.no_space_alarms = 0
        self.proposed: list[tuple[int, bytes]] = []
        self.scheduler = ManualScheduler()
        self.read_error: Exception | None = None
        hashes = CompactionHashes(self.backend, self.store)
        self.compactor = SimpleNamespace(when_finished=self._when_finished, hashes=hashes)
        self.compaction_waiters: list[Callable[[], None]] = []
        self.durations = Durations()
        self.list_budget = ListBudget(8 << 20)
        self.counters = Counters()
        self.slow_requests = SlowRequests(0.3)
        self.clock_s = 100.0

    def now(self) -> float:
        return self.clock_s

    @property
    def tasks(self) -> list[Task]:
        return self.scheduler.tasks

    def _when_finished(self, callback: Callable[[], None]) -> None:
        self.compaction_waiters.append(callback)

    def propose(self, kind: int, message: bytes, finish: Callable[[Any, Any], None], context: Any) -> None:
        self.proposed.append((kind, message))
        finish(context, self.apply((kind, message))[0])

    def linearizable(self, read: Callable[[Any, Any], None], context: Any) -> None:
        read(context, self.read_error)

    def _has_space_for(self, _kind: int, _message: bytes) -> bool:
        return self.has_space_to_delete

    def _raise_alarm(self) -> None:
        self.no_space_alarms += 1

    def wake_watchers(self) -> None:
        """The test calls `catch_up` instead."""

    def progress_interval_s(self) -> float:
        return 10.0

    # --- for the tests ------------------------------------------------------------------------------------------------

    def context(self) -> Any:
        return ApiContext(self, new_registry_counts(), lambda *read: self.linearizable(*read))  # tests replace it

    def kv(self, context: Any = None) -> KV:
        return KV(context or self.context())

    def leases(self, context: Any = None) -> LeaseService:
        return LeaseService(context or self.context())

    def watches(
        self,
        context: Any = None,
        limiter: Any = None,
        max_response_bytes: int = 1 << 20,
        max_watchers: int = 0,
        max_queued_bytes: int = DEFAULT_LIMITS.max_queued_bytes,
    ) -> WatchService:
        context = context or self.context()
        self.config.max_recv_bytes, self.config.max_watchers_per_connection = max_response_bytes, max_watchers
        self.config.max_queue_bytes = max_queued_bytes
        return WatchService(context, limiter)

    def apply(self, *requests: tuple[int, bytes]) -> list[Any]:
        """One entry; its events go to the watchers."""
        index = self.applier.index + 1
        applied, events, _ = self.applier.apply(
            [Entry(TERM, index, data=encode_batch(MEMBER_ID, index, requests, HASHED_RESPONSES))]
        )
        self.hub.publish(events, self.backend.read())
        return applied[0].results

    def put(self, *keys: bytes, value: bytes = b"v") -> None:
        """One revision each, in one entry."""
        messages = [rpc_pb2.PutRequest(key=key, value=value) for key in keys]
        self.apply(*((Kind.PUT, raw(message)) for message in messages))

    def catch_up(self) -> None:
        while self.hub.catch_up(self.backend.read(), 100):
            pass

    def run_steps(self) -> None:
        self.scheduler.run()

    def close(self) -> None:
        self.backend.close()
        shutil.rmtree(self.directory)


class Served:
    """A service, called as the servers call it: `Served(node, node.kv()).put(call, message)`."""

    def __init__(self, node: FakeNode, service: Any) -> None:
        self._service = service
        handlers = service.handlers()
        admission = Admission(node.context(), handlers)
        self.streams, routes = admission.streams, admission.routes()
        for name, handler in handlers.items():
            setattr(self, handler.__name__, routes[f"/{name}".encode()].handler)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._service, name)


def raw(message: Message) -> bytes:
    return message.SerializeToString()
