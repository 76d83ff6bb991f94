"""Members accept each other by calling back once, and accept nobody else."""

import asyncio
from contextlib import closing

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import NOBODY, Message, MessageType
from raftkv.rpc.codes import RpcError
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.server.repair.identity import read_identity
from raftkv.server.transport import protocol
from raftkv.server.transport.callers import Callers, vouch
from raftkv.server.transport.link import peer_channel
from raftkv.server.transport.protocol import Identity
from raftkv.state.apply.batch import Kind
from raftkv.state.membership.ids import successor_id
from raftkv.system.member_paths import MemberPaths
from tests.support.async_waiting import until
from tests.support.fakes import FakeCall
from tests.support.patience import PATIENCE_S
from tests.unit.server.peers_support import bound_socket

SECRET = b"of a stranger"


async def call(member, path, metadata, request=b""):
    with closing(peer_channel(asyncio.get_running_loop(), member.url)) as channel:
        return await channel.unary_future(path, request, PATIENCE_S, metadata)


async def connected(cluster):
    links = lambda: [link for each in cluster.running for link in each.node.peer_manager.links]  # noqa: E731
    await until(lambda: all(link.is_connected for link in links()), "all links are up")


async def listening(port=0):
    """A process that vouches for SECRET, and its URL."""
    sock, routes = bound_socket(port), build_routes([Service(protocol.SERVICE).unary("Vouch", vouch(SECRET))])
    listener = Listener(asyncio.get_running_loop(), routes)
    await listener.start(sock)
    return closing(listener), f"http://127.0.0.1:{sock.getsockname()[1]}"


async def replace(via, lost_id, url):
    metadata = Identity(via.node.cluster_id, NOBODY, 0, SECRET).metadata(via.id, [url])
    request = peer_pb2.ReplaceRequest(lost=peer_pb2.MemberRecord(ID=lost_id, peerURLs=[url]))
    await call(via, protocol.REPLACE, metadata, request.SerializeToString())


@pytest.fixture
def calls_back(monkeypatch):
    """The URL of each call back."""
    urls, call_back = [], Callers._call_back

    def counted(callers, url, *ids):
        urls.append(url)
        return call_back(callers, url, *ids)

    monkeypatch.setattr(Callers, "_call_back", counted)
    return urls


# --- members


async def test_each_member_is_called_back_once_and_not_after_restarts(calls_back, cluster):
    await connected(cluster)
    assert len(calls_back) >= 6
    calls_back.clear()
    for each in cluster.members:
        await each.stop()
    await cluster.start()
    await connected(cluster)
    assert calls_back == []


async def test_a_member_that_has_lost_its_secret_is_called_back_again(cluster):
    a, b, _ = cluster.members
    await connected(cluster)
    earlier = b.node.peer_manager.identity
    await b.stop()
    MemberPaths(b.directory).identity.unlink()
    await cluster.restart(b)
    await connected(cluster)
    with pytest.raises(RpcError, match="leads to another process"):
        await call(a, protocol.PROBE, earlier.metadata(a.id))


async def test_members_that_are_not_at_their_new_urls_yet_reconnect_after_a_restart(cluster):
    a, b, _ = cluster.members
    await connected(cluster)
    with bound_socket() as unused:
        moved = rpc_pb2.MemberUpdateRequest(ID=b.id, peerURLs=[f"http://127.0.0.1:{unused.getsockname()[1]}"])
        await a.apply(Kind.MEMBER_UPDATE, moved)
        await cluster.converged()
        for each in (a, b):
            await each.stop()
            await cluster.restart(each)
        await connected(cluster)


async def test_a_member_that_was_added_in_its_absence_is_found_through_the_others(cluster):
    leader, (lagging, _) = await cluster.leader(), await cluster.followers()
    lagging.partition()
    added = await cluster.add(is_learner=True, via=leader)
    await cluster.restart(added)
    await until(lambda: lagging.node.peer_service.hears_from(added.id))
    assert lagging.node.members.get(added.id) is None


