"""The code and text of every error in tests/support/error_rows.py that a client can trigger (ER-01).

Each row of `tests.support.error_rows` has one function here, whose last call must fail.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import grpc
import pytest

from raftkv.pb import auth_pb2, rpc_pb2
from tests.contract import raw_h2
from tests.contract.auth import CHEAP_HASHES
from tests.contract.support import Client, Code, put_op, rejected
from tests.support.cluster import EXISTING, Member
from tests.support.error_rows import BY_CALL, BY_NAME, ROWS
from tests.support.grpc_calls import connect
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, Server, free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

TOKEN: Final = "token"
PASSWORD: Final = "secret"
UNKNOWN_ID: Final = 0x7777
"""Not the id of any member or lease."""


class Others:
    """Members other than the shared one. Each starts when the first row needs it, and is kept."""

    def __init__(self, program: Program, directory: Path) -> None:
        self._program = program
        self._directory = directory
        self._members: dict[str, Member] = {}
        self._clients: dict[str, Client] = {}

    def close(self) -> None:
        for client in self._clients.values():
            client.channel.close()
        for member in self._members.values():
            member.end()

    def without_quorum(self) -> Client:
        """A client of the only running member of two voters."""
        if "alone" not in self._clients:
            client = self._start("alone", "--heartbeat-interval=20", "--election-timeout=200")
            client.calls.Cluster.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[_free_url()]), timeout=PATIENCE_S)
            wait_until("it steps down", lambda: client.status().leader == 0)
        return self._clients["alone"]

    def with_learner(self) -> Client:
        """A client of a voter that has added a learner, which was never started."""
        if "with-learner" not in self._clients:
            client = self._start("with-learner")
            self.add_learner(client)
        return self._clients["with-learner"]

    def add_learner(self, client: Client) -> rpc_pb2.MemberAddResponse:
        request = rpc_pb2.MemberAddRequest(peerURLs=[_free_url()], isLearner=True)
        response = client.calls.Cluster.MemberAdd(request, timeout=PATIENCE_S)
        assert isinstance(response, rpc_pb2.MemberAddResponse)
        return response

    def of_learner(self) -> Client:
        if "learner" not in self._clients:
            voter = self._start("voter")
            learner = self._new("learner")
            request = rpc_pb2.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
            voter.calls.Cluster.MemberAdd(request, timeout=PATIENCE_S)
            both = (self._members["voter"], learner)
            learner.initial_cluster = ",".join(f"{each.name}={each.peer_url}" for each in both)
            learner.state = EXISTING
            self._start("learner")
        return self._clients["learner"]

    def with_auth(self) -> tuple[Client, str]:
        """A client of a member with auth enabled, and a token for root."""
        if "guarded" not in self._clients:
            secret = self._directory / "secret"
            secret.write_bytes(b"0123456789abcdef" * 2)
            client = self._start(
                "guarded", CHEAP_HASHES, f"--auth-token=jwt,priv-key={secret},sign-method=HS256,ttl=10m"
            )
            auth = client.calls.Auth
            for name in ("root", "anna"):
                auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD), timeout=PATIENCE_S)
            auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"), timeout=PATIENCE_S)
            auth.AuthEnable(rpc_pb2.AuthEnableRequest(), timeout=PATIENCE_S)
        client = self._clients["guarded"]
        return client, token_of(client, "root")

    def _new(self, name: str, *flags: str) -> Member:
        self._members[name] = Member(self._program, self._directory / name, name, flags)
        return self._members[name]

    def _start(self, name: str, *flags: str) -> Client:
        member = self._members.get(name) or self._new(name, *flags)
        member.start()
        self._clients[name] = Client(connect(member.endpoint))
        return self._clients[name]


class Members(NamedTuple):
    """The members on which errors are triggered."""

    client: Client
    """Of the shared member."""
    server: Server
    others: Others


@pytest.fixture(scope="module")
def others(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Others]:
    others = Others(subject_program, tmp_path_factory.mktemp("errors"))
    try:
        yield others
    finally:
        others.close()


@pytest.fixture
def members(shared_client: Client, shared_server: Server, others: Others) -> Members:
    return Members(shared_client, shared_server, others)


def _free_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


def token_of(client: Client, name: str) -> str:
    request = rpc_pb2.AuthenticateRequest(name=name, password=PASSWORD)
    token: str = client.calls.Auth.Authenticate(request, timeout=PATIENCE_S).token
    return token


# --- triggers -------------------------------------------------------------------------------------------------------


def _sort_option(members: Members) -> None:
    request = rpc_pb2.RangeRequest(key=b"k")
    request.sort_order = 3  # no such order
    members.client.calls.KV.Range(request, timeout=PATIENCE_S)


def _client_version(members: Members) -> None:
    """No client library would send it."""
    request = rpc_pb2.RangeRequest(key=b"k").SerializeToString()
    code, text = raw_h2.call(
        members.server.endpoint, "/etcdserverpb.KV/Range", request, [(b"client-api-version", b"\xff3.6")]
    )
    raise RawError(code, text)


class RawError(grpc.RpcError):
    """An error from a hand-built call."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self._code, self._text = code, text

    def code(self) -> grpc.StatusCode:
        return next(each for each in Code if each.value[0] == self._code)

    def details(self) -> str:
        return self._text


