"""Authentication and permission checks that need control over timing or over the Raft log. The rest is in
tests/contract."""

from __future__ import annotations

import asyncio
from base64 import b64decode
from collections.abc import Coroutine
from typing import Any

import pytest

from raftkv.api.grpc.watch_limits import WatchUsage
from raftkv.api.identity import NAMELESS
from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.service import MethodKind
from raftkv.state.apply.batch import CLIENT_KINDS, QUOTA_CHANGES, Kind, decode_as_user
from raftkv.state.auth.identity import Identity
from raftkv.state.auth.store import AuthStore
from tests.support.cycles import cyclic_garbage
from tests.support.fakes import FakeCall
from tests.unit.api.auth_support import DENIED, EMPTY, INVALID, OLD, WRITE, Guarded
from tests.unit.api.support import FakeNode, raw

NO_SPACE = (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
TOO_LARGE = (Code.INVALID_ARGUMENT, "etcdserver: request is too large")
NOT_FOUND = (Code.FAILED_PRECONDITION, "etcdserver: user name not found")
RANGE_A = rpc_pb2.RangeRequest(key=b"a")
Op = rpc_pb2.RequestOp


@pytest.fixture
def guarded(fake_node: FakeNode) -> Guarded:
    return Guarded(fake_node)


# --- identity ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("client_cert_auth", "metadata", "name", "user"),
    [
        (True, {}, "alice", "alice"),
        (True, {"token": "bob"}, "alice", "bob"),
        (True, {"grpcgateway-accept": "application/json"}, "alice", None),
        (True, {}, None, None),
        (True, {}, "", NAMELESS),
        (False, {}, "alice", None),
    ],
    ids=["named", "token wins", "gateway", "no certificate", "no common name", "cert auth off"],
)
def test_the_user_of_a_certificate(
    guarded: Guarded, client_cert_auth: bool, metadata: dict[str, str], name: str | None, user: str | None
) -> None:
    """AU-60 to AU-62, G-25."""
    guarded.context.identify.__self__._by_certificate = client_cert_auth
    call: Any = FakeCall(**metadata)
    call.tls_common_name = name
    guarded.routes[b"/etcdserverpb.KV/Range"].handler(call, raw(RANGE_A))
    assert (call.identity.user or None) == user
    assert call.failure == {None: EMPTY, "alice": None, "bob": DENIED, NAMELESS: DENIED}[user]


def test_certificate_without_a_name_never_becomes_a_user(guarded: Guarded) -> None:
    """AU-63."""
    guarded.must(Kind.USER_ADD, rpc_pb2.AuthUserAddRequest(name=NAMELESS, hashedPassword="cm9vdA=="))
    guarded.must(Kind.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=NAMELESS, role="root"))
    call: Any = FakeCall()
    call.tls_common_name = ""
    guarded.routes[b"/etcdserverpb.KV/Range"].handler(call, raw(RANGE_A))
    assert call.failure == EMPTY


def test_call_waits_until_its_token_is_resolved(guarded: Guarded) -> None:
    """AU-44."""
    guarded.tokens.slow.add("alice")
    calls = [
        guarded.call("KV/Range", RANGE_A, "alice"),
        guarded.call("KV/Put", rpc_pb2.PutRequest(key=b"b"), "alice"),
        guarded.call("KV/Put", rpc_pb2.PutRequest(key=b"a"), "alice"),
    ]
    assert not any(call.replies or call.failure for call in calls)
    assert guarded.node.proposed == []
    guarded.tokens.resume()
    assert [bool(call.replies) for call in calls] == [True, True, False]
    assert calls[2].failure == DENIED


# --- proposals --------------------------------------------------------------------------------------------------------

