"""In-memory fakes of a member as its peers see it: identity, members, and a record of what it received."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Any

from raftkv.pb import peer_pb2
from raftkv.raft.errors import BadMessage
from raftkv.raft.types import Message
from raftkv.rpc.codes import Code
from raftkv.server.transport.callers import Callers, digest_of
from raftkv.server.transport.link import PEER_LIMITS
from raftkv.server.transport.protocol import HANDSHAKE, Identity, key_for
from raftkv.server.transport.service import PeerService, Requests
from raftkv.state.membership.members import Member
from raftkv.version import RAFTKV_VERSION

CLUSTER, ME, PEER, GONE, UNKNOWN = 0xC1, 0xA, 0xB, 0xD, 0xE
MY_DATA, PEER_DATA = 0x111, 0x222

SECRET = b"of all fakes"

MINE = Identity(CLUSTER, ME, MY_DATA, SECRET)
PEERS = Identity(CLUSTER, PEER, PEER_DATA, SECRET)


PEER_SERVER_LIMITS = PEER_LIMITS._replace(keepalive_min_time_s=0.0, drain_timeout_s=0.1)


def bound_socket(port: int = 0) -> socket.socket:
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("127.0.0.1", port))
    return sock


class FakeMembers(dict[int, Member]):
    """By id. `gone`: those that were removed."""

    def __init__(self, *members: Member) -> None:
        super().__init__({each.id: each for each in members})
        self.gone = {GONE}
        self.vacated: dict[int, tuple[str, ...]] = {}

    def __iter__(self) -> Any:
        return iter(self.values())

    def was_removed(self, member_id: int) -> bool:
        return member_id in self.gone

    @property
    def removed(self) -> list[int]:
        return sorted(self.gone)


def digests(own_id: int, *member_ids: int) -> tuple[tuple[int, str], ...]:
    """What a member remembers after it has called back these others, which have SECRET."""
    return tuple((each, digest_of(key_for(SECRET, each, own_id))) for each in member_ids)


def no_inspection(call: Any, _request: peer_pb2.InspectRequest) -> None:
    """Replaces the API's handler."""
    call.fail(Code.UNIMPLEMENTED, "this member has no API")


def peer_service(host: Any, snapshots: Any) -> PeerService:
    """`host` is the inbox, too. It handles the requests that a test sends, with the methods that it has by then."""

    def method(name: str) -> Any:
        return lambda *arguments: getattr(host, name)(*arguments)

    names = ("on_forwarded", "on_replace", "state_hashes", "ballot", "hash_content", "on_diverged", "keep_events")
    return PeerService(host, host, Requests(*map(method, names)), snapshots)


class FakeHost:
    """The `Host`, `Inbox` and `Requests` of the peer service. Messages with BAD_TERM are rejected as invalid."""

    BAD_TERM = 666

    def __init__(self) -> None:
        self.identity = MINE
        self.callers = Callers(CLUSTER, None, digests(ME, PEER, UNKNOWN))
        self.members: Any = FakeMembers(
            Member(ME, ("http://a:1",), "a", data_id=MY_DATA), Member(PEER, ("http://b:1",), "b", data_id=PEER_DATA)
        )
        self.messages: list[Message] = []
        self.forwarded: list[peer_pb2.ForwardRequest] = []
        self.diverged: list[tuple[int, int, int]] = []
        self.unlisted: list[tuple[int, list[str] | None]] = []
        """(member, URLs) for each unknown member that connects, (member, None) when it disconnects."""
        self.connected: list[int] = []

    def accepts(self, peer_id: int, data_id: int) -> bool:
        member = self.members.get(peer_id)
        return member is None or not member.data_id or data_id in (member.data_id, 0)

    async def newer_urls(self, member_id: int) -> Sequence[str]:
        return ()

    def on_member_connected(self, member_id: int, urls: Sequence[str]) -> None:
        self.connected.append(member_id)

    def on_unknown_member(self, member_id: int, urls: Sequence[str]) -> None:
        self.unlisted.append((member_id, list(urls)))

    def on_unknown_member_gone(self, member_id: int) -> None:
        self.unlisted.append((member_id, None))

    def on_peer_message(self, message: Message) -> None:
        if message.term == self.BAD_TERM:
            raise BadMessage("nonsense")
        self.messages.append(message)

    def probed(self) -> peer_pb2.ProbeResponse:
        return peer_pb2.ProbeResponse(version=RAFTKV_VERSION, leader=PEER, term=3)

    def known_members(self, *, with_data_ids: bool = False) -> peer_pb2.MembersResponse:
        return peer_pb2.MembersResponse(cluster_id=CLUSTER, removed=self.members.removed)

    def on_forwarded(self, call: Any, request: peer_pb2.ForwardRequest) -> None:
        self.forwarded.append(request)
        call.reply(b"")

    def on_replace(self, call: Any, request: peer_pb2.ReplaceRequest) -> None:
        call.reply(b"")

    def state_hashes(self, first: int, last: int) -> peer_pb2.StateHashesResponse:
        return peer_pb2.StateHashesResponse(first=first, hashes=range(first, last + 1))

    def ballot(self, caller: int, request: peer_pb2.BallotRequest) -> peer_pb2.Ballot:
        return peer_pb2.Ballot(hash=caller + request.position)

    def hash_content(self, request: peer_pb2.HashContentRequest) -> None: ...

    def on_diverged(self, reporter: int, request: peer_pb2.DivergedRequest) -> None:
        self.diverged.append((reporter, request.member_id, request.index))


def handshake(data_id: int = PEER_DATA) -> bytes:
    return HANDSHAKE.pack(data_id)