def _compacted(members: Members) -> None:
    revision = members.client.put(b"k").header.revision
    members.client.compact(revision)
    members.client.range(b"k", revision=revision - 1)


def _alarmed(alarm: int) -> Callable[[Members], None]:
    def put(members: Members) -> None:
        own = members.client.status().header.member_id
        members.client.alarm(rpc_pb2.AlarmRequest.ACTIVATE, own, alarm)
        try:
            members.client.put(b"k")
        finally:
            members.client.alarm(rpc_pb2.AlarmRequest.DEACTIVATE, own, alarm)

    return put


def _lease_exists(members: Members) -> None:
    lease = members.client.grant(60).ID
    try:
        members.client.grant(60, lease)
    finally:
        members.client.revoke(lease)


def _cluster(method: str, **fields: Any) -> Callable[[Members], None]:
    def call(members: Members) -> None:
        _change_members(members.client, method, **fields)

    return call


def _change_members(client: Client, method: str, **fields: Any) -> None:
    request = getattr(rpc_pb2, f"{method}Request")(**fields)
    getattr(client.calls.Cluster, method)(request, timeout=PATIENCE_S)


def _promote_own(members: Members) -> None:
    members.client.put(b"k")  # the last change is applied then; etcd never responds to one that comes too soon (CL-51)
    _change_members(members.client, "MemberPromote", ID=members.client.status().header.member_id)


def _promote_unstarted(members: Members) -> None:
    client = members.others.with_learner()
    (learner,) = [each for each in client.members().members if each.isLearner]
    _change_members(client, "MemberPromote", ID=learner.ID)


def _maintenance(method: str, **fields: Any) -> Callable[[Members], None]:
    def call(members: Members) -> None:
        request = getattr(rpc_pb2, f"{method}Request")(**fields)
        getattr(members.client.calls.Maintenance, method)(request, timeout=PATIENCE_S)

    return call


def _has_leader(members: Members) -> None:
    request = rpc_pb2.RangeRequest(key=b"k", serializable=True)
    members.others.without_quorum().calls.KV.Range(request, timeout=PATIENCE_S, metadata=[("hasleader", "true")])


def _move_leader_of_follower(members: Members) -> None:
    client = members.others.without_quorum()
    client.calls.Maintenance.MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=UNKNOWN_ID), timeout=PATIENCE_S)


def _auth(method: str, *before: tuple[str, dict[str, Any]], **fields: Any) -> Callable[[Members], None]:
    """A call of the Auth service while authentication is off; `before` are calls that must be accepted first."""

    def call(members: Members) -> None:
        for name, values in before:
            _call_auth(members.client, name, **values)
        _call_auth(members.client, method, **fields)

    return call


def _call_auth(client: Client, method: str, token: str = "", **fields: Any) -> Any:
    name = method if method.startswith("Auth") else f"Auth{method}"
    request = getattr(rpc_pb2, f"{name}Request")(**fields)
    metadata = [(TOKEN, token)] if token else None
    return getattr(client.calls.Auth, method)(request, timeout=PATIENCE_S, metadata=metadata)


def _root_role_missing(members: Members) -> None:
    _call_auth(members.client, "UserAdd", name="root", password=PASSWORD)
    try:
        _call_auth(members.client, "AuthEnable")
    finally:
        _call_auth(members.client, "UserDelete", name="root")


def _wrong_password(members: Members) -> None:
    client, _ = members.others.with_auth()
    _call_auth(client, "Authenticate", name="root", password="guessed")


