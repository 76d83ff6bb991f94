"""grpc.health.v1.Health: SERVING for the empty service name, while the member is ready. Other names are unknown."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from raftkv.api.errors import STOPPED, Status, reject
from raftkv.pb import health_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.api.context import Handlers
    from raftkv.rpc.service import Call

_Status = health_pb2.HealthCheckResponse


class Health:
    def __init__(self) -> None:
        self._streams: dict[HealthWatch, None] = {}
        self.status = _Status.SERVING

    def set_serving(self, *, is_serving: bool) -> None:
        status = _Status.SERVING if is_serving else _Status.NOT_SERVING
        if status != self.status:
            self.status = status
            for stream in list(self._streams):
                stream.on_changed()

    def handlers(self) -> Handlers:
        return {
            "grpc.health.v1.Health/Check": self.check,
            "grpc.health.v1.Health/List": self.list,
            "grpc.health.v1.Health/Watch": self.watch,
        }

    def watch(self, call: Call) -> HealthWatch:
        stream = HealthWatch(self, call, self._streams.pop)
        self._streams[stream] = None
        return stream

    def end_streams(self) -> None:
        for stream in list(self._streams):
            stream.end(STOPPED)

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

    def __init__(self, health: Health, call: Call, unregister: Callable[[HealthWatch, None], object]) -> None:
        self._health = health
        self._is_following = False
        self._call = call
        self._unregister = unregister

    def end(self, status: Status) -> None:
        reject(self._call, status)

    def on_message(self, message: bytes) -> None:
        try:
            request = health_pb2.HealthCheckRequest.FromString(message)
        except Exception as error:
            self._call.fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
            return
        self._is_following = not request.service
        status = self._health.status if self._is_following else _Status.SERVICE_UNKNOWN
        self._call.send(_Status(status=status).SerializeToString())

    def on_changed(self) -> None:
        if self._is_following:
            self._call.send(_Status(status=self._health.status).SerializeToString())

    def on_half_close(self) -> None: ...

    def on_closed(self) -> None:
        self._unregister(self, None)

    def on_writable(self) -> None: ...
