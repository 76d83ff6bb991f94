"""Every row of the error table (contract section 9) that a client can bring about: code and text (ER-01).

One row, one function that ends in the refused call. The rows stand in `helpers.error_rows`.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import grpc
import pytest

from raftkv.pb import auth_pb2, rpc_pb2
from tests.contract import raw_h2
from tests.contract.support import TIMEOUT_S, Client, Code, put_op, rejected
from tests.support.cluster import EXISTING, Member
from tests.support.error_rows import BY_CALL, BY_NAME, ROWS
from tests.support.grpc_calls import connect
from tests.support.processes import Program, Server, free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

TOKEN: Final = "token"
PASSWORD: Final = "secret"
NOBODY: Final = 0x7777
"""The id of no member and of no lease."""


class Others:
    """Servers beside the shared one. Each starts when the first row needs it, and is kept."""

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
        """Of the one started member of two voters."""
        if "alone" not in self._clients:
            client = self._start("alone")
            client.calls.Cluster.MemberAdd(rpc_pb2.MemberAddRequest(peerURLs=[_free_url()]), timeout=TIMEOUT_S)
            wait_until("it knows that it does not lead any more", lambda: client.status().leader == 0)
        return self._clients["alone"]

    def with_learner(self) -> Client:
        """Of a voter that has added a learner, which was never started."""
        if "teacher" not in self._clients:
            client = self._start("teacher")
            self.add_learner(client)
        return self._clients["teacher"]

    def add_learner(self, client: Client) -> rpc_pb2.MemberAddResponse:
        request = rpc_pb2.MemberAddRequest(peerURLs=[_free_url()], isLearner=True)
        response = client.calls.Cluster.MemberAdd(request, timeout=TIMEOUT_S)
        assert isinstance(response, rpc_pb2.MemberAddResponse)
        return response

    def of_learner(self) -> Client:
        if "learner" not in self._clients:
            voter = self._start("voter")
            learner = self._new("learner")
            request = rpc_pb2.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
            voter.calls.Cluster.MemberAdd(request, timeout=TIMEOUT_S)
            both = (self._members["voter"], learner)
            learner.initial_cluster = ",".join(f"{each.name}={each.peer_url}" for each in both)
            learner.state = EXISTING
            self._start("learner")
        return self._clients["learner"]

    def with_auth(self) -> tuple[Client, str]:
        """Authentication is on; a token of the user root."""
        if "guarded" not in self._clients:
            secret = self._directory / "secret"
            secret.write_bytes(b"0123456789abcdef" * 2)
            client = self._start("guarded", f"--auth-token=jwt,priv-key={secret},sign-method=HS256,ttl=10m")
            auth = client.calls.Auth
            for name in ("root", "anna"):
                auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=name, password=PASSWORD), timeout=TIMEOUT_S)
            auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"), timeout=TIMEOUT_S)
            auth.AuthEnable(rpc_pb2.AuthEnableRequest(), timeout=TIMEOUT_S)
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


class Scene(NamedTuple):
    """What rows are made with."""

    client: Client
    """Of the shared member."""
    server: Server
    others: Others


@pytest.fixture(scope="module")
def others(subject_program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Others]:
    made = Others(subject_program, tmp_path_factory.mktemp("errors"))
    try:
        yield made
    finally:
        made.close()


@pytest.fixture
def scene(shared_client: Client, shared_server: Server, others: Others) -> Scene:
    return Scene(shared_client, shared_server, others)


def _free_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


def token_of(client: Client, name: str) -> str:
    request = rpc_pb2.AuthenticateRequest(name=name, password=PASSWORD)
    token: str = client.calls.Auth.Authenticate(request, timeout=TIMEOUT_S).token
    return token


# --- how each row is made -------------------------------------------------------------------------------------------


def _sort_option(scene: Scene) -> None:
    request = rpc_pb2.RangeRequest(key=b"k")
    request.sort_order = 3  # type: ignore[assignment]  # no such order
    scene.client.calls.KV.Range(request, timeout=TIMEOUT_S)


def _client_version(scene: Scene) -> None:
    """No client library would send it."""
    request = rpc_pb2.RangeRequest(key=b"k").SerializeToString()
    code, text = raw_h2.call(
        scene.server.endpoint, "/etcdserverpb.KV/Range", request, [(b"client-api-version", b"\xff3.6")]
    )
    raise RawError(code, text)


class RawError(grpc.RpcError):
    """A refusal that no client library has seen."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self._code, self._text = code, text

    def code(self) -> grpc.StatusCode:
        return next(each for each in Code if each.value[0] == self._code)

    def details(self) -> str:
        return self._text


def _compacted(scene: Scene) -> None:
    revision = scene.client.put(b"k").header.revision
    scene.client.compact(revision)
    scene.client.range(b"k", revision=revision - 1)


def _alarmed(alarm: int) -> Callable[[Scene], None]:
    def put(scene: Scene) -> None:
        own = scene.client.status().header.member_id
        scene.client.alarm(rpc_pb2.AlarmRequest.ACTIVATE, own, alarm)
        try:
            scene.client.put(b"k")
        finally:
            scene.client.alarm(rpc_pb2.AlarmRequest.DEACTIVATE, own, alarm)

    return put


