"""Server reflection does not buffer responses for a client that is not reading."""

from __future__ import annotations

from typing import Any

from raftkv.api.errors import TOO_MANY_REQUESTS
from raftkv.api.grpc.reflection import Reflection
from raftkv.pb import reflection_pb2
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw

REQUEST = raw(reflection_pb2.ServerReflectionRequest(file_containing_symbol="etcdserverpb.KV"))


def _opened(node: FakeNode, call: FakeCall) -> tuple[Reflection, Any]:
    reflection = Reflection(node.context(), ["etcdserverpb.KV"])
    handler: Any = reflection.handlers()["grpc.reflection.v1.ServerReflection/ServerReflectionInfo"]
    stream = handler(call)
    call.on_closed = stream.on_closed
    return reflection, stream


def test_client_that_sends_without_reading_is_rejected(fake_node: FakeNode) -> None:
    call = FakeCall(capacity=3)
    _, stream = _opened(fake_node, call)
    for _ in range(3):
        assert call.failure is None
        stream.on_message(REQUEST)
    assert call.failure == TOO_MANY_REQUESTS
