"""The seventeen gRPC status codes and the error that carries one.

Every failure of a call, local or remote, maps to one of these. Knows nothing of frames or of etcd's error texts.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from raftkv.rpc.causes import Cause


class Code(IntEnum):
    """gRPC status codes, numbered as they appear in `grpc-status`."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


GO_NAMES: Final = {
    Code.OK: "OK",
    Code.CANCELLED: "Canceled",
    Code.UNKNOWN: "Unknown",
    Code.INVALID_ARGUMENT: "InvalidArgument",
    Code.DEADLINE_EXCEEDED: "DeadlineExceeded",
    Code.NOT_FOUND: "NotFound",
    Code.ALREADY_EXISTS: "AlreadyExists",
    Code.PERMISSION_DENIED: "PermissionDenied",
    Code.RESOURCE_EXHAUSTED: "ResourceExhausted",
    Code.FAILED_PRECONDITION: "FailedPrecondition",
    Code.ABORTED: "Aborted",
    Code.OUT_OF_RANGE: "OutOfRange",
    Code.UNIMPLEMENTED: "Unimplemented",
    Code.INTERNAL: "Internal",
    Code.UNAVAILABLE: "Unavailable",
    Code.DATA_LOSS: "DataLoss",
    Code.UNAUTHENTICATED: "Unauthenticated",
}
"""Go's names for the codes, used in error texts and metrics. Go clients compare whole texts."""


class RpcError(Exception):
    """A call finished with a status other than OK. `cause` says why there was no connection for it."""

    def __init__(self, code: Code, text: str, cause: Cause = Cause.NONE) -> None:
        super().__init__(code, text)
        self.code = code
        self.text = text
        self.cause = cause

    def __str__(self) -> str:
        return f"{self.code.name}: {self.text}"
