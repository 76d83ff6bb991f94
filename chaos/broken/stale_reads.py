"""Every member serves linearizable reads from its local store, without ReadIndex.

Broken guarantee: a read sees every write that was acknowledged before it. Found within a second by the linearizability
check, and by a revision that goes backwards, because a follower always lags a little.
"""

from __future__ import annotations

import sys
from typing import Any

from chaos.broken._launch import launch
from raftkv.server.callbacks import Read
from raftkv.server.consensus.raft_node import RaftNode


def read_at_once(_node: RaftNode, read: Read[Any], context: Any) -> None:
    read(context, None)


if __name__ == "__main__":
    sys.exit(launch(RaftNode, "linearizable", read_at_once))
