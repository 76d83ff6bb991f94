"""Rejects long calls while the disk is stalled. They would wait for changes that this member cannot apply."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.admission import RejectedStream
from raftkv.api.errors import DISK_STALLED, reject

if TYPE_CHECKING:
    from raftkv.api.context import Handlers
    from raftkv.rpc.service import Call

LONG_CALLS: Final = frozenset(
    {
        "etcdserverpb.Watch/Watch",
        "etcdserverpb.Maintenance/Snapshot",
        "v3lockpb.Lock/Lock",
        "v3electionpb.Election/Campaign",
        "v3electionpb.Election/Observe",
        "raftkvpb.Backup/Entries",
    }
)
KEEP_ALIVE: Final = frozenset({"etcdserverpb.Lease/LeaseKeepAlive"})


def rejected_while(is_stalled: Callable[[], bool], methods: frozenset[str], handlers: Handlers) -> Handlers:
    """Returns `handlers`, with a check before those of `methods`."""

    def checked(handler: Any) -> Any:
        def handle(call: Call, *request: Any) -> Any:
            if not is_stalled():
                return handler(call, *request)
            reject(call, DISK_STALLED)
            return RejectedStream()  # ignored for a unary call

        return handle

    return {name: checked(handler) if name in methods else handler for name, handler in handlers.items()}
