"""A Raft core and a `RaftNode` for the parts that need one."""

from __future__ import annotations

import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from raftkv.raft.config import Config
from raftkv.raft.rawnode import RawNode
from raftkv.raft.storage import MemoryStorage
from raftkv.raft.types import ConfState, HardState
from raftkv.server.consensus.proposals import Proposals
from raftkv.server.consensus.raft_node import RaftNode
from raftkv.server.consensus.reads import Reads
from raftkv.server.lifecycle import Lifecycle


def new_core(*voters: int) -> tuple[RawNode, MemoryStorage]:
    """The core of the first of these members, and its empty log."""
    storage = MemoryStorage(HardState(), ConfState(voters=voters))
    return RawNode(Config(id=voters[0], election_ticks=10, heartbeat_ticks=1), storage, random.Random(1)), storage


def raft_node(
    loop: Any, core: Any, *, first_number: int = 1, stop_writing: Callable[[], None] = lambda: None
) -> RaftNode:
    """With real queues and a real lifecycle, for a member that has applied nothing but the core's configuration."""
    status = core.status()
    applier: Any = SimpleNamespace(conf_state=status.conf_state, term=0)
    lifecycle = Lifecycle(loop, stop_writing, lambda: None)
    return RaftNode(loop, lifecycle, core, Proposals(status.id, first_number, loop.time), Reads(core, 1), applier)
