"""Decides which calls of a method are sampled: as their caller has decided, or else at random.

Every call passes here, and a read takes only some microseconds. So a header is parsed only if it may be sampled.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from random import random
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.tracing.spans import Parent, new_root
from raftkv.rpc.service import Method, MethodKind

if TYPE_CHECKING:
    from raftkv.rpc.service import Call

MAX_STATE_CHARS: Final = 512
"""The most that W3C Trace Context requires a system to propagate. A longer `tracestate` is dropped."""
_TRACEPARENT: Final = re.compile(
    r"(?:00(?=.{51}0[0-3]\Z)|(?!00|ff)[0-9a-f]{2})"  # version 0 has two flags, and no field after them
    r"-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(?:-.*)?"  # trace id, span id, flags
)
_FLAGS_AT: Final = 53
_SAMPLED: Final = 1


class Sampler:
    def __init__(self, method: Method, traced: Callable[..., Any], rate: float) -> None:
        """`traced`: the handler for sampled calls, which takes the `Parent` first. `rate`: the share to sample of those
        calls whose caller has not decided."""
        self._plain: Final[Callable[..., Any]] = method.handler
        self._traced: Final = traced
        self._rate: Final = rate
        self.method: Final = method._replace(handler=self._handle if method.kind is MethodKind.UNARY else self._open)

    def _handle(self, call: Call, message: bytes) -> None:
        header = call.metadata("traceparent")
        parent = self._sampled_parent(call, header) if header is not None or self._rate else None
        if parent is None:
            self._plain(call, message)
        else:
            self._traced(parent, call, message)

    def _open(self, call: Call) -> Any:
        parent = self._sampled_parent(call, call.metadata("traceparent"))
        return self._plain(call) if parent is None else self._traced(parent, call)

    def _sampled_parent(self, call: Call, header: str | None) -> Parent | None:
        """None if the call is not sampled. A malformed header counts as none."""
        is_drawn = random() < self._rate
        if header is not None and (is_drawn or header[_FLAGS_AT : _FLAGS_AT + 2] != "00"):
            match = _TRACEPARENT.fullmatch(header)
            if match is not None:
                return _parent(call, match[1], match[2]) if int(match[3], 16) & _SAMPLED else None
        return new_root() if is_drawn else None


def _parent(call: Call, trace_id: str, span_id: str) -> Parent:
    state = call.metadata("tracestate") or ""
    return Parent(int(trace_id, 16), int(span_id, 16), state if len(state) <= MAX_STATE_CHARS else "")
