"""The protocol between members: method names, the caller's identity, Raft message framing, rejection texts.

Members use gRPC on the peer URLs. The messages are in protos/peer.proto, those of Raft in `raftkv.raft.codec`. Every
call carries the caller's identity as metadata, which costs nothing because the client caches its headers:

    raftkv-cluster   cluster id, hex                 members of other clusters are rejected
    raftkv-from      member id of the caller, hex    removed members are rejected
    raftkv-to        id of the called member, hex    the call is rejected if another member listens there now
    raftkv-key       see `callers`                   a caller that is not that member is rejected
    raftkv-data      id of the data directory, hex   a member that lost its data is rejected
    raftkv-urls      peer URLs of the caller         a member that does not know the caller yet can still respond to it
    raftkv-protocol  version of this protocol        other versions are rejected
    raftkv-release   the caller's release            see `too_old`. Up to 0.7.0 only a probe tells it
    raftkv-bulk      only on the bulk connection     probes report when bytes last arrived on it

A Raft message on a stream is preceded by its CRC-32C: TCP's own checksum is weak, and a corrupt entry in the log could
not be repaired.
"""

from __future__ import annotations

import hmac
import re
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import google_crc32c
from google.protobuf.message import DecodeError

from raftkv.raft.codec.message import decode_message, message_parts
from raftkv.raft.codec.records import WireError
from raftkv.rpc.codes import Code, RpcError
from raftkv.version import OLDEST_PEER, RAFTKV_VERSION

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.raft.types import Message
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.service import Call

Request = TypeVar("Request")

PROTOCOL_VERSION: Final = "1"
SERVICE: Final = "raftkvpb.Peer"

MESSAGES: Final = b"/raftkvpb.Peer/Messages"
VOUCH: Final = b"/raftkvpb.Peer/Vouch"
PROBE: Final = b"/raftkvpb.Peer/Probe"
MEMBERS: Final = b"/raftkvpb.Peer/Members"
REPLACE: Final = b"/raftkvpb.Peer/Replace"
FORWARD: Final = b"/raftkvpb.Peer/Forward"
OPEN_COPY: Final = b"/raftkvpb.Peer/OpenCopy"
READ_COPY: Final = b"/raftkvpb.Peer/ReadCopy"
CLOSE_COPY: Final = b"/raftkvpb.Peer/CloseCopy"
STATE_HASHES: Final = b"/raftkvpb.Peer/StateHashes"
BALLOT: Final = b"/raftkvpb.Peer/Ballot"
HASH_CONTENT: Final = b"/raftkvpb.Peer/HashContent"
DIVERGED: Final = b"/raftkvpb.Peer/Diverged"
SALVAGE: Final = b"/raftkvpb.Peer/Salvage"
INSPECT: Final = b"/raftkvpb.Peer/Inspect"
SHARE_EVENTS: Final = b"/raftkvpb.Peer/ShareEvents"

KEY_CLUSTER: Final = "raftkv-cluster"
KEY_FROM: Final = "raftkv-from"
KEY_TO: Final = "raftkv-to"
KEY_KEY: Final = "raftkv-key"
KEY_DATA: Final = "raftkv-data"
KEY_URLS: Final = "raftkv-urls"
KEY_PROTOCOL: Final = "raftkv-protocol"
KEY_RELEASE: Final = "raftkv-release"
KEY_BULK: Final = "raftkv-bulk"

TEXT_OTHER_CLUSTER: Final = "cluster ID mismatch"
TEXT_REMOVED: Final = "the member has been permanently removed from the cluster"
TEXT_OTHER_DATA: Final = "the member has joined before with another data directory"
TEXT_WRONG_MEMBER: Final = "another member listens on this peer URL"
TEXT_PROTOCOL: Final = "incompatible peer protocol"
"""Also for a release that is too old, which logs a rejection only if it knows the whole text."""
TEXT_UNPROVEN: Final = "the caller has not shown that it is a member"
TEXT_NOT_LEADER: Final = "not the leader"
TEXT_NO_DATA: Final = "this member has no data yet"

CHECK_PEER_URL: Final = (
    "Its peers must reach this member at the peer URL in `raftkv member list`, which `raftkv member update` changes. "
    "If two processes have the same name, stop one. Otherwise check DNS, firewalls and --listen-peer-urls"
)
"""What to do after TEXT_UNPROVEN."""

HOW_TO_UPGRADE: Final = (
    "Upgrade in steps, all members to one release before the next; or stop all members, and start them with this "
    "release. A single member that was left behind only needs this release"
)

