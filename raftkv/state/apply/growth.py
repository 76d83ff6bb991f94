"""Estimates the disk space that applying log entries needs. Writing beyond the reserved space can kill the process.

`batch_growth` counts each request as one key of the request's own size. Space for more is reserved while the request is
applied. If the disk may not have that space, `Growth` finds that out before anything is changed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.apply.batch import AUTH_CHANGES, QUOTA_CHANGES, Kind, measure_entry
from raftkv.state.mvcc.prefix_quotas import MAX_LIMITS_BYTES
from raftkv.state.mvcc.query import interval
from raftkv.state.mvcc.times import MAX_PAGES
from raftkv.state.mvcc.writer import delete_bytes, key_growth
from raftkv.steps import Steps, run_to_end
from raftkv.storage.backend.schema import KEY_CHUNK
from raftkv.storage.backend.snapshot.intervals import IntervalPages

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from raftkv.raft.types import Entry
    from raftkv.state.lease.lessor import Lessor
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import ReadTxn

COPIES_OF_VALUE: Final = 2
"""Space for a value, relative to its size. Each value is stored once, but a large one can waste as much at the end of
its pages."""
PAGES_PER_REQUEST: Final = 4
"""Leaf pages that a put copies: in `current`, `history`, `events`, and one for a block counter or a lease."""
MAX_EXPECTED_KEY_BYTES: Final = 16 << 10
"""An interval is assumed to have no longer keys on average."""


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
    index has, but deletions also add new pages, and puts may write a key or a value several times."""
    backend.reserve_more(0, COPIES_OF_VALUE * size_bytes)


def reserve_record(backend: Backend, size_bytes: int) -> None:
    """Reserve space for the record of a user or role. One request may change many of them. It counts as a value,
    because a record that grows gets new pages each time, however small the store is."""
    backend.reserve_more(PAGES_PER_REQUEST, COPIES_OF_VALUE * size_bytes)


def delete_pages(pages: IntervalPages, keys: int) -> int:
    """The pages that deleting at most this many keys of an interval may change. Their records in `current` only shrink,
    but those in `history` grow."""
    return min(PAGES_PER_REQUEST * keys, pages.current + PAGES_PER_REQUEST * pages.history + pages.others)


class LeaseKeys(NamedTuple):
    keys: int
    key_bytes: int
    first: bytes
    last: bytes


def measure_lease(lessor: Lessor, txn: ReadTxn, lease_id: int) -> Steps[LeaseKeys]:
    """Reads only this lease's keys: hundreds of leases may expire together."""
    count = key_bytes = 0
    first = last = b""
    for keys in lessor.keys_in_steps(txn, lease_id) if lease_id in lessor else ():
        if count:
            yield
        if keys:
            count += len(keys)
            key_bytes += sum([len(key) for key in keys])
            first, last = first or keys[0], keys[-1]
    return LeaseKeys(count, key_bytes, first, last)


class Growth:
    """Finds out whether requests can get all that they will reserve while they are applied, given the current state."""

    def __init__(self, backend: Backend, store: Store, lessor: Lessor) -> None:
        self._backend = backend
        self._store = store
        self._lessor = lessor

    def check(self, requests: Iterable[tuple[int, bytes]], value_bytes: int, pages: int) -> None:
        """Reserves blocks for applying these (kind, message), which are without their users (`Kind.AS_USER`). The
        numbers are their `batch_growth`. Raises NoSpaceError."""
        total = _Sum(self._backend, self._store, self._lessor)
        for kind, message in requests:
            total.add_request(kind, message)
        self._backend.check_batch(value_bytes + COPIES_OF_VALUE * total.size_bytes, pages + total.pages, may_hold=True)


