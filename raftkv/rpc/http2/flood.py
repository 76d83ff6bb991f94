"""Rate limits for frames that are cheap to send but costly to process (RFC 9113 section 10.5)."""

from __future__ import annotations

from raftkv.rpc.http2.frames import ErrorCode, Http2Error


class FloodLimit:
    """A token bucket for one kind of frame."""

    __slots__ = ("_at", "_burst", "_name", "_per_s", "_tokens")

    def __init__(self, name: str, burst: int, per_s: float) -> None:
        self._name = name
        self._burst = float(burst)
        self._per_s = per_s
        self._tokens = float(burst)
        self._at = 0.0

    def hit(self, now: float, cost: float = 1.0) -> None:
        """Count one frame. Raises Http2Error ENHANCE_YOUR_CALM when the peer exceeds both burst and rate. A single
        frame never does, whatever it costs."""
        cost = min(cost, self._burst / 2)
        if self._tokens < cost:
            self._tokens = min(self._burst, self._tokens + (now - self._at) * self._per_s)
            self._at = now
            if self._tokens < cost:
                raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, f"flood of {self._name}")
        elif self._tokens == self._burst:
            self._at = now
        self._tokens -= cost
