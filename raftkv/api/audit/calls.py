"""Wraps the handlers so that the outcome of each call is recorded in the audit log."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from time import time
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias, cast

from raftkv.api.audit import requests
from raftkv.api.forwarded_call import ObservedCall, ObservedReceiver
from raftkv.pb import backup_pb2, rpc_pb2
from raftkv.rpc.codes import GO_NAMES, Code
from raftkv.rpc.service import Method, MethodKind

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.api.methods import MethodRow
    from raftkv.rpc.service import Call, Release, Routes, StreamHandler, StreamReceiver, UnaryHandler

Record: TypeAlias = tuple[float, str, str, str | None, str, int, str, bytes, "requests.Details | bytes"]
"""time, method, address, common name of the certificate, user, code, error text, start of the response, and the
request's details (for a put, only the key)."""

HEADER_BYTES: Final = 64
"""Enough to hold the header, with which every response starts."""
MAX_TEXT_CHARS: Final = 256
"""Limits the length of a user name, a common name or an error text."""
_DENIED: Final = b"code = "
"""Precedes the name of the status code in the cancel reason of a denied watch."""
_CODES: Final = {name: code for code, name in GO_NAMES.items()}


class Recorder(Protocol):
    def add(self, record: Record) -> None: ...


def audited(routes: Routes, rows: Mapping[str, MethodRow], recorder: Recorder) -> Routes:
    """The same methods, with a record of each write and each rejection."""
    return {path: _audited(method, rows[method.path[1:]], recorder) for path, method in routes.items()}


def _audited(method: Method, row: MethodRow, recorder: Recorder) -> Method:
    name = method.path[1:]
    subject = Subject(name, row, recorder)
    if method.kind is MethodKind.UNARY:
        handler = cast("UnaryHandler", method.handler)

        def handle(call: Call, message: bytes) -> None:
            handler(AuditedCall(subject, call, message), message)

        return method._replace(handler=handle)
    open_stream = cast("StreamHandler", method.handler)
    wrap: Callable[[Subject, Call], AuditedCall] = _STREAMS.get(row.request, AuditedCall)

    def open_audited(call: Call) -> StreamReceiver:
        stream = wrap(subject, call)
        return ObservedReceiver(stream, open_stream(stream))

    return method._replace(handler=open_audited)


class Subject:
    """The method that a record refers to."""

    __slots__ = ("add", "is_put", "is_write", "name", "request")

    def __init__(self, name: str, row: MethodRow, recorder: Recorder) -> None:
        self.name = name
        self.request = row.request
        self.is_write = row.is_write
        self.is_put = name == requests.PUT
        self.add = recorder.add


class AuditedCall(ObservedCall):
    """Records the outcome of the call."""

    __slots__ = ("subject",)

    def __init__(self, subject: Subject, call: Call, message: bytes = b"") -> None:
        super().__init__(call, message)
        self.subject = subject

    def reply(self, message: bytes) -> None:
        if self.subject.is_put:
            key = requests.shortened(rpc_pb2.PutRequest.FromString(self.message).key, requests.WRITTEN)
            self._record(message[:HEADER_BYTES], key if isinstance(key, bytes) else {"keys": [key]})
        elif self.subject.is_write:
            self._record_write(message)
        self._call.reply(message)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        if self.subject.is_write:
            # The first part may hold the header alone.
            self._record_write(b"".join(part[:HEADER_BYTES] for part in parts[:2]))
        self._call.reply_in_parts(parts, release)

    def fail(self, code: Code, text: str) -> None:
        if not self._call.cancelled:  # a cancellation by the client is not recorded
            self._record(b"", requests.attempted(self.subject.request, self.message), code, text)
        super().fail(code, text)

    def finish(self) -> None:
        if self.subject.is_write:
            self._record_write(b"")
        self._call.finish()

    def _record_write(self, response: bytes) -> None:
        details = requests.written(self.subject.request, self.message, response)
        if details is not None:
            self._record(response[:HEADER_BYTES], details)

    def _record(self, response: bytes, details: requests.Details | bytes, code: Code = Code.OK, text: str = "") -> None:
        call, subject, identity = self._call, self.subject, self.identity
        user = "" if identity is None else _shortened(identity.user)
        certificate = call.tls_common_name or None
        certificate, text = certificate and _shortened(certificate), text and _shortened(text)
        subject.add((time(), subject.name, call.peer, certificate, user, int(code), text, response, details))


def _shortened(text: str) -> str:
    return text if len(text) <= MAX_TEXT_CHARS else f"{text[:MAX_TEXT_CHARS]}..."


class AuditedWatch(AuditedCall):
    """A denied watch does not close its stream: the denial is in a response."""

    __slots__ = ()

    def send(self, message: bytes) -> bool:
        if _DENIED in message[: 4 * HEADER_BYTES]:
            response = rpc_pb2.WatchResponse.FromString(message)
            _, is_denied, denied = response.cancel_reason.partition(_DENIED.decode())
            if response.canceled and is_denied:
                details = requests.attempted(self.subject.request, self.message)
                self._record(b"", details, _CODES[denied.partition(" ")[0]], response.cancel_reason)
        return super().send(message)


class AuditedExport(AuditedCall):
    """A snapshot or backup stream exposes all data, even if the client disconnects early, so it is recorded at its
    first message."""

    __slots__ = ("_has_started",)

    def __init__(self, subject: Subject, call: Call) -> None:
        super().__init__(subject, call)
        self._has_started = False

    def send(self, message: bytes) -> bool:
        if not self._has_started:
            self._has_started = True
            self._record(b"", requests.attempted(self.subject.request, self.message))
        return super().send(message)


_STREAMS: Final[Mapping[type[Message], Callable[[Subject, Call], AuditedCall]]] = {
    rpc_pb2.WatchRequest: AuditedWatch,
    rpc_pb2.SnapshotRequest: AuditedExport,
    backup_pb2.EntriesRequest: AuditedExport,
}
