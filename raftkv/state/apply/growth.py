"""Estimates the disk space that applying log entries needs. Writing beyond the reserved space can kill the process.

`batch_growth` counts each request as one key of the request's own size. Space for more is reserved while the request is
applied. If the disk may not have that space, `Growth` finds that out before anything is changed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.apply.batch import AUTH_CHANGES, QUOTA_CHANGES, Kind, measure_entry, requests_in
from raftkv.state.mvcc.prefix_quotas import MAX_LIMITS_BYTES
from raftkv.state.mvcc.writer import DELETE_BYTES, key_growth
from raftkv.storage.backend.space.reservation import ENTRY_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.raft import Entry
    from raftkv.state.lease import Lessor
    from raftkv.state.mvcc import Store
    from raftkv.storage.backend import Backend

COPIES_OF_VALUE: Final = 2
"""Space for a value, relative to its size. Each value is stored once, but a large one can waste as much at the end of
its pages."""
PAGES_PER_REQUEST: Final = 4
"""Leaf pages that a put copies: in `current`, `history`, `events`, and one for a block counter or a lease."""
KEYS_PER_AUTH_CHANGE = 64
"""Deleting a role changes the records of its users. Each record is small."""


def batch_growth(entries: Sequence[Entry]) -> tuple[int, int]:
    """(bytes of values, pages) for `Backend.reserve_batch`."""
    data_bytes = requests = 0
    for entry in entries:
        count, size_bytes = measure_entry(entry)
        requests += count
        data_bytes += size_bytes
    return COPIES_OF_VALUE * data_bytes, PAGES_PER_REQUEST * requests


def reserve_bytes(backend: Backend, size_bytes: int) -> None:
    """Reserve space for more than the requests themselves. The pages counted before are copies, and never more than the
    file has, but deletions also add new pages, and puts may write a key or a value several times."""
    backend.reserve_more(0, COPIES_OF_VALUE * size_bytes)


def reserve_record(backend: Backend, size_bytes: int) -> None:
    """Reserve space for the record of a user or role. One request may change many of them. It counts as a value,
    because a record that grows gets new pages each time, however small the store is."""
    backend.reserve_more(PAGES_PER_REQUEST, COPIES_OF_VALUE * size_bytes)


class Growth:
    """Upper bounds for what requests need beyond `batch_growth`, given the current state."""

    def __init__(self, backend: Backend, store: Store, lessor: Lessor) -> None:
        self._backend = backend
        self._store = store
        self._lessor = lessor
        self._key_counter = KeyCounter(self._keys_to_delete, self._keys_of_lease)

    def extra_pages(self, entries: Sequence[Entry]) -> int:
        more_bytes = COPIES_OF_VALUE * put_bytes(entries, self._value_bytes)
        return PAGES_PER_REQUEST * self._key_counter.count(entries) + -(-more_bytes // ENTRY_BYTES)

    def pages_of_request(self, kind: int, message: bytes) -> int:
        """The request must not be wrapped with its user (`Kind.AS_USER`)."""
        return PAGES_PER_REQUEST * self._key_counter.of_request(kind, message)

    def _value_bytes(self, key: bytes) -> int:
        state = self._store.get(self._backend.read(), key)
        return 0 if state is None else len(state.value)

    def _keys_of_lease(self, lease_id: int) -> int:
        """Reads only this lease's keys: hundreds of leases may expire together."""
        if lease_id not in self._lessor:
            return 0
        count = key_bytes = 0
        for keys in self._lessor.keys_in_steps(self._backend.read(), lease_id):
            count += len(keys)
            key_bytes += sum(map(len, keys))
        return _with_new_pages(count, 2 * key_bytes + DELETE_BYTES * count)

    def _keys_to_delete(self, key: bytes, range_end: bytes) -> int:
        return _with_new_pages(self._store.max_keys(key, range_end), self._store.delete_bytes(key, range_end))