class _Sum:
    """What requests reserve beyond `batch_growth`. Each case mirrors its handler."""

    def __init__(self, backend: Backend, store: Store, lessor: Lessor) -> None:
        self._backend = backend
        self._store = store
        self._lessor = lessor
        self.size_bytes = 0
        self.pages = 0
        self._max_message_bytes = 0
        self._auth_bytes = 0
        self._put_keys = 0
        self._put_key_bytes = 0
        """The keys of the puts since the last deletion of many keys."""

    def add_request(self, kind: int, message: bytes) -> None:
        self._max_message_bytes = max(self._max_message_bytes, len(message))
        if kind == Kind.PUT:
            self._add_put(rpc_pb2.PutRequest.FromString(message))
        elif kind == Kind.DELETE_RANGE:
            self._add_delete(rpc_pb2.DeleteRangeRequest.FromString(message))
        elif kind == Kind.TXN:
            self._add_txn(rpc_pb2.TxnRequest.FromString(message))
        elif kind == Kind.LEASE_REVOKE:
            self._add_revocation(rpc_pb2.LeaseRevokeRequest.FromString(message).ID)
        elif kind == Kind.LEASE_EXPIRE:
            self._add_revocation(peer_pb2.LeaseExpiry.FromString(message).ID)
        elif kind == Kind.LEASE_CHECKPOINT:
            self.pages += PAGES_PER_REQUEST * len(peer_pb2.LeaseCheckpoints.FromString(message).leases) + MAX_PAGES
        elif kind in QUOTA_CHANGES:
            self.size_bytes += MAX_LIMITS_BYTES
        elif kind in AUTH_CHANGES or kind == Kind.INITIAL_ROOT:
            self._add_auth_change(message)

    def _add_txn(self, txn: rpc_pb2.TxnRequest) -> None:
        """Both branches, because earlier requests may decide which one runs."""
        for op in (*txn.success, *txn.failure):
            self.pages += PAGES_PER_REQUEST
            if op.HasField("request_put"):
                self._add_put(op.request_put)
            elif op.HasField("request_delete_range"):
                self._add_delete(op.request_delete_range)
            elif op.HasField("request_txn"):
                self._add_txn(op.request_txn)

    def _add_put(self, put: rpc_pb2.PutRequest) -> None:
        key_bytes = len(put.key)
        self._put_keys += 1
        self._put_key_bytes += key_bytes
        self.size_bytes += key_growth(key_bytes) + (key_bytes if put.lease else 0)
        if put.ignore_value:  # perhaps an earlier request here has put the value
            state = self._store.get(self._backend.read(), put.key)
            self.size_bytes += max(0 if state is None else len(state.value), self._max_message_bytes)

    def _add_delete(self, delete: rpc_pb2.DeleteRangeRequest) -> None:
        if not delete.range_end:
            self.size_bytes += delete_bytes(1, len(delete.key))
            return
        start, end = interval(delete.key, delete.range_end)
        keys = self._store.blocks.max_keys(start, end)
        pages = self._add_deletion(keys, start, end)
        # Reading the keys would take too long. A page holds at least half of the `delete_bytes` of its short keys.
        self.size_bytes += 2 * self._backend.page_size * min(keys, pages.current)
        chunks, txn = self._backend.tables.current_ext, self._backend.read()
        if count := chunks.count(txn):  # long keys may share their first chunk
            self.size_bytes += 2 * min(keys * MAX_EXPECTED_KEY_BYTES, chunks.size_bytes(txn) + count * KEY_CHUNK)

    def _add_revocation(self, lease_id: int) -> None:
        lease = run_to_end(measure_lease(self._lessor, self._backend.read(), lease_id))
        self._add_deletion(lease.keys, lease.first, lease.last)
        self.size_bytes += delete_bytes(lease.keys, lease.key_bytes)

    def _add_deletion(self, keys: int, first: bytes, last: bytes | None) -> IntervalPages:
        """A long entry starts with a commit, so the pages of the open transaction count too. So do the keys of earlier
        puts, each of which is deleted only once."""
        backend, tables = self._backend, self._backend.tables
        current, history, others = backend.interval_pages(first, last)
        others += sum([backend.added_pages(each) for each in (tables.current_ext, tables.lease_keys, tables.blocks)])
        pages = IntervalPages(
            current + backend.added_pages(tables.current), history + backend.added_pages(tables.history), others
        )
        self.pages += delete_pages(pages, keys) + PAGES_PER_REQUEST * self._put_keys
        self.size_bytes += delete_bytes(self._put_keys, self._put_key_bytes)
        self._put_keys = self._put_key_bytes = 0
        return pages

    def _add_auth_change(self, message: bytes) -> None:
        """Deleting a role may rewrite every user, and a record may be as large as its table."""
        tables, txn = self._backend.tables, self._backend.read()
        self._auth_bytes += len(message)
        self.size_bytes += tables.auth_users.size_bytes(txn) + tables.auth_roles.size_bytes(txn) + self._auth_bytes
        self.pages += PAGES_PER_REQUEST * (tables.auth_users.count(txn) + 2)
