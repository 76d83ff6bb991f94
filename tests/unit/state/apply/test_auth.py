"""Requests of users in the log: the permissions that each kind needs (AU-73), and that a rejected one changes nothing
(AU-74)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.batch import AUTH_CHANGES, CLIENT_KINDS, Kind
from raftkv.state.apply.errors import CorruptAlarm, MalformedEntry, NoSpaceAlarm
from raftkv.state.apply.results import Response
from raftkv.state.apply.txn import OPERATIONS_PER_STEP
from raftkv.state.auth.errors import (
    AuthError,
    AuthFailed,
    AuthNotEnabled,
    AuthOldRevision,
    InvalidAuthManagement,
    PasswordlessUser,
    PermissionDenied,
    PermissionNotGiven,
    RoleNotFound,
    UserEmpty,
    UserExists,
    UserNotFound,
)
from raftkv.state.auth.store import ROOT
from raftkv.state.lease.errors import LeaseNotFound
from raftkv.state.lease.lessor import Lessor
from tests.unit.state.apply.auth_requests import (
    HASH,
    READ,
    add_role,
    add_user,
    allow,
    as_user,
    authenticate,
    change_password,
    delete_role,
    delete_user,
    disable,
    enable,
    enable_auth,
    forbid,
    grant_role,
    revoke_role,
)
from tests.unit.state.apply.support import (
    MEMBER_ID,
    Machine,
    Request,
    alarm,
    compact,
    delete,
    disarm,
    grant,
    machines,
    outcome,
    publish,
    put,
    raise_alarm,
    raw,
    remove_quota,
    revoke,
    set_quota,
    txn,
    update_member,
)

Op = rpc_pb2.RequestOp
GET = rpc_pb2.AlarmRequest.GET
LONG = "ü" * 40_000
"""A name of more bytes than two bytes can count."""


@pytest.fixture
def secured(machine: Machine) -> Machine:
    """With authentication enabled. Lease 1 has a key that alice may write. Lease 2 has that key and another one. Lease
    3 has none."""
    keys = {b"r/1": 0, b"w/1": 1, b"w/2": 2, b"x/1": 0, b"other": 2}
    machine.apply(grant(1), grant(2), grant(3), *(put(key, b"old", lease=lease) for key, lease in keys.items()))
    enable_auth(machine)
    machine.backend.commit()
    return machine


def result(machine: Machine, request: Request) -> Any:
    """The result of an entry with one request. A rejection becomes its class."""
    return outcome(machine.apply(request)[0])


def range_op(key: bytes, range_end: bytes = b"") -> Op:
    return Op(request_range=rpc_pb2.RangeRequest(key=key, range_end=range_end))


def put_op(key: bytes, **options: Any) -> Op:
    return Op(request_put=rpc_pb2.PutRequest(key=key, value=b"new", **options))


def delete_op(key: bytes, range_end: bytes = b"", **options: Any) -> Op:
    return Op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end, **options))


def txn_op(**fields: Any) -> Op:
    return Op(request_txn=rpc_pb2.TxnRequest(**fields))


def compare(key: bytes, range_end: bytes = b"") -> rpc_pb2.Compare:
    """True for every existing key."""
    return rpc_pb2.Compare(key=key, range_end=range_end, target=rpc_pb2.Compare.VERSION, result=rpc_pb2.Compare.GREATER)


def txn_of(**fields: Any) -> Request:
    return txn(rpc_pb2.TxnRequest(**fields))


# --- what each kind needs ---------------------------------------------------------------------------------------------

ALICE_MAY = [
    ("put", put(b"w/new")),
    ("put with prev_kv", put(b"x/1", prev_kv=True)),
    ("put on a lease of keys that may be written", put(b"w/new", lease=1)),
    ("put on a lease without keys", put(b"w/new", lease=3)),
    ("delete", delete(b"w/1")),
    ("delete an interval", delete(b"w/", b"w0")),
    ("delete with prev_kv", delete(b"x/", b"x0", prev_kv=True)),
    ("txn that compares and reads", txn_of(compare=[compare(b"r/", b"r0")], success=[range_op(b"r/1")])),
    ("txn that writes", txn_of(success=[put_op(b"w/1")], failure=[delete_op(b"w/", b"w0")])),
    ("nested txn", txn_of(success=[txn_op(compare=[compare(b"x/1")], failure=[put_op(b"x/1", prev_kv=True)])])),
    ("empty txn", txn_of()),
    ("lease grant", grant(9)),
    ("lease revoke", revoke(1)),
    ("revoke of a lease without keys", revoke(3)),
    ("list of alarms", alarm(GET, NOSPACE)),
]
ALICE_MAY_NOT = [
    ("put", put(b"r/1")),
    ("put without any permission", put(b"other")),
    ("put with prev_kv", put(b"w/1", prev_kv=True)),
    ("put on a lease with another's key", put(b"w/new", lease=2)),
    ("delete", delete(b"r/1")),
    ("delete an interval", delete(b"w/", b"w0\x00")),
    ("delete to the end", delete(b"w/", b"\x00")),
    ("delete with prev_kv", delete(b"w/", b"w0", prev_kv=True)),
    ("txn that compares", txn_of(compare=[compare(b"w/1")])),
    ("txn that compares an interval", txn_of(compare=[compare(b"r/1"), compare(b"r/", b"s")])),
    ("txn that reads", txn_of(success=[put_op(b"w/1"), range_op(b"w/1")])),
    ("txn that reads an interval", txn_of(success=[put_op(b"w/1"), range_op(b"r/", b"\x00")])),
    ("txn that puts", txn_of(success=[put_op(b"w/1"), put_op(b"r/1")])),
    ("txn that puts with prev_kv", txn_of(success=[put_op(b"x/1"), put_op(b"w/1", prev_kv=True)])),
    ("txn that puts on a lease", txn_of(success=[put_op(b"w/1", lease=2)])),
    ("txn that deletes", txn_of(success=[put_op(b"w/1"), delete_op(b"r/1")])),
    ("txn that deletes with prev_kv", txn_of(success=[put_op(b"x/1"), delete_op(b"w/1", prev_kv=True)])),
    ("branch not taken", txn_of(success=[put_op(b"w/1")], failure=[range_op(b"other")])),
    ("nested compare", txn_of(success=[put_op(b"w/1"), txn_op(compare=[compare(b"other")])])),
    ("nested branch taken", txn_of(success=[put_op(b"w/1"), txn_op(success=[range_op(b"other")])])),
    ("nested branch not taken", txn_of(success=[put_op(b"w/1"), txn_op(failure=[delete_op(b"other")])])),
    ("nested twice", txn_of(success=[put_op(b"w/1"), txn_op(success=[txn_op(success=[put_op(b"other")])])])),
    ("lease revoke", revoke(2)),
    ("compaction", compact(1)),
    ("alarm", raise_alarm(NOSPACE)),
    ("disarming", disarm(NOSPACE)),
    ("unknown alarm action", alarm(7, NOSPACE)),
    ("member update", update_member(MEMBER_ID, "http://elsewhere:2380")),
    ("quota set", set_quota(b"w/", max_keys=1)),
    ("quota remove", remove_quota(b"w/")),
    ("enable", enable()),
    ("disable", disable()),
    ("user add", add_user("new")),
    ("user delete", delete_user("bob")),
    ("change of another's password", change_password("bob")),
    ("change of the own password", change_password("alice")),
    ("role grant", grant_role("alice", ROOT)),
    ("role revoke", revoke_role("alice", "alices")),
    ("role add", add_role("new")),
    ("role delete", delete_role("alices")),
    ("permission grant", allow("alices", READ, b"other")),
    ("permission revoke", forbid("alices", b"r/", b"r0")),
]
CHANGES_OF_AUTH = [each for each in ALICE_MAY_NOT if each[1][0] in AUTH_CHANGES]


def kinds_of(*lists: list[tuple[str, Request]]) -> set[int]:
    return {request[0] for requests in lists for _, request in requests}


def test_all_client_kinds_are_tested() -> None:
    assert kinds_of(ALICE_MAY, ALICE_MAY_NOT) == CLIENT_KINDS
    assert kinds_of(CHANGES_OF_AUTH) == AUTH_CHANGES


@pytest.mark.parametrize("request_", [each[1] for each in ALICE_MAY], ids=[each[0] for each in ALICE_MAY])
def test_allowed_request_has_the_same_result_as_without_authentication(secured: Machine, request_: Request) -> None:
    """AU-73."""
    given = result(secured, as_user("alice", request_))
    secured.reset()
    secured.auth.enabled = False
    assert given == result(secured, request_)
    assert isinstance(given, Response)


@pytest.mark.parametrize("request_", [each[1] for each in ALICE_MAY_NOT], ids=[each[0] for each in ALICE_MAY_NOT])
def test_denied_request_changes_nothing(secured: Machine, request_: Request) -> None:
    """AU-73, AU-74."""
    before = secured.content()
    assert result(secured, as_user("alice", request_)) is PermissionDenied
    after = secured.content()
    assert {name for name in after if after[name] != before[name]} == {"meta"}  # the index, and the hash
    assert secured.auth.user_names() == ["admin", "alice", "bob", ROOT]
    assert secured.members.get(MEMBER_ID) is not None
    assert secured.alarms.active() == []


@pytest.mark.parametrize(
    "request_",
    [each[1] for each in (*ALICE_MAY, *ALICE_MAY_NOT)],
    ids=[each[0] for each in (*ALICE_MAY, *ALICE_MAY_NOT)],
)
def test_administrators_may_do_everything(secured: Machine, request_: Request) -> None:
    """AU-04, AU-75."""
    given = result(secured, as_user("admin", request_))
    assert not (isinstance(given, type) and issubclass(given, AuthError))


NEED_NO_KEY = {"empty txn", "lease grant", "revoke of a lease without keys", "list of alarms"}


@pytest.mark.parametrize(("name", "request_"), ALICE_MAY, ids=[each[0] for each in ALICE_MAY])
def test_user_without_a_role_may_only_do_what_needs_no_permission(
    secured: Machine, name: str, request_: Request
) -> None:
    allowed = isinstance(result(secured, as_user("bob", request_)), Response)
    assert allowed == (name in NEED_NO_KEY)


@pytest.mark.parametrize(
    ("name", "request_"), [*ALICE_MAY, *ALICE_MAY_NOT], ids=[each[0] for each in (*ALICE_MAY, *ALICE_MAY_NOT)]
)
def test_request_without_a_user_is_rejected(secured: Machine, name: str, request_: Request) -> None:
    """AU-37, AU-48."""
    given = result(secured, as_user("", request_))
    if name == "empty txn":  # as with etcd: it touches no key
        assert isinstance(given, Response)
    else:
        assert given is UserEmpty


def test_missing_lease_is_reported_by_the_request_itself(secured: Machine) -> None:
    assert result(secured, as_user("alice", put(b"w/1", lease=77))) is LeaseNotFound
    assert result(secured, as_user("alice", revoke(77))) is LeaseNotFound
    assert result(secured, as_user("alice", put(b"r/1", lease=77))) is PermissionDenied


def test_check_of_a_lease_does_not_read_all_its_keys(secured: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each put on the lease makes this check, on every member. Between w/ and x/ alice has no permission."""
    keys = [b"%s/%03d" % (prefix, number) for prefix in (b"w", b"x") for number in range(500)]
    secured.apply(*(as_user(ROOT, put(key, lease=3)) for key in keys))
    entries, read = Lessor._entries, list[bytes]()

    def counted(*arguments: Any) -> Iterator[tuple[bytes, bytes]]:
        for entry in entries(*arguments):
            read.append(entry[1])
            yield entry

    monkeypatch.setattr(Lessor, "_entries", counted)
    assert isinstance(result(secured, as_user("alice", put(b"w/new", lease=3))), Response)
    assert len(read) < 10


