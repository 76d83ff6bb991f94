"""The Lock and Election services on a fake node whose proposals wait until the test commits them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from raftkv.api.admission import Admission
from raftkv.api.concurrency.election import Election, Observer
from raftkv.api.concurrency.local_client import LocalClient
from raftkv.api.concurrency.lock import Lock
from raftkv.api.concurrency.lock_queue import Claims, oldest_claim
from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from raftkv.raft.types import Entry
from raftkv.rpc.codes import Code
from raftkv.state.apply.batch import HASHED_RESPONSES, Kind, encode_batch
from raftkv.state.mvcc.query import RangeQuery
from tests.support.fakes import FakeCall, FakeLoop
from tests.unit.api.auth_support import Tokens
from tests.unit.api.support import MEMBER_ID, TERM, FakeNode, Served, raw

Rejection = tuple[Code, str]


class WaitingCall(FakeCall):
    """A call that ignores responses once it is closed, as a real one does."""

    def __init__(self, capacity: int | None = None, **metadata: str) -> None:
        super().__init__(capacity, **metadata)
        self.ended = False
        self._on_closed: Callable[[], None] = lambda: None

    def when_closed(self, callback: Callable[[], None]) -> None:
        if self.ended:
            callback()
        else:
            self._on_closed = callback

    def reply(self, message: bytes) -> None:
        if not self.ended:
            self.ended = True
            super().reply(message)

    def fail(self, code: Code, text: str) -> None:
        if not self.ended:
            self.ended = True
            super().fail(code, text)
            self._on_closed()

    def cancel(self) -> None:
        if not self.ended:
            self.ended = self.cancelled = True
            self._on_closed()


class ClaimNode(FakeNode):
    """Entries are committed by `commit`, with callbacks and events in the order of the real node: results first."""

    def __init__(self) -> None:
        super().__init__()
        self.loop = FakeLoop()
        self.waiting: list[tuple[int, bytes, Callable[[Any, Any], None], Any]] = []
        self.held_reads: list[tuple[Callable[[Any, Any], None], Any]] | None = None
        """While not None, linearizable reads wait here."""
        self.is_hub_awake = False
        """`wake_watchers` was called."""
        self.next_lease_id = 0x1000
        self.rejections: list[Exception] = []
        """Errors with which the next proposals fail, without being applied."""

    def wake_watchers(self) -> None:
        self.is_hub_awake = True

    def new_lease_id(self) -> int:
        self.next_lease_id += 1
        return self.next_lease_id

    def propose(self, kind: int, message: bytes, finish: Callable[[Any, Any], None], context: Any) -> None:
        if self.rejections:
            finish(context, self.rejections.pop(0))
            return
        self.proposed.append((kind, message))
        self.waiting.append((kind, message, finish, context))

    def linearizable(self, read: Callable[[Any, Any], None], context: Any) -> None:
        if self.held_reads is None:
            super().linearizable(read, context)
        else:
            self.held_reads.append((read, context))

    def commit(self, *, published: bool = True) -> None:
        """Apply all pending proposals as one entry. Without `published`, watchers miss it, as after a snapshot."""
        batch, self.waiting = self.waiting, []
        index = self.applier.index + 1
        data = encode_batch(MEMBER_ID, index, [(kind, message) for kind, message, _, _ in batch], HASHED_RESPONSES)
        applied, events, _ = self.applier.apply([Entry(TERM, index, data=data)])
        for (_, _, finish, context), result in zip(batch, applied[0].results, strict=True):
            finish(context, result)
        if published:
            self.hub.publish(events, self.backend.read())

    def add(self, kind: Kind, message: Message) -> None:
        """Queue another client's request for the next commit."""
        self.waiting.append((kind, raw(message), lambda _context, _result: None, None))


