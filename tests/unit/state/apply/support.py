"""An applier with everything that it needs, but without a log: tests create entries and apply them."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias

from google.protobuf.message import Message

from raftkv.pb import peer_pb2, quota_pb2, rpc_pb2
from raftkv.raft.codec.records import decode_conf_state, encode_conf_state
from raftkv.raft.confchange import encode_conf_change
from raftkv.raft.types import ConfChange, ConfState, Entry, EntryType
from raftkv.state.apply.alarms import Alarms
from raftkv.state.apply.applier import Applier
from raftkv.state.apply.batch import HASHED_RESPONSES, Kind, encode_batch, requests_in
from raftkv.state.apply.growth import Growth, batch_growth, reserve_record
from raftkv.state.apply.member_change import encode_member_change
from raftkv.state.apply.results import Applied
from raftkv.state.apply.state_machines import StateMachines
from raftkv.state.auth.store import AuthStore
from raftkv.state.lease.lessor import Lessor
from raftkv.state.membership.members import Member, Members
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.store import Store
from raftkv.steps import run_to_end
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import Meta, Tables, pack_u64
from raftkv.storage.backend.snapshot.received import Expected, ReceivedSnapshot
from tests.support.store_check import check

MEMBER_ID = 7
CLUSTER_ID = 77
TERM = 3

Change = peer_pb2.MemberChange

Request: TypeAlias = tuple[int, bytes]
"""(kind, message), as a batch carries it."""


class Machine:
    """An Applier with its store, leases, members, alarms and users. Its only member has the id MEMBER_ID and votes."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="raftkv-apply-"))
        self._open()
        txn = self.backend.begin_write()
        self.members.add(txn, Member(MEMBER_ID, ("http://127.0.0.1:2380",)))
        meta = {
            Meta.CONF_STATE: encode_conf_state(ConfState(voters=(MEMBER_ID,))),
            Meta.CLUSTER_ID: pack_u64(CLUSTER_ID),
            Meta.MEMBER_ID: pack_u64(MEMBER_ID),
            Meta.LOG_CREATED: b"\x01",
        }
        for key, value in meta.items():
            self.backend.tables.meta.put(txn, key, value)
        self.backend.commit()
        self.applier.load()

    def _open(self) -> None:
        self.backend = Backend.open(self.directory, map_size_bytes=256 << 20, reserve_step_bytes=64 << 10)
        tables = self.backend.tables
        self.store = Store(tables, block_entries=2)
        self.lessor, self.members, self.alarms = Lessor(tables), Members(tables), Alarms(tables)
        self.auth = AuthStore(tables, partial(reserve_record, self.backend))
        self.growth = Growth(self.backend, self.store, self.lessor)
        self.applier = Applier(
            self.backend, StateMachines(self.store, self.lessor, self.members, self.alarms, self.auth)
        )
        self.applier.load()

    def apply(self, *requests: Request) -> list[Any]:
        """Apply an entry with these requests and return its results."""
        return self.applier.apply([self.entry(*requests)]).applied[0].results

    def check_space(self, entries: Sequence[Entry]) -> None:
        """Reserve what a member with little disk space does before it applies these."""
        self.growth.check(requests_in(entries), *batch_growth(entries))

    def entry(self, *requests: Request) -> Entry:
        """The next entry to apply."""
        return entry(self.applier.index + 1, requests)

    def change(self, operation: Change.Operation.ValueType, member_id: int, *peer_urls: str) -> Applied:
        """Apply a membership change."""
        next_entry = change_entry(self.applier.index + 1, operation, member_id, *peer_urls)
        return self.applier.apply([next_entry]).applied[0]

    def stored_conf_state(self) -> ConfState:
        return decode_conf_state(self.stored(Meta.CONF_STATE))

    def stored(self, key: bytes) -> bytes:
        value = self.backend.tables.meta.get(self.backend.read(), key)
        assert value is not None
        return value

    def read(self, key: bytes, range_end: bytes = b"", **options: Any) -> rpc_pb2.RangeResponse:
        query = RangeQuery.from_request(rpc_pb2.RangeRequest(key=key, range_end=range_end, **options))
        return rpc_pb2.RangeResponse.FromString(self.store.range(self.backend.read(), query).body)

    def content(self) -> dict[str, list[tuple[bytes, bytes]]]:
        """All tables, committed, except for the block counters, whose boundaries may differ."""
        self.backend.commit()
        assert check(self.backend.read(), self.store) == []
        txn = self.backend.read()
        names = [name for name in Tables._fields if name != "blocks"]
        return {name: list(getattr(self.backend.tables, name).items(txn)) for name in names}

    def hash(self) -> tuple[int, int, int]:
        """HashKV of the newest revision: (hash, compact revision, hash revision)."""
        hashed = run_to_end(self.store.hash_kv(self.backend.read, 0))
        return hashed[:3]

    def install_snapshot_of(self, other: Machine) -> None:
        """A snapshot replaces the store while the process runs (RF-45)."""
        copy = other.backend.begin_snapshot()
        received = ReceivedSnapshot(self.directory, copy.size_bytes)
        while received.received_bytes < copy.size_bytes:
            received.write(received.received_bytes, copy.read(received.received_bytes, 1 << 20))
        conf_state = other.stored(Meta.CONF_STATE)
        received.finish(Expected(copy.consistent_index, copy.term, CLUSTER_ID, conf_state, MEMBER_ID))
        copy.close()
        self.backend.install(received)
        self.applier.load()

    def reset(self) -> None:
        """Return to the last commit. Everything after it is lost."""
        self.backend.abort()
        self.applier.load()

    def die(self) -> None:
        """Kill and restart the process right after a checkpoint. Everything that was not committed is lost."""
        self.backend.abort()
        self.backend._finish_checkpoint(self.backend._new_checkpoint(clean=False))
        self._drop()
        self._open()

    def crash(self) -> None:
        """Kill and restart the process. It returns to the last checkpoint."""
        self._drop()
        self._open()

    def close(self) -> None:
        self._drop()
        shutil.rmtree(self.directory)

    def _drop(self) -> None:
        self.backend.abort()
        self.backend._env.close()
        os.close(self.backend._fd)
        self.backend._lock.release()


