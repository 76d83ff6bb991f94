"""What a call passes before its handler runs: learners, a missing leader, the client's version (G-20 to G-32).

Tests of identities and rights are in test_api_auth.
"""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.admission import Admission, RejectedStream, check_client_version
from raftkv.api.methods import method_rows
from raftkv.pb import rpc_pb2
from raftkv.pb.pool import POOL
from raftkv.rpc.codes import Code
from raftkv.rpc.service import MethodKind
from tests.unit.api.support import FakeCall, FakeNode, raw

REJECTED = (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")
NO_LEADER = (Code.UNAVAILABLE, "etcdserver: no leader")
BAD_VERSION = (Code.INVALID_ARGUMENT, "etcdserver: invalid client api version")
RANGE, PUT, WATCH = b"/etcdserverpb.KV/Range", b"/etcdserverpb.KV/Put", b"/etcdserverpb.Watch/Watch"
STATUS, SNAPSHOT = b"/etcdserverpb.Maintenance/Status", b"/etcdserverpb.Maintenance/Snapshot"
HEALTH = b"/grpc.health.v1.Health/Check"
REFLECTION = b"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
INSPECT = b"/raftkvpb.Inspect/Cluster"


class Stream:
    """A stream's receiver that remembers what reaches it."""

    def __init__(self, call: Any) -> None:
        self.call = call
        self.messages: list[bytes] = []

    def on_message(self, message: bytes) -> None:
        self.messages.append(message)

    def on_half_close(self) -> None: ...

    def on_closed(self) -> None: ...

    def on_writable(self) -> None: ...


class Scene:
    """Every kind of call, to handlers that note what reaches them."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.reached: list[str] = []
        handlers: dict[str, Any] = {
            path.decode()[1:]: self._note(path.decode().rpartition("/")[2])
            for path in (RANGE, PUT, STATUS, HEALTH, INSPECT)
        }
        handlers |= {path.decode()[1:]: Stream for path in (WATCH, SNAPSHOT, REFLECTION)}
        self.admission = Admission(node.context(), node, 4, handlers)
        self.serve()

    def serve(self) -> None:
        """The member begins to serve as what it is now."""
        self.routes = self.admission.routes()

    def _note(self, name: str) -> Any:
        return lambda _call, _request, _message: self.reached.append(name)

    def call(self, path: bytes, message: bytes = b"", **metadata: str) -> FakeCall:
        call: Any = FakeCall(**metadata)
        handler: Any = self.routes[path].handler
        handler(call, message)
        made: FakeCall = call
        return made

    def open(self, path: bytes, **metadata: str) -> tuple[FakeCall, Any]:
        call: Any = FakeCall(**metadata)
        handler: Any = self.routes[path].handler
        return call, handler(call)


@pytest.fixture
def scene(fake_node: FakeNode) -> Scene:
    return Scene(fake_node)


@pytest.fixture
def learner(scene: Scene) -> Scene:
    """The member starts as a learner."""
    scene.node.is_learner = True
    scene.serve()
    return scene


# --- the table --------------------------------------------------------------------------------------------------------


def test_the_rows_agree_with_the_services() -> None:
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


def test_a_learner_serves_what_asks_nobody_else(learner: Scene) -> None:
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
def test_everything_else_is_rejected_before_it_is_looked_at(learner: Scene, path: bytes, message: bytes) -> None:
    """G-30, G-32: also before a missing leader is."""
    learner.node.leader_id = 0
    assert learner.call(path, message, hasleader="true").failure == REJECTED
    assert learner.reached == []


def test_a_range_that_is_none_is_rejected_for_what_it_is(learner: Scene) -> None:
    failure = learner.call(RANGE, b"\xff\xff").failure
    assert failure is not None
    assert failure[1].startswith("grpc: error unmarshalling request")


def test_streams_are_rejected(learner: Scene) -> None:
    """G-31: and what comes on them all the same is dropped."""
    call, receiver = learner.open(WATCH)
    assert call.failure == REJECTED
    assert not isinstance(receiver, Stream)
    receiver.on_message(b"more")
    receiver.on_half_close()
    receiver.on_writable()
    receiver.on_closed()


def test_a_promoted_member_serves_everything_also_on_connections_that_it_had(learner: Scene) -> None:
    """G-32: connections remember the methods they have looked up, so the same table must serve it."""
    watched: Any = learner.routes[WATCH].handler
    learner.node.is_learner = False
    for path in (RANGE, PUT, HEALTH, STATUS):
        assert learner.call(path).failure is None
    assert learner.reached == ["Range", "Put", "Check", "Status"]
    call: Any = FakeCall()
    receiver = watched(call)
    receiver.on_message(b"reaches it")
    assert (call.failure, receiver.messages) == (None, [b"reaches it"])


def test_a_voters_calls_are_not_asked_whether_it_is_a_learner(scene: Scene) -> None:
    """It is a voter when it begins, and never becomes a learner."""
    assert scene.routes is scene.admission.for_voters


def test_a_learner_has_the_paths_and_kinds_of_a_voter(learner: Scene) -> None:
    assert learner.routes.keys() == learner.admission.for_voters.keys()
    for path, method in learner.routes.items():
        assert method._replace(handler=None) == learner.admission.for_voters[path]._replace(handler=None)


# --- calls that want a leader -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("leader_id", "metadata", "refused"),
    [
        (0, {"hasleader": "true"}, True),
        (0, {"hasleader": "True"}, False),
        (0, {}, False),
        (7, {"hasleader": "true"}, False),
    ],
    ids=["none known", "another spelling", "not asked for", "one known"],
)
def test_a_call_that_wants_a_leader_is_rejected_without_one(
    scene: Scene, leader_id: int, metadata: dict[str, str], refused: bool
) -> None:
    """G-20: also if its method needs no leader; a call that does not say so waits (G-51)."""
    scene.node.leader_id = leader_id
    assert scene.call(RANGE, **metadata).failure == (NO_LEADER if refused else None)
    assert scene.reached == ([] if refused else ["Range"])
    for path in (SNAPSHOT, WATCH):
        stream, receiver = scene.open(path, **metadata)
        assert isinstance(receiver, RejectedStream) is refused
        assert stream.failure == (NO_LEADER if refused else None)
    assert scene.open(REFLECTION, **metadata)[0].failure is None


def test_operators_may_ask_a_member_without_a_leader(scene: Scene) -> None:
    """Their questions are about such members too, and some clients send `hasleader` with every call."""
    scene.node.leader_id = 0
    assert scene.call(INSPECT, hasleader="true").failure is None
    assert scene.reached == ["Cluster"]


def test_a_leader_that_is_found_again_is_enough(scene: Scene) -> None:
    """Connections remember the handler that they have looked up."""
    failures = []
    for leader_id in (0, 7, 0):
        scene.node.leader_id = leader_id
        failures.append(scene.call(RANGE, hasleader="true").failure)
    assert failures == [NO_LEADER, None, NO_LEADER]
    assert scene.reached == ["Range"]


# --- the client's version ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("version", "refused"),
    [(None, False), ("", False), ("3.6", False), ("drei·sechs", False), ("\udcff3.6", True), ("3.6\udc80", True)],
    ids=["missing", "empty", "usual", "not ASCII", "a byte that begins nothing", "a byte that continues nothing"],
)
def test_any_text_will_do_as_version(version: str | None, refused: bool) -> None:
    """G-24."""
    metadata = {} if version is None else {"client-api-version": version}
    assert check_client_version(metadata.get) == (BAD_VERSION if refused else None)


def test_every_method_asks_for_the_version(scene: Scene) -> None:
    assert {method.admit for method in scene.routes.values()} == {check_client_version}