def _with_new_pages(keys: int, new_bytes: int) -> int:
    """The space for deleting this many keys, which adds `new_bytes` to the tables, counted in keys. A delete writes
    each key twice, and long keys need more than `Backend` reserves for their pages."""
    return keys + -(-COPIES_OF_VALUE * new_bytes // (PAGES_PER_REQUEST * ENTRY_BYTES))


class KeyCounter:
    """keys_between(key, range_end), keys_of_lease(id): the number of keys now, or an upper bound."""

    def __init__(self, keys_between: Callable[[bytes, bytes], int], keys_of_lease: Callable[[int], int]) -> None:
        self._keys_between = keys_between
        self._keys_of_lease = keys_of_lease

    def count(self, entries: Sequence[Entry]) -> int:
        """Raises MalformedEntry."""
        keys = puts = 0
        for kind, message in requests_in(entries):
            touched = self.of_request(kind, message)
            keys += touched
            if touched > 1:
                # A range may also contain keys that earlier requests have put. Each is deleted once at most.
                keys += puts
                puts = 0
            puts += max(1, touched)
        return keys

    def of_request(self, kind: int, message: bytes) -> int:
        """The maximum number of keys that one request may touch. It must not be wrapped with its user
        (`Kind.AS_USER`)."""
        if kind == Kind.DELETE_RANGE:
            return self._of_delete(rpc_pb2.DeleteRangeRequest.FromString(message))
        if kind == Kind.TXN:
            return self._of_txn(rpc_pb2.TxnRequest.FromString(message))
        if kind == Kind.LEASE_REVOKE:
            return self._keys_of_lease(rpc_pb2.LeaseRevokeRequest.FromString(message).ID)
        if kind == Kind.LEASE_EXPIRE:
            return self._keys_of_lease(peer_pb2.LeaseExpiry.FromString(message).ID)
        if kind == Kind.LEASE_CHECKPOINT:
            return len(peer_pb2.LeaseCheckpoints.FromString(message).leases)
        if kind in QUOTA_CHANGES:
            return _with_new_pages(0, MAX_LIMITS_BYTES)
        return KEYS_PER_AUTH_CHANGE if kind in AUTH_CHANGES or kind == Kind.INITIAL_ROOT else 0

    def _of_delete(self, request: rpc_pb2.DeleteRangeRequest) -> int:
        return self._keys_between(request.key, request.range_end) if request.range_end else 1

    def _of_txn(self, txn: rpc_pb2.TxnRequest) -> int:
        return max(self._of_branch(txn.success), self._of_branch(txn.failure))

    def _of_branch(self, ops: Iterable[rpc_pb2.RequestOp]) -> int:
        keys = 0
        for op in ops:
            if op.HasField("request_delete_range"):
                keys += self._of_delete(op.request_delete_range)
            elif op.HasField("request_txn"):
                keys += self._of_txn(op.request_txn)
            else:
                keys += 1
        return keys


def put_bytes(entries: Sequence[Entry], value_bytes: Callable[[bytes], int]) -> int:
    """An upper bound of what the puts in these entries add beyond the size of their requests: for long keys, for keys
    on leases, and for values that they keep. value_bytes(key): the size of a key's value now. Raises MalformedEntry."""
    total = largest = 0
    for kind, message in requests_in(entries):
        largest = max(largest, len(message))
        for put in _puts(kind, message):
            total += key_growth(len(put.key)) + (len(put.key) if put.lease else 0)
            if put.ignore_value:  # perhaps an earlier request here has put the value
                total += max(value_bytes(put.key), largest)
    return total


def _puts(kind: int, message: bytes) -> Iterator[rpc_pb2.PutRequest]:
    if kind == Kind.PUT:
        yield rpc_pb2.PutRequest.FromString(message)
    elif kind == Kind.TXN:
        yield from _puts_of_txn(rpc_pb2.TxnRequest.FromString(message))


def _puts_of_txn(txn: rpc_pb2.TxnRequest) -> Iterator[rpc_pb2.PutRequest]:
    """The puts of both branches."""
    for op in (*txn.success, *txn.failure):
        if op.HasField("request_put"):
            yield op.request_put
        elif op.HasField("request_txn"):
            yield from _puts_of_txn(op.request_txn)
