"""Which callers are accepted on the peer URLs, and that malformed or forged messages change nothing."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb import peer_pb2
from raftkv.raft.codec.records import WireError
from raftkv.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import build_routes
from raftkv.server.transport import protocol as p
from raftkv.server.transport.protocol import Identity, seal, unseal
from raftkv.server.transport.transfers import MAX_MEMBERS
from raftkv.state.membership.members import Member
from raftkv.version import RAFTKV_VERSION
from tests.support.fakes import FakeCall
from tests.unit.server.peers_support import (
    CLUSTER,
    GONE,
    ME,
    MY_DATA,
    PEER,
    PEERS,
    SECRET,
    UNKNOWN,
    FakeHost,
    digests,
    no_inspection,
    peer_service,
)


class FakeSnapshots:
    """Records each request and its caller."""

    def __init__(self) -> None:
        self.requests: list[tuple[Any, ...]] = []

    def open(self, call: FakeCall, reader: int, request: peer_pb2.OpenCopyRequest) -> None:
        self._note(call, "open", reader, request.min_index)

    def read(self, call: FakeCall, request: peer_pb2.ReadCopyRequest) -> None:
        self._note(call, "read", request.copy_id)

    def close(self, call: FakeCall, request: peer_pb2.CloseCopyRequest) -> None:
        self._note(call, "close", request.copy_id)

    def _note(self, call: FakeCall, *requests: Any) -> None:
        self.requests.append(requests)
        call.reply(b"")


class Harness:
    def __init__(self) -> None:
        self.host = FakeHost()
        self.snapshots = FakeSnapshots()
        host, snapshots = self.host, self.snapshots
        self.service = peer_service(host, snapshots)
        self.routes = build_routes((self.service.service(no_inspection),))

    def call(self, path: bytes, message: bytes = b"", metadata: Any = None) -> FakeCall:
        """A unary call, by default from a valid member."""
        call: Any = FakeCall(**dict(PEERS.metadata(ME) if metadata is None else metadata))
        self.routes[path].handler(call, message)
        result: FakeCall = call
        return result

    def stream(self, identity: Identity = PEERS, metadata: Any = None) -> tuple[FakeCall, Any]:
        call: Any = FakeCall(**dict(identity.metadata(ME) if metadata is None else metadata))
        receiver = self.routes[p.MESSAGES].handler(call)
        return call, receiver


@pytest.fixture
def harness() -> Harness:
    return Harness()


def message(kind: MessageType = MessageType.HEARTBEAT, sender: int = PEER, term: int = 4, **fields: Any) -> Message:
    if kind is MessageType.SNAP:
        fields["snapshot"] = Snapshot(5, 3, ConfState(voters=(ME, PEER)))
    return Message(kind, ME, sender=sender, term=term, **fields)


# --- the caller's identity --------------------------------------------------------------------------------------------


def changed(**changes: str | None) -> dict[str, str | bytes | None]:
    """The metadata of a valid member, with these changes. None removes a key."""
    fields: dict[str, str | bytes | None] = {**dict(PEERS.metadata(ME)), **changes}
    return {key: value for key, value in fields.items() if value is not None}


REJECTED = [
    ({"raftkv-cluster": "c2"}, p.TEXT_OTHER_CLUSTER),
    ({"raftkv-cluster": None}, p.TEXT_OTHER_CLUSTER),
    ({"raftkv-cluster": "0c1"}, p.TEXT_OTHER_CLUSTER),
    ({"raftkv-protocol": "2"}, p.TEXT_PROTOCOL),
    ({"raftkv-protocol": None}, p.TEXT_PROTOCOL),
    ({"raftkv-release": "0.6.9"}, p.TEXT_PROTOCOL),
    ({"raftkv-to": "b"}, p.TEXT_WRONG_MEMBER),
    ({"raftkv-to": None}, p.TEXT_WRONG_MEMBER),
    ({"raftkv-from": "d"}, p.TEXT_REMOVED),
    ({"raftkv-data": "223"}, p.TEXT_OTHER_DATA),
    # With several reasons, the most fundamental one is reported.
    ({"raftkv-protocol": "2", "raftkv-cluster": "c2"}, p.TEXT_PROTOCOL),
    ({"raftkv-cluster": "c2", "raftkv-to": "b", "raftkv-from": "d"}, p.TEXT_OTHER_CLUSTER),
]


@pytest.mark.parametrize(("changes", "text"), REJECTED)
def test_caller_with_wrong_identity_is_rejected(harness: Harness, changes: dict[str, str | None], text: str) -> None:
    """H-71, H-72, CL-34, RF-72, RF-64."""
    metadata = changed(**changes)
    others = (p.MESSAGES, p.MEMBERS, p.VOUCH)
    calls = [harness.call(path, b"", metadata) for path in harness.routes if path not in others]
    call, receiver = harness.stream(metadata=metadata)
    for each in (*calls, call):
        assert each.status == (Code.FAILED_PRECONDITION, text)
        assert (each.replies, each.sent) == ([], [])
    receiver.on_closed()
    assert (harness.host.messages, harness.host.forwarded, harness.host.diverged, harness.snapshots.requests) == (
        [],
        [],
        [],
        [],
    )
    assert len(calls) == 12


@pytest.mark.parametrize(
    "metadata",
    [
        changed(),
        changed(**{"raftkv-data": "0"}),
        changed(**{"raftkv-data": None}),
        changed(**{"raftkv-data": "not hex"}),
        Identity(CLUSTER, UNKNOWN, 0x333, SECRET).metadata(ME),
    ],
    ids=["member", "old version", "no data id", "nonsense", "not known here yet"],
)
def test_caller_with_acceptable_identity_is_admitted(harness: Harness, metadata: Any) -> None:
    """RF-72. Only a data ID known to differ is rejected, and a member may be known elsewhere before it is known here
    (thesis §4.1)."""
    assert harness.call(p.PROBE, b"", metadata).status == (Code.OK, "")
    call, _ = harness.stream(metadata=metadata)
    assert call.status is None


def test_connected_peer_is_rejected_when_other_data_id_is_published(harness: Harness) -> None:
    """RF-72: it connected before its first data directory was known here."""
    harness.host.members[PEER] = Member(PEER, ("http://b:1",))
    replaced, _ = harness.stream(PEERS._replace(data_id=0x999))
    intact, _ = harness.stream()
    harness.service.check_streams()
    assert (replaced.status, intact.status) == (None, None)
    harness.host.members[PEER] = Member(PEER, ("http://b:1",), "b", data_id=PEERS.data_id)
    harness.service.check_streams()
    assert (replaced.status, intact.status) == ((Code.FAILED_PRECONDITION, p.TEXT_OTHER_DATA), None)


def test_member_is_heard_only_while_its_own_stream_receives(harness: Harness) -> None:
    call, _ = harness.stream()
    call.last_received_at = 10.0
    assert harness.service.has_heard_since(PEER, 9.0)
    assert not harness.service.has_heard_since(PEER, 11.0)
    assert not harness.service.has_heard_since(UNKNOWN, 9.0)


def test_members_call_needs_no_identity(harness: Harness) -> None:
    """F-72: a member that joins does not know the cluster's id yet."""
    response = harness.call(p.MEMBERS, b"", ())
    known = peer_pb2.MembersResponse.FromString(response.replies[0])
    assert (known.cluster_id, list(known.removed)) == (CLUSTER, [GONE])