# --- identity ---------------------------------------------------------------------------------------------------------


def test_identity_from_before_a_change_is_rejected(secured: Machine) -> None:
    """AU-49."""
    revision = secured.auth.revision
    assert isinstance(result(secured, as_user("alice", put(b"w/1"), revision)), Response)
    secured.apply(as_user(ROOT, add_role("unrelated")))
    writing_txn = txn_of(success=[put_op(b"w/1")])
    for request in (put(b"w/1"), put(b"other"), delete(b"w/1"), writing_txn, grant(9), revoke(1), revoke(3)):
        assert result(secured, as_user("alice", request, revision)) is AuthOldRevision
    assert result(secured, as_user(ROOT, put(b"w/1"), revision)) is AuthOldRevision
    assert isinstance(result(secured, as_user("alice", put(b"w/1"), revision + 1)), Response)


@pytest.mark.parametrize("is_in_txn", [False, True])
def test_delete_with_prev_kv_must_read_its_whole_range(secured: Machine, is_in_txn: bool) -> None:
    """AU-73: the permission to read its first key is not enough."""
    secured.apply(as_user(ROOT, allow("alices", READ, b"w/", b"w/1")))

    def outcome(end: bytes) -> object:
        in_txn = txn_of(success=[delete_op(b"w/", end, prev_kv=True)])
        return result(secured, as_user("alice", in_txn if is_in_txn else delete(b"w/", end, prev_kv=True)))

    assert outcome(b"w/1\x00") is PermissionDenied
    assert isinstance(outcome(b"w/1"), Response)