@contextmanager
def machines(count: int) -> Iterator[list[Machine]]:
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Machine())) for _ in range(count)]


def entry(index: int, requests: Sequence[Request]) -> Entry:
    """In the format for which every response is built."""
    return Entry(TERM, index, data=encode_batch(MEMBER_ID, index, requests, HASHED_RESPONSES))


def change_entry(index: int, operation: Change.Operation.ValueType, member_id: int, *peer_urls: str) -> Entry:
    return conf_entry(index, encode_member_change(MEMBER_ID, index, operation, member_id, peer_urls))


def conf_entry(index: int, change: ConfChange) -> Entry:
    return Entry(TERM, index, EntryType.CONF_CHANGE, encode_conf_change(change))


def put(key: bytes, value: bytes = b"v", **options: Any) -> Request:
    return Kind.PUT, raw(rpc_pb2.PutRequest(key=key, value=value, **options))


def delete(key: bytes, range_end: bytes = b"", **options: Any) -> Request:
    return Kind.DELETE_RANGE, raw(rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, **options))


def txn(request: rpc_pb2.TxnRequest) -> Request:
    return Kind.TXN, raw(request)


def compact(revision: int) -> Request:
    return Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=revision))


def grant(lease_id: int, ttl_s: int = 60) -> Request:
    return Kind.LEASE_GRANT, raw(rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl_s))


def revoke(lease_id: int) -> Request:
    return Kind.LEASE_REVOKE, raw(rpc_pb2.LeaseRevokeRequest(ID=lease_id))


def update_member(member_id: int, *peer_urls: str) -> Request:
    return Kind.MEMBER_UPDATE, raw(rpc_pb2.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls))


def publish(member_id: int, name: str, *client_urls: str, data_id: int = 0) -> Request:
    record = peer_pb2.MemberRecord(ID=member_id, name=name, clientURLs=client_urls, data_id=data_id)
    return Kind.PUBLISH, raw(record)


def alarm(action: int, alarm_type: int, member_id: int = MEMBER_ID) -> Request:
    request = rpc_pb2.AlarmRequest(action=action, alarm=alarm_type, memberID=member_id)
    return Kind.ALARM, raw(request)


def raise_alarm(alarm_type: int, member_id: int = MEMBER_ID) -> Request:
    return alarm(rpc_pb2.AlarmRequest.ACTIVATE, alarm_type, member_id)


def disarm(alarm_type: int, member_id: int = MEMBER_ID) -> Request:
    return alarm(rpc_pb2.AlarmRequest.DEACTIVATE, alarm_type, member_id)


def set_quota(prefix: bytes, max_bytes: int = 0, max_keys: int = 0) -> Request:
    return Kind.QUOTA_SET, raw(quota_pb2.QuotaSetRequest(prefix=prefix, max_bytes=max_bytes, max_keys=max_keys))


def remove_quota(prefix: bytes) -> Request:
    return Kind.QUOTA_REMOVE, raw(quota_pb2.QuotaRemoveRequest(prefix=prefix))


def raw(message: Message) -> bytes:
    return message.SerializeToString()


def plain(applied: Sequence[Applied]) -> list[tuple[int, int, list[Any]]]:
    """The results in a form that can be compared: a rejection becomes its class."""
    return [(each.proposer, each.number, [outcome(result) for result in each.results]) for each in applied]


def outcome(result: Any) -> Any:
    return type(result) if isinstance(result, Exception) else result
