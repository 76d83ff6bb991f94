"""The gRPC service on the peer URLs.

It checks the identity of every caller (`callers`), and passes on messages and requests. A malformed message closes
its stream and changes nothing.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypeVar, cast

from raftkv.pb import peer_pb2
from raftkv.raft.codec.records import WireError
from raftkv.raft.errors import BadMessage
from raftkv.raft.types import NOBODY, MessageType
from raftkv.rpc.codes import Code
from raftkv.rpc.service import Service
from raftkv.server.hooks import Hook
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import vouch
from raftkv.server.transport.protocol import caller_of
from raftkv.server.transport.transfers import MAX_MEMBERS

if TYPE_CHECKING:
    from raftkv.raft.types import Message
    from raftkv.rpc.grpc.server_call import ServerCall
    from raftkv.rpc.service import Call
    from raftkv.server.transport.callers import Callers
    from raftkv.server.transport.snapshot_server import SnapshotServer
    from raftkv.state.membership.members import Members

_log = logging.getLogger(__name__)

Request = TypeVar("Request")

FROM_UNKNOWN_MEMBERS: Final = frozenset(
    {
        MessageType.APP,
        MessageType.HEARTBEAT,
        MessageType.SNAP,
        MessageType.VOTE,
        MessageType.PRE_VOTE,
        MessageType.TIMEOUT_NOW,
    }
)
"""Messages accepted from a member of this cluster that is not in the member list yet: it may be the leader, or become
it, in a configuration that this member has not applied yet (thesis §4.1). Its proposals and responses are dropped."""


class Host(Protocol):
    """Knows the members, and keeps the links to them."""

    identity: protocol.Identity
    members: Members
    callers: Callers

    async def newer_urls(self, member_id: int) -> Sequence[str]:
        """The member's peer URLs according to peers that have applied more entries."""

    def accepts(self, peer_id: int, data_id: int) -> bool:
        """Whether the member still has the data directory with which it joined."""

    def on_member_connected(self, member_id: int, urls: Sequence[str]) -> None:
        """A peer has connected, and advertises `urls`."""

    def on_unknown_member(self, member_id: int, urls: Sequence[str]) -> None:
        """A member of this cluster that is not in the member list yet has connected."""

    def on_unknown_member_gone(self, member_id: int) -> None:
        """That member has disconnected."""

    def known_members(self, *, with_data_ids: bool = False) -> peer_pb2.MembersResponse: ...


class Inbox(Protocol):
    """Receives the messages and probes of accepted peers."""

    def on_peer_message(self, message: Message) -> None:
        """Raises BadMessage if it contradicts itself."""

    def probed(self) -> peer_pb2.ProbeResponse: ...


class Requests(NamedTuple):
    """Handles their other calls."""

    forward: Callable[[Call, peer_pb2.ForwardRequest], None]
    replace: Callable[[Call, peer_pb2.ReplaceRequest], None]
    state_hashes: Callable[[int, int], peer_pb2.StateHashesResponse]
    ballot: Callable[[int, peer_pb2.BallotRequest], peer_pb2.Ballot]
    hash_content: Callable[[peer_pb2.HashContentRequest], None]
    diverged: Callable[[int, peer_pb2.DivergedRequest], None]
    keep_events: Callable[[Sequence[peer_pb2.WitnessedEvent]], None]