def _lease_exists(scene: Scene) -> None:
    lease = scene.client.grant(60).ID
    try:
        scene.client.grant(60, lease)
    finally:
        scene.client.revoke(lease)


def _cluster(method: str, **fields: Any) -> Callable[[Scene], None]:
    def call(scene: Scene) -> None:
        _change_members(scene.client, method, **fields)

    return call


def _change_members(client: Client, method: str, **fields: Any) -> None:
    request = getattr(rpc_pb2, f"{method}Request")(**fields)
    getattr(client.calls.Cluster, method)(request, timeout=TIMEOUT_S)


def _promote_own(scene: Scene) -> None:
    scene.client.put(b"k")  # the last change is applied then; etcd never answers one that comes too soon (CL-51)
    _change_members(scene.client, "MemberPromote", ID=scene.client.status().header.member_id)


def _promote_stranger(scene: Scene) -> None:
    client = scene.others.with_learner()
    (learner,) = [each for each in client.members().members if each.isLearner]
    _change_members(client, "MemberPromote", ID=learner.ID)


def _maintenance(method: str, **fields: Any) -> Callable[[Scene], None]:
    def call(scene: Scene) -> None:
        request = getattr(rpc_pb2, f"{method}Request")(**fields)
        getattr(scene.client.calls.Maintenance, method)(request, timeout=TIMEOUT_S)

    return call


def _has_leader(scene: Scene) -> None:
    request = rpc_pb2.RangeRequest(key=b"k", serializable=True)
    scene.others.without_quorum().calls.KV.Range(request, timeout=TIMEOUT_S, metadata=[("hasleader", "true")])


def _move_leader_of_follower(scene: Scene) -> None:
    client = scene.others.without_quorum()
    client.calls.Maintenance.MoveLeader(rpc_pb2.MoveLeaderRequest(targetID=NOBODY), timeout=TIMEOUT_S)


def _auth(method: str, *before: tuple[str, dict[str, Any]], **fields: Any) -> Callable[[Scene], None]:
    """A call of the Auth service while authentication is off; `before` are calls that must be accepted first."""

    def call(scene: Scene) -> None:
        for name, values in before:
            _ask_auth(scene.client, name, **values)
        _ask_auth(scene.client, method, **fields)

    return call


def _ask_auth(client: Client, method: str, token: str = "", **fields: Any) -> Any:
    name = method if method.startswith("Auth") else f"Auth{method}"
    request = getattr(rpc_pb2, f"{name}Request")(**fields)
    metadata = [(TOKEN, token)] if token else None
    return getattr(client.calls.Auth, method)(request, timeout=TIMEOUT_S, metadata=metadata)


def _root_role_missing(scene: Scene) -> None:
    _ask_auth(scene.client, "UserAdd", name="root", password=PASSWORD)
    try:
        _ask_auth(scene.client, "AuthEnable")
    finally:
        _ask_auth(scene.client, "UserDelete", name="root")


def _wrong_password(scene: Scene) -> None:
    client, _ = scene.others.with_auth()
    _ask_auth(client, "Authenticate", name="root", password="guessed")


def _put_as(token: Callable[[Client, str], str]) -> Callable[[Scene], None]:
    def put(scene: Scene) -> None:
        client, root = scene.others.with_auth()
        request = rpc_pb2.PutRequest(key=b"k", value=b"v")
        client.calls.KV.Put(request, timeout=TIMEOUT_S, metadata=[(TOKEN, token(client, root))])

    return put


def _old_token(client: Client, root: str) -> str:
    """A token that says as of which revision of users and roles it was given."""
    token = token_of(client, "anna")
    _ask_auth(client, "RoleAdd", root, name=f"role-{len(_ask_auth(client, 'RoleList', root).roles)}")
    return token


def _delete_root(scene: Scene) -> None:
    client, root = scene.others.with_auth()
    _ask_auth(client, "UserDelete", root, name="root")


