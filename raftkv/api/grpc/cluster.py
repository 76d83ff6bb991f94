"""etcdserverpb.Cluster: the list of members, and changes to it.

`server.cluster` decides whether the cluster can accept a change. The member list in a response is the one that resulted
from applying the change.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from raftkv.api.errors import BAD_URLS, Status, reject, status_of
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response, Result

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call

MAX_PEER_URLS = 256


class Cluster:
    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._node = context.node

    def handlers(self) -> Handlers:
        return {
            "etcdserverpb.Cluster/MemberList": self.member_list,
            "etcdserverpb.Cluster/MemberAdd": self.member_add,
            "etcdserverpb.Cluster/MemberRemove": self.member_remove,
            "etcdserverpb.Cluster/MemberUpdate": self.member_update,
            "etcdserverpb.Cluster/MemberPromote": self.member_promote,
        }

    def member_list(self, call: Call, request: rpc_pb2.MemberListRequest, _message: bytes) -> None:
        authorise = self._context.authorise_up_to_date if request.linearizable else self._context.authorise
        authorise(call, self._context.auth.check_identity, self._reply_list, call)

    def _reply_list(self, call: Call) -> None:
        response = rpc_pb2.MemberListResponse(members=[each.to_message() for each in self._node.members])
        call.reply(self._context.header_without_revision() + response.SerializeToString())

    def member_add(self, call: Call, request: rpc_pb2.MemberAddRequest, _message: bytes) -> None:
        self._node.reconfiguration.add(_stripped(request.peerURLs), request.isLearner, self._finish, call)

    def member_remove(self, call: Call, request: rpc_pb2.MemberRemoveRequest, _message: bytes) -> None:
        self._node.reconfiguration.remove(request.ID, self._finish, call)

    def member_update(self, call: Call, request: rpc_pb2.MemberUpdateRequest, _message: bytes) -> None:
        request.peerURLs[:] = _stripped(request.peerURLs)
        self._context.propose(call, Kind.MEMBER_UPDATE, request.SerializeToString(), self._finish)

    def member_promote(self, call: Call, _request: rpc_pb2.MemberPromoteRequest, message: bytes) -> None:
        method = peer_pb2.ForwardRequest.PROMOTE
        self._node.leader_calls.call(method, message, self._finish_promotion, call, deadline_s=call.deadline)

    def _finish(self, call: Call, result: Result) -> None:
        if isinstance(result, Response):
            call.reply(self._context.header_without_revision() + result.body)
        else:
            reject(call, status_of(result))

    def _finish_promotion(self, call: Call, result: bytes | Exception) -> None:
        self._finish(call, result if isinstance(result, Exception) else Response(0, result))


def check_peer_urls(request: rpc_pb2.MemberAddRequest | rpc_pb2.MemberUpdateRequest) -> Status | None:
    """A member needs one to MAX_PEER_URLS peer URLs, each with scheme, host and port only."""
    return None if are_peer_urls(request.peerURLs) else BAD_URLS


def are_peer_urls(urls: Sequence[str]) -> bool:
    return 0 < len(urls) <= MAX_PEER_URLS and all(map(_is_peer_url, _stripped(urls)))


def _stripped(urls: Iterable[str]) -> list[str]:
    """As in etcd, whitespace around a URL is ignored."""
    return [url.strip() for url in urls]


def _is_peer_url(url: str) -> bool:
    if not url.isprintable():
        return False  # `urlsplit` would drop line breaks
    try:
        parts = urlsplit(url)
        if parts.scheme in ("unix", "unixs"):
            return bool(parts.netloc or parts.path)
        return (
            parts.scheme in ("http", "https")
            and parts.port is not None
            and bool(parts.hostname)
            and " " not in parts.netloc
            and not (parts.path or parts.query or parts.fragment)
        )
    except ValueError:
        return False
