"""grpc.health.v1.Health: SERVING for the empty service name; every other name is unknown."""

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

    def handlers(self) -> Handlers:
        return {
            "grpc.health.v1.Health/Check": self.check,
            "grpc.health.v1.Health/List": self.list,
            "grpc.health.v1.Health/Watch": self.watch,
        }

    def watch(self, call: Call) -> HealthWatch:
        stream = HealthWatch(call, self._streams.pop)
        self._streams[stream] = None
        return stream

    def end_streams(self) -> None:
        for stream in list(self._streams):
            stream.end(STOPPED)

    def check(self, call: Call, request: health_pb2.HealthCheckRequest, _message: bytes) -> None:
        if request.service:
            call.fail(Code.NOT_FOUND, "unknown service")
        else:
            call.reply(_Status(status=_Status.SERVING).SerializeToString())

    def list(self, call: Call, _request: health_pb2.HealthListRequest, _message: bytes) -> None:
        """The status of each name that is known."""
        statuses = {"": _Status(status=_Status.SERVING)}
        call.reply(health_pb2.HealthListResponse(statuses=statuses).SerializeToString())


class HealthWatch:
    """Sends one status and keeps the stream open: the status does not change while the member serves."""

    def __init__(self, call: Call, unregister: Callable[[HealthWatch, None], object]) -> None:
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
        status = _Status.SERVICE_UNKNOWN if request.service else _Status.SERVING
        self._call.send(_Status(status=status).SerializeToString())

    def on_half_close(self) -> None: ...

    def on_closed(self) -> None:
        self._unregister(self, None)

    def on_writable(self) -> None: ...
