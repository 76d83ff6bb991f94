"""The gRPC channels of the tests."""

import socket

import grpc
import pytest

from raftkv.pb import rpc_pb2
from tests.support.grpc_calls import Calls, connect

CALL_EXPIRES_S = 0.5


def test_a_call_waits_for_a_server_that_is_slow_to_accept():
    """Otherwise any test can fail on a busy machine, before its call is even sent."""
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        connect(f"127.0.0.1:{silent.getsockname()[1]}") as channel,
        pytest.raises(grpc.RpcError) as failure,
    ):
        Calls(channel).Maintenance.Status(rpc_pb2.StatusRequest(), timeout=CALL_EXPIRES_S)
    assert failure.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