def test_unknown_user_is_rejected(secured: Machine) -> None:
    """AU-37, AU-51. Earlier releases apply the same entries, and the results are part of the state hash."""
    for request in (revoke(3), revoke(99), alarm(GET, NOSPACE)):
        assert result(secured, as_user("nobody", request)) is PermissionDenied
    assert result(secured, as_user("nobody", put(b"w/1"))) is PermissionDenied
    assert result(secured, as_user("nobody", grant(9))) is PermissionDenied
    assert result(secured, as_user("nobody", add_role("new"))) is UserNotFound


def test_user_name_may_be_long(secured: Machine) -> None:
    for request in (add_user(LONG), add_role(LONG), grant_role(LONG, LONG), allow(LONG, READ, b"l")):
        assert isinstance(result(secured, as_user(ROOT, request)), Response)
    compares = txn_of(compare=[compare(b"l")])
    assert isinstance(result(secured, as_user(LONG, compares)), Response)
    assert result(secured, as_user(LONG + "x", compares)) is PermissionDenied


# --- requests without a user ------------------------------------------------------------------------------------------

FOR_USERS_ONLY = [
    each for each in (*ALICE_MAY, *ALICE_MAY_NOT) if each[1][0] not in (Kind.COMPACT, Kind.ALARM, Kind.MEMBER_UPDATE)
]