class PeerService:
    def __init__(self, host: Host, inbox: Inbox, requests: Requests, snapshots: SnapshotServer) -> None:
        self._host = host
        self._inbox = inbox
        self._requests = requests
        self._snapshots = snapshots
        self._streams: dict[MessageReceiver, None] = {}
        self.disconnected: Final[Hook[[int]]] = Hook()
        """With the id of a member whose last stream to this one has closed."""
        self.unknown_called: Final[Hook[[int, Sequence[str]]]] = Hook()
        """With the id and the URLs of a caller that has this cluster's id, but is not in the member list."""
        self.received_from: dict[int, int] = {}
        """Member -> bytes of messages; bounded by MAX_MEMBERS."""
        self.malformed_from: dict[int, int] = {}
        """Member -> malformed messages; bounded likewise."""
        self._repairing: dict[int, float] = {}
        """Member -> the monotonic time of its last notice that it is repairing its data."""

    def service(self, inspect: Callable[[Call, peer_pb2.InspectRequest], None]) -> Service:
        """`inspect` serves operator queries that another member relays to this one."""
        snapshots = self._snapshots
        open_copy = peer_pb2.OpenCopyRequest.FromString
        return (
            Service(protocol.SERVICE)
            .bidi("Messages", self._open)
            .unary("Vouch", vouch(self._host.identity.secret))
            .unary("Members", self._members)
            .unary("Probe", self._checked(peer_pb2.ProbeRequest.FromString, self._probe, needs_id=False))
            .unary("Replace", self._checked(peer_pb2.ReplaceRequest.FromString, self._replace, needs_id=False))
            .unary("Forward", self._checked(peer_pb2.ForwardRequest.FromString, self._requests.forward))
            .unary(
                "OpenCopy",
                self._checked(open_copy, lambda call, request: snapshots.open(call, caller_of(call), request)),
            )
            .unary("ReadCopy", self._checked(peer_pb2.ReadCopyRequest.FromString, snapshots.read))
            .unary("CloseCopy", self._checked(peer_pb2.CloseCopyRequest.FromString, snapshots.close))
            .unary("StateHashes", self._checked(peer_pb2.StateHashesRequest.FromString, self._state_hashes))
            .unary("Ballot", self._checked(peer_pb2.BallotRequest.FromString, self._ballot))
            .unary("HashContent", self._checked(peer_pb2.HashContentRequest.FromString, self._hash_content))
            .unary("Diverged", self._checked(peer_pb2.DivergedRequest.FromString, self._diverged))
            .unary("Inspect", self._checked(peer_pb2.InspectRequest.FromString, inspect))
            .unary("ShareEvents", self._checked(peer_pb2.ShareEventsRequest.FromString, self._share_events))
        )

    def end_streams(self) -> None:
        for stream in list(self._streams):
            stream.end()

    def drop(self, member_id: int) -> None:
        """Close the streams of a removed member, and free its counters."""
        for stream in list(self._streams):
            if stream.sender == member_id:
                stream.reject(protocol.TEXT_REMOVED)
        self._host.callers.forget(member_id)
        self.received_from.pop(member_id, None)
        self.malformed_from.pop(member_id, None)
        self._repairing.pop(member_id, None)

    def is_repairing(self, member_id: int) -> bool:
        """For display only: nothing may depend on it, because the sender of a notice is not checked."""
        noticed_s = self._repairing.get(member_id)
        return noticed_s is not None and time.monotonic() - noticed_s < protocol.REPAIR_NOTICE_VALID_S

    def check_streams(self) -> None:
        """The member list has changed, and may show that a connected member has lost its data."""
        for stream in list(self._streams):
            if not self._host.accepts(stream.sender, stream.data_id):
                stream.reject(protocol.TEXT_OTHER_DATA)

    # --- the caller's identity ----------------------------------------------------------------------------------------

    def _admit(self, call: Call, then: Callable[[str | None], None], *, needs_id: bool = True) -> None:
        """Calls `then` with the reason for rejecting the caller, or None; later if it must be called back. Without
        `needs_id` the caller may also be a process that has no member id, but a member's peer URLs."""
        host, caller = self._host, caller_of(call)

        def on_checked(rejection: str | None) -> None:
            rejection = rejection or self._wrong_claim(call)  # again: the caller may have been removed meanwhile
            # Last, because it records the first data id that it sees.
            if rejection is None and not host.accepts(caller, protocol.data_id_of(call)):
                rejection = protocol.TEXT_OTHER_DATA
            then(rejection)

        if (rejection := self._wrong_claim(call)) is not None:
            then(rejection)
        elif caller != NOBODY:
            member = host.members.get(caller)
            host.callers.check(call, member.peer_urls if member else (), on_checked, partial(host.newer_urls, caller))
        else:
            places = () if needs_id else (*(each.peer_urls for each in host.members), *host.members.vacated.values())
            claimed = protocol.caller_urls(call)
            host.callers.check(call, [url for urls in places for url in urls if url in claimed], on_checked)

    def _wrong_claim(self, call: Call) -> str | None:
        """Why the caller is rejected even if it is what it claims, or None."""
        identity = self._host.identity
        release = call.metadata(protocol.KEY_RELEASE)
        if call.metadata(protocol.KEY_PROTOCOL) != protocol.PROTOCOL_VERSION or (release and protocol.too_old(release)):
            return protocol.TEXT_PROTOCOL
        if call.metadata(protocol.KEY_CLUSTER) != f"{identity.cluster_id:x}":
            return protocol.TEXT_OTHER_CLUSTER
        if call.metadata(protocol.KEY_TO) != f"{identity.member_id:x}":
            return protocol.TEXT_WRONG_MEMBER
        if self._host.members.was_removed(caller_of(call)):
            return protocol.TEXT_REMOVED
        return None

    def _checked(
        self, parse: Callable[[bytes], Request], handle: Callable[[Call, Request], None], *, needs_id: bool = True
    ) -> Callable[[Call, bytes], None]:
        def serve(call: Call, message: bytes, rejection: str | None) -> None:
            if rejection is not None:
                call.fail(Code.FAILED_PRECONDITION, rejection)
            elif (request := protocol.parsed(call, parse, message)) is not None:
                handle(call, request)

        return lambda call, message: self._admit(call, partial(serve, call, message), needs_id=needs_id)

    # --- requests -----------------------------------------------------------------------------------------------------

    def _open(self, call: Call) -> MessageReceiver:
        stream = MessageReceiver(self, call)
        is_unknown = self._host.members.get(stream.sender) is None
        if is_unknown and self._wrong_claim(call) in (None, protocol.TEXT_WRONG_MEMBER):
            self.unknown_called.emit(stream.sender, protocol.caller_urls(call))
        self._admit(call, partial(self._on_stream_checked, stream, call))
        return stream

    def _on_stream_checked(self, stream: MessageReceiver, call: Call, rejection: str | None) -> None:
        if stream.is_closed:
            return
        if rejection is not None:
            _log_rejection(call, rejection)
            stream.reject(rejection)
            return
        stream.is_accepted = True
        self._streams[stream] = None
        self._repairing.pop(stream.sender, None)
        urls = protocol.caller_urls(call)
        if self._host.members.get(stream.sender) is None:
            self._host.on_unknown_member(stream.sender, urls)
        elif not stream.is_bulk:
            self._host.on_member_connected(stream.sender, urls)
        call.send(protocol.HANDSHAKE.pack(self._host.identity.data_id))

    def closed(self, stream: MessageReceiver) -> None:
        if self._streams.pop(stream, self) is self:
            return
        if not self.hears_from(stream.sender):
            self._host.on_unknown_member_gone(stream.sender)
            self.disconnected.emit(stream.sender)

    def hears_from(self, member_id: int) -> bool:
        """Whether that member has a stream of messages open to this one."""
        return any(each.sender == member_id for each in self._streams)

    def has_heard_since(self, member_id: int, since_s: float) -> bool:
        """Unlike `hears_from`, this ignores streams from a machine that has vanished without closing them."""
        return any(each.sender == member_id and each.last_received_at >= since_s for each in self._streams)

    def deliver(self, sender: int, data: bytes) -> None:
        """Raises WireError and BadMessage."""
        _add(self.received_from, sender, len(data))
        message = protocol.unseal(data)
        if message.sender != sender:
            raise BadMessage(f"member {sender:x} sent a message that claims to be from {message.sender:x}")
        members = self._host.members
        if (
            message.type in FROM_UNKNOWN_MEMBERS
            or members.get(sender) is not None
            # A leader transfers leadership before it is removed, and forwards the proposals that it still receives.
            or (message.type is MessageType.PROP and members.was_removed(sender))
        ):
            self._inbox.on_peer_message(message)

    def _probe(self, call: Call, _request: peer_pb2.ProbeRequest) -> None:
        response, caller = self._inbox.probed(), caller_of(call)
        bulk = [each.last_received_at for each in self._streams if each.is_bulk and each.sender == caller]
        response.bulk_received_s = max(bulk, default=0.0)
        call.reply(response.SerializeToString(deterministic=True))  # it has a map, and a simulation must repeat

    def _members(self, call: Call, message: bytes) -> None:
        """Anybody may ask: a joining member does not know the cluster ID yet. Only members get the data ids."""
        request = protocol.parsed(call, peer_pb2.MembersRequest.FromString, message)
        if request is None:
            return
        if self._host.members.get(request.repairing) is not None:
            self._repairing[request.repairing] = time.monotonic()
        if request.with_data_ids:
            self._admit(call, partial(self._list, call, request), needs_id=False)
        else:
            self._list(call, request, None)

    def _list(self, call: Call, request: peer_pb2.MembersRequest, rejection: str | None) -> None:
        if rejection is not None:
            call.fail(Code.FAILED_PRECONDITION, rejection)
        else:
            call.reply(self._host.known_members(with_data_ids=request.with_data_ids).SerializeToString())

    def _replace(self, call: Call, request: peer_pb2.ReplaceRequest) -> None:
        """Only the process that was just reached at the lost member's URLs may take its place."""
        if caller_of(call) == NOBODY and sorted(protocol.caller_urls(call)) == sorted(request.lost.peerURLs):
            self._requests.replace(call, request)
        else:
            call.fail(Code.FAILED_PRECONDITION, f"{protocol.TEXT_UNPROVEN}: it does not have the lost member's URLs")

    def _state_hashes(self, call: Call, request: peer_pb2.StateHashesRequest) -> None:
        call.reply(self._requests.state_hashes(request.first, request.last).SerializeToString())

    def _ballot(self, call: Call, request: peer_pb2.BallotRequest) -> None:
        call.reply(self._requests.ballot(caller_of(call), request).SerializeToString())

    def _hash_content(self, call: Call, request: peer_pb2.HashContentRequest) -> None:
        self._requests.hash_content(request)
        call.reply(b"")

    def _diverged(self, call: Call, request: peer_pb2.DivergedRequest) -> None:
        self._requests.diverged(caller_of(call), request)
        call.reply(b"")

    def _share_events(self, call: Call, request: peer_pb2.ShareEventsRequest) -> None:
        self._requests.keep_events(request.events)
        call.reply(b"")