MADE: Final[dict[str, Callable[[Scene], Any]]] = {
    "ErrGRPCEmptyKey": lambda scene: scene.client.put(b""),
    "ErrGRPCKeyNotFound": lambda scene: scene.client.put(b"never put", b"", ignore_value=True),
    "ErrGRPCValueProvided": lambda scene: scene.client.put(b"k", b"v", ignore_value=True),
    "ErrGRPCLeaseProvided": lambda scene: scene.client.put(b"k", lease=1, ignore_lease=True),
    "ErrGRPCTooManyOps": lambda scene: scene.client.txn(success=[put_op(b"%d" % number) for number in range(129)]),
    "ErrGRPCDuplicateKey": lambda scene: scene.client.txn(success=[put_op(b"k"), put_op(b"k")]),
    "ErrGRPCInvalidClientAPIVersion": _client_version,
    "ErrGRPCInvalidSortOption": _sort_option,
    "ErrGRPCCompacted": _compacted,
    "ErrGRPCFutureRev": lambda scene: scene.client.range(b"k", revision=1 << 40),
    "ErrGRPCNoSpace": _alarmed(rpc_pb2.NOSPACE),
    "ErrGRPCLeaseNotFound": lambda scene: scene.client.revoke(NOBODY),
    "ErrGRPCLeaseExist": _lease_exists,
    "ErrGRPCLeaseTTLTooLarge": lambda scene: scene.client.grant(9_000_000_001),
    "ErrGRPCPeerURLExist": lambda scene: _change_members(scene.client, "MemberAdd", peerURLs=[scene.server.peer_url]),
    "ErrGRPCMemberNotEnoughStarted": lambda scene: _change_members(
        scene.others.without_quorum(), "MemberAdd", peerURLs=[_free_url()]
    ),
    "ErrGRPCMemberBadURLs": _cluster("MemberAdd", peerURLs=["no url"]),
    "ErrGRPCMemberNotFound": _cluster("MemberRemove", ID=NOBODY),
    "ErrGRPCMemberNotLearner": _promote_own,
    "ErrGRPCLearnerNotReady": _promote_stranger,
    "ErrGRPCTooManyLearners": lambda scene: scene.others.add_learner(scene.others.with_learner()),
    "ErrGRPCRequestTooLarge": lambda scene: scene.client.put(b"k", bytes(1536 * 1024)),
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
    "ErrGRPCUnhealthy": lambda scene: scene.others.add_learner(scene.others.without_quorum()),
    "ErrGRPCCorrupt": _alarmed(rpc_pb2.CORRUPT),
    "ErrGRPCNotSupportedForLearner": lambda scene: scene.others.of_learner().put(b"k"),
    "ErrGRPCBadLeaderTransferee": _maintenance("MoveLeader", targetID=NOBODY),
    "ErrGRPCWrongDowngradeVersionFormat": _maintenance("Downgrade", version="x"),
    "ErrGRPCInvalidDowngradeTargetVersion": _maintenance("Downgrade", version="2.0"),
}

MARKS: Final[dict[str, Any]] = {
    "ErrGRPCInvalidSortOption": pytest.mark.beyond_etcd("RNG-01: new in 3.6"),
    "ErrGRPCInvalidClientAPIVersion": pytest.mark.beyond_etcd("G-24: 3.5.1 ends instead"),
    "ErrGRPCAuthOldRevision": pytest.mark.beyond_etcd("3.5.1 has no row for it, and sends the text inside"),
}

CODES_OF_ETCD: Final = {
    "ErrGRPCMemberNotEnoughStarted": Code.UNKNOWN,  # G-58
    "ErrGRPCNotSupportedForLearner": Code.UNAVAILABLE,  # G-30: until 3.5
}
"""Where the real etcd of the calibration run (3.5.1) has another code than raftkv."""


@pytest.mark.parametrize("name", [pytest.param(name, marks=MARKS.get(name, ())) for name in MADE])
def test_row(scene: Scene, subject_program: Program, request: pytest.FixtureRequest, name: str) -> None:
    """Section 9, ER-01."""
    row = BY_NAME[name]
    if name == "ErrGRPCInvalidClientAPIVersion" and "grpcio" in request.node.name:
        pytest.skip("grpcio's server reads bytes that are not UTF-8 as Latin-1 and so hides them")
    code = CODES_OF_ETCD.get(name, row.code) if subject_program.kind == "etcd" else row.code
    with rejected((code, row.text)):
        MADE[name](scene)


def test_every_row_that_a_call_can_make_is_made() -> None:
    assert MADE.keys() == {row.name for row in ROWS if row.made == BY_CALL}


# --- errors without a row -------------------------------------------------------------------------------------------


class Unmapped(NamedTuple):
    """UNKNOWN, with the text of the server's inside (G-57)."""

    text: str
    make: Callable[[Scene], Any]


def _unknown_action(scene: Scene) -> None:
    request = rpc_pb2.DowngradeRequest(version="3.5")
    request.action = 7  # type: ignore[assignment]  # no such action
    scene.client.calls.Maintenance.Downgrade(request, timeout=TIMEOUT_S)


def _password_of_none(scene: Scene) -> None:
    client, root = scene.others.with_auth()
    options = auth_pb2.UserAddOptions(no_password=True)
    _ask_auth(client, "UserAdd", root, name="certified", options=options)
    try:
        _ask_auth(client, "Authenticate", name="certified", password=PASSWORD)
    finally:
        _ask_auth(client, "UserDelete", token_of(client, "root"), name="certified")


@pytest.mark.parametrize(
    "unmapped",
    [
        pytest.param(Unmapped("etcdserver: unknown method", _unknown_action), id="MT-50"),
        pytest.param(
            Unmapped("auth: authentication failed, password was given for no password user", _password_of_none),
            id="AU-40",
        ),
    ],
)
def test_an_error_without_a_row(scene: Scene, unmapped: Unmapped) -> None:
    """G-57."""
    with rejected((Code.UNKNOWN, unmapped.text)):
        unmapped.make(scene)
