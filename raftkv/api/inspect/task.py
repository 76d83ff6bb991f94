"""Runs the long work of an Inspect call. A bug in it fails the call, whereas in other jobs it would stop the member."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, TypeVar

from raftkv.api.errors import Status, reject, reject_if_corrupt
from raftkv.api.long_call import rejecting, start_unary
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Job
    from raftkv.steps import Steps

Item = TypeVar("Item")

_log = logging.getLogger(__name__)

BYTES_PER_STEP: Final = 1 << 20
_ITEM_COST_BYTES: Final = 1024
_FAILED: Final = "inspect request failed (see the member's logs)"


def start_inspection(context: ApiContext, call: Call, job: Job) -> None:
    """`job` sends the response."""
    start_unary(context.node.scheduler, call, _guarded(call, job))


def reply_if_permitted(context: ApiContext, call: Call, body: bytes) -> None:
    """Send the response, unless users or roles have changed during the job: it may have read newer data since."""
    if context.permits(call, context.auth.check_identity):
        call.reply(context.header_now() + body)


def encode_in_steps(items: Iterable[Item], encode: Callable[[Item], bytes]) -> Steps[bytes]:
    """A repeated field. `encode` returns a response that holds one item: serialized messages can be concatenated."""
    parts: list[bytes] = []
    step_bytes = 0
    for item in items:
        parts.append(encode(item))
        step_bytes += len(parts[-1]) + _ITEM_COST_BYTES
        if step_bytes >= BYTES_PER_STEP:
            step_bytes = 0
            yield
    return b"".join(parts)


def _guarded(call: Call, job: Job) -> Job:
    yield None  # even the first step queues, because many such calls may arrive together
    try:
        yield from rejecting(call, job)
    except Exception as failure:
        if reject_if_corrupt(call, failure):
            raise
        _log.exception("inspect request failed")
        reject(call, Status(Code.INTERNAL, f"{_FAILED}: {failure}"))
