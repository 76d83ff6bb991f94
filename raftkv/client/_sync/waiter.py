# Generated from _aio/waiter.py by _make_sync.py: edit that file instead.
"""A position in the queue for a lock or an election. The first in the queue holds the lock, or is the leader.

The keys are those of etcd's own locks and elections: NAME/LEASE, ordered by create revision. Clients in other languages
can therefore take part.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from raftkv.client._errors import Compacted, LeaseLost
from raftkv.client._interval import Data, encoded
from raftkv.client._methods import RANGE, TXN
from raftkv.client._requests import range_request
from raftkv.client._sync.lease import Lease
from raftkv.client._sync.watch import Watch
from raftkv.client._txn import Key, Op, TxnPlan
from raftkv.client._values import KeyValue, PutResult, first_kv
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.client._sync.calls import Calls
    from raftkv.client._txn import Compare

_REPEATABLE_TXN: Final = TXN._replace(repeatable=True)


class Waiter:
    def __init__(self, calls: Calls, name: Data, ttl: int) -> None:
        self._calls: Final = calls
        self.prefix: Final = encoded(name) + b"/"
        self.lease: Final = Lease(calls, ttl)
        self.key = b""
        """Empty before `join`."""
        self.revision = 0
        """The revision that created the key. Later waiters have greater ones."""
        self.is_first = False
        """This waiter has reached the front of the queue."""

    def join(self, value: Data) -> None:
        """Join the end of the queue. Raises EtcdError."""
        self.lease.grant()
        self.key = self.prefix + f"{self.lease.id:x}".encode()
        plan = TxnPlan()
        plan.when.append(Key(self.key).missing())
        plan.then.append(Op.put(self.key, value, lease=self.lease))
        plan.otherwise.append(Op.get(self.key))
        # Only we use this key, so a retry after a broken connection finds what the first attempt wrote.
        done = plan.result(self._calls.call(_REPEATABLE_TXN, plan.request()))
        mine = done.results[0]
        if isinstance(mine, KeyValue):
            self.revision = mine.create_revision
        else:
            assert isinstance(mine, PutResult)
            self.revision = done.revision

    def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until this waiter is first; False after `timeout_s`. Raises LeaseLost."""
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            self.lease.check()
            request = range_request(
                prefix=self.prefix,
                sort="create_revision",
                descending=True,
                limit=1,
                keys_only=True,
                max_create_revision=self.revision - 1,
            )
            response = self._calls.call(RANGE, request)
            ahead = first_kv(response)
            if ahead is None:
                self._check_key()
                self.is_first = True
                return True
            left_s = None if deadline is None else deadline - time.monotonic()
            if left_s is not None and left_s <= 0:
                return False
            self._wait_for_delete(ahead.key, response.header.revision + 1, left_s)

    def leave(self) -> None:
        self.lease.revoke()

    @property
    def guard(self) -> Compare:
        return Key(self.key).create_revision == self.revision

    def _check_key(self) -> None:
        """The lease may have expired while we waited."""
        mine = first_kv(self._calls.call(RANGE, range_request(self.key, keys_only=True)))
        if mine is None or mine.create_revision != self.revision:
            raise LeaseLost("the lease expired or was revoked while waiting", Code.NOT_FOUND)

    def _wait_for_delete(self, key: bytes, revision: int, timeout_s: float | None) -> None:
        """Wait until the key is deleted, the timeout passes, or it is time to check our own lease."""
        wait_s = self.lease.ttl if timeout_s is None else min(timeout_s, self.lease.ttl)
        watch = Watch(self._calls, key, b"", revision, False, False, True)
        try:
            watch.next(wait_s)
        except Compacted:
            pass  # check the queue again
        finally:
            watch.close()
