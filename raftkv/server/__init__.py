"""A member of the cluster around Raft's core: event loop, disk, network, timers, requests that wait.

Below `api` only this package uses asyncio's tasks; everything that it calls runs to completion.
"""

from raftkv.server.bootstrap.data_dir import Booted, boot
from raftkv.server.bootstrap.initial_cluster import Founding, find_founding
from raftkv.server.node import Node

__all__ = ["Booted", "Founding", "Node", "boot", "find_founding"]