@pytest.mark.parametrize("request_", [each[1] for each in FOR_USERS_ONLY], ids=[each[0] for each in FOR_USERS_ONLY])
def test_request_from_before_authentication_was_enabled_is_rejected(secured: Machine, request_: Request) -> None:
    assert result(secured, request_) is UserEmpty


def test_requests_of_members_need_no_permissions(secured: Machine) -> None:
    """AU-77."""
    expiry = Kind.LEASE_EXPIRE, raw(peer_pb2.LeaseExpiry(ID=2, term=3))
    requests = [
        publish(MEMBER_ID, "one", "http://127.0.0.1:2379"),
        (Kind.CLUSTER_VERSION, b"3.6.0"),
        raise_alarm(NOSPACE),
        disarm(NOSPACE),
        compact(2),
        update_member(MEMBER_ID, "http://elsewhere:2380"),
        expiry,
    ]
    assert all(isinstance(each, Response) for each in secured.apply(*requests))
    assert secured.read(b"other").count == 0


# --- alarms -----------------------------------------------------------------------------------------------------------


def test_alarms_are_checked_before_permissions(secured: Machine) -> None:
    secured.apply(raise_alarm(NOSPACE))
    assert result(secured, as_user("alice", put(b"other"))) is NoSpaceAlarm
    assert result(secured, as_user("alice", put(b"w/1"))) is NoSpaceAlarm
    assert result(secured, as_user("alice", txn_of(success=[put_op(b"w/1")]))) is NoSpaceAlarm
    assert result(secured, put(b"w/1")) is NoSpaceAlarm
    assert result(secured, as_user("alice", delete(b"other"))) is PermissionDenied
    assert result(secured, delete(b"other")) is UserEmpty
    secured.apply(raise_alarm(CORRUPT))
    assert result(secured, as_user("alice", delete(b"other"))) is CorruptAlarm
    assert result(secured, as_user("alice", delete(b"w/1"))) is CorruptAlarm
    assert result(secured, compact(1)) is CorruptAlarm
    for request in (add_user("new"), grant_role("new", "alices"), disable()):
        assert isinstance(result(secured, as_user(ROOT, request)), Response)
    assert result(secured, put(b"w/1")) is CorruptAlarm
    assert result(secured, as_user("", put(b"w/1"))) is CorruptAlarm


