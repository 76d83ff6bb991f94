"""The queue in which Lock and Election calls wait to own a name.

A *claim* is a key below `name/` that is attached to a lease. The oldest claim owns the name. Every other claim watches
only its predecessor, so a deletion wakes one waiting call and not all of them. Clients that follow the same recipe
themselves, as etcd's Go client does, wait in the same queue.

Older claims can only disappear, so serializable reads are enough to find them. The final check that a claim which has
waited still exists is linearizable.

This module manages the keys, their order, the waiting, and the deletion of abandoned claims; it builds no responses.
Every step is a callback on the event loop, and the only timer is for retrying a deletion.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from raftkv.api import errors
from raftkv.api.errors import Status, reject
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.api.concurrency.local_client import LocalClient
    from raftkv.rpc.service import Call
    from raftkv.server.node import Node
    from raftkv.state.mvcc.watch.events import EventBatch
    from raftkv.state.mvcc.watch.watchers import Watcher

DEFAULT_TTL_S: Final = 60
"""TTL of the lease granted to a call that has none. That lease is never renewed."""
RETRY_S: Final = 0.5
RETRIES: Final = 20
"""Retries to delete a claim: ten seconds if each is rejected immediately, two minutes if each times out."""

_RETRYABLE: Final = frozenset(
    {
        errors.TIMED_OUT,
        errors.TIMED_OUT_LEADER_FAILED,
        errors.TIMED_OUT_CONNECTION_LOST,
        errors.NO_LEADER_IN_TIME,
        errors.PROPOSAL_DROPPED,
        errors.TOO_MANY_REQUESTS,
        errors.STORE_BUSY,
        errors.AUTH_OLD_REVISION,  # a user or role changed while the deletion was in flight
    }
)
"""After these errors the deletion may not have happened, and a retry may succeed."""

_Compare: Final = rpc_pb2.Compare
_Op: Final = rpc_pb2.RequestOp
_Range: Final = rpc_pb2.RangeRequest
_NOPUT: Final = rpc_pb2.WatchCreateRequest.NOPUT


class Ownership(NamedTuple):
    """The result of a claim that has become the oldest."""

    key: bytes
    revision: int
    """The create revision of the key. It distinguishes this claim from a later one with the same key."""
    lease: int
    claimed: rpc_pb2.ResponseHeader
    """From the transaction that created the claim."""
    confirmed: rpc_pb2.ResponseHeader
    """From the read that showed it to be the oldest."""


OnOwned: TypeAlias = Callable[["Call", Ownership], None]


def prefix_of(name: bytes) -> bytes:
    return name + b"/"


def prefix_end(name: bytes) -> bytes:
    return name + b"0"


def claim_key(name: bytes, lease: int) -> bytes:
    """`name/` and the lease in hex, as etcd does. A negative id starts with its sign, as Go prints it."""
    return prefix_of(name) + b"%x" % lease


def oldest_claim(name: bytes, *, serializable: bool = False) -> rpc_pb2.RangeRequest:
    return _Range(
        key=prefix_of(name),
        range_end=prefix_end(name),
        limit=1,
        sort_order=_Range.ASCEND,
        sort_target=_Range.CREATE,
        serializable=serializable,
    )


def if_unchanged(key: bytes, revision: int, then: rpc_pb2.RequestOp) -> rpc_pb2.TxnRequest:
    """Run `then` only if the key is still the one that was created at this revision."""
    created = _Compare(key=key, result=_Compare.EQUAL, target=_Compare.CREATE, create_revision=revision)
    return rpc_pb2.TxnRequest(compare=(created,), success=(then,))


def _unless_oldest(name: bytes, revision: int, then: rpc_pb2.TxnRequest) -> rpc_pb2.TxnRequest:
    """Run `then` only if a claim is older than this revision."""
    none_older = _Compare(
        key=prefix_of(name),
        range_end=prefix_end(name),
        result=_Compare.GREATER,
        target=_Compare.CREATE,
        create_revision=revision - 1,
    )
    return rpc_pb2.TxnRequest(compare=(none_older,), failure=(_Op(request_txn=then),))


def _claim_txn(name: bytes, key: bytes, value: bytes, lease: int) -> rpc_pb2.TxnRequest:
    """Create the claim unless it exists, and count the claims in the queue.

    The transaction does not look up the owner, because every member would then scan the whole queue during apply.
    Counting is almost free, and needs the same permissions.
    """
    request = if_unchanged(key, 0, _Op(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease)))
    queue = _Op(request_range=_Range(key=prefix_of(name), range_end=prefix_end(name), count_only=True))
    request.success.append(queue)
    request.failure.extend((_Op(request_range=_Range(key=key)), queue))
    return request


class SharedKey:
    """The key of a claim, and the number of calls on this member that share it.

    A client that timed out may retry with the same lease before the cancellation of its first call is noticed. Both
    calls then have the same key, and the second may become the owner. So an abandoned call deletes the key only if it
    is the last one, and never after one of them has become the owner.
    """

    __slots__ = ("calls", "key", "revision")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.calls = 0
        self.revision = 0
        """Create revision of the key, if it must be deleted when the calls are abandoned: one created it, or waited."""


class Claims:
    """The claims in progress on this member."""

    __slots__ = ("_open", "_seen", "_seen_at", "ending", "hub", "local", "loop", "shared_keys", "wake_hub")

    def __init__(self, node: Node, local: LocalClient) -> None:
        self.local = local
        self.hub = node.hub
        self.wake_hub = node.wake_watchers
        self.loop = node.loop
        self.shared_keys: dict[bytes, SharedKey] = {}
        """By key. Holds a key as long as a call uses it."""
        self._open: dict[Claim, None] = {}
        self._seen: dict[bytes, list[tuple[int, bytes, int]]] = {}
        """Name -> the claims created since `_seen_at`, oldest first: create revision, key, and a revision at which it
        existed."""
        self._seen_at = 0
        """The hub's revision when `_seen` was last cleared."""
        self.ending: Status | None = None
        """While this is set, a call fails with it instead of waiting."""

    def claim(self, call: Call, name: bytes, lease: int, owned: OnOwned, *, value: bytes | None = None) -> None:
        """Call `owned(call, ownership)` when the claim is the oldest. If that fails, reject the call.

        If the lease has a claim to this name already, that one is used. Its value is replaced by `value`; None keeps
        it. A new claim without a value is empty.
        """
        claim = Claim(self, call, name, value, owned)
        self._open[claim] = None
        claim.start(lease)

    def closed(self, claim: Claim) -> None:
        self._open.pop(claim, None)

    def end_streams(self, status: Status = errors.STOPPED) -> None:
        """Fail the waiting calls, so that their clients retry on another member."""
        self.ending = status
        for claim in list(self._open):
            claim.end_wait(status)

    def find_older(self, name: bytes, key: bytes, created: int, revision: int) -> tuple[bytes, int] | None:
        """A claim before this one, and a revision at which it existed; None if the queue must be read.

        Hundreds of concurrent claims may arrive in one Raft entry. If each of them read the queue, the event loop would
        stall for seconds, so they find each other here. `revision` is one at which this claim existed. The hub has not
        delivered any later revision yet, so no deletion is missed.
        """
        if self._seen_at != self.hub.revision:
            self._seen_at = self.hub.revision
            self._seen.clear()
        seen = self._seen.setdefault(name, [])
        at = bisect_left(seen, created, key=itemgetter(0))
        if at == len(seen) or seen[at][0] != created:  # an owner may lock repeatedly while nothing is written
            seen.insert(at, (created, key, revision))
        return seen[at - 1][1:] if at else None

    def join(self, key: bytes) -> SharedKey:
        shared = self.shared_keys.get(key)
        if shared is None:
            shared = self.shared_keys[key] = SharedKey(key)
        shared.calls += 1
        return shared

    def leave(self, shared: SharedKey) -> None:
        shared.calls -= 1
        if not shared.calls:
            del self.shared_keys[shared.key]


