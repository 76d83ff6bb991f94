"""Publishing a member to the cluster before it serves clients (G-03, CL-02, F-76)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.server.cluster.publish import Publisher
from raftkv.server.errors import DataDirectoryMismatch, ProposalLost, Removed, RequestTimedOut, Stopped
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response
from raftkv.state.membership.errors import DataDirectoryChanged, MemberNotFound
from raftkv.version import PROTOCOL_VERSION
from tests.support.async_waiting import until

ME, OTHER = 1, 2
APPLIED = Response(0)


class FakeNode:
    """Completes proposals with `responses` in order, repeating the last. None: no result."""

    def __init__(self, *responses: Any) -> None:
        self.core = self.lifecycle = self
        self.lead = ME
        self.applier = SimpleNamespace(cluster_version="", is_new_cluster=lambda: False)
        self.applier.versions = SimpleNamespace(protocol=PROTOCOL_VERSION)
        self.was_removed = False
        self.known = SimpleNamespace(client_urls=())
        self.members = SimpleNamespace(was_removed=lambda _id: self.was_removed, get=lambda _id: self.known)
        self.lags_without_space = False
        self.stopped: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self.proposed: list[tuple[int, bytes]] = []
        self._responses = list(responses) or [APPLIED]
        self._waiting: list[tuple[Callable[[Any, Any], None], Any]] = []

    def propose(self, kind: int, message: bytes, finish: Callable[[Any, Any], None], context: Any) -> None:
        self.proposed.append((kind, message))
        self._waiting.append((finish, context))
        response = self._responses.pop(0) if len(self._responses) > 1 else self._responses[0]
        if kind == Kind.CLUSTER_VERSION and response is APPLIED:
            self.applier.cluster_version = message.decode()
        if response is not None:
            finish(context, response)

    def complete_first(self, response: Any) -> None:
        finish, context = self._waiting[0]
        finish(context, response)

    def end(self, reason: Exception) -> None:
        if not self.stopped.done():
            self.stopped.set_result(reason)

    @property
    def kinds(self) -> list[int]:
        return [kind for kind, _ in self.proposed]


async def publish(node: FakeNode) -> None:
    parts: Any = node
    publisher = Publisher(
        peer_pb2.MemberRecord(ID=ME, name="m1", clientURLs=["http://c:1"], data_id=77),
        raft=parts,
        applier=parts.applier,
        members=parts.members,
        links=(),
        lags_without_space=lambda: node.lags_without_space,
        retry_s=0.001,
        repeat_s=0.005,
    )
    await publisher.publish()


async def test_member_publishes_name_urls_and_data_id() -> None:
    """CL-02, RF-72, F-76. As leader of a new cluster it also proposes the cluster version."""
    node = FakeNode()
    await publish(node)
    assert node.kinds == [Kind.PUBLISH, Kind.CLUSTER_VERSION]
    record = peer_pb2.MemberRecord.FromString(node.proposed[0][1])
    assert (record.ID, record.name, list(record.clientURLs), record.data_id) == (ME, "m1", ["http://c:1"], 77)
    assert node.proposed[1][1] == PROTOCOL_VERSION.encode()


@pytest.mark.parametrize(("stored", "is_raised"), [("3.6.0", True), (PROTOCOL_VERSION, False), ("3.10.0", False)])
async def test_any_member_raises_an_older_cluster_version(stored: str, is_raised: bool) -> None:
    node = FakeNode()
    node.lead = OTHER
    node.applier.cluster_version = node.applier.versions.protocol = stored
    await publish(node)
    assert node.proposed[1:] == [(Kind.CLUSTER_VERSION, PROTOCOL_VERSION.encode())] * is_raised


async def test_follower_waits_for_cluster_version() -> None:
    """G-03. Clients may request it immediately."""
    node = FakeNode()
    node.lead = OTHER
    task = asyncio.ensure_future(publish(node))
    await asyncio.sleep(0.01)
    assert (node.kinds, task.done()) == ([Kind.PUBLISH], False)
    node.applier.cluster_version = "3.6.0"
    await task
    assert node.kinds == [Kind.PUBLISH]


@pytest.mark.parametrize("failure", [RequestTimedOut(), ProposalLost(), MemberNotFound()])
async def test_publish_is_retried_until_applied(failure: Exception) -> None:
    """A joining member may not be known yet where its entry is applied."""
    node = FakeNode(failure, failure, APPLIED)
    await publish(node)
    assert node.kinds == [Kind.PUBLISH] * 3 + [Kind.CLUSTER_VERSION]


async def test_lost_proposal_is_repeated_before_request_timeout() -> None:
    """A late result counts, whichever proposal it belongs to."""
    await publish(FakeNode(None, None, APPLIED))
    node = FakeNode(None)
    task = asyncio.ensure_future(publish(node))
    await until(lambda: len(node.proposed) > 1)
    node.complete_first(APPLIED)
    node.applier.cluster_version = "3.6.0"
    await task


async def test_published_member_with_full_disk_serves_old_data() -> None:
    node = FakeNode(RequestTimedOut())
    node.lags_without_space = True
    task = asyncio.ensure_future(publish(node))
    await asyncio.sleep(0.01)
    assert not task.done(), "a new member has nothing to serve"
    node.known.client_urls = ("http://c:1",)
    node.applier.cluster_version = "3.6.0"
    await task


async def test_member_with_different_data_directory_stops() -> None:
    """RF-72. The last check, if no peer has rejected it before."""
    node = FakeNode(DataDirectoryChanged("mismatch"))
    with pytest.raises(DataDirectoryMismatch):
        await publish(node)


async def test_removed_member_stops() -> None:
    """CL-34."""
    node = FakeNode(MemberNotFound())
    node.was_removed = True
    with pytest.raises(Removed):
        await publish(node)


@pytest.mark.parametrize("reason", [None, OSError("disk")])
async def test_publish_raises_if_member_stops(reason: Exception | None) -> None:
    node = FakeNode(None)
    task = asyncio.ensure_future(publish(node))
    await asyncio.sleep(0)
    node.stopped.set_result(reason)
    with pytest.raises(Stopped if reason is None else OSError):
        await task
