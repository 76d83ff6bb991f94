"""The checks before a handler runs: learners, a missing leader, the client's version (G-20 to G-32).

Identities and permissions are tested in test_auth.
"""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.admission import Admission, RejectedStream, check_client_version
from raftkv.api.errors import STOPPED
from raftkv.api.methods import OnStall, method_rows
from raftkv.pb import rpc_pb2
from raftkv.pb.pool import POOL
from raftkv.rpc.codes import Code
from raftkv.rpc.service import MethodKind
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw

REJECTED = (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
NO_LEADER = (Code.UNAVAILABLE, "etcdserver: no leader")
BAD_VERSION = (Code.INVALID_ARGUMENT, "etcdserver: invalid client api version")
RANGE, PUT, WATCH = b"/etcdserverpb.KV/Range", b"/etcdserverpb.KV/Put", b"/etcdserverpb.Watch/Watch"
STATUS, SNAPSHOT = b"/etcdserverpb.Maintenance/Status", b"/etcdserverpb.Maintenance/Snapshot"
HEALTH = b"/grpc.health.v1.Health/Check"
REFLECTION = b"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
INSPECT = b"/raftkvpb.Inspect/Cluster"


class Stream:
    """A stream's receiver that records its messages."""

    def __init__(self, call: Any) -> None:
        self.call = call
        self.messages: list[bytes] = []

    def on_message(self, message: bytes) -> None:
        self.messages.append(message)

    def on_half_close(self) -> None: ...

    def on_closed(self) -> None: ...

    def on_writable(self) -> None: ...


class Router:
    """Routes each kind of call to a handler that records it."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.reached: list[str] = []
        handlers: dict[str, Any] = {
            path.decode()[1:]: self._note(path.decode().rpartition("/")[2])
            for path in (RANGE, PUT, STATUS, HEALTH, INSPECT)
        }
        handlers |= {path.decode()[1:]: Stream for path in (WATCH, SNAPSHOT, REFLECTION)}
        self.admission = Admission(node.context(), handlers)
        self.serve()

    def serve(self) -> None:
        """Fetch the routes for the member's current role."""
        self.routes = self.admission.routes()

    def _note(self, name: str) -> Any:
        return lambda _call, _request, _message: self.reached.append(name)

    def call(self, path: bytes, message: bytes = b"", **metadata: str) -> FakeCall:
        call: Any = FakeCall(**metadata)
        handler: Any = self.routes[path].handler
        handler(call, message)
        return call

    def open(self, path: bytes, **metadata: str) -> tuple[FakeCall, Any]:
        call: Any = FakeCall(**metadata)
        handler: Any = self.routes[path].handler
        return call, handler(call)


@pytest.fixture
def router(fake_node: FakeNode) -> Router:
    return Router(fake_node)


@pytest.fixture
def learner(router: Router) -> Router:
    """The member starts as a learner."""
    router.node.is_learner = True
    router.serve()
    return router


# --- streams without an end -------------------------------------------------------------------------------------------

ON_STALL = {"Watch/Watch", "Election/Observe", "Backup/Entries"}


@pytest.mark.parametrize(
    ("methods", "ended"),
    [
        ([OnStall.REJECTED], ON_STALL),
        ([OnStall.REJECTED, OnStall.IF_ONLY_MEMBER], {*ON_STALL, "Lease/LeaseKeepAlive"}),
        (OnStall, {*ON_STALL, "Lease/LeaseKeepAlive", "Health/Watch", "ServerReflection/ServerReflectionInfo"}),
    ],
    ids=["the only member stalls", "a member stalls", "a member stops"],
)
def test_a_member_ends_the_streams_that_it_cannot_serve(fake_node: FakeNode, methods: Any, ended: set[str]) -> None:
    names = [name for name, row in method_rows(4).items() if row.kind is not MethodKind.UNARY]
    admission = Admission(fake_node.context(), dict.fromkeys(names, Stream))
    calls: dict[str, Any] = {name: FakeCall() for name in names}
    for name, call in calls.items():
        admission.routes()[f"/{name}".encode()].handler(call)
    admission.streams.end(STOPPED, methods)
    assert {name.rpartition(".")[2] for name, call in calls.items() if call.failure == STOPPED} == ended


# --- the table --------------------------------------------------------------------------------------------------------


def test_method_table_matches_the_proto_files() -> None:
    """Kind and request type of every method are those that its .proto file declares."""
    for name, row in method_rows(128).items():
        if "v1alpha" in name:
            continue  # declared like v1
        method = POOL.FindMethodByName(name.replace("/", "."))
        kinds = {
            (False, False): MethodKind.UNARY,
            (False, True): MethodKind.SERVER_STREAM,
            (True, True): MethodKind.BIDI,
        }
        assert row.kind is kinds[method.client_streaming, method.server_streaming], name
        assert row.request.DESCRIPTOR.full_name == method.input_type.full_name, name


# --- learners ---------------------------------------------------------------------------------------------------------


def test_learner_serves_local_reads(learner: Router) -> None:
    """G-30, G-31."""
    for path, message in ((STATUS, b""), (RANGE, raw(rpc_pb2.RangeRequest(key=b"k", serializable=True)))):
        assert learner.call(path, message).failure is None
    assert learner.reached == ["Status", "Range"]
    call, receiver = learner.open(SNAPSHOT)
    receiver.on_message(b"")
    assert call.failure is None


@pytest.mark.parametrize(
    ("path", "message"),
    [
        (RANGE, raw(rpc_pb2.RangeRequest(key=b"k"))),
        (PUT, raw(rpc_pb2.PutRequest(key=b"k"))),
        (PUT, b"\xff no request"),
        (HEALTH, b""),
    ],
    ids=["linearizable range", "put", "malformed put", "health"],
)
def test_learner_rejects_other_calls_before_parsing(learner: Router, path: bytes, message: bytes) -> None:
    """G-30, G-32: even before a missing leader is reported."""
    learner.node.leader_id = 0
    assert learner.call(path, message, hasleader="true").failure == REJECTED
    assert learner.reached == []


def test_learner_reports_a_malformed_range_as_malformed(learner: Router) -> None:
    failure = learner.call(RANGE, b"\xff\xff").failure
    assert failure is not None
    assert failure[1].startswith("grpc: error unmarshalling request")


def test_streams_are_rejected(learner: Router) -> None:
    """G-31: and further messages are discarded."""
    call, receiver = learner.open(WATCH)
    assert call.failure == REJECTED
    assert isinstance(receiver, RejectedStream)
    receiver.on_message(b"more")
    receiver.on_half_close()
    receiver.on_writable()
    receiver.on_closed()


def test_promoted_learner_serves_existing_connections(learner: Router) -> None:
    """G-32: connections cache their method lookups, so the same routes must keep working."""
    watched: Any = learner.routes[WATCH].handler
    learner.node.is_learner = False
    for path in (RANGE, PUT, HEALTH, STATUS):
        assert learner.call(path).failure is None
    assert learner.reached == ["Range", "Put", "Check", "Status"]
    call: Any = FakeCall()
    receiver = watched(call)
    receiver.on_message(b"reaches it")
    assert (call.failure, receiver._receiver.messages) == (None, [b"reaches it"])


# --- calls that want a leader -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("leader_id", "metadata", "rejected"),
    [
        (0, {"hasleader": "true"}, True),
        (0, {"hasleader": "True"}, False),
        (0, {}, False),
        (7, {"hasleader": "true"}, False),
    ],
    ids=["none known", "another spelling", "not asked for", "one known"],
)
def test_hasleader_call_is_rejected_without_a_leader(
    router: Router, leader_id: int, metadata: dict[str, str], rejected: bool
) -> None:
    """G-20: even if its method needs no leader; a call without `hasleader` waits (G-51)."""
    router.node.leader_id = leader_id
    assert router.call(RANGE, **metadata).failure == (NO_LEADER if rejected else None)
    assert router.reached == ([] if rejected else ["Range"])
    for path in (SNAPSHOT, WATCH):
        stream, receiver = router.open(path, **metadata)
        assert isinstance(receiver, RejectedStream) is rejected
        assert stream.failure == (NO_LEADER if rejected else None)
    assert router.open(REFLECTION, **metadata)[0].failure is None


