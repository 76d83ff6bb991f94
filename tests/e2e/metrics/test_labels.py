"""/metrics needs no login, so a client can neither put its own text into a label nor use labels up."""

from __future__ import annotations

import urllib.request

import pytest

from raftkv.api.http.metric_readers import MAX_ALARMS
from raftkv.pb import rpc_pb2
from raftkv.testing import Server
from tests.support.grpc_calls import Calls, connect
from tests.support.member_client import outcome
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.slow


def test_requests_create_no_labels() -> None:
    with Server() as server, server.client() as client, connect(server.endpoint.removeprefix("http://")) as channel:
        calls = Calls(channel)

        def page() -> str:
            with urllib.request.urlopen(f"http://{server.endpoint.removeprefix('http://')}/metrics") as response:
                return str(response.read().decode())

        for key in ("/registry/private", "/registry/private.io", "/registry/private/a", "/registry/group.io/widgets/a"):
            client.put(key, "v")
            client.get(key)
        for number in range(MAX_ALARMS + 10):
            put = rpc_pb2.PutRequest(key=b"/registry/private-%d.io/a" % number, lease=404)
            metadata = [("client-api-version", f"private-{number}")]
            assert isinstance(outcome(lambda: calls.KV.Put(put, metadata=metadata, timeout=PATIENCE_S)), tuple)  # noqa: B023
        for number in range(MAX_ALARMS + 10):
            calls.Maintenance.Alarm(rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=number + 1, alarm="CORRUPT"))
        outcome(lambda: channel.unary_unary("/private.Service/Method")(b"", timeout=PATIENCE_S))
        assert "private" not in page()
        assert page().count("etcd_debugging_server_alarms{") == MAX_ALARMS
        assert 'prefix="/registry/group.io"' in page()

        for number in range(MAX_ALARMS + 10):
            calls.Maintenance.Alarm(rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=number + 1, alarm="CORRUPT"))
        client.get("/registry/pods/default/web")
        client.auth.add_user("root", "password")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        assert "group.io" not in page()
        assert 'prefix="/registry/pods"' in page()