def _put_as(token: Callable[[Client, str], str]) -> Callable[[Members], None]:
    def put(members: Members) -> None:
        client, root = members.others.with_auth()
        request = rpc_pb2.PutRequest(key=b"k", value=b"v")
        client.calls.KV.Put(request, timeout=PATIENCE_S, metadata=[(TOKEN, token(client, root))])

    return put


def _old_token(client: Client, root: str) -> str:
    """A signed token from an earlier auth revision."""
    token = token_of(client, "anna")
    _call_auth(client, "RoleAdd", root, name=f"role-{len(_call_auth(client, 'RoleList', root).roles)}")
    return token


def _delete_root(members: Members) -> None:
    client, root = members.others.with_auth()
    _call_auth(client, "UserDelete", root, name="root")


TRIGGERS: Final[dict[str, Callable[[Members], Any]]] = {
    "ErrGRPCEmptyKey": lambda members: members.client.put(b""),
    "ErrGRPCKeyNotFound": lambda members: members.client.put(b"never put", b"", ignore_value=True),
    "ErrGRPCValueProvided": lambda members: members.client.put(b"k", b"v", ignore_value=True),
    "ErrGRPCLeaseProvided": lambda members: members.client.put(b"k", lease=1, ignore_lease=True),
    "ErrGRPCTooManyOps": lambda members: members.client.txn(success=[put_op(b"%d" % number) for number in range(129)]),
    "ErrGRPCDuplicateKey": lambda members: members.client.txn(success=[put_op(b"k"), put_op(b"k")]),
    "ErrGRPCInvalidClientAPIVersion": _client_version,
    "ErrGRPCInvalidSortOption": _sort_option,
    "ErrGRPCCompacted": _compacted,
    "ErrGRPCFutureRev": lambda members: members.client.range(b"k", revision=1 << 40),
    "ErrGRPCNoSpace": _alarmed(rpc_pb2.NOSPACE),
    "ErrGRPCLeaseNotFound": lambda members: members.client.revoke(UNKNOWN_ID),
    "ErrGRPCLeaseExist": _lease_exists,
    "ErrGRPCLeaseTTLTooLarge": lambda members: members.client.grant(9_000_000_001),
    "ErrGRPCPeerURLExist": lambda members: _change_members(
        members.client, "MemberAdd", peerURLs=[members.server.peer_url]
    ),
    "ErrGRPCMemberNotEnoughStarted": lambda members: _change_members(
        members.others.without_quorum(), "MemberAdd", peerURLs=[_free_url()]
    ),
    "ErrGRPCMemberBadURLs": _cluster("MemberAdd", peerURLs=["no url"]),
    "ErrGRPCMemberNotFound": _cluster("MemberRemove", ID=UNKNOWN_ID),
    "ErrGRPCMemberNotLearner": _promote_own,
    "ErrGRPCLearnerNotReady": _promote_unstarted,
    "ErrGRPCTooManyLearners": lambda members: members.others.add_learner(members.others.with_learner()),
    "ErrGRPCRequestTooLarge": lambda members: members.client.put(b"k", bytes(1536 * 1024)),
    "ErrGRPCRootUserNotExist": _auth("AuthEnable"),
    "ErrGRPCRootRoleNotExist": _root_role_missing,
    "ErrGRPCUserAlreadyExist": _auth("UserAdd", ("UserAdd", {"name": "twin"}), name="twin"),
    "ErrGRPCUserEmpty": _auth("UserAdd", name=""),
    "ErrGRPCUserNotFound": _auth("UserGet", name="stranger"),
    "ErrGRPCRoleAlreadyExist": _auth("RoleAdd", ("RoleAdd", {"name": "twin"}), name="twin"),
    "ErrGRPCRoleNotFound": _auth("RoleGet", role="stranger"),
    "ErrGRPCRoleEmpty": _auth("RoleAdd", name=""),
    "ErrGRPCAuthFailed": _wrong_password,
    "ErrGRPCPermissionNotGiven": _auth("RoleGrantPermission", ("RoleAdd", {"name": "bare"}), name="bare"),
    "ErrGRPCPermissionDenied": _put_as(lambda client, _: token_of(client, "anna")),
    "ErrGRPCRoleNotGranted": _auth(
        "UserRevokeRole", ("UserAdd", {"name": "plain"}), ("RoleAdd", {"name": "spare"}), name="plain", role="spare"
    ),
    "ErrGRPCPermissionNotGranted": _auth(
        "RoleRevokePermission", ("RoleAdd", {"name": "empty"}), role="empty", key=b"k"
    ),
    "ErrGRPCAuthNotEnabled": _auth("Authenticate", name="anybody", password=PASSWORD),
    "ErrGRPCInvalidAuthToken": _put_as(lambda _client, _root: "forged"),
    "ErrGRPCInvalidAuthMgmt": _delete_root,
    "ErrGRPCAuthOldRevision": _put_as(_old_token),
    "ErrGRPCNoLeader": _has_leader,
    "ErrGRPCNotLeader": _move_leader_of_follower,
    "ErrGRPCUnhealthy": lambda members: members.others.add_learner(members.others.without_quorum()),
    "ErrGRPCCorrupt": _alarmed(rpc_pb2.CORRUPT),
    "ErrGRPCNotSupportedForLearner": lambda members: members.others.of_learner().put(b"k"),
    "ErrGRPCBadLeaderTransferee": _maintenance("MoveLeader", targetID=UNKNOWN_ID),
    "ErrGRPCWrongDowngradeVersionFormat": _maintenance("Downgrade", version="x"),
    "ErrGRPCInvalidDowngradeTargetVersion": _maintenance("Downgrade", version="2.0"),
}

