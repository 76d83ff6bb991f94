"""The leader serves linearizable reads without confirming its leadership with a quorum.

Broken guarantee: a read sees every write that was acknowledged before it. The bug shows only after a leader was paused
or partitioned while another one was elected.
"""

from __future__ import annotations

import sys
from typing import Any

from chaos.broken._launch import launch
from raftkv.server.callbacks import Read
from raftkv.server.consensus.raft_node import RaftNode

_linearizable = RaftNode.linearizable


def read_as_leader(node: RaftNode, read: Read[Any], context: Any) -> None:
    if node.core.lead == node.member_id:
        read(context, None)
    else:
        _linearizable(node, read, context)


if __name__ == "__main__":
    sys.exit(launch(RaftNode, "linearizable", read_as_leader))
