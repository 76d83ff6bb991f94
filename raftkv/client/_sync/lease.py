# Generated from _aio/lease.py by _make_sync.py: edit that file instead.
"""A lease that renews itself."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, Self

from raftkv.client._errors import EtcdError, LeaseLost
from raftkv.client._io.blocking import Signal, run_to_completion, sleep
from raftkv.client._keeper_jobs import RENEWALS
from raftkv.client._lease_state import CLOSED, LeaseState, now
from raftkv.client._methods import REVOKE
from raftkv.client._sync.keeper import Keeper, keep
from raftkv.client._sync.leases import Leases
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._sync.calls import Calls

MAX_WAIT_S: Final = 1.0
"""Timers stop while the machine is suspended, so `wait_lost` looks at the clock this often."""
INHERITED_POLL_S: Final = 0.05
"""How often `wait_lost` in a forked child looks at the memory that it shares with the parent."""

_REPEATABLE_REVOKE: Final = REVOKE._replace(repeatable=True)


class Lease:
    """A lease that is renewed in the background, created by `client.lease`.

    If it cannot be renewed in time it is lost: `is_lost` becomes true, `wait_lost` returns, `check` raises LeaseLost,
    and so does leaving the `with` block.
    """

    def __init__(self, calls: Calls, ttl: int) -> None:
        self._calls: Final = calls
        self._wanted_ttl: Final = ttl
        self._granted: LeaseState | None = None
        self._keeper: Keeper | None = None
        self._ended: Final = Signal()

    @property
    def id(self) -> int:
        """The lease id. Raises LeaseLost before the lease is granted."""
        return self._state.id

    @property
    def ttl(self) -> int:
        """The granted TTL in seconds. It may be longer than the one requested."""
        return self._state.ttl

    @property
    def is_lost(self) -> bool:
        """Whether the lease has expired, was revoked by someone else, or is no longer renewed because the client was
        closed. Its keys are then deleted, or soon will be."""
        return self._granted is not None and bool(self._granted.why_lost)

    def check(self) -> None:
        """Raise LeaseLost if the lease is lost."""
        if self.is_lost:
            raise self._lost(f"lease {self.id:x} was lost")

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lease is lost. False after `timeout` seconds, or if the lease was revoked."""
        deadline = math.inf if timeout is None else now() + timeout
        while not self.is_lost and (left_s := deadline - now()) > 0:
            state = self._granted
            if state is not None and state.has_ended:
                break
            if state is None or state.is_inherited:
                sleep(min(left_s, INHERITED_POLL_S))
            else:
                self._ended.wait(min(left_s, state.expires_at - now(), MAX_WAIT_S))
        return self.is_lost

    def __enter__(self) -> Self:
        self.grant()
        return self

    def __exit__(self, kind: object, *_exception: object) -> None:
        self.revoke()
        if self.is_lost and kind is None:
            raise self._lost(f"lease {self.id:x} was lost inside the `with` block")

    def grant(self) -> None:
        """Grant the lease and start renewing it, as entering `with` does."""
        if self._granted is not None:
            raise RuntimeError("the lease is already granted")
        cluster = self._calls.cluster
        requested_at, closed_at = now(), cluster.closed_at
        granted = Leases(self._calls).grant(self._wanted_ttl)
        if now() - requested_at > granted.granted_ttl / RENEWALS and cluster.closed_at == closed_at:
            requested_at = self._renew_once(granted.id, requested_at)
        state = self._granted = LeaseState(granted.id, granted.granted_ttl, requested_at)
        state.on_end.append(self._ended.set)
        self._keeper = keep(cluster, state)
        if cluster.closed_at != closed_at:  # checked last: from here on, `close` finds the lease
            state.end(CLOSED)
            self.check()

    def revoke(self) -> None:
        """Revoke the lease and delete its keys. If no member can be reached, it expires after its TTL."""
        state = self._granted
        if state is None or state.is_released or state.is_inherited:
            return  # after a fork the lease belongs to the parent process
        state.is_released = True
        state.end()
        run_to_completion(self._revoke)

    # --- internal

    def _renew_once(self, lease_id: int, requested_at: float) -> float:
        """Renew a lease whose grant was slow, and return the time from which its TTL counts. Otherwise the time that
        the grant has waited for frozen members would count, which may be more than the TTL."""
        renewed_at = now()
        try:
            Leases(self._calls).keep_alive(lease_id)
        except EtcdError:
            return requested_at
        return renewed_at

    def _revoke(self) -> None:
        try:
            self._calls.call(_REPEATABLE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=self.id))
        except EtcdError:
            pass  # it has expired, or will

    def _watch_key(self, key: bytes, create_revision: int) -> None:
        """From now on the lease also counts as lost if this key is deleted, other than by a `Releases`."""
        assert self._keeper is not None
        key, holders = self._calls.namespace + key, self._calls.cluster.holders
        holders[key] = self._state
        self._state.on_end.append(lambda: holders.pop(key, None))
        self._keeper.watch_key(self._state, key, create_revision)

    def _lost(self, what: str) -> LeaseLost:
        lost = LeaseLost(f"{what}: {self._state.why_lost}", Code.NOT_FOUND)
        lost._is_overdue = self._state.is_overdue
        return lost

    @property
    def _state(self) -> LeaseState:
        if self._granted is None:
            raise LeaseLost("the lease is not granted yet: use it inside `with`", Code.NOT_FOUND)
        return self._granted
