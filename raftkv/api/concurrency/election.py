"""v3electionpb.Election: a lock whose holder, the leader, publishes a value; and streams that follow leader and value.

Campaigns wait in the same queue as locks (`lock_queue`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from raftkv.api import errors
from raftkv.api.concurrency.local_client import or_reject
from raftkv.api.concurrency.lock_queue import DEFAULT_TTL_S, if_unchanged, oldest_claim, prefix_end, prefix_of
from raftkv.api.errors import Status, reject
from raftkv.api.readers import GuardedCall
from raftkv.pb import election_pb2, kv_pb2, rpc_pb2

if TYPE_CHECKING:
    from raftkv.api.concurrency.lock_queue import Claims, Ownership
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call
    from raftkv.state.auth.identity import Identity
    from raftkv.state.mvcc.watch.events import EventBatch
    from raftkv.state.mvcc.watch.watchers import Watcher

_NODELETE: Final = rpc_pb2.WatchCreateRequest.NODELETE
_Op: Final = rpc_pb2.RequestOp


class Election:
    def __init__(self, context: ApiContext, claims: Claims) -> None:
        self._context = context
        self._claims = claims
        self._local = claims.local

    def handlers(self) -> Handlers:
        return {
            "v3electionpb.Election/Campaign": self.campaign,
            "v3electionpb.Election/Proclaim": self.proclaim,
            "v3electionpb.Election/Leader": self.leader,
            "v3electionpb.Election/Observe": self.observe,
            "v3electionpb.Election/Resign": self.resign,
        }

    def campaign(self, call: Call, request: election_pb2.CampaignRequest, _message: bytes) -> None:
        def on_owned(call: Call, ownership: Ownership) -> None:
            leader = election_pb2.LeaderKey(
                name=request.name, key=ownership.key, rev=ownership.revision, lease=ownership.lease
            )
            # etcd responds with the header of the claim, however long the claim has waited.
            response = election_pb2.CampaignResponse(header=ownership.claimed, leader=leader)
            call.reply(response.SerializeToString())

        self._claims.claim(call, request.name, request.lease, on_owned, value=request.value)

    def proclaim(self, call: Call, request: election_pb2.ProclaimRequest, _message: bytes) -> None:
        """Change the value, if the caller still leads. A leader key without a lease gets a new lease."""

        def on_granted(response: rpc_pb2.LeaseGrantResponse) -> None:
            self._proclaim(call, request.leader, request.value, response.ID)

        if request.leader.lease:
            self._proclaim(call, request.leader, request.value, request.leader.lease)
        else:
            self._local.grant(call, DEFAULT_TTL_S, or_reject(call, on_granted))

    def _proclaim(self, call: Call, leader: election_pb2.LeaderKey, value: bytes, lease: int) -> None:
        def on_put(response: rpc_pb2.TxnResponse) -> None:
            if not response.succeeded:
                reject(call, errors.ELECTION_NOT_LEADER)
            else:
                call.reply(election_pb2.ProclaimResponse(header=response.header).SerializeToString())

        put = _Op(request_put=rpc_pb2.PutRequest(key=leader.key, value=value, lease=lease))
        self._local.txn(call, if_unchanged(leader.key, leader.rev, put), or_reject(call, on_put))

    def leader(self, call: Call, request: election_pb2.LeaderRequest, _message: bytes) -> None:

        def on_read(response: rpc_pb2.RangeResponse) -> None:
            if not response.kvs:
                reject(call, errors.ELECTION_NO_LEADER)
            else:
                call.reply(election_pb2.LeaderResponse(header=response.header, kv=response.kvs[0]).SerializeToString())

        self._local.range(call, oldest_claim(request.name), or_reject(call, on_read))

    def resign(self, call: Call, request: election_pb2.ResignRequest, _message: bytes) -> None:
        """Give up the leadership. Succeeds even if the caller is no longer the leader."""

        def on_deleted(response: rpc_pb2.TxnResponse) -> None:
            call.reply(election_pb2.ResignResponse(header=response.header).SerializeToString())

        delete = _Op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=request.leader.key))
        unchanged = if_unchanged(request.leader.key, request.leader.rev, delete)
        self._local.txn(call, unchanged, or_reject(call, on_deleted))

    def observe(self, call: Call) -> Observer:
        return Observer(self._context, self._claims, call)


def check_leader_key(request: election_pb2.ProclaimRequest | election_pb2.ResignRequest) -> Status | None:
    """Proclaim and Resign need to know which leadership is meant."""
    return None if request.HasField("leader") else errors.LEADER_KEY_MISSING


class Observer:
    """The receiver of one Observe call, and the watch hub's sink. It follows the key of the leader; without a leader it
    waits for the first claim.

    Values are sent in revision order, without duplicates or gaps for the current leader, however slowly the client
    reads. If the client is so slow that the next events are compacted, the observer resumes from the current value,
    whereas etcd closes the stream.
    """

    __slots__ = (
        "_call",
        "_claims",
        "_closed",
        "_context",
        "_followed",
        "_full",
        "_hub",
        "_name",
        "_sent",
        "_switching",
    )

    def __init__(self, context: ApiContext, claims: Claims, call: Call) -> None:
        self._context = context
        self._claims = claims
        self._hub = claims.hub
        self._call = GuardedCall(context.readers, call)
        self._name = b""
        self._followed = b""
        """The leader's key. Empty while there is no leader."""
        self._sent = 0
        """Mod revision of the last value sent."""
        self._switching = False
        """The current watcher has done its job, and the next step is scheduled."""
        self._full = False
        self._closed = False

    def on_message(self, message: bytes) -> None:
        request = self._context.parse(self._call, election_pb2.LeaderRequest.FromString, message)
        if request is not None:
            self._name = request.name
            self._claims.local.range(self._call, oldest_claim(self._name), self._on_first_read)

    def _on_first_read(self, response: rpc_pb2.RangeResponse | Status) -> None:
        """Start to observe. After that only the user's permissions count, not the token."""
        if isinstance(response, Status):
            reject(self._call, response)
            return

        def observe(_argument: None) -> None:
            self._call.require(self._check, self._context.identity(self._call).user)
            self._on_read(response)

        # The read was another call, and users may have changed since this one was identified.
        self._context.authorise(self._call, self._check, observe, None)

    def _check(self, identity: Identity) -> None:
        self._context.auth.check_read(identity, prefix_of(self._name), prefix_end(self._name))

    # --- the leader ---------------------------------------------------------------------------------------------------

    def _read(self) -> None:
        """A serializable read is enough from now on: the local store has everything that the watcher saw."""
        self._switching = False
        if self._closed:
            return
        self._hub.sink_closed(self)
        local, request = self._claims.local, oldest_claim(self._name, serializable=True)
        if self._context.auth.enabled:
            local.range_as(self._context.identity(self._call).user, self._call, request, self._on_read)
        else:
            local.range(self._call, request, self._on_read)

    def _on_read(self, response: rpc_pb2.RangeResponse | Status) -> None:
        if self._closed:
            return
        if response in (errors.AUTH_OLD_REVISION, errors.INVALID_AUTH_TOKEN):  # users changed during a long read
            self._switch(self._read)
            return
        if isinstance(response, Status):
            reject(self._call, response)
            return
        revision = response.header.revision
        if not response.kvs:
            self._wait_for_first(revision)
            return
        kv = response.kvs[0]
        if kv.mod_revision > self._sent or kv.key != self._followed:
            self._send(revision, kv)
        self._follow(kv.key, revision)

    def _wait_for_first(self, revision: int) -> None:
        self._followed = b""
        self._watch(prefix_of(self._name), prefix_end(self._name), revision + 1, (_NODELETE,))

    def _follow(self, key: bytes, revision: int) -> None:
        """Watch the key from the next revision on."""
        self._followed = key
        self._watch(key, b"", revision + 1, ())

    def _watch(self, key: bytes, range_end: bytes, start_revision: int, filters: tuple[int, ...]) -> None:
        watcher = self._hub.watch(self, 0, key, range_end, start_revision, filters)
        if not watcher.synced:
            self._claims.wake_hub()

    # --- events from the hub ------------------------------------------------------------------------------------------

    def deliver(self, _watcher: Watcher, batch: EventBatch) -> bool:
        if self._switching:
            return True  # the next watcher starts at the event that retired this one
        if self._full:
            return False
        events = rpc_pb2.WatchResponse.FromString(batch.body).events
        if self._followed:
            self._on_followed(events)
        else:
            self._on_first(events[0].kv)
        return True

    def _on_followed(self, events: Iterable[kv_pb2.Event]) -> None:
        """Each value is a response of its own, so its header must not name the revision of a later one."""
        for event in events:
            if event.type == kv_pb2.Event.DELETE:
                self._switch(self._read)
                return
            self._send(event.kv.mod_revision, event.kv)

    def _on_first(self, kv: kv_pb2.KeyValue) -> None:
        self._send(kv.mod_revision, kv)

        def follow() -> None:
            self._switching = False
            if not self._closed:
                self._hub.sink_closed(self)
                self._follow(kv.key, kv.mod_revision)

        self._switch(follow)

    def cancelled(self, _watcher: Watcher, _compact_revision: int) -> None:
        self._switch(self._read)

    def _switch(self, step: Callable[[], None]) -> None:
        """Deferred, because the hub calls this and is not reentrant."""
        self._switching = True
        self._claims.loop.call_soon(step)

    def _send(self, revision: int, kv: kv_pb2.KeyValue) -> None:
        self._sent = kv.mod_revision
        response = election_pb2.LeaderResponse(kv=kv).SerializeToString()
        if not self._call.send(self._context.header(revision) + response):
            self._full = True

    # --- the call -----------------------------------------------------------------------------------------------------

    def on_half_close(self) -> None: ...

    def on_writable(self) -> None:
        self._full = False
        self._hub.sink_ready(self)
        self._claims.wake_hub()

    def on_closed(self) -> None:
        self._closed = True
        self._call.on_closed()
        self._hub.sink_closed(self)
