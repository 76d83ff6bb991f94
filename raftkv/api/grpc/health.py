"""grpc.health.v1.Health: SERVING for the empty service name, while the member is ready. Other names are unknown."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.pb import health_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call

_Status = health_pb2.HealthCheckResponse


class Health:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self.followers: dict[Call, None] = {}
        """The streams that get each change of the status."""
        self.status = _Status.SERVING

    def set_serving(self, *, is_serving: bool) -> None:
        status = _Status.SERVING if is_serving else _Status.NOT_SERVING
        if status != self.status:
            self.status = status
            for call in list(self.followers):
                call.send(_Status(status=status).SerializeToString())

    def handlers(self) -> Handlers:
        return {
            "grpc.health.v1.Health/Check": self.check,
            "grpc.health.v1.Health/List": self.list,
            "grpc.health.v1.Health/Watch": self.watch,
        }

    def watch(self, call: Call) -> HealthWatch:
        return HealthWatch(self._context, self, call)

    def check(self, call: Call, request: health_pb2.HealthCheckRequest, _message: bytes) -> None:
        if request.service:
            call.fail(Code.NOT_FOUND, "unknown service")
        else:
            call.reply(_Status(status=self.status).SerializeToString())

    def list(self, call: Call, _request: health_pb2.HealthListRequest, _message: bytes) -> None:
        """The status of each name that is known."""
        statuses = {"": _Status(status=self.status)}
        call.reply(health_pb2.HealthListResponse(statuses=statuses).SerializeToString())


class HealthWatch:
    """Sends the status, and then each change of it."""

    def __init__(self, context: ApiContext, health: Health, call: Call) -> None:
        self._context = context
        self._health = health
        self._call = call

    def on_message(self, message: bytes) -> None:
        request = self._context.parse(self._call, health_pb2.HealthCheckRequest.FromString, message)
        if request is None:
            return
        if not request.service:
            self._health.followers[self._call] = None
        status = _Status.SERVICE_UNKNOWN if request.service else self._health.status
        self._call.send(_Status(status=status).SerializeToString())

    def on_half_close(self) -> None: ...

    def on_closed(self) -> None:
        self._health.followers.pop(self._call, None)

    def on_writable(self) -> None: ...