def test_inspect_works_without_a_leader(router: Router) -> None:
    """Operators need to inspect such members, and some clients send `hasleader` with every call."""
    router.node.leader_id = 0
    assert router.call(INSPECT, hasleader="true").failure is None
    assert router.reached == ["Cluster"]


def test_leader_is_checked_on_every_call(router: Router) -> None:
    """Connections cache the handler, so it must check each time."""
    failures = []
    for leader_id in (0, 7, 0):
        router.node.leader_id = leader_id
        failures.append(router.call(RANGE, hasleader="true").failure)
    assert failures == [NO_LEADER, None, NO_LEADER]
    assert router.reached == ["Range"]


# --- the client's version ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("version", "rejected"),
    [(None, False), ("", False), ("3.6", False), ("drei·sechs", False), ("\udcff3.6", True), ("3.6\udc80", True)],
    ids=["missing", "empty", "usual", "not ASCII", "invalid lead byte", "stray continuation"],
)
def test_client_version_must_be_utf8(version: str | None, rejected: bool) -> None:
    """G-24."""
    metadata = {} if version is None else {"client-api-version": version}
    assert check_client_version(metadata.get) == (BAD_VERSION if rejected else None)


def test_every_method_checks_the_client_version(router: Router) -> None:
    assert {method.admit for method in router.routes.values()} == {check_client_version}


def test_only_writes_that_end_soon_wait_for_the_request_budget(fake_node: FakeNode) -> None:
    names = ["etcdserverpb.KV/Put", "etcdserverpb.KV/Txn", "etcdserverpb.KV/Range", "v3electionpb.Election/Campaign"]
    routes = Admission(fake_node.context(), dict.fromkeys(names, print)).routes()
    assert [routes[f"/{name}".encode()].is_budgeted for name in names] == [True, True, False, False]