class Claim:
    """One call's claim. While it waits it is the watch hub's sink for the claim before it."""

    __slots__ = (
        "_awake",
        "_call",
        "_claimed",
        "_claims",
        "_has_waited",
        "_is_waiting",
        "_lease",
        "_name",
        "_over",
        "_owned",
        "_rejection",
        "_retries",
        "_revision",
        "_shared",
        "_value",
    )

    def __init__(self, claims: Claims, call: Call, name: bytes, value: bytes | None, owned: OnOwned) -> None:
        self._claims = claims
        self._call = call
        self._name = name
        self._value = value
        self._owned = owned
        self._lease = 0
        self._shared: SharedKey
        """Known as soon as the lease is."""
        self._revision = 0
        """Create revision of the key; 0 until the claim is created."""
        self._claimed = rpc_pb2.ResponseHeader()
        self._is_waiting = False
        """A watcher waits for the deletion of the claim before this one."""
        self._has_waited = False
        self._awake = False
        """The watcher has seen an event, and `_recheck` is scheduled."""
        self._over = False
        """Owned, rejected or disconnected. A late response can only lead to deleting the claim."""
        self._rejection: Status | None = None
        """The error to send once the claim has been deleted."""
        self._retries = 0

    # --- the claim ----------------------------------------------------------------------------------------------------

    def start(self, lease: int) -> None:
        self._call.when_closed(self._on_closed)
        if self._over:
            return
        if lease:
            self._create(lease)
        else:
            self._claims.local.grant(self._call, DEFAULT_TTL_S, self._on_granted)

    def _on_granted(self, response: rpc_pb2.LeaseGrantResponse | Status) -> None:
        if isinstance(response, Status):
            self._reject(response)
        elif not self._over:  # otherwise the lease expires by itself
            self._create(response.ID)

    def _create(self, lease: int) -> None:
        self._lease = lease
        key = claim_key(self._name, lease)
        self._shared = self._claims.join(key)
        self._claims.local.txn(self._call, _claim_txn(self._name, key, self._value or b"", lease), self._on_created)

    def _on_created(self, response: rpc_pb2.TxnResponse | Status) -> None:
        if isinstance(response, Status):
            self._abandon(response)
            return
        self._claimed = response.header
        if response.succeeded:
            mine = None
            self._revision = self._shared.revision = response.header.revision
        else:
            mine = response.responses[0].response_range.kvs[0]
            self._revision = mine.create_revision
        if self._over:  # the client has disconnected in the meantime
            self._delete()
            return
        if mine is not None and self._value is not None and mine.value != self._value:
            self._replace_value()
        elif response.responses[1].response_range.count == 1:
            self._succeed(self._claimed)
        else:
            older = self._claims.find_older(self._name, self._shared.key, self._revision, self._claimed.revision)
            if older is None or self._claims.ending is not None:
                self._find_predecessor()
            else:
                self._wait_for(*older)

    def _replace_value(self) -> None:
        """A candidate that campaigns again has a new value to publish."""
        put = _Op(request_put=rpc_pb2.PutRequest(key=self._shared.key, value=self._value or b"", lease=self._lease))

        def on_replaced(response: rpc_pb2.TxnResponse | Status) -> None:
            if self._over:
                return
            if isinstance(response, Status):
                self._abandon(response)
            elif not response.succeeded:
                self._on_key_lost()
            else:
                self._find_predecessor()

        self._claims.local.txn(self._call, if_unchanged(self._shared.key, self._revision, put), on_replaced)

    # --- waiting for the claim before this one ------------------------------------------------------------------------

    def _find_predecessor(self) -> None:
        """Read the claim before this one. A serializable read is enough: the local store has this claim, so it also has
        every older one that still exists."""
        request = _Range(
            key=prefix_of(self._name),
            range_end=prefix_end(self._name),
            limit=1,
            sort_order=_Range.DESCEND,
            sort_target=_Range.CREATE,
            max_create_revision=self._revision - 1,
            serializable=True,
        )
        self._claims.local.range(self._call, request, self._on_predecessor)

    def _on_predecessor(self, response: rpc_pb2.RangeResponse | Status) -> None:
        if self._over:
            return
        if isinstance(response, Status):
            self._abandon(response)
        elif response.kvs and self._claims.ending is not None:
            self._abandon(self._claims.ending)
        elif response.kvs:
            self._wait_for(response.kvs[0].key, response.header.revision)
        else:
            # A claim that was just created is in the local store. One that has waited may have been deleted without
            # this member knowing yet, which only a linearizable read can rule out.
            request = _Range(key=self._shared.key, serializable=not self._has_waited)
            self._claims.local.range(self._call, request, self._on_confirmed)

    def _wait_for(self, key: bytes, revision: int) -> None:
        """Wait for the deletion of a key that existed at this revision."""
        self._is_waiting = self._has_waited = True
        self._shared.revision = max(self._shared.revision, self._revision)
        watcher = self._claims.hub.watch(self, 0, key, b"", revision + 1, (_NOPUT,))
        if not watcher.synced:
            self._claims.wake_hub()

    def deliver(self, _watcher: Watcher, _batch: EventBatch) -> bool:
        self._wake()
        return True

    def cancelled(self, _watcher: Watcher, _compact_revision: int) -> None:
        """The events of the key were compacted before this member saw them, or it installed a snapshot. Read the
        queue again."""
        self._wake()

    def _wake(self) -> None:
        """Deferred, because the hub calls this and is not reentrant."""
        if not self._awake:
            self._awake = True
            self._claims.loop.call_soon(self._recheck)

    def _recheck(self) -> None:
        self._awake = False
        if not self._over:
            self._stop_waiting()
            self._find_predecessor()

    def _stop_waiting(self) -> None:
        if self._is_waiting:
            self._is_waiting = False
            self._claims.hub.sink_closed(self)

    def _on_confirmed(self, response: rpc_pb2.RangeResponse | Status) -> None:
        """This claim is the oldest, if it still exists: its lease may have expired while it waited."""
        if self._over:
            return
        if isinstance(response, Status):
            self._abandon(response)
        elif not response.kvs or response.kvs[0].create_revision != self._revision:
            self._on_key_lost()
        else:
            self._succeed(response.header)

    # --- completion ---------------------------------------------------------------------------------------------------

    def _succeed(self, confirmed: rpc_pb2.ResponseHeader) -> None:
        self._over = True
        shared = self._shared
        self._forget_key()
        self._claims.leave(shared)
        self._claims.closed(self)
        call = self._call
        del self._call  # the call refers to this claim: break the cycle, so that both are freed immediately
        self._owned(call, Ownership(shared.key, self._revision, self._lease, self._claimed, confirmed))

    def _on_key_lost(self) -> None:
        """Fail the call, because its key was deleted. etcd would report a candidate elected even then."""
        self._forget_key()
        self._abandon(errors.SESSION_EXPIRED if self._value is None else errors.ELECTION_NOT_LEADER)

    def _forget_key(self) -> None:
        """It needs no deletion: it is owned, or deleted. A key of a later revision is another claim."""
        if self._shared.revision == self._revision:
            self._shared.revision = 0

    def _reject(self, status: Status) -> None:
        self._over = True
        self._claims.closed(self)
        reject(self._call, status)

    def _abandon(self, status: Status) -> None:
        """Delete the claim, then fail the call. An immediate retry, possibly on another member, must create a new claim
        and not find the old one. A member that is out of rotation rejects the deletion, because it could not learn when
        that is done. The claim then stays for the retry, as after an exit."""
        self._over = True
        self._stop_waiting()
        self._rejection = status
        self._delete()

    def end_wait(self, status: Status) -> None:
        if self._is_waiting and not self._over:
            self._abandon(status)

    def _on_closed(self) -> None:
        """The client has disconnected, or its call was rejected."""
        self._claims.closed(self)
        if self._over:
            return
        self._over = True
        self._stop_waiting()
        if self._revision:
            self._delete()
        # Otherwise the claim is still being created, and `_on_created` deletes it.

    # --- deleting the claim -------------------------------------------------------------------------------------------

    def _delete(self) -> None:
        shared = self._shared
        if shared.calls > 1 or not shared.revision:
            self._on_deleted(None)
            return
        delete = _Op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=shared.key))
        request = if_unchanged(shared.key, shared.revision, delete)
        if self._retries:
            # By now the client may have repeated its call on another member, and own the name through this very key.
            request = _unless_oldest(self._name, shared.revision, request)
        self._claims.local.clean_up(self._call, request, self._on_deleted)

    def _on_deleted(self, response: rpc_pb2.TxnResponse | Status | None) -> None:
        if self._rejection is not None:
            self._reject(self._rejection)
        if isinstance(response, Status) and response in _RETRYABLE and self._retries < RETRIES:
            self._retries += 1
            self._claims.loop.call_later(RETRY_S, self._delete)
        else:
            self._claims.leave(self._shared)
