"""The size of a Kubernetes cluster, the load that it puts on its store, and the latency bounds."""

from __future__ import annotations

from typing import Final, NamedTuple

API_SERVERS: Final = 2
"""Each watches everything."""
HEARTBEAT_S: Final = 10
"""The interval at which a kubelet renews the lease of its node."""
NODE_STATUS_S: Final = 300
"""The interval at which a kubelet reports the status of its node, changed or not."""
BURST_PER_S: Final = 10_000 / 60
"""Pods that are replaced in a second during a rollout: the scheduler binds 10,000 a minute."""
LISTED_PER_S: Final = 5_000
"""Pods per second that clients receive by listing all pods."""

CALL_BOUND_MS: Final = 125.0
"""Bound for p99 of a call that reads or writes one object.

Kubernetes promises 1 s for such a call to the API server. That call may make four to the store, one after the other:
a read, a write, and the write twice again because the object was changed meanwhile. Half of the time is for the API
server.
"""
LIST_BOUND_MS_PER_POD: Final = 0.1
"""Bound for a list of all pods, per pod.

Kubernetes promises 30 s for a list, also with 150,000 pods. Half of the time is for the API server, which decodes and
encodes every object.
"""


class Scale(NamedTuple):
    nodes: int
    pods: int

    @property
    def heartbeats_per_s(self) -> float:
        return self.nodes / HEARTBEAT_S

    @property
    def node_status_per_s(self) -> float:
        return self.nodes / NODE_STATUS_S

    @property
    def lists_per_s(self) -> float:
        return LISTED_PER_S / self.pods

    @property
    def list_bound_ms(self) -> float:
        return self.pods * LIST_BOUND_MS_PER_POD

    def __str__(self) -> str:
        return f"{self.nodes:,} nodes and {self.pods:,} pods"
