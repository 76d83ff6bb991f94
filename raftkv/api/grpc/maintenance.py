"""etcdserverpb.Maintenance: alarms, defragmentation, and leadership transfer.

The other methods have modules of their own: `status`, `snapshot`, `hash` and `downgrade`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.api.errors import reject, status_of
from raftkv.rpc.codes import Code
from raftkv.server.errors import NodeError, Stopped
from raftkv.state.apply.batch import Kind
from raftkv.storage.backend.errors import BackendError

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.pb import rpc_pb2
    from raftkv.rpc.service import Call


class Maintenance:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node

    def handlers(self) -> Handlers:
        return {
            "etcdserverpb.Maintenance/Alarm": self.alarm,
            "etcdserverpb.Maintenance/Defragment": self.defragment,
            "etcdserverpb.Maintenance/MoveLeader": self.move_leader,
        }

    def alarm(self, call: Call, request: rpc_pb2.AlarmRequest, message: bytes) -> None:
        """List, raise or clear alarms. All three go through Raft."""
        if request.action == request.GET:
            self._context.propose_for_any_name(call, Kind.ALARM, message)
        else:
            self._context.propose(call, Kind.ALARM, message)

    def defragment(self, call: Call, _request: rpc_pb2.DefragmentRequest, _message: bytes) -> None:
        """Rewrite this member's store only; peers are not affected. The response has no header, as in etcd."""
        self._node.spawn(self._defragment(call))

    async def _defragment(self, call: Call) -> None:
        try:
            await self._node.defragment()
        except Stopped as stopped:
            reject(call, status_of(stopped))
        except (NodeError, BackendError, OSError) as failure:
            call.fail(Code.UNKNOWN, str(failure))
        else:
            call.reply(b"")

    def move_leader(self, call: Call, request: rpc_pb2.MoveLeaderRequest, _message: bytes) -> None:
        self._node.leadership.move(request.targetID, self._node.now(), _finish_move, call)


def _finish_move(call: Call, error: Exception | None) -> None:
    """The response has no header, as in etcd."""
    if error is None:
        call.reply(b"")
    else:
        reject(call, status_of(error))
