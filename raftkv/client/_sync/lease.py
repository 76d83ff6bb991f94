# Generated from _aio/lease.py by _make_sync.py: edit that file instead.
"""A lease that renews itself."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, Final, Self

from raftkv.client._errors import EtcdError, LeaseLost, NotFound
from raftkv.client._io.blocking import Background, Signal, run_to_completion
from raftkv.client._methods import REVOKE
from raftkv.client._sync.calls import Calls
from raftkv.client._sync.leases import Leases
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._values import LeaseInfo

_REVOKE: Final = REVOKE._replace(repeatable=True)
"""Safe to retry, because "lease not found" is not an error here."""

_CLOCK: Final = time.CLOCK_BOOTTIME
"""Keeps running while the machine is suspended, as the server's clock does. Python's monotonic clock stops."""
RENEWALS: Final = 3
"""Renewals per TTL."""
RETRY_S: Final = 0.1


class Lease:
    """A lease that is renewed in the background, created by `client.lease`.

    If it cannot be renewed in time it is lost: `is_lost` becomes true, `wait_lost` returns, `check` raises LeaseLost,
    and so does leaving the `with` block.
    """

    def __init__(self, calls: Calls, ttl: int) -> None:
        self._calls: Final = calls
        self._wanted_ttl: Final = ttl
        self._granted: LeaseInfo | None = None
        self._process = 0
        self._expires_at = 0.0
        """By this process's clock. Conservative, because it is measured from before the request was sent."""
        self._was_lost = False
        self._is_revoked = False
        self._ended: Final = Signal()
        """Set when the lease is lost or revoked."""
        self._background: Background | None = None

    @property
    def id(self) -> int:
        """The lease id. Raises LeaseLost before the lease is granted."""
        return self._info.id

    @property
    def ttl(self) -> int:
        """The granted TTL in seconds. It may be longer than the one requested."""
        return self._info.granted_ttl

    @property
    def is_lost(self) -> bool:
        """Whether the lease has expired or was revoked by someone else. Its keys are then deleted, or soon will be."""
        if not self._ended.is_set() and self._granted is not None and time.clock_gettime(_CLOCK) >= self._expires_at:
            self._lose()
        return self._was_lost

    def check(self) -> None:
        """Raise LeaseLost if the lease is lost."""
        if self.is_lost:
            raise LeaseLost(f"lease {self.id:x} could not be renewed in time", Code.NOT_FOUND)

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lease is lost. False after `timeout` seconds, or if the lease was revoked."""
        self._ended.wait(timeout)
        return self.is_lost

    def __enter__(self) -> Self:
        self.grant()
        return self

    def __exit__(self, kind: object, *_exception: object) -> None:
        was_lost = self.is_lost
        self.revoke()
        if was_lost and kind is None:
            raise LeaseLost(f"lease {self.id:x} was lost inside the `with` block", Code.NOT_FOUND)

    def grant(self) -> None:
        """Grant the lease and start renewing it, as entering `with` does."""
        if self._background is not None:
            raise RuntimeError("the lease is already granted")
        started = time.clock_gettime(_CLOCK)
        self._granted = Leases(self._calls).grant(self._wanted_ttl)
        self._expires_at = started + self._granted.granted_ttl
        self._process = os.getpid()
        self._background = Background(self._renew, f"raftkv-lease-{self._granted.id:x}")

    def revoke(self) -> None:
        """Revoke the lease and delete its keys. If no member can be reached, it expires after its TTL."""
        if self._background is None or self._is_revoked or self._process != os.getpid():
            return  # after a fork the lease belongs to the parent process
        self._is_revoked = True
        self._ended.set()
        run_to_completion(self._revoke)

    # --- internal

    def _revoke(self) -> None:
        assert self._background is not None
        self._background.cancel()
        try:
            self._calls.call(_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=self.id))
        except EtcdError:
            pass  # it has expired, or will

    @property
    def _info(self) -> LeaseInfo:
        if self._granted is None:
            raise LeaseLost("the lease is not granted yet: use it inside `with`", Code.NOT_FOUND)
        return self._granted

    def _lose(self) -> None:
        self._was_lost = True
        self._ended.set()

    def _renew(self) -> None:
        while not self._ended.wait(self._info.granted_ttl / RENEWALS):
            while not self._ended.is_set() and not self._renew_once():
                self._ended.wait(RETRY_S)

    def _renew_once(self) -> bool:
        """False if no member could renew the lease."""
        started = time.clock_gettime(_CLOCK)
        left_s = self._expires_at - started
        if left_s <= 0:
            self._lose()
            return True
        # Keep attempts short: a later one may succeed immediately on another connection.
        attempt_s = min(left_s, self._info.granted_ttl / RENEWALS)
        leases = Leases(Calls(self._calls.cluster, attempt_s))
        try:
            self._expires_at = started + leases.keep_alive(self.id)
        except NotFound:
            if not self._is_revoked:
                self._lose()
        except EtcdError:
            return False
        return True