# --- strangers


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("secret", [b"", SECRET], ids=["without a key", "with its own key"])
async def test_a_stranger_is_not_taken_for_a_member_although_it_names_its_own_url(cluster, secret, is_down):
    a, b, _ = cluster.members
    await connected(cluster)
    if is_down:
        await b.stop()
    process, url = await listening()
    with process:
        for claimed in (b.id, a.id, successor_id(b.id), NOBODY):
            metadata = Identity(a.node.cluster_id, claimed, 0, secret).metadata(a.id, [url, b.url])
            for path in (protocol.OPEN_COPY, protocol.PROBE):
                with pytest.raises(RpcError, match=protocol.TEXT_UNPROVEN):
                    await call(a, path, metadata)
    if not is_down:
        await call(a, protocol.PROBE, b.node.peer_manager.identity.metadata(a.id))


async def test_a_key_is_useless_at_another_member(cluster):
    a, b, c = cluster.members
    for_c = dict(b.node.peer_manager.identity.metadata(c.id))
    with pytest.raises(RpcError, match=protocol.TEXT_UNPROVEN):
        await call(a, protocol.OPEN_COPY, tuple((for_c | {protocol.KEY_TO: f"{a.id:x}"}).items()))


async def test_messages_that_a_stranger_sends_before_its_rejection_change_nothing(cluster):
    a, b, _ = cluster.members
    closed = asyncio.get_running_loop().create_future()

    class Client:
        def on_closed(self, _code, text):
            closed.set_result(text)

    with closing(peer_channel(asyncio.get_running_loop(), a.url)) as channel:
        stream = channel.stream(protocol.MESSAGES, Client(), Identity(a.node.cluster_id, b.id, 0).metadata(a.id))
        stream.send(protocol.seal(Message(MessageType.HEARTBEAT, a.id, sender=b.id, term=1000)))
        assert protocol.TEXT_UNPROVEN in await asyncio.wait_for(closed, PATIENCE_S)
    assert a.node.rawnode.term < 1000


async def test_a_stranger_cannot_record_a_data_id_for_a_member_that_has_not_started(cluster):
    leader = await cluster.leader()
    added = await cluster.add(is_learner=True)
    added_id = next(each.id for each in leader.node.members if each.is_learner)
    with pytest.raises(RpcError, match=protocol.TEXT_UNPROVEN):
        await call(leader, protocol.PROBE, Identity(leader.node.cluster_id, added_id, 7).metadata(leader.id))
    await cluster.restart(added)


async def test_many_strangers_cause_one_call_back(calls_back, cluster):
    a, b, _ = cluster.members
    await connected(cluster)
    calls_back.clear()
    calls = [FakeCall(**dict(Identity(a.node.cluster_id, b.id, 0, b"%d" % n).metadata(a.id))) for n in range(50)]
    results = []
    for each in calls:
        a.node.peer_manager.callers.check(each, [b.url], results.append)
    await until(lambda: len(results) == len(calls))
    assert (calls_back, all(results)) == ([b.url], True)


# --- replacements


async def test_only_the_process_at_its_url_replaces_a_lost_member(cluster):
    leader, (lost, _) = await cluster.leader(), await cluster.followers()
    await lost.stop(kill=True)
    elsewhere, url = await listening()
    with elsewhere:
        for claimed in (url, lost.url):
            with pytest.raises(RpcError, match=protocol.TEXT_UNPROVEN):
                await replace(leader, lost.id, claimed)
    assert not leader.node.members.removed


async def test_a_member_that_an_operator_has_removed_cannot_return_as_its_successor(cluster):
    leader, (removed, _) = await cluster.leader(), await cluster.followers()
    await cluster.remove(removed)
    await removed.stop(kill=True)
    process, url = await listening(removed.port)
    with process, pytest.raises(RpcError, match=protocol.TEXT_UNPROVEN):
        await replace(leader, removed.id, url)
    assert len(leader.node.members) == 2


async def test_an_interrupted_replacement_continues_at_another_member_after_restarts(cluster):
    leader, (lost, other) = await cluster.leader(), await cluster.followers()
    await leader.call(lambda done: leader.node.reconfiguration.remove_lost(lost.id, [lost.url], done, None))
    await lost.stop(kill=True)
    await until(lambda: read_identity(other.directory).vacated)
    await other.stop()
    await cluster.restart(other)
    await connected(cluster)
    process, url = await listening(lost.port)
    with process:
        await replace(other, lost.id, url)
    assert other.node.members.get(successor_id(lost.id)).peer_urls == (url,)
    assert not other.node.members.vacated
