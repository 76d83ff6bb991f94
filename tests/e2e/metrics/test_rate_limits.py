"""Rate limits on a real member. A test repeats a request until it is rejected, so a slow machine only takes longer."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.pb import lock_pb2, rpc_pb2
from raftkv.testing import Server
from tests.e2e.metrics.scrape_support import scrape
from tests.support.grpc_calls import Calls, connect
from tests.support.member_client import Code, outcome
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

TOO_MANY = (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
USERS = ("unary", "gateway", "watch", "lock")

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    overrides = ",".join(f"{user}=1" for user in USERS)
    with Server(auth=True, flags=[f"--rate-limit-overrides={overrides}"]) as started, started.client() as root:
        for user in USERS:
            root.auth.add_user(user, "password")
            root.auth.grant_role(user, "root")
        yield started


@pytest.fixture
def calls(server: Server) -> Iterator[Calls]:
    with connect(server.endpoint.removeprefix("http://")) as channel:
        yield Calls(channel)


def login(calls: Calls, user: str) -> dict[str, Any]:
    token = calls.Auth.Authenticate(
        rpc_pb2.AuthenticateRequest(name=user, password="password"), timeout=PATIENCE_S
    ).token
    return {"metadata": [("token", token)], "timeout": 20}


def test_rejected_write_changes_nothing_and_renewals_continue(server: Server, calls: Calls) -> None:
    user = login(calls, "unary")
    lease = calls.Lease.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=600), **user).ID
    results = [outcome(lambda: calls.KV.Put(rpc_pb2.PutRequest(key=b"k"), **user)) for _ in range(50)]
    rejected = results.count(TOO_MANY)
    assert rejected
    renewals = calls.Lease.LeaseKeepAlive(iter([rpc_pb2.LeaseKeepAliveRequest(ID=lease)] * 50), **user)
    assert [next(renewals).TTL for _ in range(50)] == [600] * 50
    with server.client() as root:
        kv = root.get("k")
    assert (kv.version if kv else 0) == 50 - rejected
    page = scrape(int(server.endpoint.rpartition(":")[2]))
    assert page.value("raftkv_rate_limited_requests_total", limit="override") >= rejected


def test_gateway_responds_with_429(server: Server, calls: Calls) -> None:
    [(_, token)] = login(calls, "gateway")["metadata"]
    url = f"http://{server.endpoint.removeprefix('http://')}/v3/kv/range"

    def is_rejected() -> bool:
        try:
            urllib.request.urlopen(urllib.request.Request(url, b'{"key":"aw=="}', {"Authorization": token})).close()
        except urllib.error.HTTPError as error:
            with error:
                return (error.code, json.load(error)["message"]) == (429, TOO_MANY[1])
        return False

    wait_until("a request is rejected", is_rejected)


def test_watchers_over_the_limit_are_delayed(server: Server, calls: Calls) -> None:
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"watched"))
    stream = calls.Watch.Watch(iter([create] * 2), **login(calls, "watch"))
    assert [next(stream).watch_id for _ in range(2)] == [0, 1]
    with server.client() as root:
        root.put("watched", "v")
    assert next(stream).events[0].kv.value == b"v"
    stream.cancel()


def test_lock_counts_as_one_request(calls: Calls) -> None:
    """It grants a lease and runs a transaction, and the user has one token."""
    assert calls.Lock.Lock(lock_pb2.LockRequest(name=b"l"), **login(calls, "lock")).key.startswith(b"l/")
