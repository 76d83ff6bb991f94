"""Lock and Election calls for contract tests: with blocking calls running in the background.

etcd returns every error of these services as UNKNOWN; raftkv keeps the code that the error has in its own service
(contract section 8).
"""

from __future__ import annotations

import os
import queue
import threading
from collections.abc import Sequence
from typing import Any, Final

import grpc

from raftkv.pb import election_pb2, kv_pb2, lock_pb2
from tests.contract.support import Client, Code, prefix_end
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

_ETCD: Final = os.environ.get("RAFTKV_TEST_SUBJECT") == "etcd"

Status = tuple[grpc.StatusCode, str]


def forwarded_status(status: Status) -> Status:
    """An error of the KV or Lease service, as Lock and Election return it."""
    return (Code.UNKNOWN, status[1]) if _ETCD else status


def claim_of(name: bytes, lease: int) -> bytes:
    return name + b"/%x" % lease


def claims(client: Client, name: bytes) -> list[kv_pb2.KeyValue]:
    """The oldest first."""
    prefix = name + b"/"
    return sorted(client.range(prefix, prefix_end(prefix)).kvs, key=lambda kv: kv.create_revision)


def claim_keys(client: Client, name: bytes) -> list[bytes]:
    return [kv.key for kv in claims(client, name)]


class Waiting:
    """A call in flight."""

    def __init__(self, future: Any) -> None:
        self._future = future

    def done(self) -> bool:
        return bool(self._future.done())

    def result(self) -> Any:
        """The response. Raises grpc.RpcError."""
        return self._future.result(PATIENCE_S)

    def cancel(self) -> None:
        self._future.cancel()


class Locks:
    """Clients of one name: a lock, an election, or both."""

    def __init__(self, client: Client, name: bytes) -> None:
        self.client = client
        self.name = name

    def lease(self, ttl_s: int = 60) -> int:
        return self.client.grant(ttl_s).ID

    def lock(self, lease: int = 0, timeout_s: float = PATIENCE_S) -> lock_pb2.LockResponse:
        response = self.client.calls.Lock.Lock(self._lock_request(lease), timeout=timeout_s)
        assert isinstance(response, lock_pb2.LockResponse)
        return response

    def begin_lock(self, lease: int) -> Waiting:
        """Start a Lock call, and wait until its claim exists."""
        waiting = Waiting(self.client.calls.Lock.Lock.future(self._lock_request(lease), timeout=PATIENCE_S))
        self.wait_claimed(lease)
        return waiting

    def unlock(self, key: bytes) -> lock_pb2.UnlockResponse:
        response = self.client.calls.Lock.Unlock(lock_pb2.UnlockRequest(key=key), timeout=PATIENCE_S)
        assert isinstance(response, lock_pb2.UnlockResponse)
        return response

    def campaign(self, lease: int, value: bytes = b"v", timeout_s: float = PATIENCE_S) -> election_pb2.CampaignResponse:
        response = self.client.calls.Election.Campaign(self._campaign_request(lease, value), timeout=timeout_s)
        assert isinstance(response, election_pb2.CampaignResponse)
        return response

    def begin_campaign(self, lease: int, value: bytes = b"v") -> Waiting:
        """Start a Campaign call, and wait until its claim has this value."""
        request = self._campaign_request(lease, value)
        waiting = Waiting(self.client.calls.Election.Campaign.future(request, timeout=PATIENCE_S))
        self.wait_claimed(lease, value)
        return waiting

    def proclaim(self, leader: election_pb2.LeaderKey | None, value: bytes) -> election_pb2.ProclaimResponse:
        request = election_pb2.ProclaimRequest(leader=leader, value=value)
        response = self.client.calls.Election.Proclaim(request, timeout=PATIENCE_S)
        assert isinstance(response, election_pb2.ProclaimResponse)
        return response

    def leader(self) -> election_pb2.LeaderResponse:
        request = election_pb2.LeaderRequest(name=self.name)
        response = self.client.calls.Election.Leader(request, timeout=PATIENCE_S)
        assert isinstance(response, election_pb2.LeaderResponse)
        return response

    def resign(self, leader: election_pb2.LeaderKey | None) -> election_pb2.ResignResponse:
        response = self.client.calls.Election.Resign(election_pb2.ResignRequest(leader=leader), timeout=PATIENCE_S)
        assert isinstance(response, election_pb2.ResignResponse)
        return response

    def observe(self, metadata: Sequence[tuple[str, str]] = ()) -> Observed:
        return Observed(self.client, self.name, metadata)

    def wait_claimed(self, lease: int, value: bytes = b"") -> None:
        key = claim_of(self.name, lease)

        def there() -> bool:
            return any((kv.key, kv.value) == (key, value) for kv in claims(self.client, self.name))

        wait_until("the claim exists", there)

    def wait_claims(self, *leases: int) -> None:
        """Until the claims are those of these leases, the oldest first."""
        wanted = [claim_of(self.name, lease) for lease in leases]
        wait_until(f"the claims are {wanted}", lambda: claim_keys(self.client, self.name) == wanted)

    def _lock_request(self, lease: int) -> lock_pb2.LockRequest:
        return lock_pb2.LockRequest(name=self.name, lease=lease)

    def _campaign_request(self, lease: int, value: bytes) -> election_pb2.CampaignRequest:
        return election_pb2.CampaignRequest(name=self.name, lease=lease, value=value)


class Observed:
    """An Observe call; a thread collects its responses. A context manager, so that none outlives its test."""

    def __init__(self, client: Client, name: bytes, metadata: Sequence[tuple[str, str]] = ()) -> None:
        request = election_pb2.LeaderRequest(name=name)
        self._call = client.calls.Election.Observe(request, timeout=3 * PATIENCE_S, metadata=metadata)
        self._received: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._read)
        self._thread.start()

    def _read(self) -> None:
        try:
            for response in self._call:
                self._received.put(response)
        except grpc.RpcError as error:
            end: Any = error
            self._received.put((end.code(), end.details()))

    def next(self) -> election_pb2.LeaderResponse:
        response = self._received.get(timeout=PATIENCE_S)
        assert isinstance(response, election_pb2.LeaderResponse), f"the stream ended: {response}"
        return response

    def values(self, count: int) -> list[tuple[bytes, bytes]]:
        """Key and value of the next responses."""
        return [(kv.key, kv.value) for kv in (self.next().kv for _ in range(count))]

    def end(self) -> Status:
        """The stream's final status, which must come next."""
        status = self._received.get(timeout=PATIENCE_S)
        assert isinstance(status, tuple), f"the stream is still open: {status}"
        return status

    def __enter__(self) -> Observed:
        return self

    def __exit__(self, *_exception: object) -> None:
        self._call.cancel()
        self._thread.join()