class MessageReceiver:
    """One stream of Raft messages from one member."""

    __slots__ = ("_call", "_service", "data_id", "is_accepted", "is_bulk", "is_closed", "sender")

    def __init__(self, service: PeerService, call: Call) -> None:
        self._service = service
        self._call = call
        self.sender = caller_of(call)
        self.data_id = protocol.data_id_of(call)
        self.is_accepted = self.is_closed = False
        self.is_bulk = call.metadata(protocol.KEY_BULK) is not None

    @property
    def last_received_at(self) -> float:
        return cast("ServerCall", self._call).last_received_at  # peers are never served by grpcio

    def on_message(self, data: bytes) -> None:
        if not self.is_accepted:
            return  # the sender is still being called back
        try:
            self._service.deliver(self.sender, data)
        except (WireError, BadMessage) as error:
            _add(self._service.malformed_from, self.sender, 1)
            # The rest of the stream may be corrupt too. A new stream starts at a message boundary.
            fields = {"peer": f"{self.sender:x}", "error": str(error)}
            _log.warning("closed peer stream after malformed message", extra={"kv": fields})
            self._call.fail(Code.INVALID_ARGUMENT, str(error))

    def reject(self, reason: str) -> None:
        self._call.fail(Code.FAILED_PRECONDITION, reason)

    def end(self) -> None:
        self._call.fail(Code.UNAVAILABLE, "this member is stopping")

    def on_half_close(self) -> None:
        self._call.finish()

    def on_closed(self) -> None:
        self.is_closed = True
        self._service.closed(self)

    def on_writable(self) -> None: ...


def _add(counts: dict[int, int], member_id: int, count: int) -> None:
    """Members beyond MAX_MEMBERS are not counted, so that the metrics stay bounded."""
    if member_id in counts or len(counts) < MAX_MEMBERS:
        counts[member_id] = counts.get(member_id, 0) + count


def _log_rejection(call: Call, reason: str) -> None:
    fields = {"peer": f"{caller_of(call):x}", "address": call.peer, "reason": reason}
    if reason == protocol.TEXT_PROTOCOL:
        fields["hint"] = protocol.HOW_TO_UPGRADE
    is_mismatch = reason == protocol.TEXT_OTHER_CLUSTER  # etcd's message: scripts look for it
    _log.warning(
        "request cluster ID mismatch" if is_mismatch else "rejected connection from peer", extra={"kv": fields}
    )
