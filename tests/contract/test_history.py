"""raftkvpb.History, which etcd does not have: maps between revisions and timestamps."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from raftkv.client import Client, Code, Compacted, EtcdError, PermissionDenied, Refused
from tests.contract.auth import Guarded
from tests.contract.gateway import Gateway
from tests.support.patience import PATIENCE_S
from tests.support.processes import Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.all_rpc_servers

NO_TIMES = "etcd does not record timestamps"


@pytest.fixture
def client(raftkv_server: Server) -> Iterator[Client]:
    with Client(raftkv_server.endpoint, timeout=PATIENCE_S) as made:
        yield made


@pytest.mark.beyond_etcd(NO_TIMES)
def test_a_revision_is_found_by_its_time_and_a_time_by_its_revision(client: Client) -> None:
    first = client.put("k", "old").revision
    first_at = client.time_of(first)
    assert first_at is not None
    assert abs(first_at.timestamp() - time.time()) < 30
    wait_until("a second passes", lambda: datetime.now(UTC).second != first_at.second)
    second = client.put("k", "new").revision
    second_at = client.time_of(second)
    assert second_at is not None
    assert first_at < second_at
    assert client.revision_at(first_at) == first
    assert client.revision_at(second_at - timedelta(seconds=1)) == first
    assert client.revision_at(second_at) == client.revision_at(second_at + timedelta(hours=1)) == second
    with pytest.raises(Refused, match="no revision is recorded"):
        client.revision_at(first_at - timedelta(seconds=1))
    with pytest.raises(ValueError, match="no time zone"):
        client.revision_at(datetime.fromisoformat("2026-01-01"))

    client.compact(second)
    for _ in range(2):
        with pytest.raises(Compacted):
            client.revision_at(first_at)
        with pytest.raises(Compacted):
            client.time_of(first)
        client.put("later", "")
    with pytest.raises(Refused, match="future revision"):
        client.time_of(second + 10)


@pytest.mark.beyond_etcd(NO_TIMES)
def test_history_requires_a_user_when_auth_is_enabled(guarded: Guarded, guarded_server: Server, key: bytes) -> None:
    revision = guarded.root.put(key).header.revision
    with Client(guarded_server.endpoint, timeout=PATIENCE_S) as anonymous, pytest.raises(PermissionDenied):
        anonymous.time_of(revision)
    with Client(guarded_server.endpoint, user="root:secret") as root:
        assert root.time_of(revision)


@pytest.mark.beyond_etcd(NO_TIMES)
def test_history_through_the_json_gateway(gateway: Gateway, key: bytes) -> None:
    revision = gateway.put(key)["header"]["revision"]
    found = gateway("history/timeof", {"revision": revision})
    assert found["revision"] == revision
    assert abs(int(found["time"]) - time.time()) < 30


def test_etcd_returns_unimplemented(etcd_server: Server) -> None:
    with Client(etcd_server.endpoint) as client, pytest.raises(EtcdError) as raised:
        client.time_of(1)
    assert raised.value.code is Code.UNIMPLEMENTED