class Services:
    """The services on one node, with shortcuts for their requests."""

    def __init__(self) -> None:
        self.node = ClaimNode()
        self.node.authenticator = Tokens(self.node)
        context = self.node.context()
        self.local = LocalClient()
        self.claims = Claims(self.node, self.local)
        lock, election = Lock(self.claims), Election(context, self.claims)
        self.lock_service: Any = Served(self.node, lock)
        self.election: Any = Served(self.node, election)
        services = (self.node.kv(context).handlers(), self.node.leases(context).handlers())
        self.local.bind(Admission(context, *services).routes())
        self._leases = 0

    def settle(self) -> None:
        """Commit and run callbacks until nothing is left to do."""
        node = self.node
        while node.waiting or 0 in node.loop.delays or node.tasks or node.is_hub_awake:
            if node.waiting:
                node.commit()
            node.loop.run_once()
            node.run_steps()
            if node.is_hub_awake:
                node.is_hub_awake = False
                node.catch_up()

    def lease(self) -> int:
        """Grant a new lease."""
        self._leases += 1
        self.node.apply((Kind.LEASE_GRANT, raw(rpc_pb2.LeaseGrantRequest(ID=self._leases, TTL=60))))
        return self._leases

    # --- requests -----------------------------------------------------------------------------------------------------

    def start_lock(self, name: bytes = b"n", lease: int = 0, **metadata: str) -> Any:
        """Start a Lock call, without committing anything."""
        call: Any = WaitingCall(None, **metadata)
        self.lock_service.lock(call, raw(lock_pb2.LockRequest(name=name, lease=lease)))
        return call

    def lock(self, name: bytes = b"n", lease: int = 0) -> Any:
        """Run a Lock call until it completes or blocks."""
        call = self.start_lock(name, lease)
        self.settle()
        return call

    def unlock(self, key: bytes) -> Any:
        call: Any = WaitingCall()
        self.lock_service.unlock(call, raw(lock_pb2.UnlockRequest(key=key)))
        self.settle()
        return call

    def campaign(self, value: bytes, lease: int = 0, name: bytes = b"n") -> Any:
        call: Any = WaitingCall()
        self.election.campaign(call, raw(election_pb2.CampaignRequest(name=name, lease=lease, value=value)))
        self.settle()
        return call

    def request(self, handler: Callable[[Any, bytes], None], request: Message) -> Any:
        call: Any = WaitingCall()
        handler(call, raw(request))
        self.settle()
        return call

    def observe(self, name: bytes = b"n", capacity: int | None = None, **metadata: str) -> tuple[Any, Observer]:
        call: Any = WaitingCall(capacity, **metadata)
        observer = self.election.observe(call)
        call.when_closed(observer.on_closed)
        observer.on_message(raw(election_pb2.LeaderRequest(name=name)))
        self.settle()
        return call, observer

    def revoke(self, lease: int) -> None:
        self.node.add(Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))
        self.settle()

    # --- state --------------------------------------------------------------------------------------------------------

    def queue(self, prefix: bytes = b"n/") -> list[tuple[int, bytes]]:
        """(create revision, key) of all claims, the oldest first."""
        states = self.node.store.states(self.node.backend.read(), prefix, prefix[:-1] + b"0")
        states = (state for state in states if state.version)
        return sorted((state.create, state.key) for state in states)

    def owner_at(self, revision: int) -> bytes | None:
        """Key of the claim to b"n" that was the oldest at a revision."""
        request = oldest_claim(b"n")
        request.revision = revision
        found = self.node.store.range(self.node.backend.read(), RangeQuery.from_request(request)).body
        kvs = rpc_pb2.RangeResponse.FromString(found).kvs
        return kvs[0].key if kvs else None

    @property
    def watchers(self) -> int:
        return self.node.hub.statistics().watchers

    def close(self) -> None:
        self.node.close()


def locked(call: Any) -> lock_pb2.LockResponse:
    """The response of a Lock call that succeeded."""
    (reply,) = call.replies
    return lock_pb2.LockResponse.FromString(reply)


def elected(call: Any) -> election_pb2.CampaignResponse:
    (reply,) = call.replies
    return election_pb2.CampaignResponse.FromString(reply)


def observed(call: Any) -> list[tuple[int, bytes, bytes]]:
    """(header revision, key, value) of each response that an observer was sent."""
    responses = [election_pb2.LeaderResponse.FromString(each) for each in call.sent]
    return [(each.header.revision, each.kv.key, each.kv.value) for each in responses]


def delete(key: bytes) -> tuple[Kind, rpc_pb2.DeleteRangeRequest]:
    return Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key)


def put(key: bytes, value: bytes = b"v") -> tuple[Kind, rpc_pb2.PutRequest]:
    return Kind.PUT, rpc_pb2.PutRequest(key=key, value=value)