PROPOSED = {
    Kind.PUT: ("KV/Put", rpc_pb2.PutRequest(key=b"b")),
    Kind.DELETE_RANGE: ("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"b")),
    Kind.TXN: ("KV/Txn", rpc_pb2.TxnRequest(success=[Op(request_put=rpc_pb2.PutRequest(key=b"b"))])),
    Kind.COMPACT: ("KV/Compact", rpc_pb2.CompactionRequest(revision=2)),
    Kind.LEASE_GRANT: ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=9, TTL=60)),
    Kind.LEASE_REVOKE: ("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=9)),
    Kind.ALARM: ("Maintenance/Alarm", rpc_pb2.AlarmRequest()),
    Kind.MEMBER_UPDATE: ("Cluster/MemberUpdate", rpc_pb2.MemberUpdateRequest(ID=9, peerURLs=["http://h:1"])),
    Kind.AUTH_ENABLE: ("Auth/AuthEnable", rpc_pb2.AuthEnableRequest()),
    Kind.AUTH_DISABLE: ("Auth/AuthDisable", rpc_pb2.AuthDisableRequest()),
    Kind.USER_ADD: ("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="n", hashedPassword="cm9vdA==")),
    Kind.USER_DELETE: ("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="bob")),
    Kind.USER_CHANGE_PASSWORD: ("Auth/UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest(name="bob")),
    Kind.USER_GRANT_ROLE: ("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="bob", role="r")),
    Kind.USER_REVOKE_ROLE: ("Auth/UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name="alice", role="r")),
    Kind.ROLE_ADD: ("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="new")),
    Kind.ROLE_DELETE: ("Auth/RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="r")),
    Kind.ROLE_GRANT_PERMISSION: (
        "Auth/RoleGrantPermission",
        rpc_pb2.AuthRoleGrantPermissionRequest(name="r", perm=auth_pb2.Permission(key=b"k")),
    ),
    Kind.ROLE_REVOKE_PERMISSION: (
        "Auth/RoleRevokePermission",
        rpc_pb2.AuthRoleRevokePermissionRequest(role="r", key=b"a", range_end=b"c"),
    ),
}


def test_every_client_request_kind_is_covered() -> None:
    assert PROPOSED.keys() == CLIENT_KINDS - QUOTA_CHANGES  # those are checked before they are proposed


@pytest.mark.parametrize("kind", PROPOSED, ids=lambda kind: kind.name)
def test_proposal_carries_the_callers_identity(guarded: Guarded, kind: Kind) -> None:
    """AU-49: the user, and the auth revision at which it was identified. The request itself is unchanged."""
    path, request = PROPOSED[kind]
    revision = guarded.node.auth.revision
    guarded.node.disk.fits_request = lambda *_: True
    guarded.call(path, request, "root")
    (proposed,) = guarded.node.proposed
    assert proposed[0] == Kind.AS_USER
    identity, inner, message = decode_as_user(proposed[1])
    assert (identity, inner) == (Identity("root", revision), kind)
    assert type(request).FromString(message) == request


@pytest.mark.parametrize("kind", sorted(set(PROPOSED)), ids=lambda kind: kind.name)
def test_anonymous_and_unprivileged_callers_change_nothing(guarded: Guarded, kind: Kind) -> None:
    """AU-36, AU-37, AU-48, AU-73: bob is a user without permissions; no lease has a key."""
    path, request = PROPOSED[kind]
    before = guarded.node.applier.state_hash, guarded.node.store.current_revision, guarded.node.auth.revision
    assert guarded.call(path, request).failure == EMPTY
    assert guarded.call(path, request, "unknown").failure == INVALID
    assert (guarded.node.store.current_revision, guarded.node.auth.revision) == before[1:]
    call = guarded.call(path, request, "bob")
    if kind in (Kind.LEASE_GRANT, Kind.ALARM):
        assert call.replies, "for every user"
    elif kind is Kind.LEASE_REVOKE:
        assert call.failure == (Code.NOT_FOUND, "etcdserver: requested lease not found")
    else:
        assert call.failure == DENIED


def test_unprivileged_delete_cannot_raise_nospace(guarded: Guarded) -> None:
    """That error raises the alarm, which blocks everyone's writes."""
    guarded.must(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=9, TTL=60))
    guarded.must(Kind.PUT, rpc_pb2.PutRequest(key=b"x", lease=9))
    many = rpc_pb2.DeleteRangeRequest(key=b"b", range_end=b"\x00")
    requests = (
        ("KV/DeleteRange", many),
        ("KV/Txn", rpc_pb2.TxnRequest(failure=[Op(request_delete_range=many)])),
        ("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=9)),
    )
    for has_space in (True, False):
        guarded.node.has_space_to_delete = has_space
        for path, request in requests:
            assert guarded.call(path, request).failure == EMPTY
            assert guarded.call(path, request, "alice").failure == DENIED
    assert (guarded.node.proposed, guarded.node.no_space_alarms) == ([], 0)
    for path, request in requests:
        assert guarded.call(path, request, "root").failure == NO_SPACE
    assert (guarded.node.proposed, guarded.node.no_space_alarms) == ([], 3)


def test_anonymous_caller_cannot_raise_nospace(guarded: Guarded) -> None:
    guarded.node.quota.allows = lambda _cost: False
    put = rpc_pb2.PutRequest(key=b"b")
    requests = (
        ("KV/Put", put),
        ("KV/Txn", rpc_pb2.TxnRequest(success=[Op(request_put=put)])),
        ("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=60)),
    )
    for path, request in requests:
        assert guarded.call(path, request).failure == EMPTY
    assert guarded.node.no_space_alarms == 0
    assert guarded.call("KV/Put", put, "alice").failure == NO_SPACE
    assert guarded.node.no_space_alarms == 1


def test_lagging_member_catches_up_before_denying_a_delete(guarded: Guarded) -> None:
    """Another member may already have acknowledged the grant."""

    def catch_up(read: Any, context: Any) -> None:
        guarded.grant(WRITE, b"a", b"z")
        read(context, None)

    guarded.node.linearizable = catch_up
    call = guarded.call("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"z"), "alice")
    assert rpc_pb2.DeleteRangeResponse.FromString(call.replies[0]).deleted == 4


@pytest.mark.parametrize(("name", "rest"), [("alice", 5 + 2 + 2), ("a" * 112, 112 + 2 + 2), ("a" * 113, 113 + 2 + 3)])
def test_user_name_counts_towards_the_request_size(guarded: Guarded, name: str, rest: int) -> None:
    """LIM-01: its bytes and two in etcd's header, two for the revision, and one more when the header is a long one."""
    limit = guarded.node.config.max_request_bytes - 18
    if name != "alice":
        guarded.must(Kind.USER_ADD, rpc_pb2.AuthUserAddRequest(name=name, hashedPassword="cm9vdA=="))
        guarded.must(Kind.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=name, role="r"))
    assert guarded.node.auth.revision < 128
    smallest = len(raw(rpc_pb2.PutRequest(key=b"b", value=bytes(500)))) - 500
    fits, too_large = (rpc_pb2.PutRequest(key=b"b", value=bytes(limit - rest - smallest + each)) for each in (0, 1))
    assert len(raw(fits)) == limit - rest
    assert guarded.call("KV/Put", fits, name).replies
    assert guarded.call("KV/Put", too_large, name).failure == TOO_LARGE
    guarded.disable_auth()
    assert guarded.call("KV/Put", too_large, name).replies


def test_outdated_identity_is_rejected(guarded: Guarded) -> None:
    """AU-46, AU-49: a signed token from an earlier auth revision is outdated."""
    guarded.tokens.fixed["signed"] = Identity("alice", guarded.node.auth.revision)
    assert guarded.call("KV/Put", rpc_pb2.PutRequest(key=b"b"), "signed").replies
    guarded.bump_auth_revision()
    assert guarded.call("KV/Put", rpc_pb2.PutRequest(key=b"b"), "signed").failure == OLD
    assert guarded.call("KV/Range", RANGE_A, "signed").failure == OLD


# --- reads ------------------------------------------------------------------------------------------------------------


def _txn(*keys: bytes, **fields: Any) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(success=[Op(request_range=rpc_pb2.RangeRequest(key=key, **fields)) for key in keys])


class Rounds:
    """Holds linearizable reads until `confirm`."""

    def __init__(self, guarded: Guarded) -> None:
        self._waiting: list[Any] = []
        guarded.node.linearizable = lambda read, context: self._waiting.append((read, context))

    def confirm(self) -> None:
        waiting, self._waiting = self._waiting, []
        for read, context in waiting:
            read(context, None)


READS = {
    "range": ("KV/Range", RANGE_A),
    "txn": ("KV/Txn", _txn(b"a")),
    "members": ("Cluster/MemberList", rpc_pb2.MemberListRequest(linearizable=True)),
    "own user": ("Auth/UserGet", rpc_pb2.AuthUserGetRequest(name="alice")),
}


@pytest.mark.parametrize("path_and_request", READS.values(), ids=READS)
def test_read_is_authorised_after_its_index_is_confirmed(guarded: Guarded, path_and_request: Any) -> None:
    """AU-49, AU-76: changes during the wait for the read index apply, and the token is checked again."""
    path, request = path_and_request
    rounds = Rounds(guarded)
    calls = [guarded.call(path, request, "alice") for _ in range(2)]
    guarded.bump_auth_revision()
    rounds.confirm()
    assert all(call.replies for call in calls), "nothing that concerns alice has changed"
    call = guarded.call(path, request, "alice")
    guarded.must(Kind.USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name="alice"))
    rounds.confirm()
    assert call.failure == INVALID
    signed = Identity("root", guarded.node.auth.revision)
    guarded.tokens.fixed["signed"] = signed
    call = guarded.call(path, request, "signed")
    guarded.bump_auth_revision()
    rounds.confirm()
    # A signed token keeps its auth revision; administrators are checked against current permissions (AU-37).
    assert call.failure == (NOT_FOUND if path == "Auth/UserGet" else OLD)


def test_auth_enabled_during_a_read_applies_to_it(guarded: Guarded) -> None:
    """AU-49: a follower may learn of it only through the read index."""
    guarded.disable_auth()
    rounds = Rounds(guarded)
    known, unknown = guarded.call("KV/Range", RANGE_A, "alice"), guarded.call("KV/Range", RANGE_A)
    guarded.must(Kind.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
    rounds.confirm()
    assert known.replies
    assert unknown.failure == EMPTY


@pytest.mark.slow
def test_long_range_fails_if_permissions_change_during_it(guarded: Guarded) -> None:
    """AU-49."""
    guarded.disable_auth()
    guarded.node.put(*(b"b/%05d" % number for number in range(20_000)))
    guarded.must(Kind.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
    request = rpc_pb2.RangeRequest(key=b"b", range_end=b"c")
    quiet, disturbed = guarded.call("KV/Range", request, "alice"), guarded.call("KV/Range", request, "alice")
    tasks = guarded.node.tasks
    assert len(tasks) == 2, "both take more than one step"
    while guarded.node.scheduler.step(tasks[0]):
        pass
    assert len(rpc_pb2.RangeResponse.FromString(quiet.replies[0]).kvs) == 20_001
    guarded.bump_auth_revision()
    while guarded.node.scheduler.step(tasks[1]):
        pass
    assert disturbed.failure == OLD
    assert not disturbed.replies


# --- watches ----------------------------------------------------------------------------------------------------------


def _create(**fields: Any) -> bytes:
    return raw(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(**fields)))


def _watched(call: Any) -> list[tuple[int, bool, str]]:
    responses = [rpc_pb2.WatchResponse.FromString(each) for each in call.sent]
    return [(each.watch_id, each.created, each.cancel_reason) for each in responses]


DENIED_REASON = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"


def test_watch_requests_keep_their_order_while_a_token_is_resolved(guarded: Guarded) -> None:
    """AU-44, W-98: also when the second of them has to wait again."""
    guarded.tokens.slow.add("alice")
    call, stream = guarded.open("Watch/Watch", "alice")
    stream.on_message(_create(key=b"a"))
    stream.on_message(_create(key=b"x"))
    stream.on_message(raw(rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=0))))
    stream.on_message(_create(key=b"b"))
    assert call.sent == []
    guarded.tokens.resume()
    assert _watched(call) == [(0, True, "")]
    guarded.tokens.resume()
    assert _watched(call) == [(0, True, ""), (-1, True, DENIED_REASON), (0, False, "")]
    guarded.tokens.resume()
    assert _watched(call)[3:] == [(1, True, "")]


def test_stream_closed_while_a_token_is_resolved_leaves_no_watcher(guarded: Guarded) -> None:
    guarded.tokens.slow.add("alice")
    call, stream = guarded.open("Watch/Watch", "alice")
    stream.on_message(_create(key=b"a"))
    stream.on_closed()
    guarded.tokens.resume()
    guarded.call("KV/Put", rpc_pb2.PutRequest(key=b"a"), "root")
    assert call.sent == []


def test_held_requests_are_dropped_once_the_stream_is_closed(guarded: Guarded) -> None:
    """Such a watcher could never be cancelled."""
    guarded.tokens.slow.add("alice")
    call, stream = guarded.open("Watch/Watch", "alice")
    call.fail = lambda *_: stream.on_closed()
    stream.on_message(_create(key=b"x"))
    stream.on_message(b"no request")
    stream.on_message(_create(key=b"a"))
    guarded.tokens.slow.clear()
    guarded.tokens.resume()
    assert [reason for *_, reason in _watched(call)] == [DENIED_REASON]
    assert guarded.node.hub.statistics().watchers == 0


def test_held_requests_are_bounded(guarded: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.api.grpc.watch.WatchUsage", lambda *_: WatchUsage(4))
    guarded.tokens.slow.add("alice")
    call, stream = guarded.open("Watch/Watch", "alice")
    for _ in range(4):
        stream.on_message(_create(key=b"a"))
    assert call.failure is None
    stream.on_message(_create(key=b"a"))
    assert call.failure == (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")


# --- leases -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def leases(guarded: Guarded) -> Guarded:
    """Lease 1 has no key, 2 has b (alice: both), 3 has c (alice: write), 4 has a (alice: read), 5 has b and x."""
    for lease_id, keys in ((1, ()), (2, (b"b",)), (3, (b"c",)), (4, (b"a",)), (5, (b"b/", b"x"))):
        guarded.must(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=60))
        for key in keys:
            guarded.must(Kind.PUT, rpc_pb2.PutRequest(key=key, lease=lease_id))
    return guarded


def test_each_keep_alive_is_authorised_again(leases: Guarded) -> None:
    """AU-76, L-28."""
    call, stream = leases.open("Lease/LeaseKeepAlive", "alice")
    renewed = raw(rpc_pb2.LeaseKeepAliveResponse(ID=2, TTL=60))
    for _ in range(2):
        stream.on_message(raw(rpc_pb2.LeaseKeepAliveRequest(ID=2)))
        _, _, respond, context = leases.forwarded.pop()
        respond(context, renewed)
    assert len(call.sent) == 2
    leases.must(Kind.ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role="r"))
    stream.on_message(raw(rpc_pb2.LeaseKeepAliveRequest(ID=2)))
    assert (call.failure, call.identity.user) == (DENIED, "alice"), "the audit log names the user"
    assert leases.forwarded == []


def test_keep_alive_stream_resolves_one_token_at_a_time(leases: Guarded) -> None:
    """The queue for token checks is short, and some clients have hundreds of leases."""
    leases.tokens.slow.add("alice")
    _, stream = leases.open("Lease/LeaseKeepAlive", "alice")
    for lease_id in (1, 2, 3):
        stream.on_message(raw(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id)))
    assert (len(leases.tokens.waiting), leases.forwarded) == (1, [])
    leases.tokens.slow.clear()
    leases.tokens.resume()
    assert len(leases.forwarded) == 3


def _time_to_live(leases: Guarded, user: str | None, keys: bool, returned: tuple[bytes, ...]) -> Any:
    call = leases.call("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=2, keys=keys), user)
    for _, _, respond, context in leases.forwarded:
        respond(context, raw(rpc_pb2.LeaseTimeToLiveResponse(ID=2, TTL=9, keys=returned)))
    return call


def test_lease_keys_need_read_permission(leases: Guarded) -> None:
    """L-33, AU-73: every key that the leader returns, including those that this member has not applied yet."""
    assert _time_to_live(leases, "alice", True, (b"a", b"b")).replies
    for user, keys, returned, failure in (
        ("alice", True, (b"a", b"c"), DENIED),
        ("bob", True, (b"a",), DENIED),
        (None, True, (), EMPTY),
        (None, False, (), EMPTY),
        ("unknown", False, (), INVALID),
    ):
        leases.forwarded.clear()
        call = _time_to_live(leases, user, keys, returned)
        assert call.failure == failure
        assert not call.replies
        assert bool(leases.forwarded) is (failure == DENIED)
    leases.forwarded.clear()
    assert _time_to_live(leases, "bob", False, ()).replies, "every user may read the TTL"


def test_lease_keys_are_checked_as_one_range(leases: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[bytes] = []
    check_read = AuthStore.check_read

    def note(auth: AuthStore, identity: Any, key: bytes, range_end: bytes = b"") -> None:
        checked.append(key)
        check_read(auth, identity, key, range_end)

    monkeypatch.setattr(AuthStore, "check_read", note)
    assert _time_to_live(leases, "alice", True, (b"a", b"a1", b"a2", b"b")).replies
    assert checked == [b"a"]


def test_permissions_change_while_the_leader_is_queried(leases: Guarded) -> None:
    """L-33."""
    for keys, failure in ((True, OLD), (False, None)):
        leases.forwarded.clear()
        call = leases.call("Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=2, keys=keys), "alice")
        leases.bump_auth_revision()
        ((_, _, respond, context),) = leases.forwarded
        respond(context, raw(rpc_pb2.LeaseTimeToLiveResponse(ID=2, TTL=9)))
        assert call.failure == failure


# --- administration ---------------------------------------------------------------------------------------------------

FOR_ROOT = {
    "Cluster/MemberAdd": rpc_pb2.MemberAddRequest(peerURLs=["http://h:1"]),
    "Cluster/MemberRemove": rpc_pb2.MemberRemoveRequest(ID=9),
    "Cluster/MemberUpdate": rpc_pb2.MemberUpdateRequest(ID=9, peerURLs=["http://h:1"]),
    "Cluster/MemberPromote": rpc_pb2.MemberPromoteRequest(ID=9),
    "KV/Compact": rpc_pb2.CompactionRequest(revision=2),
    "Maintenance/Defragment": rpc_pb2.DefragmentRequest(),
    "Maintenance/Hash": rpc_pb2.HashRequest(),
    "Maintenance/HashKV": rpc_pb2.HashKVRequest(),
    "Maintenance/MoveLeader": rpc_pb2.MoveLeaderRequest(targetID=9),
    "Maintenance/Downgrade": rpc_pb2.DowngradeRequest(version="3.5"),
    "Auth/UserList": rpc_pb2.AuthUserListRequest(),
    "Auth/RoleList": rpc_pb2.AuthRoleListRequest(),
    "Auth/UserGet": rpc_pb2.AuthUserGetRequest(name="alice"),
    "Auth/RoleGet": rpc_pb2.AuthRoleGetRequest(role="r"),
    "Auth/UserAdd": rpc_pb2.AuthUserAddRequest(name="n", password="p"),
    "Auth/UserChangePassword": rpc_pb2.AuthUserChangePasswordRequest(name="bob", password="p"),
}
FOR_USERS = {
    "Cluster/MemberList": rpc_pb2.MemberListRequest(),
    "Maintenance/Status": rpc_pb2.StatusRequest(),
    "Lease/LeaseTimeToLive": rpc_pb2.LeaseTimeToLiveRequest(ID=1),
}


@pytest.mark.parametrize("path", FOR_ROOT)
def test_method_requires_root(guarded: Guarded, path: str) -> None:
    """MT-60, AU-36, AU-37, CMP-10: other callers are rejected before any work starts."""
    spawned: list[Any] = []
    guarded.node.spawn = spawned.append
    assert guarded.call(path, FOR_ROOT[path]).failure == EMPTY
    denied = guarded.call(path, FOR_ROOT[path], "bob")
    assert (denied.failure, denied.identity.user) == (DENIED, "bob"), "the audit log names the denied user"
    assert guarded.call(path, FOR_ROOT[path], "unknown").failure == INVALID
    guarded.tokens.fixed["gone"] = Identity("gone", guarded.node.auth.revision)
    assert guarded.call(path, FOR_ROOT[path], "gone").failure == NOT_FOUND
    assert (spawned, guarded.node.tasks, guarded.forwarded) == ([], [], [])


@pytest.mark.parametrize("path", FOR_USERS)
def test_method_requires_a_valid_identity(guarded: Guarded, path: str) -> None:
    """MT-61, CL-12, MT-02: the signed token of a deleted user is outdated."""
    assert guarded.call(path, FOR_USERS[path]).failure == EMPTY
    assert guarded.call(path, FOR_USERS[path], "unknown").failure == INVALID
    guarded.tokens.fixed["gone"] = Identity("gone", guarded.node.auth.revision - 1)
    assert guarded.call(path, FOR_USERS[path], "gone").failure == OLD


def test_stream_is_authorised_when_its_request_arrives(guarded: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    """MT-60, AU-13: auth may have been enabled or disabled since it was opened."""
    copied: list[Any] = []
    monkeypatch.setattr("raftkv.api.grpc.etcd_snapshot.EtcdSnapshotStream.on_message", lambda *_: copied.append(1))
    for user, failure in ((None, EMPTY), ("bob", DENIED), ("unknown", INVALID)):
        guarded.disable_auth()
        call, stream = guarded.open("Maintenance/Snapshot", user)
        guarded.must(Kind.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
        stream.on_message(b"")
        assert call.failure == failure
    assert copied == []
    for user in (None, "bob", "unknown"):
        call, stream = guarded.open("Maintenance/Snapshot", user)
        guarded.disable_auth()
        stream.on_message(b"")
        assert call.failure is None
        guarded.must(Kind.AUTH_ENABLE, rpc_pb2.AuthEnableRequest())
    assert copied == [1, 1, 1]


def test_every_method_but_authenticate_rejects_an_invalid_token(guarded: Guarded) -> None:
    """AU-47: a new method is protected by default."""
    unary = {path: method for path, method in guarded.routes.items() if method.kind is MethodKind.UNARY}
    for path, method in unary.items():
        call: Any = FakeCall(token="unknown")
        if not path.endswith(b"/Authenticate"):
            method.handler(call, b"malformed, so no validation error takes precedence")
            assert call.failure == INVALID, path


# --- the Auth service -------------------------------------------------------------------------------------------------


class FakeHasher:
    """Replaces the threads that hash passwords."""

    def __init__(self) -> None:
        self.hashed: list[str] = []

    async def hash(self, password: str, _call: object) -> bytes:
        self.hashed.append(password)

        return b"hash of it"


@pytest.fixture
def hasher(guarded: Guarded) -> FakeHasher:
    """Auth is off, so no token is required."""
    guarded.disable_auth()
    hasher = FakeHasher()
    guarded.node.authenticator = hasher
    guarded.node.spawn = _run_now
    return hasher


def _run_now(work: Coroutine[Any, Any, None]) -> None:
    asyncio.run(work)


UserAdd, ChangePassword = rpc_pb2.AuthUserAddRequest, rpc_pb2.AuthUserChangePasswordRequest
NO_PASSWORD = auth_pb2.UserAddOptions(no_password=True)
OWN_HASH = "b3duIGhhc2g="


@pytest.mark.parametrize(
    ("request_", "hashed", "kept"),
    [
        (UserAdd(name="n", password="secret"), ["secret"], b"hash of it"),
        (UserAdd(name="n", password="secret", hashedPassword=OWN_HASH), ["secret"], b"hash of it"),
        (UserAdd(name="n"), [""], b"hash of it"),
        (UserAdd(name="n", hashedPassword=OWN_HASH), [], b"own hash"),
        (UserAdd(name="n", password="secret", options=NO_PASSWORD), [], b""),
        (ChangePassword(name="bob", password="secret"), ["secret"], b"hash of it"),
        (ChangePassword(name="bob", password="secret", hashedPassword=OWN_HASH), ["secret"], b"hash of it"),
        (ChangePassword(name="bob", hashedPassword=OWN_HASH), [], b"own hash"),
        (ChangePassword(name="bob"), [], b""),
    ],
)
def test_password_never_enters_the_raft_log(
    guarded: Guarded, hasher: FakeHasher, request_: Any, hashed: list[str], kept: bytes
) -> None:
    """AU-20, AU-22: only its hash, or a hash supplied by the client."""
    path = "Auth/UserAdd" if isinstance(request_, UserAdd) else "Auth/UserChangePassword"
    assert guarded.call(path, request_).replies
    ((_, message),) = guarded.node.proposed
    assert b"secret" not in message
    proposed = type(request_).FromString(message)
    assert proposed.password == ""
    assert b64decode(proposed.hashedPassword) == kept
    assert hasher.hashed == hashed
    assert guarded.node.auth.user(request_.name).password == kept


# --- memory -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("user", [None, "bob", "nobody", "outdated"])
def test_a_rejected_request_is_freed_at_once(guarded: Guarded, user: str | None) -> None:
    """A client that retries a large write would otherwise fill the memory of every member."""
    guarded.tokens.fixed["outdated"] = Identity("alice", 1)
    put = rpc_pb2.PutRequest(key=b"a")
    requests = {
        "KV/Put": put,
        "KV/Range": RANGE_A,
        "KV/DeleteRange": rpc_pb2.DeleteRangeRequest(key=b"a"),
        "KV/Txn": rpc_pb2.TxnRequest(success=[Op(request_put=put)]),
        "Auth/RoleAdd": rpc_pb2.AuthRoleAddRequest(name="new"),
        "Maintenance/Defragment": rpc_pb2.DefragmentRequest(),
    }
    with cyclic_garbage() as found:
        for path, request in requests.items():
            assert guarded.call(path, request, user).failure, path
    assert not found


@pytest.mark.parametrize(
    "operation", [Op(request_put={"key": b"a", "lease": 9}), Op(request_range={"key": b"a", "revision": 99})]
)
def test_a_transaction_that_the_store_rejects_is_freed_at_once(guarded: Guarded, operation: Op) -> None:
    with cyclic_garbage() as found:
        assert guarded.call("KV/Txn", rpc_pb2.TxnRequest(success=[operation]), "root").failure
    assert not found