# --- requests about users and permissions -----------------------------------------------------------------------------


def test_changes_of_users_use_no_revision_and_have_no_body(machine: Machine) -> None:
    """AU-06."""
    machine.apply(put(b"k"))
    enable_auth(machine)
    requests = [change_password("bob"), forbid("alices", b"r/", b"r0"), delete_role("alices"), delete_user("bob")]
    results = machine.apply(*(as_user(ROOT, each) for each in requests), as_user(ROOT, disable()), delete(b"none"))
    assert results == [(2, b"")] * 6


@pytest.mark.parametrize(
    ("hashed", "stored"), [("", b""), ("aGFzaA==", b"hash"), ("aGFz", b"has"), ("++//", b"\xfb\xef\xff")]
)
def test_password_hash_is_base64(machine: Machine, hashed: str, stored: bytes) -> None:
    """AU-20, AU-22."""
    machine.apply(add_user("alice", hashed=hashed), add_user("bob"), change_password("bob", hashed))
    users = [machine.auth.user(name) for name in ("alice", "bob")]
    assert [user.password for user in users if user is not None] == [stored, stored]


@pytest.mark.parametrize("hashed", ["a", "aGFzaA", "aGFz=", "aGFz====", "=aGF", "aG z", "aGFzaA==aGFz", "äGFz", "-_-_"])
def test_invalid_base64_is_rejected(machine: Machine, hashed: str) -> None:
    assert result(machine, add_user("alice", hashed=hashed)) is PasswordlessUser
    assert result(machine, add_user("", hashed=hashed)) is UserEmpty
    assert result(machine, change_password("alice", hashed)) is UserNotFound
    machine.apply(add_user("alice"), add_user("cert", hashed=hashed, no_password=True))
    revision = machine.auth.revision
    assert result(machine, add_user("alice", hashed=hashed)) is UserExists
    assert result(machine, change_password("alice", hashed)) is PasswordlessUser
    assert machine.auth.revision == revision
    user, cert = machine.auth.user("alice"), machine.auth.user("cert")
    assert user is not None
    assert cert is not None
    assert (user.password, cert.password) == (HASH, b"")
    assert isinstance(result(machine, change_password("cert", hashed)), Response)


def test_grant_without_a_permission_is_rejected(machine: Machine) -> None:
    """AU-32."""
    request = Kind.ROLE_GRANT_PERMISSION, raw(rpc_pb2.AuthRoleGrantPermissionRequest(name="r"))
    assert result(machine, request) is PermissionNotGiven
    assert result(machine, allow("r", READ, b"a")) is RoleNotFound
    assert result(machine, allow("r", READ, b"")) is InvalidAuthManagement


def test_login_gives_the_same_token_on_every_member(secured: Machine) -> None:
    """AU-43."""
    index = secured.applier.index + 1
    revision, body = result(secured, authenticate("alice", secured.auth.revision, "Nonce"))
    response = rpc_pb2.AuthenticateResponse.FromString(body)
    assert (response.token, response.HasField("header")) == (f"Nonce.{index}", False)
    assert revision == secured.store.current_revision
    assert secured.auth.tokens.resolve(f"Nonce.{index}", 0.0) == "alice"


