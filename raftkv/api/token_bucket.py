"""A token bucket. The caller supplies the time."""

from __future__ import annotations


class TokenBucket:
    """It starts full."""

    __slots__ = ("_burst", "_per_s", "_refilled_s", "_tokens")

    def __init__(self, per_s: float, burst: float, now_s: float) -> None:
        self._per_s = per_s
        self._burst = burst
        self._tokens = burst
        self._refilled_s = now_s

    def take(self, tokens: int, now_s: float) -> bool:
        """Takes nothing if there are too few."""
        self._tokens = min(self._burst, self._tokens + (now_s - self._refilled_s) * self._per_s)
        self._refilled_s = now_s
        if self._tokens < tokens:
            return False
        self._tokens -= tokens
        return True
