"""A client for one of the two servers or clusters under comparison.

It builds requests from a script, resolves placeholders to this server's ids, and returns the raw responses.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any, Final, NamedTuple

import grpc
import grpc.aio
from google.protobuf import message_factory

from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from tests.differential.differ.ops import (
    AddedMember,
    Blob,
    ClusterVersion,
    Fields,
    GrantedLease,
    LeaderRev,
    LeaseKey,
    MemberId,
    PeerUrl,
    Rev,
)
from tests.support.patience import PATIENCE_S

NO_SUCH_LEASE: Final = 0x7777
NO_SUCH_MEMBER: Final = 0x1234
OK: Final = 0
_UNIMPLEMENTED: Final = grpc.StatusCode.UNIMPLEMENTED.value[0]

_CHANNEL_OPTIONS: Final = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),
)


class Method(NamedTuple):
    path: str
    request: Any
    response: Any
    arity: str


def _methods() -> dict[str, Method]:
    """All calls of the API by their short names."""
    table = {}
    for file in (rpc_pb2, lock_pb2, election_pb2):
        for service, descriptor in file.DESCRIPTOR.services_by_name.items():
            for method in descriptor.methods:
                table[f"{service}.{method.name}"] = Method(
                    f"/{descriptor.full_name}/{method.name}",
                    message_factory.GetMessageClass(method.input_type),
                    message_factory.GetMessageClass(method.output_type),
                    ("stream" if method.client_streaming else "unary")
                    + ("_stream" if method.server_streaming else "_unary"),
                )
    return table


METHODS: Final = _methods()


class Reply(NamedTuple):
    """The result of a call. `message` is None unless `code` is 0."""

    code: int
    text: str
    message: Any


class ScriptState:
    """The state that both targets share at this point of the script. Revisions in requests are relative to it."""

    __slots__ = ("alarmed", "auth_on", "compacted", "leading", "now", "start")

    def __init__(self) -> None:
        self.leading: dict[tuple[bytes, Any], int] = {}
        """(name, lease) of each won campaign -> the create revision that identifies it (EL-04)."""
        self.auth_on = False
        self.alarmed = False
        """An alarm was raised in this script."""
        self.now = 1
        self.compacted = -1
        self.start = 1

    def revision(self, ref: Rev) -> int:
        return {"now": self.now, "compacted": self.compacted, "start": self.start}[ref.base] + ref.offset


class Target:
    """etcd or raftkv. Members are addressed by rank, and rank 0 is the leader."""

    def __init__(self, name: str, endpoints: list[str], peer_urls: list[str]) -> None:
        self.name = name
        self._endpoints = endpoints
        self._peer_urls = peer_urls
        self._channels = [grpc.aio.insecure_channel(endpoint, options=_CHANNEL_OPTIONS) for endpoint in endpoints]
        self._stubs = [self._stubs_of(channel) for channel in self._channels]
        self._order = list(range(len(endpoints)))
        self.cluster_id = 0
        self.member_ids = [0] * len(endpoints)
        self.names = [""] * len(endpoints)
        self.version = ""
        self.cluster_version = (0, 0)
        self.leases: dict[int, int] = {}
        """Server-chosen lease ids -> their sequence number."""
        self.tokens: dict[str, str] = {}
        self._started = time.monotonic()
        self.added: dict[int, int] = {}
        """The ids of members that the script added -> their sequence number."""

    @staticmethod
    def _stubs_of(channel: Any) -> dict[str, Any]:
        return {name: getattr(channel, method.arity)(method.path) for name, method in METHODS.items()}

    async def close(self) -> None:
        await asyncio.gather(*(channel.close() for channel in self._channels))

    @property
    def size(self) -> int:
        return len(self._endpoints)

    async def discover(self, metadata: tuple[tuple[str, str], ...] = ()) -> None:
        """Fetch the ids, the version and the leader, and update the ranks.

        Raises grpc.RpcError, or LookupError if the members do not agree on a leader.
        """
        statuses = [await self._status(place, metadata) for place in range(self.size)]
        leaders = {status.leader for status in statuses}
        ids = [status.header.member_id for status in statuses]
        if len(leaders) != 1 or not leaders <= set(ids):
            raise LookupError(f"{self.name}: the members disagree on the leader: {leaders}")
        leading = ids.index(leaders.pop())
        self._order = ranked(self._order, leading)
        self.member_ids = [ids[place] for place in self._order]
        body = await self._stubs[0]["Cluster.MemberList"](b"", timeout=PATIENCE_S, metadata=metadata)
        named = {member.ID: member.name for member in rpc_pb2.MemberListResponse.FromString(body).members}
        self.names = [named.get(member_id, "") for member_id in self.member_ids]
        self.cluster_id = statuses[0].header.cluster_id
        self.version = statuses[0].version
        major, minor, *_patch = self.version.split(".")
        self.cluster_version = (int(major), int(minor))

    async def _status(self, place: int, metadata: tuple[tuple[str, str], ...]) -> rpc_pb2.StatusResponse:
        body = await self._stubs[place]["Maintenance.Status"](b"", timeout=PATIENCE_S, metadata=metadata)
        return rpc_pb2.StatusResponse.FromString(body)

    def start_script(self) -> None:
        self.leases.clear()
        self.tokens.clear()
        self.added.clear()
        self._started = time.monotonic()

    def seconds_of_script(self) -> float:
        """The time since the script started."""
        return time.monotonic() - self._started

    # --- calls --------------------------------------------------------------------------------------------------------

    def stub(self, method: str, member: int) -> Any:
        return self._stubs[self._order[member % self.size]][method]

    def metadata(self, user: str) -> tuple[tuple[str, str], ...]:
        """The metadata for a call by this user. A user who never logged in sends an invalid token."""
        return (("token", self.tokens.get(user, f"{user}.1")),) if user else ()

    async def unary(
        self,
        method: str,
        request: bytes,
        member: int = 0,
        metadata: tuple[tuple[str, str], ...] = (),
        timeout_s: float = PATIENCE_S,
    ) -> Reply:
        try:
            body = await self.stub(method, member)(request, timeout=timeout_s, metadata=metadata)
        except grpc.aio.AioRpcError as error:
            return Reply(error.code().value[0], error.details() or "", None)
        return Reply(OK, "", METHODS[method].response.FromString(body))

    async def has(self, method: str) -> bool:
        """Whether the server implements this call. Probes with an unparsable message."""
        kind = METHODS[method]
        if kind.arity != "unary_unary":
            return True
        return (await self.unary(method, b"\xff\xff\xff")).code != _UNIMPLEMENTED

    def learn_reply(self, method: str, fields: Fields, reply: Reply) -> None:
        """Remember the lease ids, member ids and tokens that later requests refer to."""
        if reply.message is None:
            return
        if method == "Lease.LeaseGrant" and not fields.get("ID"):
            self.leases.setdefault(reply.message.ID, len(self.leases))
        elif method in ("Lock.Lock", "Election.Campaign") and not fields.get("lease"):
            self.leases.setdefault(_lease_of(method, reply.message), len(self.leases))
        elif method == "Auth.Authenticate":
            self.tokens[str(fields.get("name", ""))] = reply.message.token
        elif method == "Cluster.MemberAdd":
            self.added.setdefault(reply.message.member.ID, len(self.added))

    # --- requests -----------------------------------------------------------------------------------------------------

    def encode(self, method: str, fields: Fields, state: ScriptState) -> bytes:
        request = METHODS[method].request(**{name: self.resolve(value, state) for name, value in fields.items()})
        encoded: bytes = request.SerializeToString()
        return encoded

    def resolve(self, value: Any, state: ScriptState) -> Any:
        """The value with every placeholder resolved for this target."""
        kind = type(value)
        if kind is dict:
            return {name: self.resolve(each, state) for name, each in value.items()}
        if kind is list:
            return [self.resolve(each, state) for each in value]
        resolver = _RESOLVERS.get(kind)
        return value if resolver is None else resolver(self, value, state)

    def _lease_id(self, ref: GrantedLease, _state: ScriptState) -> int:
        ids = [lease for lease, number in self.leases.items() if number == ref.number]
        return ids[0] if ids else NO_SUCH_LEASE

    def _lease_key(self, ref: LeaseKey, state: ScriptState) -> bytes:
        return ref.name + b"/%x" % self.resolve(ref.lease, state)  # -5 is "-5", as Go prints it

    def _member_id(self, ref: MemberId, _state: ScriptState) -> int:
        return self.member_ids[ref.rank] if ref.rank < self.size else NO_SUCH_MEMBER

    def _added_member(self, ref: AddedMember, _state: ScriptState) -> int:
        ids = [member for member, number in self.added.items() if number == ref.number]
        return ids[0] if ids else NO_SUCH_MEMBER

    def _peer_url(self, ref: PeerUrl, _state: ScriptState) -> str:
        return self.peer_url(ref.rank % self.size)

    def peer_url(self, rank: int) -> str:
        return self._peer_urls[self._order[rank]]

    def endpoint(self, rank: int) -> str:
        return self._endpoints[self._order[rank]]

    def _version(self, ref: ClusterVersion, _state: ScriptState) -> str:
        major, minor = self.cluster_version
        return f"{major}.{minor + ref.minor}.0"


def ranked(order: list[int], leading: int) -> list[int]:
    """Member indexes by rank, after the member at index `leading` has become the leader.

    The others keep their relative order, so that a stream opened before a leadership transfer is on a member of the
    same rank on both targets.
    """
    return [leading, *(place for place in order if place != leading)]


def _lease_of(method: str, message: Any) -> int:
    """The lease that the server granted for a Lock or Campaign (LK-02)."""
    if method == "Election.Campaign":
        return int(message.leader.lease)
    return int(message.key.rpartition(b"/")[2], 16)


_RESOLVERS: Final[dict[type, Any]] = {
    Rev: lambda _target, ref, state: state.revision(ref),
    GrantedLease: Target._lease_id,
    LeaseKey: Target._lease_key,
    LeaderRev: lambda _target, ref, state: state.leading.get((ref.name, ref.lease), 0),
    MemberId: Target._member_id,
    AddedMember: Target._added_member,
    PeerUrl: Target._peer_url,
    ClusterVersion: Target._version,
    Blob: lambda _target, blob, _state: blob.letter * blob.size,
}