def test_login_without_a_nonce_returns_no_token(secured: Machine) -> None:
    assert result(secured, authenticate("alice", secured.auth.revision, "")) == (secured.store.current_revision, b"")
    assert len(secured.auth.tokens) == 0


def test_rejected_logins(machine: Machine) -> None:
    """AU-40, AU-41."""
    assert result(machine, authenticate("alice", 1)) is AuthNotEnabled
    enable_auth(machine)
    revision = machine.auth.revision
    assert result(machine, authenticate("nobody", revision)) is AuthFailed
    assert result(machine, authenticate("alice", revision - 1)) is AuthOldRevision
    assert len(machine.auth.tokens) == 0


# --- malformed entries ------------------------------------------------------------------------------------------------

_NOT_A_USERS = sorted(set(Kind) - CLIENT_KINDS)
_GOOD = as_user("alice", put(b"w/1"))[1]


@pytest.mark.parametrize("on", [False, True])
@pytest.mark.parametrize(
    "message",
    [
        b"",
        _GOOD[:12],
        _GOOD[:15],
        _GOOD.replace(b"alice", b"al\xffce"),
        _GOOD[:8] + b"\xc8" + _GOOD[9:],
        *(_GOOD[:8] + bytes([kind]) + _GOOD[9:] for kind in _NOT_A_USERS),
    ],
)
def test_malformed_user_name_stops_the_member(machine: Machine, message: bytes, on: bool) -> None:
    if on:
        enable_auth(machine)
    with pytest.raises(MalformedEntry):
        machine.apply((Kind.AS_USER, message))


@pytest.mark.parametrize("kind", _NOT_A_USERS)
def test_kinds_of_members_cannot_have_a_user(kind: int) -> None:
    with pytest.raises(AssertionError):
        as_user("alice", (kind, b""))


# --- restart, snapshot ------------------------------------------------------------------------------------------------


def test_users_and_roles_come_with_a_snapshot(secured: Machine) -> None:
    """AU-02."""
    other = Machine()
    try:
        other.apply(add_user("bob"), add_user("carol"))
        other.install_snapshot_of(secured)
        assert other.auth.user_names() == ["admin", "alice", "bob", ROOT]
        assert result(other, put(b"w/1")) is UserEmpty
        assert isinstance(result(other, as_user("alice", put(b"w/1"))), Response)
        assert result(other, as_user("alice", put(b"r/1"))) is PermissionDenied
    finally:
        other.close()


def test_space_is_reserved_before_a_large_role_is_written(machine: Machine) -> None:
    """A small request writes the whole role again."""
    machine.apply(add_role("r"), allow("r", READ, b"k" * 400_000))
    space = machine.backend._space
    before = space._growth(0, 0)
    machine.apply(allow("r", READ, b"small"))
    assert space._growth(0, 0) - before > 2 * 400_000


def test_state_hash_does_not_include_the_user() -> None:
    """AU-13. It includes only what the request did."""
    with machines(2) as (one, other):
        one.apply(as_user("alice", put(b"k")))
        other.apply(as_user("carol", put(b"k")))
        assert one.content() == other.content()
        assert one.applier.state_hash == other.applier.state_hash


@pytest.mark.parametrize(("last", "is_allowed"), [(b"w/new", True), (b"r/new", False)])
def test_permissions_are_checked_beyond_the_first_step(secured: Machine, last: bytes, is_allowed: bool) -> None:
    reads = [Op(request_range=rpc_pb2.RangeRequest(key=b"r/1"))] * OPERATIONS_PER_STEP
    request = rpc_pb2.TxnRequest(success=[*reads, Op(request_put=rpc_pb2.PutRequest(key=last))])
    (result,) = secured.apply(as_user("alice", txn(request)))
    assert isinstance(result, Response if is_allowed else PermissionDenied)
    assert secured.read(last).count == is_allowed
