"""What the HTTP pages use of a node."""

from types import SimpleNamespace
from typing import Any

from raftkv.server.conditions import Conditions
from tests.support.fakes import FakeLoop


class HealthNode:
    """A fake node that is healthy until the test changes it."""

    def __init__(self) -> None:
        self.config = SimpleNamespace(console="read-only", enable_grpc_gateway=True, request_timeout_s=7.0)
        self.loop = FakeLoop()
        self.conditions = Conditions()
        self.raised: list[int] = []
        self.leader_id = 1
        self.member_id = 1
        self.is_learner = False
        self.read_error: Exception | None = None
        self.index_error: Exception | None = None
        self.waiting: list[Any] = []
        self.hold_reads = False
        self.applier = SimpleNamespace(cluster_version="3.6.0")
        self.backend = SimpleNamespace(read=lambda: None)
        self.store = SimpleNamespace(get=self._get)
        self.members = SimpleNamespace(get=lambda _: SimpleNamespace(is_learner=self.is_learner))
        self.alarms = SimpleNamespace(active=self._active)

    def _active(self, wanted: int = 0) -> list[tuple[int, int]]:
        return [(1, alarm) for alarm in self.raised if wanted in (0, alarm)]

    def _get(self, _txn: None, _key: bytes) -> None:
        if self.read_error is not None:
            raise self.read_error

    def linearizable(self, read: Any, context: Any) -> None:
        if self.hold_reads:
            self.waiting.append((read, context))
        else:
            read(context, self.index_error)