LOG_OTHER_CLUSTER: Final = "request sent was ignored due to cluster ID mismatch"
"""etcd's message. Launchers look for it, at the level error."""

REPAIR_NOTICE_INTERVAL_S: Final = 2.0
REPAIR_NOTICE_VALID_S: Final = 10.0
"""A member that is repairing its data tells its peers at that interval. After this long without a notice it is down."""

HANDSHAKE: Final = Struct(">Q")
"""The only message that a receiver of Raft messages sends back: the id of its data directory."""

_CRC: Final = Struct(">I")


class Identity(NamedTuple):
    """This member's identity, sent as metadata with every call."""

    cluster_id: int
    member_id: int
    data_id: int
    """Random, generated with the data directory; 0 if an early version created it."""
    secret: bytes = b""
    """No other process knows it. Empty for calls that need no key."""

    def metadata(self, to: int, urls: Sequence[str] = ()) -> Metadata:
        """`urls`: where the caller listens for other members, if it does."""
        return (
            (KEY_CLUSTER, f"{self.cluster_id:x}"),
            (KEY_FROM, f"{self.member_id:x}"),
            (KEY_TO, f"{to:x}"),
            (KEY_KEY, key_for(self.secret, self.member_id, to) if self.secret else ""),
            (KEY_DATA, f"{self.data_id:x}"),
            (KEY_URLS, ",".join(urls)),
            (KEY_PROTOCOL, PROTOCOL_VERSION),
            (KEY_RELEASE, RAFTKV_VERSION),
        )


def too_old(release: str) -> str:
    """Why this member does not run beside a peer of that release. Empty if it does."""
    if _minor(release) >= _minor(OLDEST_PEER):
        return ""
    return f"it runs raftkv {release}, and this release needs {OLDEST_PEER} or later on all members"


def _minor(release: str) -> list[int]:
    """Patches do not count. Early builds have versions such as 0.1.0.dev5."""
    return [int(each) for each in re.findall(r"[0-9]{1,9}", release)[:2]]


def key_for(secret: bytes, caller: int, callee: int) -> str:
    """It differs for each callee, so that none can pose as the caller to another."""
    return hmac.new(secret, f"{caller:x} {callee:x}".encode(), "sha256").hexdigest()


def caller_of(call: Call) -> int:
    """The member id that the caller claims, or 0."""
    return _id_in(call, KEY_FROM)


def callee_of(call: Call) -> int:
    return _id_in(call, KEY_TO)


def data_id_of(call: Call) -> int:
    return _id_in(call, KEY_DATA)


def _id_in(call: Call, key: str) -> int:
    try:
        return int(call.metadata(key) or "0", 16) & ((1 << 64) - 1)
    except ValueError:
        return 0


def caller_urls(call: Call) -> list[str]:
    """The peer URLs that the caller advertises."""
    return [each for each in (call.metadata(KEY_URLS) or "").split(",") if each]


def parsed(call: Call, parse: Callable[[bytes], Request], message: bytes) -> Request | None:
    """None if the request is malformed. The call has then failed."""
    try:
        return parse(message)
    except DecodeError as error:
        call.fail(Code.INVALID_ARGUMENT, f"malformed peer request: {error}")
        return None


_REJECTIONS: Final = (
    TEXT_UNPROVEN,
    TEXT_OTHER_CLUSTER,
    TEXT_REMOVED,
    TEXT_OTHER_DATA,
    TEXT_WRONG_MEMBER,
    TEXT_PROTOCOL,
)


def rejection_in(failure: RpcError) -> str:
    """The text with which a peer has rejected this member, without its details. Empty for any other failure."""
    reason = failure.text.partition(": ")[0]
    return reason if failure.code is Code.FAILED_PRECONDITION and reason in _REJECTIONS else ""


def seal(message: Message) -> bytes:
    """A Raft message as it is sent: CRC-32C, 4 bytes big endian, then its bytes."""
    body = b"".join(message_parts(message))
    return _CRC.pack(google_crc32c.value(body)) + body


def unseal(data: bytes) -> Message:
    """Inverse of `seal`. Raises WireError for corrupt bytes."""
    body = data[_CRC.size :]
    if len(data) < _CRC.size or google_crc32c.value(body) != _CRC.unpack_from(data)[0]:
        raise WireError(f"checksum mismatch in a message of {len(data)} bytes")
    return decode_message(body)
