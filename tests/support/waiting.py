"""Polling for a condition instead of sleeping. A timeout reports the last observed value."""

import time
from collections.abc import Callable
from typing import Final, TypeVar

import grpc

from tests.support.patience import PATIENCE_S

T = TypeVar("T")

_POLL_S: Final = 0.05


class WaitTimeoutError(AssertionError):
    """A condition did not become true in time."""


def wait_until(what: str, condition: Callable[[], T | None], timeout_s: float = PATIENCE_S) -> T:
    """Call `condition` until it returns a truthy value, and return that. `what` describes the condition.

    A gRPC error counts as false. Raises WaitTimeoutError.
    """
    deadline = time.monotonic() + timeout_s
    seen: object = None
    while True:
        # Decided before the call, because a slow call may return what it saw long before the deadline.
        is_last = time.monotonic() > deadline
        try:
            response = condition()
        except grpc.RpcError as rejection:
            seen = rejection
        else:
            if response:
                return response
            seen = response
        if is_last:
            raise WaitTimeoutError(f"not within {timeout_s:g} s: {what}; last seen: {seen}")
        time.sleep(_POLL_S)


def stays_true(what: str, condition: Callable[[], object], duration_s: float) -> None:
    """Poll `condition` for this long, and once more at the end, since a busy machine may allow no other check.

    Raises AssertionError as soon as it returns a falsy value.
    """
    deadline = time.monotonic() + duration_s
    is_over = False
    while not is_over:
        time.sleep(_POLL_S)
        is_over = time.monotonic() >= deadline
        assert condition(), f"did not hold for {duration_s:g} s: {what}"
