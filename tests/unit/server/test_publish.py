"""What a member tells the cluster of itself before it serves: until it is applied, or in vain (G-03, CL-02, F-76)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.server.cluster.publish import Publisher
from raftkv.server.errors import DataDirectoryMismatch, ProposalLost, Removed, RequestTimedOut, Stopped
from raftkv.state.apply import Kind, Response
from raftkv.state.membership import DataDirectoryChanged, MemberNotFound
from raftkv.version import PROTOCOL_VERSION

ME, OTHER = 1, 2
APPLIED = Response(0)


class FakeNode:
    """What is proposed is answered from `answers`, in turn; the last one is given again and again."""

    def __init__(self, *responses: Any) -> None:
        self.core = self.life = self
        self.lead = ME
        self.applier = SimpleNamespace(cluster_version="")
        self.was_removed = False
        self.known = SimpleNamespace(client_urls=())
        self.members = SimpleNamespace(was_removed=lambda _id: self.was_removed, get=lambda _id: self.known)
        self.lags_without_space = False
        self.stopped: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self.proposed: list[tuple[int, bytes]] = []
        self._answers = list(responses) or [APPLIED]
        self._waiting: list[tuple[Callable[[Any, Any], None], Any]] = []

    def propose(self, kind: int, message: bytes, finish: Callable[[Any, Any], None], context: Any) -> None:
        self.proposed.append((kind, message))
        self._waiting.append((finish, context))
        response = self._answers.pop(0) if len(self._answers) > 1 else self._answers[0]
        if kind == Kind.CLUSTER_VERSION and response is APPLIED:
            self.applier.cluster_version = message.decode()
        if response is not None:
            finish(context, response)

    def answer_first(self, response: Any) -> None:
        finish, context = self._waiting[0]
        finish(context, response)

    def end(self, reason: Exception) -> None:
        if not self.stopped.done():
            self.stopped.set_result(reason)

    @property
    def kinds(self) -> list[int]:
        return [kind for kind, _ in self.proposed]


def play(story: Callable[[], Coroutine[Any, Any, None]]) -> None:
    async def scenario() -> None:
        await asyncio.wait_for(story(), 10)

    asyncio.run(scenario())


async def publish(node: FakeNode) -> None:
    parts: Any = node
    publisher = Publisher(
        peer_pb2.MemberRecord(ID=ME, name="m1", clientURLs=["http://c:1"], data_id=77),
        raft=parts,
        applier=parts.applier,
        members=parts.members,
        cluster_versions=list,
        lags_without_space=lambda: node.lags_without_space,
        retry_s=0.001,
        repeat_s=0.005,
    )
    await publisher.publish()


def test_it_says_its_name_its_urls_and_which_data_it_has() -> None:
    """CL-02, RF-72; and as leader of a new cluster, which version that has (F-76)."""

    async def story() -> None:
        node = FakeNode()
        await publish(node)
        assert node.kinds == [Kind.PUBLISH, Kind.CLUSTER_VERSION]
        record = peer_pb2.MemberRecord.FromString(node.proposed[0][1])
        assert (record.ID, record.name, list(record.clientURLs), record.data_id) == (ME, "m1", ["http://c:1"], 77)
        assert node.proposed[1][1] == PROTOCOL_VERSION.encode()

    play(story)


def test_a_cluster_that_has_a_version_is_not_given_another() -> None:
    async def story() -> None:
        node = FakeNode()
        node.applier.cluster_version = "3.6.0"
        await publish(node)
        assert node.kinds == [Kind.PUBLISH]

    play(story)


def test_a_follower_waits_until_the_leader_has_decided_the_version() -> None:
    """G-03: clients may ask for it at once."""

    async def story() -> None:
        node = FakeNode()
        node.lead = OTHER
        task = asyncio.ensure_future(publish(node))
        await asyncio.sleep(0.01)
        assert (node.kinds, task.done()) == ([Kind.PUBLISH], False)
        node.applier.cluster_version = "3.6.0"
        await task
        assert node.kinds == [Kind.PUBLISH]

    play(story)


@pytest.mark.parametrize("failure", [RequestTimedOut(), ProposalLost(), MemberNotFound()])
def test_it_tries_until_it_is_applied(failure: Exception) -> None:
    """A member that joins may not be known yet where its entry is applied."""

    async def story() -> None:
        node = FakeNode(failure, failure, APPLIED)
        await publish(node)
        assert node.kinds == [Kind.PUBLISH] * 3 + [Kind.CLUSTER_VERSION]

    play(story)


def test_a_proposal_that_a_leader_took_with_it_is_not_waited_for() -> None:
    """Its result never comes, and the request timeout is several seconds away. A result that only comes late counts,
    whichever proposal it is of."""

    async def story() -> None:
        await publish(FakeNode(None, None, APPLIED))
        node = FakeNode(None)
        task = asyncio.ensure_future(publish(node))
        await asyncio.sleep(0.02)
        assert len(node.proposed) > 1
        node.answer_first(APPLIED)
        node.applier.cluster_version = "3.6.0"
        await task

    play(story)


def test_a_member_with_a_full_disk_serves_what_it_had() -> None:
    """It cannot hear that it is published, and was so in an earlier life."""

    async def story() -> None:
        node = FakeNode(RequestTimedOut())
        node.lags_without_space = True
        task = asyncio.ensure_future(publish(node))
        await asyncio.sleep(0.01)
        assert not task.done(), "a new member has nothing to serve"
        node.known.client_urls = ("http://c:1",)
        node.applier.cluster_version = "3.6.0"
        await task

    play(story)


def test_a_member_with_other_data_than_it_joined_with_ends() -> None:
    """RF-72: the last check, if no member has refused it before."""

    async def story() -> None:
        node = FakeNode(DataDirectoryChanged("told apart"))
        with pytest.raises(DataDirectoryMismatch):
            await publish(node)

    play(story)


def test_a_member_that_was_removed_ends() -> None:
    """CL-34."""

    async def story() -> None:
        node = FakeNode(MemberNotFound())
        node.was_removed = True
        with pytest.raises(Removed):
            await publish(node)

    play(story)


@pytest.mark.parametrize("reason", [None, OSError("disk")])
def test_a_member_that_ends_meanwhile_does_not_go_on_trying(reason: Exception | None) -> None:
    """`publish` raises the reason."""

    async def story() -> None:
        node = FakeNode(None)
        task = asyncio.ensure_future(publish(node))
        await asyncio.sleep(0)
        node.stopped.set_result(reason)
        with pytest.raises(Stopped if reason is None else OSError):
            await task

    play(story)
