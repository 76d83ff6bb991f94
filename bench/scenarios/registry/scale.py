"""The size of a Kubernetes cluster, the load that it puts on its store, and the latency bounds."""

from __future__ import annotations

from typing import Final, NamedTuple

API_SERVERS: Final = 2
"""Each watches everything."""
HEARTBEAT_S: Final = 10
"""The interval at which a kubelet renews the lease of its node."""
NODE_STATUS_S: Final = 300
"""The interval at which a kubelet reports the status of its node, changed or not."""
LIST_INTERVAL_S: Final = 30
"""The interval at which some client lists all pods."""
MAX_NODES: Final = 5_000
"""The largest cluster that Kubernetes supports. It has 150,000 pods."""
PODS_PER_NODE: Final = 30
BINDINGS_PER_NODE: Final = 2
"""In a minute: 10,000 in the largest cluster."""

CALL_BOUND_MS: Final = 125.0
"""Bound for p99 of a call that reads or writes one object.

Kubernetes promises 1 s for such a call to the API server. That call may make four to the store, one after the other:
a read, a write, and the write twice again because the object was changed meanwhile. Half of the time is for the API
server.
"""
WATCH_BOUND_MS: Final = 1500.0
"""Bound for p99 of the time from a write until every API server has its event.

An API server waits 3 s for its watch cache to catch up before it fails a read. Half of the time is for the API server.
"""
LIST_BOUND_MS_PER_POD: Final = 0.1
"""Bound for a list of all pods, per pod.

Kubernetes promises 30 s for a list, also with 150,000 pods. Half of the time is for the API server, which decodes and
encodes every object.
"""


class Scale(NamedTuple):
    nodes: int
    pods: int
    bindings: int
    """Pods that a rollout replaces in a minute."""

    @property
    def heartbeats_per_s(self) -> float:
        return self.nodes / HEARTBEAT_S

    @property
    def node_status_per_s(self) -> float:
        return self.nodes / NODE_STATUS_S

    @property
    def bindings_per_s(self) -> float:
        return self.bindings / 60

    @property
    def list_bound_ms(self) -> float:
        return self.pods * LIST_BOUND_MS_PER_POD

    def __str__(self) -> str:
        return f"{self.nodes:,} nodes, {self.pods:,} pods and {self.bindings:,} bindings a minute"
