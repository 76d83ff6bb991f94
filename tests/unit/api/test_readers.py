"""W-25: a stream ends before it delivers what its user may no longer read, and for no other reason."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.admission import Admission
from raftkv.api.concurrency.election import Election
from raftkv.api.concurrency.local_client import LocalClient
from raftkv.api.concurrency.lock_queue import Claims
from raftkv.api.forwarded_call import ObservedCall
from raftkv.api.grpc.watch import WATCHERS_PER_STEP
from raftkv.api.inspect.keys import Keys
from raftkv.api.rate_limits import RateLimiter
from raftkv.pb import election_pb2, inspect_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.state.apply.batch import Kind, encode_as_user
from raftkv.state.apply.results import Response
from raftkv.state.auth.identity import Identity
from raftkv.state.auth.store import AuthStore
from tests.support.fakes import FakeCall, FakeLoop
from tests.unit.api.auth_support import BOTH, DENIED, EMPTY, OLD, READ, WRITE, Guarded
from tests.unit.api.support import FakeNode, raw
from tests.unit.state.apply import auth_requests as change
from tests.unit.state.apply.support import Request, delete, put

DENIED_REASON = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
GO_CLIENT = {"client-api-version": "3.7"}
NEW_HASH = "bmV3"

REPLACED = [
    change.delete_user("alice"),
    (Kind.USER_ADD, raw(rpc_pb2.AuthUserAddRequest(name="alice", hashedPassword=NEW_HASH))),
    change.grant_role("alice", "r"),
]
NEW_PASSWORD = (
    Kind.USER_CHANGE_PASSWORD,
    raw(rpc_pb2.AuthUserChangePasswordRequest(name="alice", hashedPassword=NEW_HASH)),
)
REVOCATIONS: dict[str, list[Request]] = {
    "user deleted": [change.delete_user("alice")],
    "user replaced": REPLACED,
    "role revoked": [change.revoke_role("alice", "r")],
    "role deleted": [change.delete_role("r")],
    "permission revoked": [change.forbid("r", b"a", b"c")],
    "permission only to write": [change.allow("r", WRITE, b"a", b"c")],
    "permission narrowed": [change.allow("r", READ, b"a", b"a/2"), change.forbid("r", b"a", b"c")],
}
HARMLESS: dict[str, list[Request]] = {
    "new password": [NEW_PASSWORD],
    "other user deleted": [change.delete_user("bob")],
    "other permission revoked": [change.forbid("r", b"b", b"d")],
    "permission replaced": [change.allow("r", BOTH, b"a", b"c")],
    "permission narrowed to the keys": [change.allow("r", READ, b"a/", b"a0"), change.forbid("r", b"a", b"c")],
    "auth disabled": [change.disable()],
}


class Member(Guarded):
    """Also serves Observe, and a Snapshot that sends what the test tells it to."""

    def __init__(self, node: FakeNode) -> None:
        super().__init__(node)
        self.loop: Any = FakeLoop()
        local = LocalClient()
        node.loop = self.loop
        election = Election(self.context, Claims(node, local))
        self.exports: list[Any] = []
        handlers = {**election.handlers(), "etcdserverpb.Maintenance/Snapshot": self._export}
        self.routes = {**self.routes, **Admission(self.context, handlers).routes()}
        local.bind(self.routes)

    def _export(self, call: Any) -> Any:
        self.exports.append(call)
        return SimpleNamespace(on_message=lambda _: None, on_closed=lambda: None)

    def apply(self, *requests: Request) -> None:
        """As root, in one entry. Nothing runs afterwards but the delivery to synced watchers."""
        root = Identity("root", 1 << 40)
        results = self.node.apply(*((Kind.AS_USER, encode_as_user(root, *each)) for each in requests))
        assert all(type(each) is Response for each in results), results

    def install(self, *requests: Request) -> None:
        """The auth store learns of these changes only by loading their result, as from a snapshot."""
        auth, handlers = self.node.auth, self.node.applier._handlers
        handlers._auth = other = AuthStore(self.node.backend.tables)
        other.load(self.node.backend.read())
        self.apply(*requests)
        handlers._auth = auth
        auth.load(self.node.backend.read())

    def settle(self) -> None:
        for _ in range(2):
            self.node.catch_up()  # first, as it may run before the streams are checked
            self.node.run_steps()
            self.loop.advance(0)

    def start(self, path: str, request: Any, certificate: str | None = None, **metadata: str) -> Any:
        call: Any = FakeCall(None, **metadata)
        call.tls_common_name = certificate
        call.receiver = self.routes[path.encode()].handler(call)
        call.on_closed = call.receiver.on_closed
        call.receiver.on_message(raw(request))
        return call

    def watch(self, revision: int = 0, **caller: str) -> Any:
        return self.start("/etcdserverpb.Watch/Watch", _create(b"a/", b"a0", revision), **caller)

    def observe(self, **caller: str) -> Any:
        return self.start("/v3electionpb.Election/Observe", election_pb2.LeaderRequest(name=b"a"), **caller)

    def read(self, kind: str, **caller: str) -> Any:
        """Open a stream of this kind on the keys below `a/`."""
        if kind == "observer":
            return self.observe(**caller)
        return self.watch(1 if kind == "unsynced watcher" else 0, **caller)


def _create(key: bytes, range_end: bytes = b"", revision: int = 0) -> rpc_pb2.WatchRequest:
    create = rpc_pb2.WatchCreateRequest(key=key, range_end=range_end, start_revision=revision)
    return rpc_pb2.WatchRequest(create_request=create)


def _has_secret(call: Any) -> bool:
    return b"secret" in b"".join(call.sent)


def _cancelled(call: Any) -> list[tuple[int, str]]:
    responses = map(rpc_pb2.WatchResponse.FromString, call.sent)
    return [(each.watch_id, each.cancel_reason) for each in responses if each.canceled]


@pytest.fixture
def member(fake_node: FakeNode) -> Member:
    return Member(fake_node)


every_kind = pytest.mark.parametrize("kind", ["synced watcher", "unsynced watcher", "observer"])
SECRET = put(b"a/1", b"secret")


@every_kind
@pytest.mark.parametrize("by_snapshot", [False, True])
@pytest.mark.parametrize("name", [*REVOCATIONS, *HARMLESS])
def test_only_a_revocation_ends_a_stream(member: Member, kind: str, name: str, by_snapshot: bool) -> None:
    call, of_root = member.read(kind, token="alice"), member.read(kind, token="root")
    changes = (REVOCATIONS | HARMLESS)[name]
    if by_snapshot:
        member.install(*changes)
        member.apply(SECRET)
    else:
        member.apply(*changes, SECRET)
    assert call.failure is None, "not in the middle of an entry"
    member.settle()
    assert (call.failure, _has_secret(call)) == ((DENIED, False) if name in REVOCATIONS else (None, True))
    assert (of_root.failure, _has_secret(of_root)) == (None, True)
    call.cancel()
    of_root.cancel()
    assert (member.node.hub.statistics().streams, member.context.readers._by_user) == (0, {})


@every_kind
@pytest.mark.parametrize(
    ("certificate", "failure"), [(None, EMPTY), ("", EMPTY), ("nobody", DENIED), ("bob", DENIED), ("alice", None)]
)
def test_enabling_auth_ends_streams_without_permission(
    member: Member, kind: str, certificate: Any, failure: Any
) -> None:
    member.disable_auth()
    call = member.read(kind, certificate=certificate)
    member.apply(change.enable(), SECRET)
    member.settle()
    assert (call.failure, _has_secret(call)) == (failure, failure is None)


def test_watcher_created_while_auth_was_disabled_is_checked(member: Member) -> None:
    member.disable_auth()
    call = member.start("/etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest(), certificate="nobody")
    member.apply(change.enable(), change.disable())
    member.settle()
    call.receiver.on_message(raw(_create(b"a/1")))
    member.apply(change.enable(), SECRET)
    member.settle()
    assert (call.failure, _has_secret(call)) == (DENIED, False)


def test_user_replaced_while_auth_is_disabled_stays_deleted(member: Member) -> None:
    call = member.watch(token="alice")
    member.apply(change.disable(), *REPLACED)
    member.settle()
    assert call.failure is None
    member.apply(change.enable(), SECRET)
    member.settle()
    assert (call.failure, _has_secret(call)) == (DENIED, False)


def test_observer_follows_the_next_leader_without_a_valid_token(member: Member) -> None:
    member.apply(put(b"a/0"), SECRET)
    call = member.observe(token="alice")
    member.tokens.fixed["alice"] = member.tokens._result("expired")
    member.apply(NEW_PASSWORD, delete(b"a/0"))
    member.settle()
    assert (call.failure, _has_secret(call)) == (None, True)


def test_permitted_watchers_of_the_stream_miss_nothing(member: Member) -> None:
    member.grant(READ, b"x")
    call = member.watch(token="alice")
    call.receiver.on_message(raw(_create(b"x")))
    member.apply(put(b"x", b"first"), change.forbid("r", b"a", b"c"), SECRET, put(b"x", b"second"))
    call.receiver.on_writable()  # must not resume it yet
    member.settle()
    events = [event for each in call.sent for event in rpc_pb2.WatchResponse.FromString(each).events]
    assert [each.kv.value for each in events] == [b"first", b"second"]
    assert (call.failure, _cancelled(call)) == (None, [(0, DENIED_REASON)])


def test_cancel_of_a_denied_watcher_gets_a_response(member: Member) -> None:
    """As in etcd, where that watcher would still exist."""
    member.grant(READ, b"x")
    call = member.watch(token="alice")
    call.receiver.on_message(raw(_create(b"x")))
    member.apply(change.forbid("r", b"a", b"c"))
    member.settle()
    call.receiver.on_message(raw(rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=0))))
    assert _cancelled(call) == [(0, DENIED_REASON), (0, "")]


def test_revocation_during_the_check_is_checked_too(member: Member) -> None:
    member.grant(READ, b"x")
    call = member.watch(token="alice")
    for _ in range(WATCHERS_PER_STEP):
        call.receiver.on_message(raw(_create(b"x")))
    member.apply(change.forbid("r", b"b", b"d"))
    member.node.scheduler.run(max_steps=1)
    member.apply(change.forbid("r", b"a", b"c"), SECRET)
    while member.node.tasks:
        member.node.scheduler.run(max_steps=1)
        member.node.catch_up()
    assert (_has_secret(call), _cancelled(call)) == (False, [(0, DENIED_REASON)])


def test_go_client_is_told_to_resume_if_that_can_help(member: Member) -> None:
    """It would close a cancelled watcher without an error."""
    member.grant(READ, b"x")
    alone, with_other = (member.watch(token="alice", **GO_CLIENT) for _ in range(2))
    with_other.receiver.on_message(raw(_create(b"x")))
    member.apply(change.forbid("r", b"a", b"c"))
    member.settle()
    member.disable_auth()
    anonymous = member.watch(0, **GO_CLIENT)
    member.apply(change.enable())
    member.settle()
    assert (alone.failure, with_other.failure[0], anonymous.failure[0]) == (DENIED, Code.UNAVAILABLE, Code.UNAVAILABLE)


def test_audit_log_sees_the_key_of_the_denied_watcher(member: Member) -> None:
    member.grant(READ, b"x")
    fake: Any = FakeCall(token="alice")
    call = ObservedCall(fake)
    receiver: Any = member.routes[b"/etcdserverpb.Watch/Watch"].handler(call)
    for key in (b"a", b"x"):
        receiver.on_message(raw(_create(key)))
    seen: list[bytes] = []
    fake.send = lambda _: seen.append(call.message)
    member.apply(change.forbid("r", b"a", b"c"))
    member.settle()
    assert seen == [raw(_create(b"a"))]


def test_watcher_that_waited_for_the_rate_limit_is_checked_again(member: Member) -> None:
    node = member.node
    clock = [0.0]
    limiter = RateLimiter(1, {}, lambda: clock[0], Counter())
    service = node.watches(member.context, limiter, 1000)
    member.grant(READ, b"x")
    call: Any = FakeCall(token="alice")
    stream = service.open(call)
    for key in (b"x", b"a/1"):
        stream.on_message(raw(_create(key, revision=1)))
    member.apply(change.forbid("r", b"a", b"c"), SECRET)
    member.settle()
    clock[0] += 1
    limiter.on_tick(clock[0])
    member.settle()
    assert (_has_secret(call), _cancelled(call)) == (False, [(-1, DENIED_REASON)])


@pytest.mark.parametrize(
    ("changes", "failure"),
    [
        ([NEW_PASSWORD, change.delete_role("r")], None),
        ([change.revoke_role("alice", "root")], DENIED),
        ([*REPLACED, change.grant_role("alice", "root")], DENIED),
    ],
)
def test_snapshot_is_sent_only_while_its_user_is_root(member: Member, changes: list[Request], failure: Any) -> None:
    member.apply(change.grant_role("alice", "root"))
    call = member.start("/etcdserverpb.Maintenance/Snapshot", rpc_pb2.SnapshotRequest(), token="alice")
    member.apply(*changes)
    released: list[int] = []
    member.exports[0].send(b"secret")
    member.exports[0].send_counted(b"secret", released.append)
    member.settle()
    assert (call.failure, _has_secret(call), released) == (failure, failure is None, [6])


def test_queued_inspection_does_not_return_a_value_written_after_a_revocation(member: Member) -> None:
    call: Any = FakeCall(token="alice")
    keys = Keys(member.context)
    keys.value(call, inspect_pb2.ValueRequest(key=b"a/1", raw=True), b"")
    member.apply(change.delete_role("r"), SECRET)
    member.settle()
    assert (call.failure, call.replies) == (OLD, [])
