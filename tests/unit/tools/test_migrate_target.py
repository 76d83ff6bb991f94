"""An import's writes to the target: the permission check, and the journal when responses are lost."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.client import OutcomeUnknown, PermissionDenied
from raftkv.client._methods import GET_ALARMS, RANGE
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.tools.migrate import side as side_module
from raftkv.tools.migrate.checks import check_target
from raftkv.tools.migrate.errors import ImportFailed
from raftkv.tools.migrate.journal import Journal, State
from raftkv.tools.migrate.side import Side

STATE = State(1, b"", 5, None)


class Cluster:
    """The client of a cluster that stores only the journal's key."""

    def __init__(self) -> None:
        self.stored: list[kv_pb2.KeyValue] = []
        self.revision = 1
        self.failures: list[Exception] = []
        """Raised in place of the responses of the next transactions, which are still applied."""

    def with_timeout(self, _timeout_s: float) -> Cluster:
        return self

    async def call(self, method: str, request: Any, *_response: Any, **_options: Any) -> Any:
        if method == GET_ALARMS.name:
            return rpc_pb2.AlarmResponse()
        if method == RANGE.name:
            return rpc_pb2.RangeResponse(kvs=self.stored)
        (compare,) = request.compare
        mod_revision = self.stored[0].mod_revision if self.stored else 0
        succeeded = compare.result == rpc_pb2.Compare.EQUAL and compare.mod_revision == mod_revision
        if succeeded and request.success:
            self.revision += 1
            self.stored = [kv_pb2.KeyValue(value=request.success[-1].request_put.value, mod_revision=self.revision)]
        if self.failures:
            self.revision += 1  # another client writes in the meantime
            raise self.failures.pop(0)
        return rpc_pb2.TxnResponse(header=rpc_pb2.ResponseHeader(revision=self.revision), succeeded=succeeded)


@pytest.fixture
def target() -> Any:
    cluster: Any = Cluster()
    return Side("target", cluster, b"")


async def test_missing_write_permission_is_explained(target: Any) -> None:
    target.client.failures = [PermissionDenied("etcdserver: permission denied")]
    with pytest.raises(ImportFailed, match="the target denied access"):
        await check_target(target, b"first")


async def test_write_whose_response_was_lost_is_recognized(target: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(side_module, "RETRY_S", 0)
    journal = Journal(target)
    target.client.failures = [OutcomeUnknown("connection lost")]
    await journal.save(STATE)
    assert journal.state == STATE
    await journal.save(STATE._replace(revision=6))
    assert await Journal(target).read() == STATE._replace(revision=6)


@pytest.mark.parametrize("state", [STATE, None])
@pytest.mark.parametrize("has_finished", [False, True])
async def test_write_fails_after_a_takeover(target: Any, state: State | None, has_finished: bool) -> None:
    """Even if the other import has saved the same progress."""
    journal, other = Journal(target), Journal(target)
    await journal.save(STATE)
    await other.read()
    await other.save(STATE)
    if has_finished:
        target.client.stored = []
    before = target.client.stored
    with pytest.raises(ImportFailed, match="has taken over"):
        await journal.write(rpc_pb2.TxnRequest(), state)
    assert target.client.stored == before