MARKS: Final[dict[str, Any]] = {
    "ErrGRPCInvalidSortOption": pytest.mark.beyond_etcd("RNG-01: new in 3.6"),
    "ErrGRPCInvalidClientAPIVersion": pytest.mark.beyond_etcd("G-24: 3.5.1 crashes"),
    "ErrGRPCLearnerNotReady": pytest.mark.slow,  # the member waits for the learner until the request timeout
    "ErrGRPCAuthOldRevision": pytest.mark.beyond_etcd("3.5.1 has no row for it, and sends its internal text"),
}

CODES_OF_ETCD: Final = {
    "ErrGRPCMemberNotEnoughStarted": Code.UNKNOWN,  # G-58
    "ErrGRPCNotSupportedForLearner": Code.UNAVAILABLE,  # G-30: until 3.5
}
"""Where the real etcd of the calibration run (3.5.1) has a different code from raftkv."""


@pytest.mark.parametrize("name", [pytest.param(name, marks=MARKS.get(name, ())) for name in TRIGGERS])
def test_error_has_etcds_code_and_text(
    members: Members, subject_program: Program, request: pytest.FixtureRequest, name: str
) -> None:
    """ER-01."""
    row = BY_NAME[name]
    if name == "ErrGRPCInvalidClientAPIVersion" and "grpcio" in request.node.name:
        pytest.skip("not applicable: grpcio's server reads bytes that are not UTF-8 as Latin-1 and so hides them")
    code = CODES_OF_ETCD.get(name, row.code) if subject_program.kind == "etcd" else row.code
    with rejected((code, row.text)):
        TRIGGERS[name](members)


def test_every_row_that_a_call_can_trigger_has_a_trigger() -> None:
    assert TRIGGERS.keys() == {row.name for row in ROWS if row.made == BY_CALL}


# --- errors without a row -------------------------------------------------------------------------------------------


class Unmapped(NamedTuple):
    """UNKNOWN, with the server's internal text (G-57)."""

    text: str
    make: Callable[[Members], Any]


def _unknown_action(members: Members) -> None:
    request = rpc_pb2.DowngradeRequest(version="3.5")
    request.action = 7  # no such action
    members.client.calls.Maintenance.Downgrade(request, timeout=PATIENCE_S)


def _password_for_passwordless_user(members: Members) -> None:
    client, root = members.others.with_auth()
    options = auth_pb2.UserAddOptions(no_password=True)
    _call_auth(client, "UserAdd", root, name="certified", options=options)
    try:
        _call_auth(client, "Authenticate", name="certified", password=PASSWORD)
    finally:
        _call_auth(client, "UserDelete", token_of(client, "root"), name="certified")


@pytest.mark.parametrize(
    "unmapped",
    [
        pytest.param(Unmapped("etcdserver: unknown method", _unknown_action), id="MT-50"),
        pytest.param(
            Unmapped(
                "auth: authentication failed, password was given for no password user", _password_for_passwordless_user
            ),
            id="AU-40",
        ),
    ],
)
def test_an_error_without_a_row(members: Members, unmapped: Unmapped) -> None:
    """G-57."""
    with rejected((Code.UNKNOWN, unmapped.text)):
        unmapped.make(members)
