"""GET /debug/vars: the Raft status, in the form of etcd's page of that name.

etcd's Go runtime statistics and the command line are omitted.
"""

from __future__ import annotations

import json
import resource
from typing import TYPE_CHECKING, Any, Final

from raftkv.raft.progress import ProgressState
from raftkv.raft.types import Role

if TYPE_CHECKING:
    from raftkv.api.http.request import Request
    from raftkv.server.node import Node

PATH: Final = "/debug/vars"

_JSON: Final = [("content-type", "application/json; charset=utf-8")]

_ROLES: Final = {
    Role.FOLLOWER: "StateFollower",
    Role.PRE_CANDIDATE: "StatePreCandidate",
    Role.CANDIDATE: "StateCandidate",
    Role.LEADER: "StateLeader",
}
_PROGRESS: Final = {
    ProgressState.PROBE: "StateProbe",
    ProgressState.REPLICATE: "StateReplicate",
    ProgressState.SNAPSHOT: "StateSnapshot",
}


def serve(node: Node, request: Request) -> None:
    request.respond(200, _JSON, json.dumps(describe(node)).encode() + b"\n")


def describe(node: Node) -> dict[str, Any]:
    """The page as a dictionary. Ids are in hex."""
    status = node.raft_status()
    return {
        "file_descriptor_limit": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "raft.status": {
            "id": f"{status.id:x}",
            "term": status.term,
            "vote": f"{status.vote:x}",
            "commit": status.committed,
            "lead": f"{status.lead:x}",
            "raftState": _ROLES[status.role],
            "applied": status.applied,
            "progress": {
                f"{member_id:x}": {"match": each.match, "next": each.next, "state": _PROGRESS[each.state]}
                for member_id, each in status.progress.items()
            },
            "leadtransferee": f"{status.lead_transferee:x}",
        },
    }