def test_a_repair_notice_holds_until_it_expires_or_the_member_connects(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def notify(member_id: int) -> bool:
        assert harness.call(p.MEMBERS, peer_pb2.MembersRequest(repairing=member_id).SerializeToString(), ()).replies
        return harness.service.is_repairing(member_id)

    assert (notify(UNKNOWN), notify(PEER)) == (False, True)
    harness.stream()
    assert not harness.service.is_repairing(PEER)
    monkeypatch.setattr(p, "REPAIR_NOTICE_VALID_S", 0)
    assert not notify(PEER)


def test_requests_reach_their_handlers(harness: Harness) -> None:
    forward = peer_pb2.ForwardRequest(method=peer_pb2.ForwardRequest.PROMOTE, body=b"b")
    hashes = peer_pb2.StateHashesRequest(first=3, last=5)
    requests = [
        (p.FORWARD, forward),
        (p.STATE_HASHES, hashes),
        (p.DIVERGED, peer_pb2.DivergedRequest(member_id=ME, index=9)),
        (p.OPEN_COPY, peer_pb2.OpenCopyRequest(min_index=7)),
        (p.READ_COPY, peer_pb2.ReadCopyRequest(copy_id=8)),
        (p.CLOSE_COPY, peer_pb2.CloseCopyRequest(copy_id=8)),
    ]
    calls = [harness.call(path, request.SerializeToString()) for path, request in requests]
    assert [each.status for each in calls] == [(Code.OK, "")] * len(requests)
    assert harness.host.forwarded == [forward]
    assert harness.host.diverged == [(PEER, ME, 9)]
    assert harness.snapshots.requests == [("open", PEER, 7), ("read", 8), ("close", 8)]
    assert list(peer_pb2.StateHashesResponse.FromString(calls[1].replies[0]).hashes) == [3, 4, 5]


def test_malformed_request_is_rejected(harness: Harness) -> None:
    for path in (
        p.FORWARD,
        p.OPEN_COPY,
        p.READ_COPY,
        p.CLOSE_COPY,
        p.STATE_HASHES,
        p.BALLOT,
        p.HASH_CONTENT,
        p.DIVERGED,
        p.PROBE,
        p.MEMBERS,
        p.VOUCH,
    ):
        call = harness.call(path, b"\xff\xff\xff")
        assert call.status is not None
        assert call.status[0] is Code.INVALID_ARGUMENT
    assert (harness.host.forwarded, harness.host.diverged, harness.snapshots.requests) == ([], [], [])


# --- streams of messages ----------------------------------------------------------------------------------------------


def test_stream_starts_with_handshake_carrying_data_id(harness: Harness) -> None:
    """RF-72. So the sender can also detect a member that has lost its data."""
    call, receiver = harness.stream()
    assert call.sent == [p.HANDSHAKE.pack(MY_DATA)]
    sent = [message(), message(MessageType.APP, entries=[Entry(4, 1, data=b"x")])]
    for each in sent:
        receiver.on_message(seal(each))
    assert harness.host.messages == sent
    assert harness.service.received_from == {PEER: sum(len(seal(each)) for each in sent)}
    assert call.status is None


def test_probe_reports_only_the_progress_of_the_callers_bulk_stream(harness: Harness) -> None:
    def reported() -> float:
        response = peer_pb2.ProbeResponse.FromString(harness.call(p.PROBE).replies[0])
        assert response.HasField("bulk_received_s")
        return response.bulk_received_s

    def open_stream(identity: Identity, received_s: float, *more: tuple[str, str]) -> None:
        call: Any = harness.stream(metadata=(*identity.metadata(ME), *more))[0]
        call.last_received_at = received_s

    open_stream(PEERS, 9.0)
    open_stream(Identity(CLUSTER, UNKNOWN, 0, SECRET), 8.0, (p.KEY_BULK, "1"))
    assert reported() == 0
    open_stream(PEERS, 7.0, (p.KEY_BULK, "1"))
    assert (reported(), harness.host.connected) == (7.0, [PEER])


def test_message_with_forged_sender_closes_stream(harness: Harness) -> None:
    """A vote counts for the sender that it names."""
    call, receiver = harness.stream()
    receiver.on_message(seal(message(MessageType.VOTE_RESP, sender=UNKNOWN)))
    assert harness.host.messages == []
    assert call.status is not None
    assert call.status[0] is Code.INVALID_ARGUMENT
    assert f"{UNKNOWN:x}" in call.status[1]


def test_invalid_message_closes_stream(harness: Harness) -> None:
    call, receiver = harness.stream()
    receiver.on_message(seal(message(term=FakeHost.BAD_TERM)))
    assert call.status == (Code.INVALID_ARGUMENT, "nonsense")


FROM_ANYBODY = {
    MessageType.APP,
    MessageType.HEARTBEAT,
    MessageType.SNAP,
    MessageType.VOTE,
    MessageType.PRE_VOTE,
    MessageType.TIMEOUT_NOW,
}


@pytest.mark.parametrize("kind", MessageType, ids=lambda kind: kind.name)
def test_unknown_members_may_only_send_leader_and_candidate_messages(harness: Harness, kind: MessageType) -> None:
    """Thesis §4.1: the leader of a new configuration may be unknown here."""
    call, receiver = harness.stream(Identity(CLUSTER, UNKNOWN, 0x333, SECRET))
    receiver.on_message(seal(message(kind, sender=UNKNOWN)))
    assert call.status is None, "dropped, as if the network had lost it"
    assert [each.type for each in harness.host.messages] == [kind] * (kind in FROM_ANYBODY)
    _, receiver = harness.stream()
    receiver.on_message(seal(message(kind)))
    assert harness.host.messages[-1].sender == PEER, "a listed member may send any type"


UNLISTED = Identity(CLUSTER, UNKNOWN, 0x333, SECRET)


def test_unknown_member_is_tracked_until_its_last_stream_closes(harness: Harness) -> None:
    """A new stream may open before the old one is known to be lost."""
    _, first = harness.stream(metadata=UNLISTED.metadata(ME, ("http://e:1", "http://e:2")))
    assert harness.host.unlisted == [(UNKNOWN, ["http://e:1", "http://e:2"])]
    _, second = harness.stream(metadata=UNLISTED.metadata(ME, ("http://e:1",)))
    del harness.host.unlisted[:]
    first.on_closed()
    assert harness.host.unlisted == []
    second.on_closed()
    second.on_closed()
    assert harness.host.unlisted == [(UNKNOWN, None)]


def test_unknown_member_without_urls_is_accepted(harness: Harness) -> None:
    """Early versions send none."""
    without_urls = {key: value for key, value in UNLISTED.metadata(ME) if key != p.KEY_URLS}
    call, receiver = harness.stream(metadata=without_urls)
    receiver.on_message(seal(message(sender=UNKNOWN)))
    assert (call.status, len(harness.host.messages), harness.host.unlisted) == (None, 1, [(UNKNOWN, [])])


def test_known_or_rejected_member_is_not_reported_as_unknown(harness: Harness) -> None:
    harness.stream(metadata=PEERS.metadata(ME, ("http://b:1",)))
    rejections: list[dict[str, Any]] = [{"raftkv-cluster": "c2"}, {"raftkv-from": f"{GONE:x}"}]
    for changes in rejections:
        _, rejected = harness.stream(metadata={**dict(UNLISTED.metadata(ME, ("http://e:1",))), **changes})
        rejected.on_closed()
    harness.call(p.PROBE, b"", UNLISTED.metadata(ME, ("http://e:1",)))
    assert (harness.host.unlisted, harness.host.connected) == ([], [PEER])


SEALED = seal(message(MessageType.APP, index=3, log_term=2, entries=[Entry(4, 4, data=b"some data"), Entry(4, 5)]))


@given(st.integers(0, len(SEALED) - 1), st.integers(1, 255))
def test_corrupted_message_closes_stream(at: int, flipped: int) -> None:
    """TCP's checksum misses one error in 65,536, and a corrupt append cannot be undone."""
    corrupt = SEALED[:at] + bytes((SEALED[at] ^ flipped,)) + SEALED[at + 1 :]
    assert_closes_stream(corrupt)


@given(st.integers(0, len(SEALED) - 1))
def test_truncated_message_closes_stream(length: int) -> None:
    assert_closes_stream(SEALED[:length])


@given(st.binary(max_size=300))
def test_random_bytes_close_stream(data: bytes) -> None:
    assert_closes_stream(data)


def assert_closes_stream(data: bytes) -> None:
    harness = Harness()
    call, receiver = harness.stream()
    receiver.on_message(data)
    assert call.status is not None
    assert call.status[0] is Code.INVALID_ARGUMENT
    assert harness.host.messages == []
    with pytest.raises(WireError):
        unseal(data)


def test_garbage_with_valid_checksum_closes_stream() -> None:
    import google_crc32c

    body = b"\x00not a message"
    assert_closes_stream(google_crc32c.value(body).to_bytes(4, "big") + body)


def test_removed_member_may_still_forward_proposals(harness: Harness) -> None:
    """They come from members that do not know yet that it is no longer the leader."""
    call, receiver = harness.stream()
    harness.host.members.gone.add(harness.host.members.pop(PEER).id)
    for kind in (MessageType.APP_RESP, MessageType.PROP):
        receiver.on_message(seal(message(kind)))
    assert call.status is None
    assert [each.type for each in harness.host.messages] == [MessageType.PROP]


def test_streams_of_removed_member_are_closed(harness: Harness) -> None:
    """RF-64."""
    (its, _), (others, _), (again, _) = (
        harness.stream(),
        harness.stream(Identity(CLUSTER, UNKNOWN, 0, SECRET)),
        harness.stream(),
    )
    harness.service.drop(PEER)
    assert its.status == again.status == (Code.FAILED_PRECONDITION, p.TEXT_REMOVED)
    assert others.status is None


def test_counters_are_freed_for_removed_members(harness: Harness) -> None:
    """Each replaced machine brings a new member ID."""
    for member_id in range(1000, 1000 + MAX_MEMBERS + 1):
        harness.host.callers.digests.update(digests(ME, member_id))
        _, receiver = harness.stream(Identity(CLUSTER, member_id, 0, SECRET))
        receiver.on_message(seal(message(sender=member_id)))
        assert member_id in harness.service.received_from
        harness.service.drop(member_id)
    assert list(harness.host.callers.digests) == [PEER, UNKNOWN]


def test_stopping_closes_only_open_streams(harness: Harness) -> None:
    (first, gone), (second, _) = harness.stream(), harness.stream()
    gone.on_half_close()
    gone.on_closed()
    harness.service.end_streams()
    assert first.status == (Code.OK, "")
    assert second.status == (Code.UNAVAILABLE, "this member is stopping")


# --- rejections and framing -------------------------------------------------------------------------------------------


def test_releases_are_compared_by_number_without_their_patch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(p, "OLDEST_PEER", "0.9.1")
    assert all(map(p.too_old, ("0.8.7", "0.1.0.dev5+gf3c2af7", "0.0.0", "", "unknown")))
    assert not any(map(p.too_old, ("0.9.0", "0.10.0", "1.0.0rc1")))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (p.TEXT_OTHER_CLUSTER, p.TEXT_OTHER_CLUSTER),
        (p.TEXT_REMOVED, p.TEXT_REMOVED),
        (p.TEXT_OTHER_DATA, p.TEXT_OTHER_DATA),
        (f"{p.TEXT_UNPROVEN}: the reason", p.TEXT_UNPROVEN),
        (p.TEXT_WRONG_MEMBER, p.TEXT_WRONG_MEMBER),
        (p.TEXT_PROTOCOL, p.TEXT_PROTOCOL),
        (p.TEXT_NOT_LEADER, ""),
    ],
)
def test_rejection_is_derived_from_text(text: str, reason: str) -> None:
    assert p.rejection_in(RpcError(Code.FAILED_PRECONDITION, text)) == reason
    assert not p.rejection_in(RpcError(Code.UNAVAILABLE, text)), "the status code must match too"


@given(
    st.builds(
        message,
        kind=st.sampled_from([kind for kind in MessageType if kind is not MessageType.SNAP]),
        sender=st.integers(0, 2**64 - 1),
        term=st.integers(0, 2**64 - 1),
        context=st.binary(max_size=40),
        reject=st.booleans(),
        state_index=st.integers(0, 2**64 - 1),
        state_hash=st.integers(0, 2**64 - 1),
    )
)
def test_sealed_message_round_trips(sent: Message) -> None:
    assert unseal(seal(sent)) == sent


def test_identity_metadata_format() -> None:
    expected: dict[str, Any] = {
        "raftkv-cluster": "f" * 16,
        "raftkv-from": "a",
        "raftkv-to": "b",
        "raftkv-key": "",
        "raftkv-data": "0",
        "raftkv-urls": "http://a:1,http://b:2",
        "raftkv-protocol": "1",
        "raftkv-release": RAFTKV_VERSION,
    }
    me = Identity(2**64 - 1, 10, 0)
    assert dict(me.metadata(11, ("http://a:1", "http://b:2"))) == expected
    assert dict(me.metadata(11)) == {**expected, "raftkv-urls": ""}
