"""The Cluster service: URL validation and responses (contract section 5)."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.grpc.cluster import Cluster, are_peer_urls
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.batch import Kind
from raftkv.state.membership.members import Member
from tests.support.fakes import FakeCall
from tests.unit.api.support import CLUSTER_ID, MEMBER_ID, TERM, FakeNode, Served, raw


class Harness:
    """The service on a member that knows two members. Requests to the node are recorded, with their callbacks."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        txn = node.backend.begin_write()
        for each in (Member(9, ("http://z:1", "http://a:1"), "nine", ("http://c:1",)), Member(3, ("http://b:1",))):
            node.members.add(txn, each)
        self.requests: list[Any] = []
        changes = {name: self._note(name) for name in ("add", "remove")}
        node.reconfiguration = SimpleNamespace(**changes)
        node.leader_calls = SimpleNamespace(call=self._note("leader"))
        cluster = Cluster(node.context())
        self.service = Served(node, cluster)

    def _note(self, name: str) -> Any:
        return lambda *args, **_: self.requests.append((name, *args))

    def call(self, method: str, request: Any, **metadata: str) -> FakeCall:
        call: Any = FakeCall(None, **metadata)
        getattr(self.service, method)(call, request if isinstance(request, bytes) else raw(request))
        return call

    def respond(self, result: Any) -> None:
        """Complete the latest request."""
        _, *_, finish, call = self.requests[-1]
        finish(call, result)


@pytest.fixture
def harness(fake_node: FakeNode) -> Harness:
    return Harness(fake_node)


# --- peer URLs --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("urls", "good"),
    [
        ([], False),
        (["http://10.0.0.1:2380"], True),
        (["https://host.example:1"], True),
        (["http://[::1]:2380"], True),
        (["http://a:1", "http://b:2"], True),
        (["unix://host:1"], True),
        (["unix:///var/run/peer.sock"], True),
        (["unixs://host:1"], True),
        (["http://a:1", ""], False),
        (["http://a:1", "http://b"], False),
        ([""], False),
        (["a:1"], False),
        (["10.0.0.1:2380"], False),
        (["tcp://a:1"], False),
        (["ftp://a:1"], False),
        (["http://a"], False),
        (["http://:2380"], False),
        (["http://"], False),
        (["http://a:1/"], False),
        (["http://a:1/path"], False),
        (["http://a:1?q"], False),
        (["http://a:1#f"], False),
        (["http://a:port"], False),
        (["http://a:65536"], False),
        (["http://[::1:2380"], False),
        (["unix://"], False),
        (["foo bar"], False),
        ([" http://a:1\n"], True),
        (["http://a:1\n2"], False),
        (["http://a b:1"], False),
    ],
)
def test_peer_url_validation(urls: list[str], good: bool) -> None:
    """CL-20: at least one, of these schemes, with host and port and nothing more."""
    assert are_peer_urls(urls) is good


def test_whitespace_around_a_url_is_ignored(harness: Harness) -> None:
    """As in etcd. It comes from lists such as `--peer-urls="http://n:1, http://m:1"`."""
    urls = ["http://n:1", " http://m:1\n"]
    harness.call("member_add", rpc_pb2.MemberAddRequest(peerURLs=urls))
    assert list(harness.requests[0][1]) == ["http://n:1", "http://m:1"]
    assert harness.call("member_update", rpc_pb2.MemberUpdateRequest(ID=9, peerURLs=urls)).replies
    assert harness.node.members.get(9).peer_urls == ("http://m:1", "http://n:1")


# --- the list ---------------------------------------------------------------------------------------------------------


def test_members_are_listed_in_order_of_their_ids(harness: Harness) -> None:
    """CL-01, CL-03, G-15: without a revision; internal fields are omitted."""
    harness.node.apply((Kind.PUT, raw(rpc_pb2.PutRequest(key=b"k"))))
    call = harness.call("member_list", rpc_pb2.MemberListRequest())
    response = rpc_pb2.MemberListResponse.FromString(call.replies[0])
    assert response.header == rpc_pb2.ResponseHeader(cluster_id=CLUSTER_ID, member_id=MEMBER_ID, raft_term=TERM)
    assert list(response.members) == [
        rpc_pb2.Member(ID=3, peerURLs=["http://b:1"]),
        rpc_pb2.Member(ID=9, name="nine", peerURLs=["http://a:1", "http://z:1"], clientURLs=["http://c:1"]),
    ]


def test_only_a_linearizable_list_needs_a_quorum(harness: Harness) -> None:
    """CL-10."""
    harness.node.read_error = RequestTimedOut()
    call = harness.call("member_list", rpc_pb2.MemberListRequest(linearizable=True))
    assert call.failure == (Code.UNAVAILABLE, "etcdserver: request timed out")
    assert len(harness.call("member_list", rpc_pb2.MemberListRequest()).replies) == 1
    harness.node.read_error = None
    assert len(harness.call("member_list", rpc_pb2.MemberListRequest(linearizable=True)).replies) == 1


# --- changes ----------------------------------------------------------------------------------------------------------


def test_promotion_is_forwarded_to_the_leader(harness: Harness) -> None:
    """CL-44: this member adds its own header to the leader's response."""
    request = raw(rpc_pb2.MemberPromoteRequest(ID=9))
    call = harness.call("member_promote", request)
    assert harness.requests[0][:3] == ("leader", peer_pb2.ForwardRequest.PROMOTE, request)
    harness.respond(raw(rpc_pb2.MemberPromoteResponse(members=[rpc_pb2.Member(ID=9)])))
    response = rpc_pb2.MemberPromoteResponse.FromString(call.replies[0])
    assert (response.header.member_id, response.header.revision, [each.ID for each in response.members]) == (
        MEMBER_ID,
        0,
        [9],
    )


def test_member_update_is_replicated(harness: Harness) -> None:
    """CL-40, CL-07."""
    request = raw(rpc_pb2.MemberUpdateRequest(ID=3, peerURLs=["http://new:1"]))
    call = harness.call("member_update", request)
    assert harness.node.proposed == [(Kind.MEMBER_UPDATE, request)]
    response = rpc_pb2.MemberUpdateResponse.FromString(call.replies[0])
    assert response.header.revision == 0
    assert {each.ID: list(each.peerURLs) for each in response.members}[3] == ["http://new:1"]
    taken = rpc_pb2.MemberUpdateRequest(ID=3, peerURLs=["http://z:1"])
    assert harness.call("member_update", taken).failure == (9, "etcdserver: Peer URLs already exists")
