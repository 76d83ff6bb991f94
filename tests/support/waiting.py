"""Waiting for a condition, in place of a sleep. A wait that times out says what it saw last."""

import time
from collections.abc import Callable
from typing import Final, TypeVar

import grpc

T = TypeVar("T")

WAIT_TIMEOUT_S: Final = 30.0
"""For what takes a second on a quiet machine. Tests often run on a busy one."""
_POLL_S: Final = 0.05


class WaitTimeoutError(AssertionError):
    """A condition did not become true in time."""


def wait_until(what: str, look: Callable[[], T | None], timeout_s: float = WAIT_TIMEOUT_S) -> T:
    """Call `look` until it returns something true, and return that. `what` names the condition in the error.

    A gRPC error counts as false. Raises WaitTimeoutError.
    """
    deadline = time.monotonic() + timeout_s
    seen: object = None
    while True:
        try:
            response = look()
        except grpc.RpcError as rejection:
            seen = rejection
        else:
            if response:
                return response
            seen = response
        if time.monotonic() > deadline:
            raise WaitTimeoutError(f"not within {timeout_s:g} s: {what}; last seen: {seen}")
        time.sleep(_POLL_S)


def stays_true(what: str, look: Callable[[], object], duration_s: float) -> None:
    """Call `look` again and again for this long, and once after it: a busy machine may have time for no other look.

    Raises AssertionError as soon as it returns something false.
    """
    deadline = time.monotonic() + duration_s
    is_over = False
    while not is_over:
        time.sleep(_POLL_S)
        is_over = time.monotonic() >= deadline
        assert look(), f"not for {duration_s:g} s: {what}"
