"""Wrappers for calls and stream receivers, to observe or change a handler's responses."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.rpc.codes import Code
    from raftkv.rpc.service import Call, Method, Release, StreamReceiver
    from raftkv.scheduler import Flow


class ForwardedCall:
    """Delegates everything to the wrapped call. Subclasses override what they need."""

    __slots__ = ("_call",)

    def __init__(self, call: Call) -> None:
        self._call = call

    @property
    def wrapped(self) -> Call:
        return self._call

    @property
    def identity(self) -> Any:
        return self._call.identity

    @identity.setter
    def identity(self, found: Any) -> None:
        self._call.identity = found

    @property
    def method(self) -> Method:
        return self._call.method

    @property
    def flow(self) -> Flow | None:
        return self._call.flow

    @property
    def peer(self) -> str:
        return self._call.peer

    @property
    def tls_common_name(self) -> str | None:
        return self._call.tls_common_name

    @property
    def deadline(self) -> float | None:
        return self._call.deadline

    @property
    def cancelled(self) -> bool:
        return self._call.cancelled

    @property
    def queued_bytes(self) -> int:
        return self._call.queued_bytes

    def metadata(self, key: str) -> str | None:
        return self._call.metadata(key)

    def when_closed(self, callback: Callable[[], None]) -> None:
        self._call.when_closed(callback)

    def reply(self, message: bytes) -> None:
        self._call.reply(message)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        self._call.reply_in_parts(parts, release)

    def fail(self, code: Code, text: str) -> None:
        self._call.fail(code, text)

    def send(self, message: bytes) -> bool:
        return self._call.send(message)

    def send_counted(self, message: bytes, release: Release) -> bool:
        return self._call.send_counted(message, release)

    def cut_off(self) -> None:
        self._call.cut_off()

    def finish(self) -> None:
        self._call.finish()


class ObservedCall(ForwardedCall):
    """Also keeps the request."""

    __slots__ = ("message",)

    def __init__(self, call: Call, message: bytes = b"") -> None:
        super().__init__(call)
        self.message = message
        """For a stream, the latest request."""

    def on_request(self, message: bytes) -> None:
        self.message = message

    def on_closed(self) -> None: ...


class ObservedReceiver:
    """Passes the requests and the end of a stream to its call too."""

    __slots__ = ("_receiver", "_stream", "on_half_close", "on_writable")

    def __init__(self, stream: ObservedCall, receiver: StreamReceiver) -> None:
        self._stream = stream
        self._receiver = receiver
        self.on_half_close = receiver.on_half_close
        self.on_writable = receiver.on_writable

    def on_message(self, message: bytes) -> None:
        self._stream.on_request(message)
        self._receiver.on_message(message)

    def on_closed(self) -> None:
        self._stream.on_closed()
        self._receiver.on_closed()
